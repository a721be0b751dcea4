//! The text output of `kuik explain`.

use std::fmt;

use proto::irreplaceable::MAY_BE_MALICIOUS;
use proto::tag_rules::OVERDUE;

use super::{BlobExplained, BlobOnNode, Explanation, ManifestExplained};
use crate::removals;
use crate::text::{OBJECT_STORE, Table, advice, failure, list, short_digest, since, size, source_name};

/// Maximum number of other tags that are named.
const TAGS_MAX: usize = 10;

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let image = match self.image.split_once('@').filter(|_| self.is_known()) {
            // A later line shows the complete digest.
            Some((name, digest)) => format!("{name}@{}", short_digest(digest)),
            None => self.image.clone(),
        };
        let verdict = if self.cached { "is cached" } else { "is NOT cached" };
        match &self.recall {
            Some(recall) => writeln!(f, "{image} is NOT served: {recall}\ncached   {}", self.reason)?,
            None => writeln!(f, "{image} {verdict} for {}: {}", self.platform, self.reason)?,
        }
        if let Some(removal) = &self.removal {
            let why = removals::explanation(&removal.reason);
            writeln!(f, "removed  {} ago: {why}", since(removal.at_ms))?;
        }
        if let Some(failed) = &self.source_failure {
            writeln!(f, "source   {}", failure(failed, self.source_failed_ms_ago))?;
            for advice in advice(self.source_failure_kind.as_slice(), self.environment) {
                writeln!(f, "         {advice}")?;
            }
        }
        if let Some(only_copy) = self.only_copy {
            writeln!(
                f,
                "source   the cache has the ONLY COPY: {}\n         {MAY_BE_MALICIOUS}",
                only_copy.reason.explanation()
            )?;
        } else if let Some(missing) = self.missing_at_ms {
            writeln!(
                f,
                "source   its registry reported {} ago that the image does not exist",
                since(missing)
            )?;
        }
        if !self.cached_tags.is_empty() {
            let (named, more) = self.cached_tags.split_at(self.cached_tags.len().min(TAGS_MAX));
            let more = match more.len() {
                0 => String::new(),
                n_more => format!(", and {n_more} more, which kuik images lists"),
            };
            writeln!(
                f,
                "tags     the cache has other tags of this repository: {}{more}",
                named.join(", ")
            )?;
        }
        if !self.did_you_mean.is_empty() {
            writeln!(f, "did you mean {}?", self.did_you_mean.join(" or "))?;
        }
        if let Some(digest) = &self.digest {
            writeln!(f, "digest   {digest}")?;
        }
        if let Some(checked) = self.checked_at_ms {
            let moved = self.source_digest.as_ref().map(|digest| {
                let digest = short_digest(digest);
                format!("; the tag has moved to {digest}, which is not completely cached yet")
            });
            let stale = if self.stale && self.missing_at_ms.is_none() && self.only_copy.is_none() {
                "; the registry did not respond when the tag was last requested"
            } else {
                ""
            };
            writeln!(
                f,
                "checked  with its source registry {} ago{}{stale}",
                since(checked),
                moved.unwrap_or_default()
            )?;
        } else if self.stale && !self.private {
            writeln!(
                f,
                "stale    the tag is from a mirror or an archive; its source has not confirmed it"
            )?;
            writeln!(f, "         below, \"source registry\" includes its mirrors")?;
        }
        match &self.history {
            Some(history) if history.frozen => {
                writeln!(f, "frozen   the tag does not follow its source; see kuik history")?
            }
            Some(history) if history.overdue => writeln!(f, "OVERDUE  {OVERDUE}")?,
            Some(history) if history.held_back.is_some() => {
                writeln!(
                    f,
                    "held     the tag has moved to an image that is cooling down; see kuik history"
                )?;
            }
            _ => {}
        }
        if let Some(used_at_ms) = self.used_at_ms.filter(|_| !self.desired) {
            writeln!(f, "used     {} ago", since(used_at_ms))?;
        }
        if self.exchanged.peer_bytes > 0 {
            let (from_peers, from_cache) = (size(self.exchanged.peer_bytes), size(self.exchanged.cache_node_bytes));
            writeln!(
                f,
                "peers    nodes got {from_peers} from each other, and {from_cache} from cache nodes"
            )?;
        }
        if self.removed {
            writeln!(
                f,
                "removed  it is deleted after the grace period, unless it is pulled before then"
            )?;
        }
        if self.pinned {
            writeln!(f, "pinned   it never expires, and is never evicted")?;
        } else if self.desired {
            writeln!(
                f,
                "desired  the cache fetches it before the first pull, and again if it is lost"
            )?;
        }
        if self.manifests.len() == 1 && !self.manifests[0].is_index {
            writeln!(
                f,
                "note     it has no index of platforms, so every platform gets this one image"
            )?;
        }
        if self.private {
            writeln!(
                f,
                "private  only namespaces that have a pull secret or an access rule for its repository may use it"
            )?;
        }
        for manifest in &self.manifests {
            manifest.fmt(f)?;
        }
        match self.unreachable.as_slice() {
            [] => Ok(()),
            nodes => writeln!(f, "\nnodes that did not respond: {}", node_list(nodes)),
        }
    }
}

impl fmt::Display for ManifestExplained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match (&self.platform, self.is_index) {
            (_, true) => "index",
            (Some(platform), false) if platform == "unknown/unknown" => "attestation",
            (Some(platform), false) => platform,
            (None, false) => "image",
        };
        let state = if self.cached { "cached" } else { "not cached" };
        let (digest, held_by) = (short_digest(&self.digest), node_list(&self.held_by));
        writeln!(f, "\n{kind}  {digest}  {state}, manifest on {held_by}")?;
        if self.blobs.is_empty() {
            return Ok(());
        }
        let mut table =
            Table::folded(["BLOB", "SIZE", "ON", "CACHED", "FROM", "FETCHED", "WHY"]).wide_only(&["FETCHED"]);
        self.blobs.iter().for_each(|blob| blob.add_to(&mut table));
        table.fmt(f)
    }
}

impl BlobExplained {
    /// Adds a row for each node, and one for the object store if it has the blob.
    fn add_to(&self, table: &mut Table) {
        let is_uploaded = self.held_by.iter().any(|name| name == OBJECT_STORE);
        let object_store = is_uploaded.then(|| ["object store", "yes", "-", "-", "-"].map(str::to_owned));
        let mut blob = [short_digest(&self.digest).to_owned(), size(self.size_bytes)];
        for [on, cached, from, fetched, why] in self.nodes.iter().map(BlobOnNode::cells).chain(object_store) {
            let [digest, size] = std::mem::take(&mut blob);
            table.row([digest, size, on, cached, from, fetched, why]);
        }
    }
}

impl BlobOnNode {
    fn cells(&self) -> [String; 5] {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let (cached, source) = if self.here {
            ("yes", self.source.as_ref())
        } else {
            ("no", None)
        };
        [
            node_name(&self.node),
            cached.to_owned(),
            or_dash(source.map(|source| source_name(source).to_owned())),
            or_dash(source.and(self.fetched_at_ms).map(|at| format!("{} ago", since(at)))),
            or_dash(self.reason.clone()),
        ]
    }
}

/// Returns the name by which the nodes know each other: `node-1` for the pod `kuik-registry-1`.
fn node_name(name: &str) -> String {
    name.rsplit_once('-')
        .map_or_else(|| name.to_owned(), |(_, ordinal)| format!("node-{ordinal}"))
}

fn node_list(names: &[String]) -> String {
    list(&names.iter().map(|name| node_name(name)).collect::<Vec<_>>())
}
