//! A client that pulls an image as container runtimes do, and verifies every digest, length and media type.

mod client;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use oci::{Descriptor, Digest, DigestMismatch, Manifest, ManifestError, RawManifest};
use thiserror::Error;
use tokio::time::timeout;

use client::Client;

/// The default timeout of a pull: long enough for the images of tests, short enough to notice a hang.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a pull.
#[derive(Debug, Clone)]
pub struct Pull {
    base_url: String,
    name: String,
    reference: String,
    ns: Option<String>,
    platform: Option<String>,
    within: Duration,
}

/// An image that was pulled.
#[derive(Debug, Default)]
pub struct Pulled {
    /// The digest of the root manifest.
    pub root: Option<Digest>,
    /// All manifests by digest, verified.
    pub manifests: BTreeMap<Digest, RawManifest>,
    /// The lengths in bytes of all configs and layers, by digest, verified.
    pub blobs: BTreeMap<Digest, u64>,
    /// The `Warning` header of every response, in order.
    pub warnings: Vec<Option<String>>,
}

impl Pulled {
    /// Returns the digests of everything that was pulled.
    pub fn digests(&self) -> BTreeSet<Digest> {
        self.manifests.keys().chain(self.blobs.keys()).cloned().collect()
    }
}

/// Why a pull failed.
#[derive(Debug, Error)]
pub enum PullError {
    /// There was no response, or the connection broke before its end.
    #[error("{method} {target} failed")]
    Broken {
        method: http::Method,
        target: String,
        /// The error of the HTTP client.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The response has another status than 200.
    #[error("{target} failed with status {status}: {body}")]
    Status {
        target: String,
        status: StatusCode,
        body: String,
    },
    /// A response contradicts itself, another response, or a descriptor.
    #[error("{target}: {what}")]
    Contradiction {
        target: String,
        /// A description of the contradiction.
        what: String,
    },
    /// The content is complete but has the wrong digest. This must never happen.
    #[error("{target} is complete but has the wrong digest")]
    Wrong {
        target: String,
        /// The expected and the actual digest.
        source: DigestMismatch,
    },
    /// A manifest is invalid.
    #[error("manifest {digest} is invalid")]
    Manifest { digest: Digest, source: ManifestError },
    /// The pull timed out.
    #[error("pull timed out after {0:?}")]
    TooSlow(Duration),
}

impl PullError {
    /// Returns the HTTP status of a [`PullError::Status`].
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Status { status, .. } => Some(*status),
            _ => None,
        }
    }
}

impl Pull {
    /// Creates a pull of all platforms. `name` is the repository name in the path, `reference` a tag or digest.
    pub fn new(base_url: impl Into<String>, name: &str, reference: impl ToString) -> Self {
        Self {
            base_url: base_url.into(),
            name: name.to_owned(),
            reference: reference.to_string(),
            ns: None,
            platform: None,
            within: DEFAULT_TIMEOUT,
        }
    }

    /// Adds `?ns=` to the requests, as containerd does for a mirror.
    pub fn ns(mut self, ns: &str) -> Self {
        self.ns = Some(ns.to_owned());
        self
    }

    /// Pulls only this platform of an index, `os/architecture[/variant]`, instead of all.
    pub fn platform(mut self, platform: &str) -> Self {
        self.platform = Some(platform.to_owned());
        self
    }

    /// Sets the timeout, instead of a minute.
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    /// Pulls the image: HEAD of the reference, then manifests by digest, then all configs and layers.
    ///
    /// # Errors
    /// Returns the first [`PullError`].
    pub async fn run(&self) -> Result<Pulled, PullError> {
        let mut client = Client::new(&self.base_url, self.ns.as_deref());
        match timeout(self.within, self.pull(&mut client)).await {
            Ok(Ok(pulled)) => Ok(Pulled {
                warnings: client.into_warnings(),
                ..pulled
            }),
            Ok(Err(err)) => Err(err),
            Err(_) => Err(PullError::TooSlow(self.within)),
        }
    }

    /// Fetches the manifest of the reference. Verifies it if the reference is a digest.
    ///
    /// # Errors
    /// Returns a [`PullError`] if the request fails or the manifest is invalid.
    pub async fn manifest(&self) -> Result<RawManifest, PullError> {
        let mut client = Client::new(&self.base_url, self.ns.as_deref());
        let fetching = client.manifest(&self.name, &self.reference);
        timeout(self.within, fetching)
            .await
            .unwrap_or(Err(PullError::TooSlow(self.within)))
    }

    /// Fetches one blob of the repository and verifies it.
    ///
    /// # Errors
    /// Returns a [`PullError`] if the request fails or the digest is wrong.
    pub async fn blob(&self, digest: &Digest) -> Result<Bytes, PullError> {
        let mut client = Client::new(&self.base_url, self.ns.as_deref());
        let mut bytes = Vec::new();
        let fetching = client.blob(&self.name, digest, |chunk| bytes.extend_from_slice(chunk));
        timeout(self.within, fetching)
            .await
            .unwrap_or(Err(PullError::TooSlow(self.within)))?;
        Ok(bytes.into())
    }

    async fn pull(&self, client: &mut Client) -> Result<Pulled, PullError> {
        let root = client.resolve(&self.name, &self.reference).await?;
        let mut pulled = Pulled {
            root: Some(root.digest.clone()),
            ..Pulled::default()
        };
        let mut manifests = VecDeque::from([root]);
        while let Some(wanted) = manifests.pop_front() {
            if pulled.manifests.contains_key(&wanted.digest) {
                continue;
            }
            let manifest = client.manifest(&self.name, wanted.digest.as_str()).await?;
            self.check(&wanted, manifest.bytes().len() as u64, manifest.media_type())?;
            let parsed = parse(&manifest)?;
            manifests.extend(parsed.children().iter().filter(|child| self.includes(child)).cloned());
            if let Manifest::Image(_) = &parsed {
                self.pull_blobs(client, &parsed, &mut pulled).await?;
            }
            pulled.manifests.insert(wanted.digest, manifest);
        }
        Ok(pulled)
    }

    async fn pull_blobs(&self, client: &mut Client, manifest: &Manifest, pulled: &mut Pulled) -> Result<(), PullError> {
        for blob in manifest.blobs().filter(|blob| !blob.may_be_absent()) {
            if pulled.blobs.contains_key(&blob.digest) {
                continue;
            }
            let size = client.blob(&self.name, &blob.digest, |_| ()).await?;
            self.check(blob, size, &blob.media_type)?;
            pulled.blobs.insert(blob.digest.clone(), size);
        }
        Ok(())
    }

    fn includes(&self, child: &Descriptor) -> bool {
        let Some(wanted) = &self.platform else { return true };
        child.platform.as_ref().is_some_and(|platform| {
            let variant = platform
                .variant
                .as_ref()
                .map(|variant| format!("/{variant}"))
                .unwrap_or_default();
            *wanted == format!("{}/{}{variant}", platform.os, platform.architecture)
        })
    }

    fn check(&self, wanted: &Descriptor, size: u64, media_type: &oci::MediaType) -> Result<(), PullError> {
        if wanted.size == size && wanted.media_type == *media_type {
            return Ok(());
        }
        let what = format!(
            "{size} bytes of {media_type}, described as {} of {}",
            wanted.size, wanted.media_type
        );
        Err(PullError::Contradiction {
            target: format!("{}@{}", self.name, wanted.digest),
            what,
        })
    }
}

fn parse(manifest: &RawManifest) -> Result<Manifest, PullError> {
    manifest.parse().map_err(|source| PullError::Manifest {
        digest: manifest.digest().clone(),
        source,
    })
}
