//! Lists the referrers of a manifest: signatures, SBOMs, attestations. Joins all pages into one response, up to the
//! size of a manifest.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, StatusCode};
use oci::{Digest, Endpoint, ErrorCode, ErrorDocument, MANIFEST_SIZE_BYTES_MAX, MediaType, RawManifest, Repository};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{PageAddress, as_broken_link, check_time};
use crate::client::exchange::RegistryRequest;
use crate::client::{RegistryClient, target};
use crate::error::{Target, UpstreamError};
use crate::transport::body;

/// Maximum time for joining pages. After it, the result has the referrers found so far and says that there are more:
/// clients that verify signatures do not wait much longer.
const JOINING_MAX: Duration = Duration::from_secs(10);
/// Maximum number of bytes read from an error response, to find its code.
const DOCUMENT_BYTES_MAX: usize = 4096;
/// The header that lists the filters that a registry applied.
const FILTERS_APPLIED: &str = "oci-filters-applied";
/// The only filter in the specification.
const ARTIFACT_TYPE: &str = "artifactType";

/// Referrers of a manifest.
#[derive(Clone, Debug)]
pub struct ReferrersPage {
    /// The image index with their descriptors, unchanged if it came in one page.
    pub index: RawManifest,
    /// True if the registry filtered by the requested type; otherwise the caller filters.
    pub filtered: bool,
    /// The last descriptor in `index`, if more follow.
    pub more_after: Option<Digest>,
}

/// A page as the registry sent it.
struct Page {
    index: RawManifest,
    filtered: bool,
    next: Option<PageAddress>,
}

/// An image index, whose entries and other fields stay unchanged.
struct Index {
    fields: BTreeMap<String, Box<RawValue>>,
    entries: Vec<Box<RawValue>>,
}

impl RegistryClient {
    /// Fetches the referrers of a manifest: all of them, or those after the descriptor of `last`.
    ///
    /// Returns `None` if the registry does not support the referrers API: the caller may then look for the tag
    /// `sha256-<hex>`, which replaces it. An unreachable registry is an error, never `None`.
    ///
    /// # Errors
    /// [`UpstreamError`]; [`UpstreamError::NotFound`] if the registry reports that the repository is unknown.
    pub async fn referrers(
        &self,
        repository: &Repository,
        subject: &Digest,
        artifact_type: Option<&str>,
        last: Option<&Digest>,
    ) -> Result<Option<ReferrersPage>, UpstreamError> {
        let list = ReferrersList {
            client: self,
            repository,
            subject,
            artifact_type,
            since: Instant::now(),
        };
        let first = match last {
            None => list.page(&PageAddress::default()).await?,
            Some(last) => list.after(last).await?,
        };
        match first {
            Some(first) => list.join(first).await.map(Some),
            None => Ok(None),
        }
    }
}

/// One request for referrers.
struct ReferrersList<'a> {
    client: &'a RegistryClient,
    repository: &'a Repository,
    subject: &'a Digest,
    artifact_type: Option<&'a str>,
    since: Instant,
}

