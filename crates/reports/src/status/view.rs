//! The text output of `kuik status`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::time::Duration;

use proto::report::{Load, LostVolume, NO_QUORUM, NodeStatus, Role};

use super::{ClusterStatus, FillStatus, MemberState, MemberStatus, jobs, object_store, summary};
use crate::text::{RECOVER_ADVICE, Table, advice, age, count, failure, short_digest, size, source_name};

/// Hundreds of fills would push the nodes off the screen.
const FILLS_MAX: usize = 20;
const NODE_COLUMNS: [&str; 14] = [
    "NODE",
    "PID",
    "RAFT ID",
    "STATE",
    "ROLE",
    "LAG",
    "BLOBS",
    "SIZE",
    "REPLICAS",
    "DISK FREE",
    "SCRUB",
    "VERSION",
    "SENT",
    "SENDING",
];
const WIDE_NODE_COLUMNS: &[&str] = &["PID", "RAFT ID", "LAG", "BLOBS", "REPLICAS", "SCRUB", "VERSION", "SENT"];

/// A label, and the text beside it.
pub(crate) type Fact = (&'static str, String);

/// The status alone knows nothing about the images and the pulls. [`Overview`](crate::overview::Overview) adds them.
impl Display for ClusterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Cache:      {}\n", summary::cache(self, false))?;
        self.write_details(f, [])
    }
}

impl ClusterStatus {
    pub(crate) fn write_details(
        &self,
        f: &mut fmt::Formatter<'_>,
        first: impl IntoIterator<Item = Fact>,
    ) -> fmt::Result {
        let facts = first.into_iter().chain(self.cluster_facts(f.alternate()));
        for (label, text) in facts.chain(self.storage_facts()).chain(self.work_facts()) {
            writeln!(f, "{label:<14}{text}")?;
        }
        let mut nodes = Table::folded(NODE_COLUMNS).wide_only(WIDE_NODE_COLUMNS);
        self.nodes.iter().for_each(|node| node.add_to(&mut nodes));
        write_table(f, &nodes)?;
        write_section(f, "PROBLEMS OF CACHE NODES", &self.node_problems())?;
        if let Some(jobs) = jobs::table(&self.nodes, self.lists_all_jobs) {
            write_table(f, &jobs)?;
        }
        write_section(f, "SOURCE REGISTRIES", &self.source_problems())?;
        write_section(f, "WARNINGS", &self.warnings)?;
        self.write_fills(f)
    }

