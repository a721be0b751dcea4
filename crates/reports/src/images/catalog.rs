//! Joins the nodes' list of images with the CachedImages. Pure.

mod attachments;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use oci::ImageReference;
use proto::reason::Reason;
use proto::report::Image;
use serde::Serialize;

use super::{Facts, Listing, Outlook, Risk};
use crate::cached_images::{CachedImage, CachedImages};
use crate::status::Proxies;
use crate::text::Environment;
pub use attachments::Attachment;

/// All images of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The images, in order of repository and tag. Images that should be cached and are not have an empty digest.
    pub rows: Vec<ImageRow>,
    /// The number of images by outlook, for each source registry.
    pub by_registry: BTreeMap<String, Tally>,
    /// Whether there are more images.
    pub is_truncated: bool,
    /// Desired images that cannot be fetched, and why.
    pub failed: BTreeMap<String, String>,
    /// Names of nodes that did not respond.
    pub unreachable: Vec<String>,
    /// Whether the list lacks the private images.
    pub without_private: bool,
}

/// An image in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ImageRow {
    /// The repository with the tag, or else with the digest.
    pub name: String,
    #[serde(flatten)]
    pub image: Image,
    /// What would happen to its pulls if its source registry failed now.
    pub outlook: Outlook,
    /// The reason for the outlook, unless that is [`Outlook::Served`].
    pub outlook_reason: Option<String>,
    /// Number of pods that use the image; `None` without Kubernetes.
    pub pods: Option<u64>,
    /// Number of pods that do not pull it through the cache.
    pub direct_pods: u64,
    /// Its signatures and other attachments.
    pub attachments: Vec<Attachment>,
    /// Whether the row is an attachment that needs no row of its own, and does not count as an image.
    pub attached: bool,
}

/// Sums over images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Number of images.
    pub images: u64,
    /// The numbers of images by [`Outlook`].
    pub fails: u64,
    pub bypassed: u64,
    pub unknown: u64,
    pub older: u64,
    pub one_replica: u64,
    pub served: u64,
    /// Number of images that their source registries no longer provide.
    pub only_copies: u64,
    /// Number of pods that could not pull an image. A pod counts once for each such image.
    pub pods_at_risk: u64,
}

impl Listing {
    pub(crate) fn into_catalog(mut self, objects: Option<&CachedImages>) -> Catalog {
        self.join(objects.map(CachedImages::all))
    }

    pub(super) fn join(&mut self, objects: Option<&[CachedImage]>) -> Catalog {
        let named = objects.into_iter().flatten();
        let by_name: BTreeMap<String, &CachedImage> = named
            .filter_map(|object| Some((object.image()?.canonical(), object)))
            .collect();
        let errors = by_name
            .iter()
            .filter_map(|(name, object)| Some((name.clone(), object.error()?.to_owned())));
        for (name, error) in errors {
            // The object of a recalled tag has the error of its new image, but the row describes the recalled image.
            if self
                .failed
                .get(&name)
                .is_none_or(|known| !Reason::Recalled.is_in(known))
            {
                self.failed.insert(name, error);
            }
        }
        let images = std::mem::take(&mut self.images);
        let unlisted = if self.is_truncated {
            Vec::new()
        } else {
            self.unlisted(&images, &by_name)
        };
        let named = images.into_iter().map(|image| (image.name(), image)).chain(unlisted);
        let row = |(name, image)| self.row(name, image, objects.map(|_| &by_name));
        let mut rows: Vec<ImageRow> = named.map(row).collect();
        rows.sort_unstable_by(|one, other| one.position().cmp(&other.position()));
        rows.chunk_by_mut(|one, other| one.image.repository == other.image.repository)
            .for_each(attachments::attach);
        let mut by_registry: BTreeMap<&str, Tally> = BTreeMap::new();
        for row in rows.iter().filter(|row| !row.attached && !row.is_evidence()) {
            *by_registry.entry(row.registry()).or_default() += Tally::of(row);
        }
        let by_registry = by_registry
            .into_iter()
            .map(|(registry, tally)| (registry.to_owned(), tally));
        Catalog {
            by_registry: by_registry.collect(),
            rows,
            is_truncated: self.is_truncated,
            // The row of a recalled image has the error.
            failed: self
                .failed
                .clone()
                .into_iter()
                .filter(|(_, error)| !Reason::Recalled.is_in(error))
                .collect(),
            unreachable: self.unreachable.clone(),
            without_private: self.environment == Environment::Kubernetes && (objects.is_none() || self.is_truncated),
        }
    }

