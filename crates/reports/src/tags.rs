//! The history of a tag, and what `freeze`, `rollback` and `unfreeze` do to its rules, in the same way for the command
//! line and the page.

use std::fmt::{self, Write};

use async_trait::async_trait;
use oci::{ImageReference, ManifestReference, Repository, Tag};
use proto::report::{TagHistory, TagVersion};
use proto::tag_rules::{Edit, ONLY_FOR_PULLS, OVERDUE, WrittenRule};
use serde::Serialize;

use crate::error::ReportError;
use crate::text::{Table, age, now_ms, short_digest, since};

/// Why a frozen tag cannot be removed, as the rest of a sentence that begins with its name.
pub(crate) const STAYS_FROZEN: &str = "stays, since it is frozen: unfreeze it first";

/// Where the rules for tags are changed: in the Repositories, or in the cache nodes of `kuik up`.
#[async_trait]
pub trait RuleStore: Send + Sync {
    /// Returns the rules of a repository.
    async fn rules(&self, repository: &Repository) -> Result<Vec<WrittenRule>, ReportError>;
    /// Changes the rules of a repository, and waits until the cache nodes have them. Returns whether anything changed.
    async fn edit(&self, repository: &Repository, edit: &Edit) -> Result<bool, ReportError>;
    /// Returns who pulls through the cache. It is called after an edit.
    async fn clients(&self) -> Clients {
        Clients::Other
    }
}

/// Who pulls through the cache, which decides how far a freeze reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// Pods, to which the webhook adds the frozen digest.
    RewrittenPods,
    /// Pods that name only the tag, so that their nodes may not pull at all.
    PodsBehindMirror,
    /// Clients outside Kubernetes.
    Other,
}

/// A tag of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedImage {
    pub repository: Repository,
    pub tag: Tag,
}

/// The history of a tag. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct History {
    /// The tag's full name.
    pub image: String,
    #[serde(flatten)]
    pub history: TagHistory,
}

impl TaggedImage {
    /// Returns the tag of an image, also if the image has a digest too, as in the pod of a frozen tag.
    ///
    /// # Errors
    /// If the image has a digest and no tag.
    pub fn of(image: &ImageReference) -> Result<Self, ReportError> {
        let tag = image.tag.clone().or_else(|| image.manifest().tag().cloned());
        let no_tag = || {
            ReportError::new(format!(
                "{image} is named by digest, so it cannot change: write NAME:TAG"
            ))
        };
        Ok(Self {
            repository: image.repository.clone(),
            tag: tag.ok_or_else(no_tag)?,
        })
    }

    pub fn reference(&self) -> ImageReference {
        ImageReference::new(self.repository.clone(), ManifestReference::Tag(self.tag.clone()))
    }

    /// Freezes the tag at a complete digest. Returns the result as the rest of a sentence that begins with the image.
    ///
    /// # Errors
    /// If the rules cannot be changed, as for all methods that change them.
    pub async fn freeze(&self, store: &dyn RuleStore, digest: &str) -> Result<String, ReportError> {
        let is_changed = self.set_frozen_at(store, digest).await?;
        let state = if is_changed { "is frozen" } else { "is already frozen" };
        let effect = self.effect_of_freeze(store.clients().await, digest);
        Ok(format!("{state} at {}{effect}", short_digest(digest)))
    }

    fn effect_of_freeze(&self, clients: Clients, digest: &str) -> String {
        match clients {
            Clients::RewrittenPods => {
                ": new pods and pulls get that image, unless they bypass the cache (see kubectl kuik explain); \
                 running pods are not restarted"
                    .to_owned()
            }
            Clients::PodsBehindMirror => format!(
                ", but only for pulls: {ONLY_FOR_PULLS}. To reach all pods of a workload, run\n  \
                 kubectl set image deployment/NAME CONTAINER={}@{digest}",
                self.reference()
            ),
            Clients::Other => ": pulls get that image, so pull the tag again wherever it is in use".to_owned(),
        }
    }

    /// Ends the freeze of the tag.
    pub async fn unfreeze(&self, store: &dyn RuleStore) -> Result<String, ReportError> {
        if !self.set_frozen_at(store, "").await? {
            return Ok("was not frozen".to_owned());
        }
        let result = "follows its source registry again: check that the image there is good, or freeze the tag again";
        let way_out = match store.clients().await {
            Clients::Other => return Ok(result.to_owned()),
            Clients::RewrittenPods => format!(
                "run\n  kubectl kuik warm {0}@DIGEST && kubectl kuik freeze {0}@DIGEST",
                self.reference()
            ),
            Clients::PodsBehindMirror => "name the digest in the workload".to_owned(),
        };
        Ok(format!(
            "{result}.\nA node that has a rolled-back image under this tag starts it again, unless the pod has \
             imagePullPolicy: Always. To give all pods the repaired image, {way_out}"
        ))
    }

    async fn set_frozen_at(&self, store: &dyn RuleStore, digest: &str) -> Result<bool, ReportError> {
        let edit = Edit {
            frozen_at: Some(digest.to_owned()),
            ..Edit::of(self.tag.clone().into())
        };
        store.edit(&self.repository, &edit).await
    }
}

