//! The output of `kuik recall`. Pure.

use std::collections::BTreeSet;
use std::fmt;

use oci::Digest;
use proto::recall::{Inspection, Subject};
use proto::report::TagHistory;
use reports::tags::{History, TaggedImage};
use reports::text::{count, short_digest, since};
use serde::Serialize;

use super::damage::{Clients, Damage};
use crate::output::hints;

/// Lines of one kind beyond this number are only counted, unless the output is wide.
const LINES_MAX: usize = 20;
const RUNBOOK: &str = "docs/runbooks/recall.md";

/// The JSON output has the same fields, which must stay stable.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    #[serde(rename = "images")]
    pub(super) subjects: Vec<Subject>,
    #[serde(flatten)]
    damage: Damage,
    /// The Recall objects that the command has created or changed.
    pub(super) objects: Vec<String>,
    /// The cache nodes and proxies that have not confirmed the change; `None` if nothing was to change.
    pub(super) not_in_force: Option<Vec<String>>,
    /// The digests that the command recalls, or whose recalls it lifts.
    #[serde(skip)]
    n_digests: usize,
    #[serde(skip)]
    action: Action,
    #[serde(skip)]
    ends_rollback_window: bool,
}

/// What the command shows before it asks.
pub(super) struct Preview<'a>(&'a Report);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Recall,
    Lift,
    List,
}

impl Report {
    pub(super) fn new(inspection: Inspection, damage: Damage, action: Action) -> Self {
        let changed = inspection
            .subjects
            .iter()
            .filter(|subject| action != Action::Lift || subject.reason.is_some());
        Self {
            n_digests: BTreeSet::from_iter(changed.filter_map(|subject| subject.digest.as_ref())).len(),
            subjects: inspection.subjects,
            damage,
            objects: Vec::new(),
            not_in_force: None,
            action,
            ends_rollback_window: inspection.ends_rollback_window && action == Action::Recall,
        }
    }

