//! The gRPC service of `kuik load` and `kuik save`.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, OnceLock};

use daemon::runtime::one_line;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use meta::view::Links;
use meta::{Completeness, ManifestReferences, view};
use oci::{Digest, ImageReference, RangeHeader, RawManifest, Repository, ResolvedRange};
use proto::node_http::Warning;
use proto::report::ExtendedImagesReport;
use proto::transfer::WITH_RECALLED;
use proto::v1::transfer_server::Transfer;
use proto::v1::{
    BlobPiece, ContentRequest, FinishLoadReply, ImagesPage, LoadPlan, LoadRequest, ManifestBytes, NameList, NeededBlob,
    PutBlobReply,
};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::reports::{Page, Reports};
use crate::error::PullError;
use crate::images::desired::platforms;
use crate::load::{Load, LoadError, Loads, SILENCE_MAX};
use crate::request::RequestScope;

/// More referrers than `kuik save` takes along.
const REFERRERS_MAX: usize = 2000;
const IMAGES_PER_PAGE: usize = 1000;

/// Returns `UNAVAILABLE` until its parts are set.
#[derive(Clone, Default)]
pub(crate) struct TransferApi(Arc<OnceLock<TransferParts>>);

pub(crate) struct TransferParts {
    pub loads: Loads,
    pub reports: Arc<Reports>,
}

impl TransferApi {
    pub(crate) fn set(&self, parts: TransferParts) {
        self.0.get_or_init(|| parts);
    }

    fn parts(&self) -> Result<&TransferParts, Status> {
        self.0.get().ok_or_else(super::peer::no_member)
    }
}

#[tonic::async_trait]
impl Transfer for TransferApi {
    type GetBlobStream = BoxStream<'static, Result<BlobPiece, Status>>;

    async fn plan_load(&self, request: Request<LoadRequest>) -> Result<Response<LoadPlan>, Status> {
        let load = parse_load(request.into_inner()).map_err(invalid)?;
        let loads = &self.parts()?.loads;
        let plan = loads.plan(&load).await?;
        let moves_in_dry_run = load.is_dry_run && plan.kept.is_none();
        let lost = if moves_in_dry_run {
            loads.lost_versions(&load).await.map_err(LoadError::from)?
        } else {
            Vec::new()
        };
        let needed = |(digest, owner): (Digest, u32)| NeededBlob {
            digest: digest.to_string(),
            owner,
        };
        let mut response = Response::new(LoadPlan {
            blobs: plan.blobs.into_iter().map(needed).collect(),
            is_recorded: plan.is_recorded,
            kept_digest: plan.kept.as_ref().map(Digest::to_string),
        });
        for value in lost.iter().filter_map(|digest| digest.as_str().parse().ok()) {
            response.metadata_mut().append(proto::transfer::LOSES_VERSION, value);
        }
        Ok(response)
    }

    async fn put_blob(&self, request: Request<Streaming<BlobPiece>>) -> Result<Response<PutBlobReply>, Status> {
        let (loads, mut pieces) = (&self.parts()?.loads, request.into_inner());
        let silent = |_| Status::deadline_exceeded("no byte has arrived");
        let first = timeout(SILENCE_MAX, pieces.message()).await.map_err(silent)??;
        let first = first.unwrap_or_default();
        let ((repository, digest), size_bytes) = (parse_exact(&first.reference)?, first.size_bytes);
        let pieces = stream::iter([Ok(first)]).chain(pieces).map_ok(|piece| piece.data);
        let pieces = pieces.map_err(|status| LoadError::Unavailable(status.message().to_owned()));
        loads.put_blob((&repository, &digest), size_bytes, pieces).await?;
        Ok(Response::new(PutBlobReply {}))
    }

    async fn finish_load(&self, request: Request<LoadRequest>) -> Result<Response<FinishLoadReply>, Status> {
        let load = parse_load(request.into_inner()).map_err(invalid)?;
        let warnings = self.parts()?.loads.finish(&load).await?;
        Ok(Response::new(FinishLoadReply { warnings }))
    }

    async fn get_manifest(&self, request: Request<ContentRequest>) -> Result<Response<ManifestBytes>, Status> {
        let loads = &self.parts()?.loads;
        let image: ImageReference = request.get_ref().reference.parse().map_err(invalid)?;
        try_catch_up(loads).await;
        let digest = complete_manifest(loads, &image)?;
        let digest = digest.ok_or_else(|| Status::not_found("not cached"))?;
        let recall = view::recall_of(&loads.metadata.local(), &digest).map_err(LoadError::from)?;
        if let Some(recall) = recall.filter(|_| !request.metadata().contains_key(WITH_RECALLED)) {
            let message = proto::recall::message(&recall.digest, &recall.reason);
            return Err(Status::failed_precondition(format!(
                "{message}; to save it as evidence, add --with-recalled"
            )));
        }
        let found = loads
            .manifests
            .by_digest(&image.repository, &digest, RequestScope::probe());
        Ok(Response::new((&found.await.map_err(not_read)?.raw).into()))
    }

    async fn get_blob(&self, request: Request<ContentRequest>) -> Result<Response<Self::GetBlobStream>, Status> {
        let ContentRequest { reference, offset } = request.into_inner();
        let (repository, digest) = parse_exact(&reference)?;
        let answer = self
            .parts()?
            .loads
            .blobs
            .answer(&repository, &digest, RequestScope::probe());
        let answer = answer.await.map_err(not_read)?;
        let bytes = match RangeHeader::from_offset(offset).resolve(answer.size.unwrap_or(0)) {
            _ if offset == 0 => answer.reader.read(None),
            ResolvedRange::Partial(range) => answer.reader.read(Some(range)),
            ResolvedRange::Full | ResolvedRange::Unsatisfiable => stream::empty().boxed(),
        };
        let pieces = bytes.map_ok(|data| BlobPiece {
            data,
            ..BlobPiece::default()
        });
        Ok(Response::new(
            pieces.map_err(|error| Status::unavailable(one_line(&error))).boxed(),
        ))
    }

