//! The text output of `kuik status`.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use proto::report::{Load, LostVolume, NO_QUORUM, NodeStatus, Role};

use super::{ClusterStatus, FillStatus, MemberState, MemberStatus, jobs, object_store};
use crate::text::{RECOVER_ADVICE, Table, advice, age, count, failure, short_digest, size, source_name};

/// Hundreds of fills would push the nodes off the screen.
const FILLS_MAX: usize = 20;

impl fmt::Display for ClusterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unknown = || "unknown".to_owned();
        let cluster = self.cluster_id.clone().unwrap_or_else(unknown);
        // Without a quorum, the nodes may still name the leader that they have lost.
        let leader = self.leader.filter(|_| self.quorum);
        let leader = leader.map_or_else(unknown, |id| self.name_of(id));
        let quorum = if self.quorum {
            String::new()
        } else {
            format!("; {NO_QUORUM}")
        };
        writeln!(f, "cluster {cluster}, leader {leader}{quorum}{}", self.losses_text())?;
        if !self.quorum {
            writeln!(f, "quorum        start any stopped nodes; {RECOVER_ADVICE}")?;
        }
        let desired = self.desired_images;
        let images = if desired == 1 { "image" } else { "images" };
        writeln!(f, "replicas      {}, {desired} {images} desired", self.replicas_text())?;
        if let Some(proxies) = &self.proxies {
            writeln!(f, "proxies       {proxies}")?;
        }
        if let Some(report) = &self.object_store {
            writeln!(f, "object store  {}", object_store::text(report))?;
        }
        if let Some(parent) = parent_text(&self.nodes) {
            writeln!(f, "parent        {parent}")?;
        }
        let disks: Vec<String> = self.nodes.iter().filter_map(disk_text).collect();
        if !disks.is_empty() {
            writeln!(f, "disks         {}", disks.join("; "))?;
        }
        let shortages = self
            .nodes
            .iter()
            .filter_map(|node| node.status.as_ref()?.shortage.as_ref());
        if let Some(shortage) = shortages.max_by_key(|shortage| shortage.missing_bytes) {
            writeln!(f, "space         images in use do not fit: {shortage}")?;
        }
        let mut statuses = self.nodes.iter().filter_map(|node| node.status.as_ref());
        if let Some(n_images) = statuses.find_map(|status| status.kept_removed_images) {
            writeln!(
                f,
                "space         {n_images} removed images stay for a day, since they are the majority; kuik gc \
                 deletes them immediately"
            )?;
        }
        let mut statuses = self.nodes.iter().filter_map(|node| node.status.as_ref());
        if let Some(irreplaceable) = statuses.find_map(|status| status.irreplaceable) {
            writeln!(f, "space         {irreplaceable}")?;
        }
        let queues: Vec<String> = self.nodes.iter().filter_map(queue_text).collect();
        if !queues.is_empty() {
            let queues = queues.join(", ");
            writeln!(f, "queue         {queues}; more cache nodes would run more at once")?;
        }
        if let Some(summary) = jobs::summary(&self.nodes) {
            writeln!(f, "jobs          {summary}")?;
        }
        let mut nodes = Table::new([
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
            "",
        ]);
        self.nodes.iter().for_each(|node| node.add_to(&mut nodes));
        write!(f, "\n{nodes}")?;
        if let Some(jobs) = jobs::table(&self.nodes, self.lists_all_jobs) {
            write!(f, "\n{jobs}")?;
        }
        if !self.sources.is_empty() {
            writeln!(f, "\nSOURCE REGISTRIES")?;
        }
        for source in &self.sources {
            let of = source.repository.as_ref().map(|repository| format!("{repository}: "));
            writeln!(
                f,
                "{}{}",
                of.unwrap_or_default(),
                failure(&source.cause, source.failed_ms_ago)
            )?;
        }
        let kinds: Vec<_> = self.sources.iter().filter_map(|source| source.kind).collect();
        for advice in advice(&kinds, self.environment) {
            writeln!(f, "{advice}")?;
        }
        if !self.warnings.is_empty() {
            writeln!(f, "\nWARNINGS")?;
        }
        for warning in &self.warnings {
            writeln!(f, "{warning}")?;
        }
        if self.fills.is_empty() {
            return Ok(());
        }
        let mut fills = Table::new(["FILL", "REPOSITORY", "NODE", "FROM", "PROGRESS", "SINCE"]);
        let mut oldest: Vec<&FillStatus> = self.fills.iter().collect();
        oldest.sort_by_key(|fill| Reverse(fill.progress.started_ms_ago));
        oldest.iter().take(FILLS_MAX).for_each(|fill| fill.add_to(&mut fills));
        write!(f, "\n{fills}")?;
        match self.fills.len().saturating_sub(FILLS_MAX) {
            0 => Ok(()),
            n_more => writeln!(f, "and {n_more} more; --output json lists all"),
        }
    }
}

impl ClusterStatus {
    fn name_of(&self, id: u64) -> String {
        let has_id = |node: &&MemberStatus| node.status.as_ref().is_some_and(|status| status.node_id == Some(id));
        self.nodes
            .iter()
            .find(has_id)
            .map_or_else(|| format!("with Raft id {id}"), |node| node.name.clone())
    }

    /// Returns how many nodes can still be lost. Says nothing for a single node or without a quorum, where it is
    /// obvious.
    fn losses_text(&self) -> String {
        if let Some(shared) = &self.shared_machine {
            return format!("; cannot lose machine {}", shared.machine);
        }
        let mut statuses = self.nodes.iter().filter_map(|node| node.status.as_ref());
        let has_one_replica = statuses.any(|status| status.copies_per_blob == Some(1));
        match self.failure_tolerance {
            Some(0) if self.quorum && self.nodes.len() > 1 && has_one_replica => {
                "; cannot lose a node: each blob has one replica".to_owned()
            }
            Some(0) if self.quorum && self.nodes.len() > 1 => "; cannot lose another node now".to_owned(),
            Some(1) if self.quorum => "; can lose 1 more node".to_owned(),
            Some(n) if self.quorum && n > 1 => format!("; can lose {n} more nodes"),
            _ => String::new(),
        }
    }

    fn replicas_text(&self) -> String {
        let replicas = self.replicas;
        let mut statuses = self.nodes.iter().filter_map(|node| node.status.as_ref());
        if statuses.any(|status| status.is_counting) {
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
            format!(", not counting {n_missing} of the nodes")
        };
        format!("{made} of {} made{left}{missing}", replicas.expected)
    }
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
            cell(&|status| status.version.as_deref().unwrap_or("<0.3.0").to_owned()),
            load(&|load| size(load.sent_bytes)),
            load(&sending),
            self.remarks(),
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
    let (host, sent) = (
        &reports.first()?.host,
        size(reports.iter().map(|parent| parent.blob_bytes).sum()),
    );
    let problem = reports.iter().find_map(|parent| parent.problem.as_ref());
    let problem = problem.map(|problem| format!("; {problem}")).unwrap_or_default();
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
            short_digest(&fill.digest).to_owned(),
            fill.repository.clone(),
            self.node.clone(),
            source_name(&fill.source).to_owned(),
            progress,
            age(Duration::from_millis(fill.started_ms_ago)),
        ]);
    }
}