    pub(super) fn preview(&self) -> Preview<'_> {
        Preview(self)
    }

    /// Takes the state `after` the change, which has the subjects with a digest in the same order.
    pub(super) fn complete(&mut self, after: Inspection, not_in_force: Vec<String>) {
        let changed = self.subjects.iter_mut().filter(|subject| subject.digest.is_some());
        for (subject, after) in changed.zip(after.subjects) {
            (subject.reason, subject.recalled_at_ms, subject.images) =
                (after.reason, after.recalled_at_ms, after.images);
            subject.related = after.related;
        }
        self.not_in_force = Some(not_in_force);
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.not_in_force.iter().flatten().next().is_some()
            || self.subjects.iter().any(|subject| subject.problem.is_some())
    }

    /// Returns the lines about who has the image of a subject.
    fn holders(&self, subject: &Subject) -> [Vec<String>; 3] {
        let is_own = |digest: &str| subject.related.iter().any(|related| related.as_str() == digest);
        let pods = self.damage.pods.iter().filter(|one| is_own(&one.digest)).map(|one| {
            let state = if one.running { "" } else { ", not running" };
            let path = if one.rewritten { "" } else { ", not rewritten" };
            format!("{}, container {}, on {}{state}{path}", one.pod, one.container, one.node)
        });
        let nodes = self.damage.nodes.iter().filter(|(digest, _)| is_own(digest));
        let nodes = BTreeSet::from_iter(nodes.flat_map(|(_, nodes)| nodes).cloned());
        let pulls = self
            .damage
            .pulls
            .iter()
            .filter(|pull| is_own(&pull.digest))
            .map(|pull| {
                let (times, ago) = (count(pull.count, "pull"), since(pull.last_ms));
                format!("{}, as {}: {times}, the last {ago} ago", pull.client, pull.name())
            });
        [pods.collect(), nodes.into_iter().collect(), pulls.collect()]
    }

    /// Returns what the recall does not stop in this cluster.
    fn limits(&self) -> Vec<String> {
        let Clients::Pods { has_mirrors } = self.damage.clients else {
            return vec![
                "machines that have pulled the image keep it, and its containers go on".to_owned(),
                "clients that use kuik as a mirror turn to the registry, and child caches need a recall of their own"
                    .to_owned(),
            ];
        };
        let (pods, listing) = (&self.damage.pods, self.damage.nodes.values().flatten());
        // The status of a node lists a new image only after a while.
        let pulling = self
            .damage
            .pulls
            .iter()
            .filter_map(|pull| pull.client.strip_prefix("node/"));
        let nodes = listing.map(String::as_str).chain(pulling);
        let n_pods = |is_counted: fn(&&super::damage::Container) -> bool| {
            BTreeSet::from_iter(pods.iter().filter(is_counted).map(|one| &one.pod)).len() as u64
        };
        let (n_running, n_direct) = (n_pods(|one| one.running), n_pods(|one| !one.rewritten));
        let n_nodes = BTreeSet::from_iter(nodes).len() as u64;
        let direct = if n_direct > 0 {
            format!(" ({n_direct} of the pods above)")
        } else {
            String::new()
        };
        [
            (n_running > 0).then(|| format!("running pods go on ({n_running}): stop them, and rotate the secrets that they can read")),
            (n_nodes > 0).then(|| format!("nodes keep their copies (up to {n_nodes}), and start new pods from them without a pull")),
            Some(format!("pods that are not rewritten pull from the registry{direct}, as all new pods do while the webhook or the cache is down or the API server is slow")),
            has_mirrors.then(|| "the container runtimes use kuik as a mirror, and turn to the registry when kuik refuses".to_owned()),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

impl fmt::Display for Preview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (report, mut unseen) = (self.0, Vec::new());
        for subject in &report.subjects {
            let Some(digest) = &subject.digest else {
                writeln!(
                    f,
                    "{} is LEFT OUT: {}\n",
                    subject.name,
                    hints::adapted(subject.problem.as_deref().unwrap_or_default())
                )?;
                continue;
            };
            let [pods, nodes, pulls] = report.holders(subject);
            let cached = Vec::from_iter(subject.images.keys().cloned());
            let is_unseen = [&cached, &pods, &nodes, &pulls].iter().all(|lines| lines.is_empty());
            if is_unseen && subject.name.ends_with(digest.as_str()) {
                let reason = subject.reason.iter().map(|reason| format!(", recalled: {reason}"));
                unseen.push(subject.name.clone() + &String::from_iter(reason));
                continue;
            }
            writeln!(f, "{}", subject.name)?;
            if !subject.name.ends_with(digest.as_str()) {
                writeln!(f, "  digest    {digest}")?;
            }
            if let Some((at_ms, reason)) = subject.recalled_at_ms.zip(subject.reason.as_ref()) {
                writeln!(f, "  recalled  {} ago: {reason}", since(at_ms))?;
            }
            for (label, lines) in [
                ("  cached as ", cached),
                ("  pods      ", pods),
                ("  nodes     ", nodes),
                ("  pulled by ", pulls),
            ] {
                write_lines(f, label, &lines)?;
            }
            writeln!(f)?;
        }
        if !unseen.is_empty() {
            writeln!(f, "Not cached, and no pod or pull is known:")?;
            write_lines(f, "  ", &unseen)?;
            writeln!(f)?;
        }
        write_lines(f, "note: ", &report.damage.notes)?;
        if report.ends_rollback_window {
            writeln!(
                f,
                "note: a recall ends the time in which the last upgrade of kuik can be rolled back"
            )?;
        }
        Ok(())
    }
}