    /// Returns the images that the nodes do not list: private images, and desired images of which nothing is cached.
    fn unlisted(&self, listed: &[Image], objects: &BTreeMap<String, &CachedImage>) -> Vec<(String, Image)> {
        let mut names: BTreeSet<&String> = objects.keys().chain(self.failed.keys()).collect();
        if !names.is_empty() {
            for image in listed {
                names.remove(&image.name());
            }
        }
        // The nodes list every image of a public repository, and no image of a private repository.
        let public: BTreeSet<&str> = listed.iter().map(|image| image.repository.as_str()).collect();
        let describe = |name: &String| {
            let image = match objects.get(name).and_then(|object| object.as_private()) {
                Some(image) if !public.contains(image.repository.as_str()) => image,
                // A digest is not listed by itself while a tag has it.
                Some(image) if image.tag.is_empty() => Image {
                    private: false,
                    ..image
                },
                _ => {
                    let image: ImageReference = name.parse().ok()?;
                    Image {
                        repository: image.repository.to_string(),
                        tag: image.tag.map(|tag| tag.to_string()).unwrap_or_default(),
                        desired: true,
                        ..Image::default()
                    }
                }
            };
            Some((name.clone(), image))
        };
        names.into_iter().filter_map(describe).collect()
    }

    fn row(&self, name: String, mut image: Image, objects: Option<&BTreeMap<String, &CachedImage>>) -> ImageRow {
        let object = objects.and_then(|objects| objects.get(&name));
        let is_lost = image.complete && (image.replicas == Some(0) || self.damaged.contains(&name));
        image.complete &= !is_lost;
        image.only_copy = image.only_copy.filter(|_| image.complete);
        // Without controllers only pins are desired, and nodes of earlier releases report no more than that.
        let is_desired_by_pin = image.desired && self.environment == Environment::Machine;
        image.pinned |= object.map_or(is_desired_by_pin, |object| object.is_retained());
        let mut path = object.map_or_else(Vec::new, |object| object.risks());
        path.extend(self.proxies.as_ref().and_then(Proxies::risk));
        if let Some(needed) = &self.platform {
            path.extend(Risk::of_platforms(&image.platforms, needed));
        }
        let facts = Facts {
            is_known: !image.digest.is_empty(),
            is_complete: image.complete,
            is_lost,
            error: self.failed.get(&name).map(String::as_str),
            is_outdated: image.outdated,
            path,
            replicas: image.replicas,
            replicas_wanted: self.replicas_wanted,
        };
        let (outlook, outlook_reason) = facts.outlook();
        ImageRow {
            pods: objects.map(|_| object.map_or(0, |object| object.used_by().count)),
            direct_pods: object.map_or(0, |object| object.not_rewritten().count),
            name,
            image,
            outlook,
            outlook_reason,
            attachments: Vec::new(),
            attached: false,
        }
    }
}

impl Catalog {
    /// Returns the sums over all images.
    pub fn tally(&self) -> Tally {
        let mut sum = Tally::default();
        self.by_registry.values().for_each(|tally| sum += *tally);
        sum
    }

    /// Returns the images of which the cache has at least a manifest.
    pub fn known(&self) -> impl Iterator<Item = &Image> {
        self.rows.iter().filter(|row| row.is_known()).map(|row| &row.image)
    }
}

impl ImageRow {
    /// Returns the host of the image's source registry.
    pub fn registry(&self) -> &str {
        self.image.repository.split('/').next().unwrap_or_default()
    }

    pub fn is_recalled(&self) -> bool {
        self.outlook_reason
            .as_ref()
            .is_some_and(|reason| Reason::Recalled.is_in(reason))
    }

    /// Whether the image is recalled, and nobody needs it. It then counts neither as cached nor as at risk.
    pub(crate) fn is_evidence(&self) -> bool {
        self.is_recalled() && self.pods <= Some(0) && !self.image.pinned && !self.image.frozen
    }

    pub(super) fn is_known(&self) -> bool {
        !self.image.digest.is_empty()
    }

    /// Within a repository, tags come before digests.
    fn position(&self) -> (&str, bool, &str) {
        (&self.image.repository, self.image.tag.is_empty(), &self.name)
    }
}

impl Tally {
    fn of(row: &ImageRow) -> Self {
        let is = |outlook| u64::from(row.outlook == outlook);
        Self {
            images: 1,
            fails: is(Outlook::Fails),
            bypassed: is(Outlook::Bypassed),
            unknown: is(Outlook::Unknown),
            older: is(Outlook::Older),
            one_replica: is(Outlook::OneReplica),
            served: is(Outlook::Served),
            only_copies: u64::from(row.image.only_copy.is_some()),
            pods_at_risk: match row.outlook {
                Outlook::Fails => row.pods.unwrap_or(0),
                Outlook::Bypassed if row.direct_pods == 0 => row.pods.unwrap_or(0),
                _ => row.direct_pods,
            },
        }
    }

    /// Returns the number of images for which some pulls would fail.
    pub fn at_risk(&self) -> u64 {
        self.fails + self.bypassed
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.images += other.images;
        self.fails += other.fails;
        self.bypassed += other.bypassed;
        self.unknown += other.unknown;
        self.older += other.older;
        self.one_replica += other.one_replica;
        self.served += other.served;
        self.only_copies += other.only_copies;
        self.pods_at_risk += other.pods_at_risk;
    }
}
