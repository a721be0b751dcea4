//! Reads and changes the CachedImages of a Kubernetes cluster, through the caller's `kubectl`.

use oci::ImageReference;
use proto::object_names::{ANNOTATION_FORCE_UPDATE, object_name};
use proto::report::{Image, NO_CREDENTIALS, NO_USABLE_CREDENTIALS};
use proto::shortage::NO_SPACE;
use serde_json::{Value, json};

use crate::args::ClusterArguments;
use crate::target::kubectl::{self, KubectlError};
use crate::target::proxy_name;

const RESOURCE: &str = "cachedimages.kuik.enix.io";

/// All CachedImages, as they were listed or created.
pub(crate) struct CachedImages<'cluster> {
    cluster: &'cluster ClusterArguments,
    objects: Vec<CachedImage>,
}

/// One object.
#[derive(Clone, Debug)]
pub(crate) struct CachedImage(pub(crate) Value);

impl<'cluster> CachedImages<'cluster> {
    pub(crate) async fn list(cluster: &'cluster ClusterArguments) -> Result<Self, KubectlError> {
        let output = kubectl::run(cluster, &["get", RESOURCE, "--output", "json"], "").await?;
        let mut list: serde_json::Map<String, Value> = serde_json::from_slice(&output)?;
        let items: Vec<Value> = serde_json::from_value(list.remove("items").unwrap_or_default())?;
        let objects = items.into_iter().map(CachedImage).collect();
        Ok(Self { cluster, objects })
    }

    /// Lists the CachedImages to describe private images, which cache nodes on Kubernetes do not report. `None` for a
    /// local cluster, whose nodes do report private images, and if the caller may not list CachedImages.
    pub(crate) async fn if_readable(cluster: &'cluster ClusterArguments) -> Option<Self> {
        match cluster.is_on_kubernetes() {
            true => Self::list(cluster).await.ok(),
            false => None,
        }
    }

    pub(crate) fn all(&self) -> &[CachedImage] {
        &self.objects
    }

    /// Returns the objects of an image. Users may have created several, under any name.
    pub(crate) fn of(&self, image: &ImageReference) -> Vec<CachedImage> {
        self.objects
            .iter()
            .filter(|object| object.is_of(image))
            .cloned()
            .collect()
    }

    /// Creates the object of an image, under the name that the controllers would choose.
    pub(crate) async fn create(&mut self, image: &ImageReference, retain: bool) -> Result<CachedImage, KubectlError> {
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
        kubectl::run(self.cluster, &["create", "--filename", "-"], &object.to_string()).await?;
        self.objects.push(CachedImage(object.clone()));
        Ok(CachedImage(object))
    }

    /// Returns an object as it is now.
    pub(crate) async fn reload(&self, object: &CachedImage) -> Result<CachedImage, KubectlError> {
        let output = kubectl::run(self.cluster, &["get", RESOURCE, object.name(), "--output", "json"], "").await?;
        Ok(CachedImage(serde_json::from_slice(&output)?))
    }

    /// Requests a check of the object's tag at its source registry, and restarts its expiry, as a pull would.
    pub(crate) async fn renew(&self, object: &CachedImage) -> Result<CachedImage, KubectlError> {
        let patch = [
            "patch",
            RESOURCE,
            object.name(),
            "--type=merge",
            "--output=json",
            "--patch",
        ];
        if object.0["status"]["unusedSince"].is_string() {
            let unused = [r#"{"status": {"unusedSince": null}}"#, "--subresource=status"];
            kubectl::run(self.cluster, &[&patch[..], &unused].concat(), "").await?;
        }
        let update = json!({"metadata": {"annotations": {ANNOTATION_FORCE_UPDATE: "true"}}}).to_string();
        let output = kubectl::run(self.cluster, &[&patch[..], &[update.as_str()]].concat(), "").await?;
        Ok(CachedImage(serde_json::from_slice(&output)?))
    }

    pub(crate) async fn set_retain(&self, object: &CachedImage, retain: bool) -> Result<(), KubectlError> {
        let patch = json!({"spec": {"retain": retain.then_some(true)}}).to_string();
        let words = ["patch", RESOURCE, object.name(), "--type", "merge", "--patch", &patch];
        kubectl::run(self.cluster, &words, "").await.map(drop)
    }

    pub(crate) async fn delete(&self, object: &CachedImage) -> Result<(), KubectlError> {
        let words = ["delete", RESOURCE, object.name(), "--ignore-not-found"];
        kubectl::run(self.cluster, &words, "").await.map(drop)
    }
}

impl CachedImage {
    pub(crate) fn name(&self) -> &str {
        self.0["metadata"]["name"].as_str().unwrap_or_default()
    }