/// The result of the change; nothing after a dry run.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(not_in_force) = &self.not_in_force else {
            return Ok(());
        };
        let images = count(self.n_digests as u64, "image");
        let done = match self.action {
            Action::List if self.n_digests == 0 && not_in_force.is_empty() => {
                return writeln!(f, "no image is recalled");
            }
            Action::List => format!("The list has {images}"),
            Action::Recall => format!("Recalled {images}"),
            Action::Lift => format!("The recall of {images} is lifted"),
        };
        if not_in_force.is_empty() {
            writeln!(f, "\n{done}. All cache nodes and proxies have confirmed it.")?;
        } else {
            writeln!(f, "\n{done}, but that is NOT in force on:")?;
        }
        write_lines(f, "  ", not_in_force)?;
        write_lines(f, "Recall object: ", &self.objects)?;
        if self.action != Action::Recall {
            return Ok(());
        }
        let mut ways_out = BTreeSet::new();
        for Subject { digest, images, .. } in &self.subjects {
            ways_out.extend(
                images
                    .iter()
                    .filter_map(|(name, history)| way_out(name, history.clone()?, digest.as_ref()?)),
            );
        }
        for way_out in ways_out {
            writeln!(f, "\n{}", hints::adapted(&way_out))?;
        }
        writeln!(
            f,
            "\nThe recall does not stop everything ({RUNBOOK} has the next steps):"
        )?;
        // A cached image has at least its configuration beside its own digest.
        let n_unknown = self
            .subjects
            .iter()
            .filter(|subject| subject.related.len() == 1)
            .count() as u64;
        let unknown = (n_unknown > 0).then(|| {
            let images = count(n_unknown, "uncached image");
            format!("kuik knows no platforms of {images}: if the advisory has digests of platforms, recall these too")
        });
        self.limits()
            .iter()
            .chain(&unknown)
            .try_for_each(|limit| writeln!(f, "  - {limit}"))
    }
}

/// Says how a tag gets a working image. A recalled version does not count as cached.
fn way_out(name: &str, history: TagHistory, recalled: &Digest) -> Option<String> {
    let history = History::new(&TaggedImage::of(&name.parse().ok()?).ok()?, Some(history)).ok()?;
    let TagHistory {
        versions,
        held_back,
        frozen,
        ..
    } = &history.history;
    let offer = |kind: &str, digest: &str, command: &str| {
        let digest = short_digest(digest);
        format!(
            "{name} has {kind} image, {digest}. If it is safe, run:\n  kuik {}",
            command.replace("DIGEST", digest)
        )
    };
    let freeze = format!("freeze {name} --at DIGEST");
    let none = if versions.iter().any(|version| version.cached) {
        format!("{name} has no earlier image in the cache (kuik history lists later ones)")
    } else {
        format!("{name} has no earlier image in the cache")
    };
    let mut way_out = match (history.previous(), history.earlier_cached(), held_back) {
        (Ok(previous), ..) => offer("an earlier", previous, &format!("rollback {name}")),
        (_, Some(earlier), _) => offer("an earlier", earlier, &freeze),
        (.., Some(newer)) => offer("a newer", &newer.digest, &freeze),
        _ if *frozen => {
            format!("{none}, and is frozen. To let it follow its registry again, run:\n  kuik unfreeze {name}")
        }
        _ => format!("{none}. It stays recalled until its registry has another image under the tag."),
    };
    if versions.first()?.digest != recalled.as_str() {
        way_out += &format!(
            "\nThe recall covers only some of its manifests, so other platforms may be served. To cover all, recall {name}."
        );
    }
    Some(way_out)
}

/// Writes each line after the label.
fn write_lines(f: &mut fmt::Formatter<'_>, label: &str, lines: &[String]) -> fmt::Result {
    let n_shown = if f.alternate() {
        lines.len()
    } else {
        lines.len().min(LINES_MAX)
    };
    for line in &lines[..n_shown] {
        writeln!(f, "{label}{line}")?;
    }
    if n_shown < lines.len() {
        writeln!(f, "{label}and {} more, which -o wide lists", lines.len() - n_shown)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::pulls::Pull;

    use super::*;

    #[test]
    fn node_that_has_pulled_an_image_counts_before_its_status_lists_the_image() {
        let pulls = ["node/n1", "node/n2", "account/ci"].map(|client| {
            let mut pull = Pull::default();
            pull.client = client.to_owned();
            pull
        });
        let damage = Damage {
            nodes: [("sha256:a".to_owned(), ["n1".to_owned()].into())].into(),
            pulls: pulls.into(),
            clients: Clients::Pods { has_mirrors: false },
            ..Damage::default()
        };
        let limits = Report::new(Inspection::default(), damage, Action::Recall).limits();
        assert!(limits[0].starts_with("nodes keep their copies (up to 2)"), "{limits:?}");
    }
}
