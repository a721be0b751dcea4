//! Reads and changes the CachedImages of a Kubernetes cluster. The controllers decide from them which images stay.

mod object;

use std::sync::Arc;

use async_trait::async_trait;
use oci::ImageReference;
use proto::object_names::{ANNOTATION_FORCE_UPDATE, object_name};
use serde_json::{Value, json};

use crate::error::{ApiReason, ReportError};
use crate::prefetches::Prefetch;
pub use object::{CachedImage, Named, NotRewritten, NotRewrittenReason, UsedBy};

/// The requests for CachedImages and Prefetches to the API server. Patches are JSON merge patches.
#[async_trait]
pub trait Api: Send + Sync {
    async fn list(&self) -> Result<Vec<CachedImage>, ReportError>;
    async fn get(&self, name: &str) -> Result<CachedImage, ReportError>;
    async fn create(&self, object: &Value) -> Result<CachedImage, ReportError>;
    async fn patch(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError>;
    async fn patch_status(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError>;
    /// Succeeds also if there is no such object.
    async fn delete(&self, name: &str) -> Result<(), ReportError>;
    async fn list_prefetches(&self) -> Result<Vec<Prefetch>, ReportError>;
}

/// All CachedImages, as they were listed or created.
#[derive(Clone)]
pub struct CachedImages {
    api: Arc<dyn Api>,
    objects: Vec<CachedImage>,
}

/// All methods that change objects fail if the API server refuses. Their texts continue a sentence that begins with the
/// image.
impl CachedImages {
    /// Lists the objects.
    pub async fn list(api: Arc<dyn Api>) -> Result<Self, ReportError> {
        let objects = api.list().await?;
        Ok(Self { api, objects })
    }

    /// Returns an object of an image. It usually has the name that the controllers choose, which saves the list.
    pub async fn find(api: &dyn Api, image: &ImageReference) -> Result<Option<CachedImage>, ReportError> {
        match api.get(&object_name(&image.canonical(), |_| false)).await {
            Ok(object) if object.is_of(image) => Ok(Some(object)),
            Err(error) if error.reason() == Some(ApiReason::Other) => Err(error),
            _ => Ok(api.list().await?.into_iter().find(|object| object.is_of(image))),
        }
    }

    pub fn all(&self) -> &[CachedImage] {
        &self.objects
    }

    /// Returns the objects of an image. Users may have created several, under any name.
    pub fn of(&self, image: &ImageReference) -> Vec<CachedImage> {
        let objects = self.objects.iter().filter(|object| object.is_of(image));
        objects.cloned().collect()
    }

    /// Returns an object as it is now.
    pub async fn reload(&self, object: &CachedImage) -> Result<CachedImage, ReportError> {
        self.api.get(object.name()).await
    }

    /// Makes the cache fetch an image. If it has an object, this checks its tag and restarts its expiry, as a pull
    /// would.
    pub async fn warm(&mut self, image: &ImageReference) -> Result<CachedImage, ReportError> {
        let Some(object) = self.of(image).pop() else {
            return self.create(image, false).await;
        };
        if object.is_unused() {
            let patch = json!({"status": {"unusedSince": null}});
            self.api.patch_status(object.name(), &patch).await?;
        }
        self.check(&object).await
    }

    /// Requests a check of the object's tag at its source registry.
    pub async fn check(&self, object: &CachedImage) -> Result<CachedImage, ReportError> {
        let patch = json!({"metadata": {"annotations": {ANNOTATION_FORCE_UPDATE: "true"}}});
        self.api.patch(object.name(), &patch).await
    }

    /// Pins an image.
    pub async fn pin(&mut self, image: &ImageReference) -> Result<String, ReportError> {
        let object = match self.of(image).first() {
            Some(object) => self.set_retain(object, true).await?,
            None => self.create(image, true).await?,
        };
        Ok(format!("is pinned by CachedImage {}", object.name()))
    }

    /// Unpins an image. `None` if no object pins it; the cache nodes may still have a pin that came from a backup.
    pub async fn unpin(&self, image: &ImageReference) -> Result<Option<String>, ReportError> {
        let mut result = None;
        for object in self.of(image).iter().filter(|object| object.is_retained()) {
            self.set_retain(object, false).await?;
            result = Some("is not pinned any more".to_owned());
        }
        Ok(result)
    }

    /// Whether [`Self::remove`] refuses the image.
    pub fn must_stay(&self, image: &ImageReference) -> bool {
        self.of(image)
            .iter()
            .any(|object| object.why_it_stays().is_some() && !object.is_recalled())
    }

    /// Removes an image, unless it is used or pinned. `None` if the cache nodes have to remove it: it has no object, or it
    /// is recalled.
    pub async fn remove(&self, image: &ImageReference) -> Result<Option<String>, ReportError> {
        let objects = self.of(image);
        if objects.iter().any(CachedImage::is_recalled) {
            // The controllers would only create the object of a used image again.
            for object in objects.iter().filter(|object| object.why_it_stays().is_none()) {
                self.api.delete(object.name()).await?;
            }
            return Ok(None);
        }
        if let Some(obstacle) = objects.iter().find_map(CachedImage::why_it_stays) {
            return Ok(Some(obstacle));
        }
        for object in &objects {
            self.api.delete(object.name()).await?;
        }
        let removed = "is removed after the grace period (an hour by default), unless this name is pulled before then; \
                       kubectl kuik gc deletes it immediately";
        if objects.iter().any(|object| object.only_copy().is_some()) {
            return Ok(Some(format!("{removed}. {}", proto::irreplaceable::REMOVING_ONLY_COPY)));
        }
        Ok((!objects.is_empty()).then(|| removed.to_owned()))
    }

    /// Creates the object of an image, under the name that the controllers would choose.
    async fn create(&mut self, image: &ImageReference, retain: bool) -> Result<CachedImage, ReportError> {
        let image = image.canonical();
        let name = object_name(&image, |name| self.objects.iter().any(|object| object.name() == name));
        let mut object = json!({
            "apiVersion": "kuik.enix.io/v1alpha1",
            "kind": "CachedImage",
            "metadata": {"name": name},
            "spec": {"sourceImage": image},
        });
        if retain {
            object["spec"]["retain"] = true.into();
        }
        let created = self.api.create(&object).await?;
        self.objects.push(created.clone());
        Ok(created)
    }

    async fn set_retain(&self, object: &CachedImage, retain: bool) -> Result<CachedImage, ReportError> {
        let patch = json!({"spec": {"retain": retain.then_some(true)}});
        self.api.patch(object.name(), &patch).await
    }
}
