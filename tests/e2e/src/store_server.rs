//! A real object store: SeaweedFS, or the server that `tools/object-store/run` has started (`KUIK_E2E_STORE`).

mod client;
mod weed;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use proto::object_store::{Provider, StoreUrl};

use weed::Weed;

const REQUEST_DEADLINE: Duration = Duration::from_secs(60);

/// An empty directory in a bucket of a running server. All names are relative to it.
#[derive(Debug)]
pub struct StoreServer {
    url: StoreUrl,
    root: String,
    keys: Vec<(&'static str, String)>,
    client: Box<dyn ObjectStore>,
    own: Option<Weed>,
}

impl StoreServer {
    /// Starts a server, unless one is given.
    ///
    /// # Errors
    /// If it does not start.
    ///
    /// # Panics
    /// If SeaweedFS is not installed.
    pub fn start() -> Result<Self> {
        if let Ok(url) = std::env::var("KUIK_E2E_STORE") {
            let url: StoreUrl = url.parse().context("KUIK_E2E_STORE")?;
            let key = |name: &&'static str| Ok((*name, std::env::var(name).context(*name)?));
            let keys = client::variables(url.provider())
                .iter()
                .map(key)
                .collect::<Result<_>>()?;
            return Self::new(url, keys, None);
        }
        Self::start_s3()
    }

    /// Starts SeaweedFS, even if another server is given. For tests of what only S3 has.
    ///
    /// # Errors
    /// If it does not start.
    ///
    /// # Panics
    /// If SeaweedFS is not installed.
    pub fn start_s3() -> Result<Self> {
        let (weed, keys) = (
            Weed::start(&testkit::installed("KUIK_WEED"))?,
            weed::KEYS.map(|(name, key)| (name, key.to_owned())),
        );
        Self::new(weed.url().parse()?, keys.to_vec(), Some(weed))
    }

    fn new(url: StoreUrl, keys: Vec<(&'static str, String)>, own: Option<Weed>) -> Result<Self> {
        Ok(Self {
            client: client::build(&url, &keys)?,
            root: format!("run-{:08x}", fastrand::u32(..)),
            url,
            keys,
            own,
        })
    }

    /// Returns the kind of its API.
    pub fn provider(&self) -> Provider {
        self.url.provider()
    }

    /// Returns the variables with its credentials. The last one is secret.
    pub fn keys(&self) -> Vec<(&'static str, String)> {
        self.keys.clone()
    }

    /// Returns its address: `127.0.0.1:PORT`.
    pub fn authority(&self) -> &str {
        self.endpoint().split('/').nth(2).unwrap_or_default()
    }

    fn endpoint(&self) -> &str {
        self.url.option("endpoint").unwrap_or_default()
    }

    /// Returns kuik's URL for a directory.
    pub fn url(&self, directory: &str) -> String {
        format!("{}?endpoint={}", self.location(directory), self.endpoint())
    }

    /// Returns the same without its options, as `kuik status` shows it.
    pub fn location(&self, directory: &str) -> String {
        format!("{}/{}", self.url.location(), self.path(directory))
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.root))
    }

    /// Returns the names of all objects below a directory.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn objects(&self, directory: &str) -> Result<BTreeSet<String>> {
        let objects = self.client.list(Some(&self.path(directory)));
        let names = objects.map_ok(|object| object.location.as_ref()[self.root.len() + 1..].to_owned());
        wait_for(names.try_collect())
    }

    /// Whether it has parts of an upload that was neither completed nor aborted. Always false for a server that is given.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn has_unfinished_uploads(&self) -> Result<bool> {
        self.own.as_ref().map_or(Ok(false), Weed::has_unfinished_uploads)
    }

    /// Reads an object.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn get(&self, object: &str) -> Result<Vec<u8>> {
        wait_for(async { self.client.get(&self.path(object)).await?.bytes().await }).map(Vec::from)
    }

    /// Writes an object.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn put(&self, object: &str, content: Vec<u8>) -> Result<()> {
        wait_for(self.client.put(&self.path(object), content.into())).map(drop)
    }

    /// Deletes an object.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn delete(&self, object: &str) -> Result<()> {
        wait_for(self.client.delete(&self.path(object)))
    }
}

fn wait_for<T>(request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(async { tokio::time::timeout(REQUEST_DEADLINE, request).await })??)
}