    async fn list_referrers(&self, request: Request<ContentRequest>) -> Result<Response<NameList>, Status> {
        let (repository, digest) = parse_exact(&request.get_ref().reference)?;
        let state = self.parts()?.loads.metadata.local();
        let referrers = match view::repository_id(&state, &repository).map_err(LoadError::from)? {
            Some(id) => view::list_referrers(&state, id, &digest, None, REFERRERS_MAX).map_err(LoadError::from)?,
            None => Vec::new(),
        };
        let names = referrers.iter().map(Digest::to_string).collect();
        Ok(Response::new(NameList { names }))
    }

    async fn list_images(&self, request: Request<ContentRequest>) -> Result<Response<ImagesPage>, Status> {
        let parts = self.parts()?;
        try_catch_up(&parts.loads).await;
        let page = Page {
            after: request.get_ref().reference.parse().ok(),
            limit: Some(IMAGES_PER_PAGE),
        };
        let report = parts.reports.images(page, false).await;
        let mut extended = ExtendedImagesReport::default();
        extended.report = report.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut versions = BTreeMap::new();
        for name in extended
            .report
            .images
            .iter()
            .filter_map(|image| image.name().parse().ok())
        {
            let digests = parts.loads.earlier_versions(&name).map_err(LoadError::from)?;
            let names = Vec::from_iter(digests.iter().map(|digest| format!("{}@{digest}", name.repository)));
            versions.extend((!names.is_empty()).then(|| (name.canonical(), names)));
        }
        extended.earlier_versions = Some(versions);
        let json = serde_json::json!(extended).to_string();
        Ok(Response::new(ImagesPage { json }))
    }

    async fn list_tags(&self, request: Request<ContentRequest>) -> Result<Response<NameList>, Status> {
        let after: ImageReference = request.get_ref().reference.parse().map_err(invalid)?;
        let client = &self.parts()?.loads.client;
        let page = client.list_tags(&after.repository, None, after.tag.as_ref()).await;
        let page = page.map_err(|error| Status::failed_precondition(error.explanation()))?;
        let names = page.tags.iter().map(ToString::to_string).collect();
        let mut response = Response::new(NameList { names });
        if client.was_stale(&after.repository, None) {
            let warning = MetadataValue::from_static(Warning::Stale.values()[0]);
            response.metadata_mut().insert(http::header::WARNING.as_str(), warning);
        }
        Ok(response)
    }
}

/// A cache without a quorum must still hand over what it has.
async fn try_catch_up(loads: &Loads) {
    if loads.proposals.has_quorum() {
        loads.catch_up().await.ok();
    }
}

fn complete_manifest(loads: &Loads, image: &ImageReference) -> Result<Option<Digest>, LoadError> {
    let state = loads.metadata.local();
    let Some(digest) = view::served_digest(&state, image)? else {
        return Ok(None);
    };
    let record = Links::of(&state, &image.repository)?.manifest(&digest)?;
    match record {
        // An index that has lost one platform may still have others.
        Some(record) if record.is_complete() || !record.references.children.is_empty() => Ok(Some(digest)),
        Some(record) if record.completeness == Completeness::Degraded => Err(LoadError::Refused(format!(
            "the cache has lost a layer of {digest}: see kuik explain"
        ))),
        _ => Ok(None),
    }
}

fn parse_load(request: LoadRequest) -> Result<Load, Box<dyn Error + Send + Sync>> {
    let (name, mut manifests) = (request.reference.parse::<ImageReference>()?.normalized(), Vec::new());
    for message in request.manifests {
        let raw = RawManifest::try_from(message)?;
        let references = ManifestReferences::of(&raw.parse()?);
        manifests.push((raw, references));
    }
    let root = manifests.first().ok_or("the image has no manifest")?.0.digest();
    if name.digest.as_ref().is_some_and(|digest| digest != root) {
        return Err(format!("the image has another digest, {root}").into());
    }
    Ok(Load {
        name,
        manifests,
        platforms: request
            .platforms
            .iter()
            .flat_map(|text| platforms::parse(text))
            .collect(),
        is_public: request.public,
        may_replace: request.replace,
        is_only_if_missing: request.only_missing,
        is_pinned: request.pin,
        is_dry_run: request.dry_run,
    })
}

fn parse_exact(reference: &str) -> Result<(Repository, Digest), Status> {
    let image: ImageReference = reference.parse().map_err(invalid)?;
    Ok((image.repository, image.digest.ok_or_else(|| invalid("no digest"))?))
}

fn invalid(error: impl Into<Box<dyn Error + Send + Sync>>) -> Status {
    Status::invalid_argument(one_line(&*error.into()))
}

fn not_read(error: PullError) -> Status {
    match error {
        PullError::NotFound | PullError::Denied(_) => Status::failed_precondition(one_line(&error)),
        _ => Status::unavailable(one_line(&error)),
    }
}

impl From<LoadError> for Status {
    fn from(error: LoadError) -> Self {
        let text = one_line(&error);
        match error {
            LoadError::Refused(_) => Self::failed_precondition(text),
            LoadError::Damaged => Self::data_loss(text),
            LoadError::Unavailable(_) | LoadError::Unreadable(_) => Self::unavailable(text),
        }
    }
}
