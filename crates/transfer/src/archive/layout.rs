//! Reads the `index.json` of an OCI layout, and tells its images from their signatures and other attachments. Programs
//! list attachments in different ways, and none of them may take the name of its image.

use std::collections::{BTreeMap, BTreeSet};

use meta::Lookup;
use oci::{Descriptor, Digest, ImageReference, ManifestReference, Tag};

use super::{ATTACHMENT, Archive, Listed, NAMES, full_name};
use crate::error::Result;

/// The ends of the annotation `kind` with which cosign and Hauler mark attachments, each with the end of its tag.
const KINDS: [(&str, &str); 3] = [("/sigs", "sig"), ("/atts", "att"), ("/sboms", "sbom")];
/// How long a chain of attachments may be, as in a signature of an SBOM of an image.
const CHAIN_MAX: usize = 8;

/// An entry that belongs to another entry, if the archive has that.
struct Candidate {
    listed: Listed,
    subject: Subject,
}

enum Subject {
    /// The manifest with this digest. The attachment is stored under the reference.
    Digest(Digest, ManifestReference),
    /// The image with the same name. The attachment's tag has this end.
    SameName(&'static str),
}

impl Archive {
    /// Returns the images that the entries of an index list.
    pub(super) fn images_of(&mut self, entries: Vec<Descriptor>) -> Result<Vec<Listed>> {
        let (mut images, mut candidates, mut follows_candidate) = (Vec::<Listed>::new(), Vec::new(), false);
        let mut names = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in &entries {
            names.entry(name_of(entry)).or_default().insert(entry.digest.clone());
        }
        for entry in entries {
            let own_attachment = entry.annotations.get(ATTACHMENT).and_then(|name| full_name(name));
            let preceding = if follows_candidate {
                candidates
                    .last_mut()
                    .map(|candidate: &mut Candidate| &mut candidate.listed)
            } else {
                images.last_mut()
            };
            if let (Some(name), Some(image)) = (own_attachment, preceding) {
                image.attachments.push((name.manifest(), entry.digest));
                continue;
            }
            let mut listed = Listed::new(name_of(&entry), Ok(entry.digest.clone()));
            if listed.name.is_none() {
                listed.tag = entry.annotations.get(NAMES[1]).and_then(|tag| tag.parse().ok());
            }
            let subject = self.subject_of(&entry, &listed, names[&listed.name].len() > 1);
            follows_candidate = subject.is_some();
            match subject {
                Some(subject) => candidates.push(Candidate { listed, subject }),
                None => images.push(listed),
            }
        }
        self.drop_parts(&mut images)?;
        self.attach(&mut images, candidates)?;
        Ok(images)
    }

    fn subject_of(&mut self, entry: &Descriptor, listed: &Listed, shares_name: bool) -> Option<Subject> {
        let kind = entry.annotations.get("kind").map_or("", String::as_str);
        let tag = listed
            .name
            .as_ref()
            .map_or(listed.tag.as_ref(), |name| name.tag.as_ref());
        if let Some((tag, subject)) = tag.and_then(|tag| Some((tag, Lookup::subject_of(tag)?))) {
            return Some(Subject::Digest(subject, ManifestReference::Tag(tag.clone())));
        }
        if let Some((_, end)) = KINDS.iter().find(|(own, _)| kind.ends_with(own)) {
            return Some(Subject::SameName(end));
        }
        // A referrer with a tag of its own is loaded under that tag.
        let has_own_tag = tag.is_some() && (listed.name.is_none() || !shares_name);
        let subject = self.outline(&entry.digest)?.subject.clone().filter(|_| !has_own_tag)?;
        Some(Subject::Digest(
            subject,
            ManifestReference::Digest(entry.digest.clone()),
        ))
    }

    /// Drops the entries without a name that are part of another entry. containerd lists each image a second time under
    /// its id, and oras lists the manifest of each platform beside their index.
    fn drop_parts(&mut self, images: &mut Vec<Listed>) -> Result<()> {
        let mut parts = BTreeSet::new();
        for image in images.iter() {
            parts.extend(
                self.manifests_of(image)?
                    .into_iter()
                    .skip(usize::from(image.is_anonymous())),
            );
        }
        images
            .retain(|image| !image.is_anonymous() || !image.digest.as_ref().is_ok_and(|digest| parts.contains(digest)));
        Ok(())
    }

    /// Adds each candidate to the images that it belongs to. A candidate that belongs to none becomes an image itself.
    fn attach(&mut self, images: &mut Vec<Listed>, mut candidates: Vec<Candidate>) -> Result<()> {
        let (mut owners, mut by_name) = (BTreeMap::<_, BTreeSet<usize>>::new(), BTreeMap::<_, BTreeSet<_>>::new());
        for (position, image) in images.iter().enumerate().filter(|_| !candidates.is_empty()) {
            by_name
                .entry(image.name.clone())
                .or_default()
                .extend(image.digest.clone());
            for digest in self.manifests_of(image)? {
                owners.entry(digest).or_default().insert(position);
            }
        }
        for _ in 0..CHAIN_MAX {
            for candidate in std::mem::take(&mut candidates) {
                let (Some((subject, reference)), Ok(digest)) = (candidate.target(&by_name), &candidate.listed.digest)
                else {
                    candidates.push(candidate);
                    continue;
                };
                let of_subject = owners.get(&subject).into_iter().flatten().copied();
                let positions = Vec::from_iter(of_subject.filter(|at| candidate.may_join(&images[*at])));
                if positions.is_empty() {
                    candidates.push(candidate);
                    continue;
                }
                for part in self.manifests_of(&candidate.listed)? {
                    owners.entry(part).or_default().extend(&positions);
                }
                for position in positions {
                    self.count_visits(1 + candidate.listed.attachments.len())?;
                    images[position].attachments.push((reference.clone(), digest.clone()));
                    images[position]
                        .attachments
                        .extend_from_slice(&candidate.listed.attachments);
                }
            }
        }
        images.extend(candidates.into_iter().map(Candidate::into_image));
        Ok(())
    }
}

impl Candidate {
    /// Returns the digest of its subject, and the reference under which it is stored.
    fn target(
        &self,
        by_name: &BTreeMap<Option<ImageReference>, BTreeSet<Digest>>,
    ) -> Option<(Digest, ManifestReference)> {
        match &self.subject {
            Subject::Digest(subject, reference) => Some((subject.clone(), reference.clone())),
            Subject::SameName(end) => {
                let subject = by_name
                    .get(&self.listed.name)
                    .filter(|digests| digests.len() == 1)?
                    .first()?;
                let tag: Tag = format!("{}-{}.{end}", subject.algorithm_name(), subject.encoded())
                    .parse()
                    .ok()?;
                Some((subject.clone(), ManifestReference::Tag(tag)))
            }
        }
    }

    /// A named attachment stays in its own repository.
    fn may_join(&self, image: &Listed) -> bool {
        let names = self.listed.name.as_ref().zip(image.name.as_ref());
        names.is_none_or(|(own, other)| own.repository == other.repository)
    }

    /// A signature that is listed under the name of a missing image must not get that name.
    fn into_image(self) -> Listed {
        match self.subject {
            Subject::Digest(..) => self.listed,
            Subject::SameName(_) => Listed {
                digest: crate::error::fail(
                    "the archive has a signature under this name, but not the one image that it signs",
                ),
                ..self.listed
            },
        }
    }
}

fn name_of(entry: &Descriptor) -> Option<ImageReference> {
    NAMES.into_iter().find_map(|key| full_name(entry.annotations.get(key)?))
}