impl ReferrersList<'_> {
    /// Returns the page after `last`, which was the last descriptor of an earlier response.
    async fn after(&self, last: &Digest) -> Result<Option<Page>, UpstreamError> {
        if let Some(address) = self
            .client
            .shared
            .referrer_cursors
            .get(self.repository, &self.key(last))
        {
            match self.further_page(&address).await {
                // The registry's link to this page has expired.
                Err(UpstreamError::Protocol { .. }) => {}
                result => return result.map(Some),
            }
        }
        let Some(mut page) = self.page(&PageAddress::default()).await? else {
            return Ok(None);
        };
        loop {
            let mut index = self.read(&page.index)?;
            if index.remove_through(last) {
                page.index = self.write(&index)?;
                return Ok(Some(page));
            }
            page = match page.next {
                Some(next) => self.further_page(&next).await?,
                // `last` no longer refers to the subject. Repeating some referrers does no harm; omitting some does.
                None => return self.page(&PageAddress::default()).await,
            };
        }
    }

    /// Adds the following pages, up to the limits of size and time.
    async fn join(&self, first: Page) -> Result<ReferrersPage, UpstreamError> {
        let Page {
            index: first,
            mut filtered,
            next,
        } = first;
        let Some(mut address) = next else {
            return Ok(ReferrersPage {
                index: first,
                filtered,
                more_after: None,
            });
        };
        let (mut size_bytes, mut index) = (first.bytes().len(), self.read(&first)?);
        let has_more = loop {
            if self.since.elapsed() >= JOINING_MAX && !index.entries.is_empty() {
                break true;
            }
            let page = self.further_page(&address).await?;
            size_bytes += page.index.bytes().len();
            if size_bytes > MANIFEST_SIZE_BYTES_MAX {
                break true;
            }
            index.entries.append(&mut self.read(&page.index)?.entries);
            filtered &= page.filtered;
            match page.next {
                Some(next) => address = next,
                None => break false,
            }
        };
        index.deduplicate();
        let last = index.entries.iter().rev().find_map(|entry| digest(entry));
        let more_after = last.filter(|_| has_more);
        if let Some(last) = &more_after {
            let cursors = &self.client.shared.referrer_cursors;
            cursors.put(self.repository, &self.key(last), address);
        }
        Ok(ReferrersPage {
            index: self.write(&index)?,
            filtered,
            more_after,
        })
    }

    async fn further_page(&self, address: &PageAddress) -> Result<Page, UpstreamError> {
        check_time(self.since, &self.target())?;
        let page = self.page(address).await?;
        page.ok_or_else(|| UpstreamError::protocol(&self.target(), "a further page is not an image index"))
    }

    /// Returns `None` if the registry does not support the referrers API.
    async fn page(&self, address: &PageAddress) -> Result<Option<Page>, UpstreamError> {
        let client = self.client;
        let attempt = || async move {
            let request = RegistryRequest {
                repository: self.repository,
                endpoint: self.endpoint(),
                method: Method::GET,
                headers: HeaderMap::new(),
            };
            let target = request.target();
            let (answer, next) = client.fetch_page(address, &request, &target).await?;
            let status = answer.response.status();
            if address.uri.is_none() && is_unsupported(status) {
                let document = body::peek(answer.response.into_body(), DOCUMENT_BYTES_MAX).await;
                return if is_name_unknown(&document) {
                    Err(UpstreamError::NotFound { target })
                } else {
                    Ok(None)
                };
            }
            if !status.is_success() {
                return Err(as_broken_link(client.failure(answer, &request).await, address));
            }
            let headers = answer.response.headers().clone();
            let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
            let kind = header(CONTENT_TYPE.as_str()).and_then(|kind| kind.parse::<MediaType>().ok());
            // Some registries send an HTML page for any path.
            let Some(kind) = kind.filter(MediaType::is_index) else {
                return Ok(None);
            };
            let applied = header(FILTERS_APPLIED).unwrap_or_default();
            let filtered = self.artifact_type.is_some() && applied.split(',').any(|name| name.trim() == ARTIFACT_TYPE);
            let bytes = client.read_manifest(answer, &target).await?;
            let index = RawManifest::new(bytes, kind).map_err(|error| UpstreamError::manifest(&target, error))?;
            Ok(Some(Page { index, filtered, next }))
        };
        client.retrying(self.repository, attempt).await
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::Referrers {
            name: self.repository.name.clone(),
            digest: self.subject.clone(),
            artifact_type: self.artifact_type.map(str::to_owned),
            last: None,
        }
    }

    fn target(&self) -> Target {
        target(self.repository, &self.endpoint())
    }

    /// Returns the key of an entry of this list in the cursors.
    fn key(&self, last: &Digest) -> String {
        let artifact_type = self.artifact_type.unwrap_or_default();
        format!("{} {last} {artifact_type}", self.subject)
    }

    fn read(&self, index: &RawManifest) -> Result<Index, UpstreamError> {
        Index::read(index.bytes()).ok_or_else(|| UpstreamError::protocol(&self.target(), "not an image index"))
    }

    fn write(&self, index: &Index) -> Result<RawManifest, UpstreamError> {
        let kind = MediaType::OCI_INDEX.parse().expect("a media type");
        RawManifest::new(index.write(), kind).map_err(|error| UpstreamError::manifest(&self.target(), error))
    }
}

/// Returns true for the status codes of registries without the referrers API. All of them come from the registry
/// itself; none means an outage.
fn is_unsupported(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 404..=406 | 410 | 415 | 501)
}

fn is_name_unknown(document: &[u8]) -> bool {
    let document = serde_json::from_slice::<ErrorDocument>(document);
    document.is_ok_and(|document| document.errors.iter().any(|error| error.code == ErrorCode::NameUnknown))
}

impl Index {
    fn read(json: &[u8]) -> Option<Self> {
        let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(json).ok()?;
        let entries = match fields.remove("manifests") {
            Some(entries) => serde_json::from_str::<Option<_>>(entries.get())
                .ok()?
                .unwrap_or_default(),
            None => Vec::new(),
        };
        Some(Self { fields, entries })
    }

    fn write(&self) -> Bytes {
        let entries = serde_json::value::to_raw_value(&self.entries).expect("JSON serialises");
        let manifests = "manifests".to_owned();
        let fields: BTreeMap<&String, &RawValue> = self
            .fields
            .iter()
            .map(|(name, value)| (name, &**value))
            .chain([(&manifests, &*entries)])
            .collect();
        serde_json::to_vec(&fields).expect("JSON serialises").into()
    }

    /// Removes everything up to and including `last`. Returns false if `last` is not in this page.
    fn remove_through(&mut self, last: &Digest) -> bool {
        let mut digests = self.entries.iter().map(|entry| digest(entry));
        let position = digests.position(|digest| digest.as_ref() == Some(last));
        if let Some(position) = position {
            self.entries.drain(..=position);
        }
        position.is_some()
    }

    /// Removes repeated entries, which occur if the list changes while it is read.
    fn deduplicate(&mut self) {
        let mut seen = HashSet::new();
        self.entries
            .retain(|entry| digest(entry).is_none_or(|digest| seen.insert(digest)));
    }
}

fn digest(entry: &RawValue) -> Option<Digest> {
    #[derive(Deserialize)]
    struct Entry {
        digest: Digest,
    }
    let entry: Entry = serde_json::from_str(entry.get()).ok()?;
    Some(entry.digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_keeps_its_other_fields_unchanged() {
        let json = r#"{"annotations":{"n":"1"},"manifests":[{"digest":"odd","x":1e400}],"schemaVersion":2}"#;
        let index = Index::read(json.as_bytes()).unwrap();
        assert_eq!(index.write(), json);
        for empty in ["{}", r#"{"manifests":null}"#] {
            assert_eq!(Index::read(empty.as_bytes()).unwrap().write(), r#"{"manifests":[]}"#);
        }
        for bad in ["[]", r#"{"manifests":{}}"#, "<html>"] {
            assert!(Index::read(bad.as_bytes()).is_none(), "{bad}");
        }
    }
}