/// The methods that choose a digest fail unless its image is cached: a tag that is frozen at any other image may leave
/// new pods without one.
impl History {
    /// Returns the history of a tag; `None` stands for a tag that the cache does not know.
    ///
    /// # Errors
    /// If there is no history.
    pub fn new(image: &TaggedImage, history: Option<TagHistory>) -> Result<Self, ReportError> {
        let image = image.reference().to_string();
        match history.filter(|history| !history.versions.is_empty()) {
            Some(history) => Ok(Self { image, history }),
            None => Err(ReportError::new(format!("{image} is not cached: see kuik explain"))),
        }
    }

    /// Returns the digest that pulls get now.
    pub fn current(&self) -> Result<&str, ReportError> {
        self.cached(self.history.versions.first())
    }

    /// Returns the digest that pulls got before they first got the current one. An image that the tag has left for the
    /// current one is no choice: its source registry has withdrawn it, or somebody has rolled it back.
    pub fn previous(&self) -> Result<&str, ReportError> {
        let (image, versions) = (&self.image, &self.history.versions);
        let previous = self.previous_position().and_then(|at| versions.get(at));
        let why = match previous {
            // A repeated command must not go back further.
            _ if self.history.frozen => "is already frozen",
            _ if self.history.held_back.is_some() => "does not serve its newest image, which is in its cool-down",
            None if versions.len() > 1 => "has already returned to its oldest image",
            Some(TagVersion {
                digest, cached: false, ..
            }) if let Some(earlier) = self.earlier_cached() => {
                let (digest, earlier) = (short_digest(digest), short_digest(earlier));
                return Err(ReportError::new(format!(
                    "the previous image of {image}, {digest}, is recalled or not completely cached: to go back further, \
                     run kuik freeze {image} --at {earlier}"
                )));
            }
            _ => return self.cached(previous),
        };
        Err(ReportError::new(format!(
            "{image} {why}: to choose another image from kuik history, run kuik freeze {image} --at DIGEST"
        )))
    }

    /// Returns the newest cached digest among those that pulls got before they first got the current one.
    pub fn earlier_cached(&self) -> Option<&str> {
        let earlier = self.history.versions.get(self.previous_position()?..)?;
        Some(&earlier.iter().find(|version| version.cached)?.digest)
    }

    /// Returns the position of the version that the tag served before it first served the current image.
    fn previous_position(&self) -> Option<usize> {
        let versions = &self.history.versions;
        let current = &versions.first()?.digest;
        Some(versions.iter().rposition(|version| version.digest == *current)? + 1)
    }

    /// Fails if the end of the freeze would return the tag to its old image for a whole cool-down, since a tag moves only to
    /// a cached image.
    pub fn check_unfreeze(&self) -> Result<(), ReportError> {
        let (image, history) = (&self.image, &self.history);
        let has_old_image = history.versions.iter().any(|version| version.cached);
        if history.frozen && history.cool_down.is_some() && has_old_image && self.current().is_err() {
            return Err(ReportError::new(format!(
                "{image} would return to its old image, because the frozen image is recalled, or not completely cached: run kuik warm \
                 {image} first, or kuik freeze {image} --at DIGEST with a cached image from kuik history"
            )));
        }
        Ok(())
    }

    /// Returns the digest of the version that begins with `prefix`. The image that is held back need not be cached,
    /// because its source registry has it.
    pub fn version(&self, prefix: &str) -> Result<&str, ReportError> {
        let held_back = self.history.held_back.iter().map(|held| held.digest.as_str());
        let mut held_back = held_back.filter(|digest| digest.starts_with(prefix));
        let versions = self.history.versions.iter();
        let mut matching = versions.filter(|version| version.digest.starts_with(prefix));
        let unknown = || {
            format!(
                "no image that {} has served begins with {prefix}: see kuik history",
                self.image
            )
        };
        let Some(first) = matching.next() else {
            return held_back.next().ok_or_else(|| ReportError::new(unknown()));
        };
        if matching
            .map(|other| other.digest.as_str())
            .chain(held_back)
            .any(|other| other != first.digest)
        {
            return Err(ReportError::new(format!(
                "several digests begin with {prefix}: write more of it"
            )));
        }
        self.cached(Some(first))
    }

