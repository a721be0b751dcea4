//! The API of CachedImages, through the caller's `kubectl`.

use async_trait::async_trait;
use reports::ReportError;
use reports::cached_images::{Api, CachedImage};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::args::ClusterArguments;
use crate::target::kubectl::{self, KubectlError};

const RESOURCE: &str = "cachedimages.kuik.enix.io";

pub(crate) struct KubectlApi(pub(crate) ClusterArguments);

impl KubectlApi {
    async fn json<T: DeserializeOwned>(&self, words: &[&str], input: &str) -> Result<T, ReportError> {
        let output = kubectl::run(&self.0, &[words, &["--output=json"]].concat(), input).await;
        let parsed = output.and_then(|output| serde_json::from_slice(&output).map_err(KubectlError::from));
        parsed.map_err(ReportError::new)
    }
}

#[async_trait]
impl Api for KubectlApi {
    async fn list(&self) -> Result<Vec<CachedImage>, ReportError> {
        #[derive(Deserialize)]
        struct List {
            items: Vec<CachedImage>,
        }
        Ok(self.json::<List>(&["get", RESOURCE], "").await?.items)
    }

    async fn get(&self, name: &str) -> Result<CachedImage, ReportError> {
        self.json(&["get", RESOURCE, name], "").await
    }

    async fn create(&self, object: &Value) -> Result<CachedImage, ReportError> {
        self.json(&["create", "--filename", "-"], &object.to_string()).await
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        let patch = format!("--patch={patch}");
        self.json(&["patch", RESOURCE, name, "--type=merge", &patch], "").await
    }

    async fn patch_status(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        let patch = format!("--patch={patch}");
        let words = ["patch", RESOURCE, name, "--type=merge", "--subresource=status", &patch];
        self.json(&words, "").await
    }

    async fn delete(&self, name: &str) -> Result<(), ReportError> {
        let deleted = kubectl::run(&self.0, &["delete", RESOURCE, name, "--ignore-not-found"], "").await;
        deleted.map(drop).map_err(ReportError::new)
    }
}