    fn reports(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|node| node.status.as_ref())
    }

    fn cluster_facts(&self, is_wide: bool) -> Vec<Fact> {
        let mut facts = Vec::new();
        if is_wide {
            let unknown = || "unknown".to_owned();
            // Without a quorum, the nodes may still name the leader that they have lost.
            let leader = self.leader.filter(|_| self.quorum);
            let leader = leader.map_or_else(unknown, |id| self.name_of(id));
            let cluster = self.cluster_id.clone().unwrap_or_else(unknown);
            facts.push(("cluster", format!("{cluster}, leader {leader}")));
        }
        if !self.quorum {
            facts.push((
                "quorum",
                format!("{NO_QUORUM}; start any stopped nodes; {RECOVER_ADVICE}"),
            ));
        }
        let versions: BTreeSet<&str> = self.reports().map(version).collect();
        if versions.len() > 1 {
            let versions = Vec::from_iter(versions).join(" and ");
            facts.push(("upgrade", format!("the cache nodes run different versions: {versions}")));
        }
        facts.extend(self.why_no_node_may_fail().map(|reason| ("redundancy", reason)));
        facts.push(("replicas", self.replicas_text()));
        facts.extend(self.proxies.as_ref().map(|proxies| ("proxies", proxies.to_string())));
        facts
    }

    fn storage_facts(&self) -> Vec<Fact> {
        let disks: Vec<String> = self.nodes.iter().filter_map(disk_text).collect();
        let shortages = self.reports().filter_map(|status| status.shortage.as_ref());
        let shortage = shortages.max_by_key(|shortage| shortage.missing_bytes);
        let kept_longer = |n_images| {
            format!(
                "{n_images} removed images stay for a day instead of the usual grace period, because they are most of the \
                 cache and may have been removed by mistake; to delete them now: kuik gc"
            )
        };
        let facts = [
            ("object store", self.object_store.as_ref().map(object_store::text)),
            ("parent", parent_text(&self.nodes)),
            ("disks", (!disks.is_empty()).then(|| disks.join("; "))),
            (
                "space",
                shortage.map(|shortage| format!("images in use do not fit: {shortage}")),
            ),
            (
                "retained",
                self.reports()
                    .find_map(|status| status.kept_removed_images)
                    .map(kept_longer),
            ),
            (
                "retained",
                self.reports()
                    .find_map(|status| Some(status.irreplaceable?.to_string())),
            ),
        ];
        Vec::from_iter(facts.into_iter().filter_map(|(label, text)| Some((label, text?))))
    }

    fn work_facts(&self) -> impl Iterator<Item = Fact> {
        let queues: Vec<String> = self.nodes.iter().filter_map(queue_text).collect();
        let queue =
            (!queues.is_empty()).then(|| format!("{}; more cache nodes would run more at once", queues.join(", ")));
        let jobs = jobs::summary(&self.nodes).map(|summary| ("jobs", summary));
        queue.map(|text| ("queue", text)).into_iter().chain(jobs)
    }

    /// A node that is ok has only remarks about other nodes, which have their own line.
    fn node_problems(&self) -> Vec<String> {
        let with_problems = self.nodes.iter().filter(|node| node.state != MemberState::Ok);
        Vec::from_iter(with_problems.map(|node| format!("{}: {}", node.name, node.remarks())))
    }

    fn source_problems(&self) -> Vec<String> {
        let failures = self.sources.iter().map(|source| {
            let of = source.repository.as_ref().map(|repository| format!("{repository}: "));
            of.unwrap_or_default() + &failure(&source.cause, source.failed_ms_ago)
        });
        let kinds: Vec<_> = self.sources.iter().filter_map(|source| source.kind).collect();
        let advice = advice(&kinds, self.environment).into_iter().map(str::to_owned);
        failures.chain(advice).collect()
    }

    fn write_fills(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.fills.is_empty() {
            return Ok(());
        }
        let header = ["DOWNLOAD FOR", "BLOB", "NODE", "FROM", "PROGRESS", "SINCE"];
        let mut fills = Table::folded(header).wide_only(&["BLOB", "NODE"]);
        let mut oldest: Vec<&FillStatus> = self.fills.iter().collect();
        oldest.sort_by_key(|fill| Reverse(fill.progress.started_ms_ago));
        oldest.iter().take(FILLS_MAX).for_each(|fill| fill.add_to(&mut fills));
        write_table(f, &fills)?;
        match self.fills.len().saturating_sub(FILLS_MAX) {
            0 => Ok(()),
            n_more => writeln!(f, "and {n_more} more; --output json lists all"),
        }
    }

    fn name_of(&self, id: u64) -> String {
        let has_id = |node: &&MemberStatus| node.status.as_ref().is_some_and(|status| status.node_id == Some(id));
        self.nodes
            .iter()
            .find(has_id)
            .map_or_else(|| format!("with Raft id {id}"), |node| node.name.clone())
    }

    /// Returns the reason if it lasts. A node that is down and missing replicas have their own lines.
    fn why_no_node_may_fail(&self) -> Option<String> {
        if let Some(shared) = &self.shared_machine {
            return Some(format!(
                "the cache cannot lose machine {}, see the warning below",
                shared.machine
            ));
        }
        if self.failure_tolerance != Some(0) || !self.quorum {
            return None;
        }
        let reason = match self.nodes.len() {
            1 => "none; a cache needs three cache nodes to survive the loss of one",
            _ if self.reports().any(|status| status.copies_per_blob == Some(1)) => {
                "each blob has one replica, so the loss of a cache node loses images"
            }
            2 => "two cache nodes have no quorum if one fails; a cache needs three",
            _ => return None,
        };
        Some(reason.to_owned())
    }

    fn replicas_text(&self) -> String {
        let replicas = self.replicas;
        if self.reports().any(|status| status.is_counting) {
            return match replicas.missing_bytes {
                0 => "being counted".to_owned(),
                bytes => format!("being counted, at least {} missing", size(bytes)),
            };
        }
        if replicas.expected == 0
            && self
                .object_store
                .as_ref()
                .is_some_and(|report| report.objects.count > 0)
        {
            return "none needed besides the object store".to_owned();
        }
        let made = replicas.expected.saturating_sub(replicas.missing);
        let left = match replicas.missing_bytes {
            0 => String::new(),
            bytes => format!(", {} missing", size(bytes)),
        };
        let n_missing = self.nodes.iter().filter(|node| node.status.is_none()).count();
        let missing = if n_missing == 0 {
            String::new()
        } else {
            format!(
                ", not counting {} without a response",
                count(n_missing as u64, "cache node")
            )
        };
        format!("{made} of {} blob replicas exist{left}{missing}", replicas.expected)
    }
}

fn write_table(f: &mut fmt::Formatter<'_>, table: &Table) -> fmt::Result {
    writeln!(f)?;
    table.fmt(f)
}

/// Writes nothing without lines.
fn write_section(f: &mut fmt::Formatter<'_>, heading: &str, lines: &[String]) -> fmt::Result {
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(f, "\n{heading}\n{}", lines.join("\n"))
}

fn version(status: &NodeStatus) -> &str {
    status.version.as_deref().unwrap_or("<0.3.0")
}

impl MemberState {
    /// Returns its name, which is the same as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
            Self::Unreachable => "unreachable",
        }
    }
}