    pub(crate) fn image(&self) -> Option<ImageReference> {
        let written = self.0["spec"]["sourceImage"].as_str()?.parse().ok()?;
        Some(proxy_name::without_proxy(written, &[]))
    }

    fn is_of(&self, image: &ImageReference) -> bool {
        self.image().is_some_and(|own| own.canonical() == image.canonical())
    }

    /// Describes the image as a private one, of unknown size. `None` if the cache serves nothing for it.
    pub(crate) fn as_private(&self) -> Option<Image> {
        let (image, status) = (self.image()?, &self.0["status"]);
        Some(Image {
            repository: image.repository.to_string(),
            tag: image.manifest().tag().map(ToString::to_string).unwrap_or_default(),
            digest: match &image.digest {
                Some(digest) => status["digest"].is_string().then(|| digest.to_string())?,
                None => format!("sha256:{}", status["digest"].as_str()?),
            },
            complete: status["isCached"] == true,
            size_bytes: 0,
            platforms: Vec::new(),
            stale: status["availableUpstream"] == false,
            desired: true,
            private: true,
            removed: false,
        })
    }

    /// Returns how many replicas there are and should be, such as `2/3`.
    pub(crate) fn replicas(&self) -> Option<&str> {
        self.0["status"]["copies"].as_str()
    }

    pub(crate) fn is_retained(&self) -> bool {
        self.0["spec"]["retain"] == true
    }

    /// Whether a check at the source registry is pending.
    pub(crate) fn is_being_checked(&self) -> bool {
        self.0["metadata"]["annotations"][ANNOTATION_FORCE_UPDATE] == "true"
    }

    /// Whether the newest image that is known is cached.
    pub(crate) fn is_current(&self) -> bool {
        self.0["status"]["isCached"] == true && self.0["status"]["upToDate"] != false
    }

    /// Returns a workload or a pod that uses the image, such as `Deployment shop/web`.
    pub(crate) fn user(&self) -> Option<String> {
        let users = &self.0["status"]["usedBy"];
        let user = users["workloads"].get(0).or(users["pods"].get(0))?;
        let kind = user["kind"].as_str().unwrap_or("Pod");
        Some(format!("{kind} {}", user["namespacedName"].as_str()?))
    }

    /// Returns why the image cannot be fetched, if so.
    pub(crate) fn error(&self) -> Option<&str> {
        let mut conditions = self.0["status"]["conditions"].as_array()?.iter();
        let ready = conditions.find(|condition| condition["type"] == "Ready")?;
        ready["message"]
            .as_str()
            .filter(|_| self.0["status"]["phase"] == "ErrImagePull")
    }

    /// Whether the error is a lack of free space. The status has only a message, which the nodes build from the same
    /// constant.
    pub(crate) fn lacks_space(&self) -> bool {
        self.error().is_some_and(|error| error.contains(NO_SPACE))
    }

    /// Whether the error is a lack of credentials. Nodes on Kubernetes do not report that in their status.
    pub(crate) fn lacks_credentials(&self) -> bool {
        let error = self.error().unwrap_or_default();
        error.contains(NO_CREDENTIALS) || error.contains(NO_USABLE_CREDENTIALS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_is_found_however_its_image_is_written() {
        let image = "docker.io/library/nginx:latest".parse().unwrap();
        let is_of = |written: &str| CachedImage(json!({"spec": {"sourceImage": written}})).is_of(&image);
        assert!(
            ["nginx", "docker.io/nginx:latest", "localhost:7439/nginx"]
                .into_iter()
                .all(is_of)
        );
        assert!(!["nginx:1", "registry.test/nginx", "No Image"].into_iter().any(is_of));
    }

    #[test]
    fn workload_is_named_before_its_pods() {
        let user = |used_by: Value| CachedImage(json!({"status": {"usedBy": used_by}})).user();
        let pods = json!([{"namespacedName": "shop/web-1"}]);
        let workloads = json!([{"kind": "Deployment", "namespacedName": "shop/web"}]);
        assert_eq!(
            user(json!({"pods": pods, "workloads": workloads})).unwrap(),
            "Deployment shop/web"
        );
        assert_eq!(user(json!({"pods": pods, "workloads": []})).unwrap(), "Pod shop/web-1");
        assert_eq!(user(Value::Null), None);
    }
}
