//! The API of CachedImages, Repositories and Prefetches, through the caller's `kubectl`.

use async_trait::async_trait;
use reports::ReportError;
use reports::cached_images::{Api, CachedImage};
use reports::prefetches::Prefetch;
use reports::repositories::{Repository, RepositoryApi};
use serde_json::Value;

use super::kubectl::Kubectl;

const RESOURCE: &str = "cachedimages.kuik.enix.io";
const REPOSITORIES: &str = "repositories.kuik.enix.io";
pub(crate) const PREFETCHES: &str = "prefetches.kuik.enix.io";

#[async_trait]
impl Api for Kubectl {
    async fn list(&self) -> Result<Vec<CachedImage>, ReportError> {
        Ok(self.list(None, &[RESOURCE]).await?)
    }

    async fn get(&self, name: &str) -> Result<CachedImage, ReportError> {
        Ok(self.get(None, RESOURCE, name).await?)
    }

    async fn create(&self, object: &Value) -> Result<CachedImage, ReportError> {
        Ok(self.create(object).await?)
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        Ok(self.patch(None, &[RESOURCE, name], patch).await?)
    }

    async fn patch_status(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        Ok(self
            .patch(None, &[RESOURCE, name, "--subresource=status"], patch)
            .await?)
    }

    async fn delete(&self, name: &str) -> Result<(), ReportError> {
        self.delete(None, &[RESOURCE, name]).await?;
        Ok(())
    }

    async fn list_prefetches(&self) -> Result<Vec<Prefetch>, ReportError> {
        Ok(self.list(None, &[PREFETCHES]).await?)
    }
}

#[async_trait]
impl RepositoryApi for Kubectl {
    async fn list(&self) -> Result<Vec<Repository>, ReportError> {
        Ok(self.list(None, &[REPOSITORIES]).await?)
    }

    async fn get(&self, name: &str) -> Result<Repository, ReportError> {
        Ok(self.get(None, REPOSITORIES, name).await?)
    }

    async fn create(&self, object: &Value) -> Result<Repository, ReportError> {
        Ok(self.create(object).await?)
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<Repository, ReportError> {
        Ok(self.patch(None, &[REPOSITORIES, name], patch).await?)
    }
}