    fn cached<'own>(&self, version: Option<&'own TagVersion>) -> Result<&'own str, ReportError> {
        let image = &self.image;
        match version {
            Some(version) if version.cached => Ok(&version.digest),
            Some(TagVersion { digest, .. }) => Err(ReportError::new(format!(
                "{} of {image} is recalled, or not completely cached. Unless kuik recall --list has it, wait if it has just been pulled, or run kuik warm {image}@{digest}, then kuik freeze {image}@{digest}",
                short_digest(digest)
            ))),
            None => Err(ReportError::new(format!(
                "the cache has seen only one image under {image}: if you know an earlier digest, run kuik warm and then kuik freeze with {image}@DIGEST"
            ))),
        }
    }

    fn write_notes(&self, f: &mut String) -> fmt::Result {
        let TagHistory {
            frozen,
            freshness,
            cool_down,
            held_back,
            ..
        } = &self.history;
        if *frozen {
            writeln!(
                f,
                "frozen     pulls do not ask the source registry; kuik unfreeze ends the freeze"
            )?;
        }
        if let Some(cool_down) = cool_down {
            writeln!(f, "cool-down  {cool_down}")?;
        }
        if let Some(freshness) = freshness {
            writeln!(f, "freshness  {freshness}")?;
        }
        if self.history.overdue {
            writeln!(f, "OVERDUE    {OVERDUE}")?;
        }
        let Some(until_ms) = held_back.as_ref().and_then(|held| held.until_ms) else {
            return Ok(());
        };
        let when = match until_ms.checked_sub(now_ms()) {
            Some(left_ms) => format!("in {}", age(std::time::Duration::from_millis(left_ms))),
            None => "at the next check".to_owned(),
        };
        writeln!(
            f,
            "held back  the new image is served if its source registry still has it {when}"
        )
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::folded(["DIGEST", "STATE", "FIRST SERVED", "CACHED"]);
        let is_wide = f.alternate();
        let shown = |digest| if is_wide { digest } else { short_digest(digest) };
        let target = self.previous().ok().and_then(|_| self.previous_position());
        if let Some(held) = &self.history.held_back {
            table.row([shown(&held.digest), "held back", "-", "-"].map(str::to_owned));
        }
        for (at, version) in self.history.versions.iter().enumerate() {
            let state = match at {
                0 if self.history.frozen => "frozen",
                0 => "served",
                _ if Some(at) == target => "replaced; rollback returns here",
                _ => "replaced",
            };
            let since = version
                .since_ms
                .map_or_else(|| "-".to_owned(), |at_ms| format!("{} ago", since(at_ms)));
            let cached = if version.cached { "yes" } else { "no" };
            table.row([shown(&version.digest), state, &since, cached].map(str::to_owned));
        }
        let mut notes = String::new();
        self.write_notes(&mut notes)?;
        table.fmt(f)?;
        f.write_str(&notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history with a version for each letter, the newest first. The version of a capital is not cached.
    fn history(letters: &str) -> History {
        let version = |letter: char| TagVersion {
            digest: format!("sha256:0{}", letter.to_ascii_lowercase()),
            since_ms: None,
            cached: letter.is_lowercase(),
        };
        let history = TagHistory {
            versions: letters.chars().map(version).collect(),
            ..TagHistory::default()
        };
        History {
            image: "reg.test/app:1".to_owned(),
            history,
        }
    }

    #[test]
    fn rollback_goes_to_the_previous_image_unless_that_is_a_trap() {
        for letters in ["Bac", "baba", "bcba"] {
            assert_eq!(history(letters).previous().unwrap(), "sha256:0a", "{letters}");
        }
        let mut frozen = history("bcba");
        frozen.history.frozen = true;
        assert!(frozen.previous().unwrap_err().to_string().contains("already frozen"));
        for (letters, expected) in [
            ("a", "only one image"),
            ("bA", "kuik warm reg.test/app:1@sha256:0a"),
            ("CBa", "--at sha256:0a"),
            ("CdCBa", "--at sha256:0a"),
            ("aba", "already returned"),
            ("acba", "already returned"),
        ] {
            let error = history(letters).previous().unwrap_err().to_string();
            assert!(error.contains(expected), "{letters}: {error}");
        }
    }

    #[test]
    fn start_of_a_digest_must_be_unambiguous() {
        let mut history = history("aba");
        history.history.held_back = Some(proto::report::HeldBack {
            digest: "sha256:0c".to_owned(),
            until_ms: None,
        });
        assert_eq!(history.version("sha256:0c").unwrap(), "sha256:0c");
        assert_eq!(history.version("sha256:0a").unwrap(), "sha256:0a");
        assert!(history.version("sha256:1").is_err() && history.version("sha256:0").is_err());
    }

    #[test]
    fn freeze_during_a_cool_down_ends_only_at_a_cached_image() {
        for (letters, cool_down, may_end) in [
            ("Ba", Some("1d"), false),
            ("ba", Some("1d"), true),
            ("BA", Some("1d"), true),
            ("Ba", None, true),
        ] {
            let mut frozen = history(letters);
            (frozen.history.frozen, frozen.history.cool_down) = (true, cool_down.map(str::to_owned));
            assert_eq!(frozen.check_unfreeze().is_ok(), may_end, "{letters} {cool_down:?}");
        }
    }

    #[test]
    fn freeze_in_mirror_mode_promises_no_pods_and_prints_the_way_out() {
        let image = TaggedImage::of(&"reg.test/app:1".parse().unwrap()).unwrap();
        let text = image.effect_of_freeze(Clients::PodsBehindMirror, "sha256:0a");
        assert!(
            !text.contains("new pods") && text.ends_with("CONTAINER=reg.test/app:1@sha256:0a"),
            "{text}"
        );
    }
}