impl MemberStatus {
    /// Returns the node's problems in one line; empty if it has none.
    pub fn remarks(&self) -> String {
        let volume = self.lost_volume.as_ref().map(lost_volume);
        let remarks = volume.or_else(|| self.status.as_ref().map(|status| status.degraded.join("; ")));
        remarks.or_else(|| self.error.clone()).unwrap_or_default()
    }

    fn add_to(&self, table: &mut Table) {
        let cell = |of: &dyn Fn(&NodeStatus) -> String| self.status.as_ref().map_or_else(|| "-".to_owned(), of);
        let load = |of: &dyn Fn(Load) -> String| cell(&|status| status.load.map_or_else(|| "-".to_owned(), of));
        table.row([
            self.name.clone(),
            self.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            cell(&|status| status.node_id.map_or_else(|| "-".to_owned(), |id| id.to_string())),
            self.state.name().to_owned(),
            cell(&|status| role(status.role).to_owned()),
            self.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            cell(&|status| status.blobs.count.to_string()),
            cell(&|status| size(status.blobs.bytes)),
            cell(&|status| {
                let replicas = status.copies;
                if status.is_counting {
                    "counting".to_owned()
                } else {
                    format!(
                        "{}/{}",
                        replicas.expected.saturating_sub(replicas.missing),
                        replicas.expected
                    )
                }
            }),
            cell(&|status| size(status.disk.free_bytes)),
            cell(&|status| {
                status
                    .scrub
                    .map_or_else(|| "-".to_owned(), |scrub| format!("{} %", scrub.percent))
            }),
            cell(&|status| version(status).to_owned()),
            load(&|load| size(load.sent_bytes)),
            load(&sending),
        ]);
    }
}

fn queue_text(node: &MemberStatus) -> Option<String> {
    let n_queued = node.status.as_ref()?.load?.queued_fills;
    (n_queued > 0).then(|| format!("{} waiting on {}", count(n_queued, "download"), node.name))
}

fn sending(load: Load) -> String {
    let rate = format!("{}/s", size(load.sent_bytes_per_second));
    match load.readers {
        0 => rate,
        n_readers => format!("{rate}, {}", count(n_readers.into(), "reader")),
    }
}

fn parent_text(nodes: &[MemberStatus]) -> Option<String> {
    let reports = Vec::from_iter(nodes.iter().filter_map(|node| node.status.as_ref()?.parent.as_ref()));
    let (host, bytes) = (
        &reports.first()?.host,
        reports.iter().map(|parent| parent.blob_bytes).sum(),
    );
    let problem = reports.iter().find_map(|parent| parent.problem.as_deref());
    let unasked = (bytes == 0).then_some("it is asked only for the registries in upstream.parent.registries");
    let problem = problem.or(unasked).map(|problem| format!("; {problem}"));
    let (sent, problem) = (size(bytes), problem.unwrap_or_default());
    Some(format!("{host} has sent {sent} since the cache nodes started{problem}"))
}

/// Returns the problems of a node's scrub, if there are any: bad replicas, or an overdue round.
fn disk_text(node: &MemberStatus) -> Option<String> {
    let scrub = node.status.as_ref()?.scrub?;
    let found = scrub.bad_copy_found_ms_ago.map(|found_ms_ago| {
        let blobs = if scrub.bad_copies == 1 {
            "blob was"
        } else {
            "blobs were"
        };
        let ago = age(Duration::from_millis(found_ms_ago));
        format!("{} {blobs} corrupt or missing, found {ago} ago", scrub.bad_copies)
    });
    let overdue = scrub.overdue.then(|| {
        let ago = age(Duration::from_millis(scrub.began_ms_ago));
        format!("only {} % checked in {ago}", scrub.percent)
    });
    let news: Vec<String> = found.into_iter().chain(overdue).collect();
    (!news.is_empty()).then(|| format!("{}: {}", node.name, news.join(", ")))
}

fn lost_volume(lost: &LostVolume) -> String {
    let LostVolume {
        volume,
        machine,
        replacement,
        ..
    } = lost;
    format!(
        "its volume {volume} is on {machine}, which has left the cluster; if it does not return, replace the volume: \
         {replacement}"
    )
}

/// Returns the name of a role.
pub fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::None => "none",
    }
}

impl FillStatus {
    fn add_to(&self, table: &mut Table) {
        let fill = &self.progress;
        let progress = match fill.bytes_total {
            Some(total) => {
                let percent = fill.bytes_done.saturating_mul(100).checked_div(total).unwrap_or(100);
                format!("{} of {} ({percent} %)", size(fill.bytes_done), size(total))
            }
            None => size(fill.bytes_done),
        };
        table.row([
            fill.repository.clone(),
            short_digest(&fill.digest).to_owned(),
            self.node.clone(),
            source_name(&fill.source).to_owned(),
            progress,
            age(Duration::from_millis(fill.started_ms_ago)),
        ]);
    }
}
