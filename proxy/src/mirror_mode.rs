//! The proxy's part in mirror mode: which mirror requests it serves, when the runtime may be pointed at it, and what it
//! reports about that. Another process writes the runtime's files; see [`crate::mirror_files`].

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::gauge;
pub(crate) use oci::mirror_path::{crio_path, from_crio_path, is_path_of_docker_mirror};
use oci::rewritten::is_on_node;
use oci::{Repository, SourceHost};
use proto::mirror::{FilesReport, MirrorReport, PROBE_PREFIX, SKIPPED_ON_PURPOSE, SkippedHost};
use tokio::time::sleep;

use crate::swarm::Swarms;

/// Number of probes that are remembered: those of several preflights at once.
const PROBES_MAX: usize = 16;
/// Interval between updates of the gauge.
const GAUGE_INTERVAL: Duration = Duration::from_secs(5);

/// The state of mirror mode in this proxy.
#[derive(Default)]
pub(crate) struct MirrorMode {
    /// The registries that are always pulled directly.
    skip: BTreeSet<SourceHost>,
    /// The file with the report of the process that writes the runtime's files.
    files_report: Option<PathBuf>,
    peers: Option<Arc<Swarms>>,
    is_used: AtomicBool,
    probes: Mutex<VecDeque<String>>,
}

impl MirrorMode {
    pub(crate) fn new(skip: BTreeSet<SourceHost>, check_socket: Option<&Path>, peers: Option<Arc<Swarms>>) -> Self {
        Self {
            skip,
            files_report: check_socket.map(files_report_beside),
            peers,
            ..Self::default()
        }
    }

    /// Notes a mirror request, and returns whether the proxy serves it. A registry on the node itself, such as
    /// `localhost`, is served only if it `is_known`, because that name means a different server on a cache node.
    pub(crate) fn serves(&self, repository: &Repository, is_known: impl Fn(&SourceHost) -> bool) -> bool {
        self.is_used.store(true, Ordering::Relaxed);
        let (host, name) = (&repository.host, repository.name.as_str());
        if name.starts_with(PROBE_PREFIX) {
            let mut probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
            probes.retain(|probe| probe != name);
            probes.push_front(name.to_owned());
            probes.truncate(PROBES_MAX);
            return false;
        }
        !self.skip.contains(host) && (!is_on_node(host.host()) || is_known(host))
    }

    /// Whether `kuik-proxy mirror` reports that the runtime's files name the proxy.
    pub(crate) fn is_written(&self) -> bool {
        self.files().is_some_and(|files| files.problem.is_none())
    }

    fn files(&self) -> Option<FilesReport> {
        // The file is on an in-memory volume, so reading it does not block.
        serde_json::from_slice(&std::fs::read(self.files_report.as_ref()?).ok()?).ok()
    }

    pub(crate) fn report(&self) -> MirrorReport {
        let mut files = self.files();
        let probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
        for host in &self.skip {
            let (host, reason) = (host.to_string(), SKIPPED_ON_PURPOSE.to_owned());
            let skipped = &mut files.get_or_insert_default().skipped;
            skipped.retain(|other| other.host != host);
            skipped.push(SkippedHost { host, reason });
        }
        MirrorReport {
            files,
            used: self.is_used.load(Ordering::Relaxed),
            probes: probes.iter().cloned().collect(),
            content_store_readable: self.peers.as_ref().map(|peers| peers.can_serve()),
        }
    }

    /// Keeps the gauge up to date, until dropped.
    pub(crate) async fn export(&self) -> Infallible {
        loop {
            let report = self.report();
            let is_written = report.files.is_none_or(|files| files.problem.is_none());
            let states = [
                ("used", is_written && report.used),
                ("unused", is_written && !report.used),
                ("not_written", !is_written),
            ];
            for (state, applies) in states {
                gauge!("kube_image_keeper_proxy_mirror", "state" => state).set(u8::from(applies));
            }
            sleep(GAUGE_INTERVAL).await;
        }
    }
}

/// Returns the socket that answers "ready" while the runtime may be pointed at the proxy with this check socket.
pub(crate) fn socket_beside(check_socket: &Path) -> PathBuf {
    check_socket.with_extension("mirror.sock")
}

/// Returns the file with the [`FilesReport`] for the proxy with this check socket.
pub(crate) fn files_report_beside(check_socket: &Path) -> PathBuf {
    check_socket.with_extension("mirror.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_for_crio_names_the_registry_without_a_guess() {
        for repository in [
            "quay.io/a/b",
            "registry:5000/a",
            "registry.corp-5000/a",
            "docker.io/library/nginx",
        ] {
            let repository: Repository = repository.parse().unwrap();
            let name = format!("{}/{}", crio_path(&repository.host), repository.name)
                .parse()
                .unwrap();
            assert_eq!(from_crio_path(&name), Some(repository));
        }
    }

    #[test]
    fn skipped_registries_the_node_itself_and_probes_are_not_served() {
        let mode = MirrorMode::new(["skipped.test".parse().unwrap()].into(), None, None);
        let serves = |repository: &str| mode.serves(&repository.parse().unwrap(), |host| host.port() == Some(5001));
        assert!(!mode.report().used);
        assert!(serves("quay.io/a") && serves("localhost:5001/a"));
        assert!(!serves("skipped.test/a") && !serves("localhost:5000/a") && !serves("quay.io/kuik-preflight/1"));
        assert_eq!(mode.report().probes, ["kuik-preflight/1"]);
        assert_eq!(mode.report().files.unwrap().skipped[0].host, "skipped.test");
    }

    #[test]
    fn pull_that_names_a_registry_or_omits_library_has_no_next_host() {
        let paths = [
            "library/nginx",
            "team/app",
            "nginx",
            "docker.io/library/nginx",
            "quay.io/a/b",
        ];
        let are_of_mirror = paths.map(|path| {
            let path = path.parse().unwrap();
            is_path_of_docker_mirror(&path, &Repository::from_path(&path, None, |_| false).unwrap())
        });
        assert_eq!(are_of_mirror, [true, true, false, false, false]);
    }
}
