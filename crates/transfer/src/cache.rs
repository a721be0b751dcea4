//! Reads images from the cache, and [loads](load) images into it.

mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use oci::{Digest, ImageReference, ManifestReference, RawManifest, Repository, Tag};
use proto::reason::Reason;
use proto::report::{self, ExtendedImagesReport};
use proto::transfer::WITH_RECALLED;
use proto::v1::transfer_client::TransferClient;
use proto::v1::{ContentRequest, NameList};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::error::{Result, TransferError, retrying};
use crate::source::{BlobStream, Gaps, Source};

pub use self::load::{LoadOptions, Loaded};

/// Timeout until a response begins. A list of tags may wait for a source registry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Cache {
    /// The ordinal and the client of each cache node.
    nodes: Vec<(u32, TransferClient<Channel>)>,
    /// The position in `nodes` of the node that gets all requests, except for uploads of blobs, which go to their
    /// owners.
    current: AtomicUsize,
    /// Whether an upload has failed with a temporary error. All further blobs then go to the current node instead of
    /// their owners.
    avoids_owners: AtomicBool,
    /// Whether the last page of tags was marked as stale.
    is_list_stale: AtomicBool,
    with_recalled: bool,
}

/// What a cache has.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Inventory {
    pub images: Vec<report::Image>,
    /// For the name of a tag: its cached earlier versions, as `REPOSITORY@DIGEST`.
    pub earlier_versions: BTreeMap<String, Vec<String>>,
    /// Whether a cache node is too old to list earlier versions.
    pub lacks_versions: bool,
    /// The names of the recalled images.
    pub recalled: BTreeSet<String>,
}

impl Cache {
    /// Creates a client from the ordinal and the channel of each cache node. There must be at least one node, and the
    /// channels must detect a dead connection.
    pub fn new(nodes: impl IntoIterator<Item = (u32, Channel)>) -> Self {
        let client =
            |channel| TransferClient::new(channel).max_decoding_message_size(proto::TRANSFER_MESSAGE_BYTES_MAX);
        Self {
            nodes: nodes
                .into_iter()
                .map(|(ordinal, channel)| (ordinal, client(channel)))
                .collect(),
            current: AtomicUsize::new(0),
            avoids_owners: AtomicBool::new(false),
            is_list_stale: AtomicBool::new(false),
            with_recalled: false,
        }
    }

    /// Sets whether recalled images can be read.
    #[must_use]
    pub fn with_recalled(self, with_recalled: bool) -> Self {
        Self { with_recalled, ..self }
    }

    /// Lists all images, private ones too.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn images(&self) -> Result<Vec<report::Image>> {
        Ok(self.inventory().await?.images)
    }

    /// Lists all images, and the earlier versions of their tags.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn inventory(&self) -> Result<Inventory> {
        let (mut inventory, mut next) = (Inventory::default(), Some(String::new()));
        while let Some(after) = &next {
            let send =
                |mut node: TransferClient<Channel>| async move { node.list_images(content(after.clone(), 0)).await };
            let page = retrying(|| async move { Ok(self.ask(send).await?) }).await?;
            let page: ExtendedImagesReport = serde_json::from_str(&page.json).map_err(TransferError::new)?;
            inventory
                .images
                .extend(page.report.images.into_iter().chain(page.report.by_digest));
            let recalled = page
                .report
                .failed
                .into_iter()
                .filter(|(_, error)| Reason::Recalled.is_in(error));
            inventory.recalled.extend(recalled.map(|(name, _)| name));
            inventory.lacks_versions |= page.earlier_versions.is_none();
            inventory
                .earlier_versions
                .extend(page.earlier_versions.unwrap_or_default());
            next = page.report.next;
        }
        Ok(inventory)
    }

    /// Sends a request to the current node. After a temporary error, the next node becomes the current node.
    async fn ask<T, F>(&self, send: impl FnOnce(TransferClient<Channel>) -> F) -> std::result::Result<T, Status>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let position = self.current.load(Ordering::Relaxed);
        let answer = send(self.nodes[position].1.clone()).await;
        if answer.as_ref().is_err_and(is_temporary) {
            self.current.store((position + 1) % self.nodes.len(), Ordering::Relaxed);
        }
        answer.map(Response::into_inner)
    }
}

#[async_trait]
impl Source for Cache {
    fn name(&self, _: &Repository) -> String {
        "the cache".to_owned()
    }

    fn gaps(&self) -> Gaps {
        Gaps::Any
    }

    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        let mut request = content(
            ImageReference::new(repository.clone(), reference.clone()).canonical(),
            0,
        );
        if self.with_recalled {
            request
                .metadata_mut()
                .insert(WITH_RECALLED, MetadataValue::from_static("true"));
        }
        match self
            .ask(|mut node| async move { node.get_manifest(request).await })
            .await
        {
            Err(status) if status.code() == Code::NotFound => Ok(None),
            message => Ok(Some(RawManifest::try_from(message?).map_err(TransferError::new)?)),
        }
    }

    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream> {
        let request = content(format!("{repository}@{digest}"), offset);
        let pieces = self.ask(|mut node| async move { node.get_blob(request).await }).await?;
        Ok(pieces.map_ok(|piece| piece.data).err_into().boxed())
    }

    async fn referrers(&self, repository: &Repository, subject: &Digest) -> Result<Vec<Digest>> {
        let request = content(format!("{repository}@{subject}"), 0);
        let NameList { names } = self
            .ask(|mut node| async move { node.list_referrers(request).await })
            .await?;
        Ok(names.iter().flat_map(|name| name.parse()).collect())
    }

    async fn tags_after(&self, repository: &Repository, last: Option<&Tag>) -> Result<Vec<Tag>> {
        let request = content(
            last.map_or(repository.to_string(), |last| format!("{repository}:{last}")),
            0,
        );
        let list = |mut node: TransferClient<Channel>| async move {
            let response = node.list_tags(request).await?;
            self.is_list_stale
                .store(response.metadata().contains_key("warning"), Ordering::Relaxed);
            Ok(response)
        };
        let NameList { names } = self.ask(list).await?;
        Ok(names.iter().flat_map(|name| name.parse()).collect())
    }

    fn is_list_stale(&self, _: &Repository) -> bool {
        self.is_list_stale.load(Ordering::Relaxed)
    }
}

fn content(reference: String, offset: u64) -> Request<ContentRequest> {
    let mut request = Request::new(ContentRequest { reference, offset });
    request.set_timeout(RESPONSE_TIMEOUT);
    request
}

/// Whether another attempt may succeed. A broken connection can surface as any of these codes.
fn is_temporary(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled
    )
}

impl From<Status> for TransferError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unimplemented => Self::new("a cache node runs an earlier version: upgrade kuik first"),
            _ if std::error::Error::source(&status).is_some() && status.code() != Code::Unavailable => Self::temporary(
                format!("the connection to a cache node has failed: {}", status.message()),
            ),
            _ if is_temporary(&status) => Self::temporary(status.message()),
            _ => Self::new(status.message()),
        }
    }
}
