//! Tests that cached images are served in time and marked as stale while their source fails.

use std::thread;
use std::time::Duration;

use e2e::{Cluster, http, image, wait};
use oci::Digest;
use testkit::{FakeRegistry, Fault, Image, On, Stage, image as make};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::faults::world::{CHECK_EXPIRED, RECOVERY_MAX, World, digests};

/// Maximum time for a cached tag on a busy machine: half the timeout of a pull without progress.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// Maximum time for a cached tag on an idle machine: it is served without its source after 2 s.
const STALE_MAX: Duration = Duration::from_millis(3000);
/// Maximum time for a cached tag whose source is known to be down, because the node does not wait for it.
const KNOWN_DOWN_MAX: Duration = Duration::from_millis(1000);
/// Timeout for one response without a delay by the machine's load.
const UNDISTURBED_MAX: Duration = Duration::from_secs(20);

/// A fault and an image behind its own host, because the cache tracks failures per host.
struct Case {
    name: String,
    host: String,
    old: Image,
    new: Image,
    /// Whether the check of the tag itself fails, so that the source is known to be down after the first request.
    is_down: bool,
}

fn faults() -> Vec<Fault> {
    let stages = [Stage::Headers, Stage::FirstByte, Stage::Body { after_bytes: 100 }];
    let hangs = stages.map(Fault::Hang);
    let resets = stages.map(Fault::Reset);
    let statuses = [401, 403, 404, 429, 500, 503].map(Fault::Status);
    let lies = [
        Fault::LieLength { delta: 7 },
        Fault::LieLength { delta: -7 },
        Fault::FlipByte { at: 50 },
        Fault::Truncate { after_bytes: 100 },
    ];
    hangs.into_iter().chain(resets).chain(statuses).chain(lies).collect()
}

/// Whether the source counts as down. One that responds with another status, such as 401 or 404, is up.
fn is_down(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Hang(Stage::Headers) | Fault::Reset(Stage::Headers) | Fault::Status(429 | 500 | 503)
    )
}

impl Case {
    fn new(n: u64, name: String, host: &str, is_down: bool) -> Self {
        let version = |seed| make("library/app").random_layer(20_000, seed).build();
        Self {
            name,
            host: host.to_owned(),
            old: version(n * 2),
            new: version(n * 2 + 1),
            is_down,
        }
    }

    fn of_fault(n: usize, fault: &Fault) -> Self {
        let mut case = Self::new(n as u64, format!("{fault:?}"), &fault_host(n), is_down(fault));
        let version = |seed| make(&fault_repository(n)).random_layer(20_000, seed).build();
        (case.old, case.new) = (version(n as u64 * 2), version(n as u64 * 2 + 1));
        case
    }

    fn image(&self) -> String {
        format!("{}/{}:latest", self.host, self.old.repository())
    }

    fn url(&self, base: &str) -> String {
        format!("{base}/v2/{}/{}/manifests/latest", self.host, self.old.repository())
    }

    fn cache(&self, cluster: &Cluster) {
        let pulled = image::digests(cluster.proxy_url(), &self.image()).unwrap();
        assert_eq!(pulled, digests(&self.old));
        cluster.wait_complete(&self.image()).unwrap();
    }

    /// Checks that the old image is served and marked as stale. Returns how long that took.
    fn assert_old(&self, base: &str) -> Duration {
        let started = Instant::now();
        let answer = http::get(&self.url(base)).unwrap();
        let took = started.elapsed();
        assert_eq!(answer.status, 200, "{}", self.name);
        let warning = answer.header("warning").unwrap_or_default().to_owned();
        let digest = Digest::sha256(&answer.bytes().unwrap());
        assert_eq!(digest, *self.old.root(), "{}", self.name);
        assert!(warning.starts_with("110 "), "{}: Warning: {warning:?}", self.name);
        assert!(took < ANSWER_MAX, "{}: answered after {took:?}", self.name);
        took
    }

    fn check(&self, cluster: &Cluster, node: usize) {
        self.assert_old(cluster.proxy_url());
        let limit = if self.is_down { KNOWN_DOWN_MAX } else { STALE_MAX };
        let awaited = format!("{}: a response within {limit:?}", self.name);
        wait::until(UNDISTURBED_MAX, &awaited, || {
            Ok((self.assert_old(cluster.proxy_url()) < limit).then_some(()))
        })
        .unwrap();
        self.assert_old(&cluster.nodes()[node].url);
        let pulled = image::digests(cluster.proxy_url(), &self.image()).unwrap();
        assert_eq!(pulled, digests(&self.old), "{}", self.name);
    }

    /// Checks that the new image is served without a mark after the source has recovered.
    fn check_recovery(&self, cluster: &Cluster) {
        let is_new_served = || {
            let answer = http::get(&self.url(cluster.proxy_url()))?;
            let is_marked = answer.header("warning").is_some();
            let is_new = Digest::sha256(&answer.bytes()?) == *self.new.root();
            Ok((is_new && !is_marked).then_some(()))
        };
        wait::until(RECOVERY_MAX, &self.name, is_new_served).unwrap();
        let pulled = image::digests(cluster.proxy_url(), &self.image()).unwrap();
        assert_eq!(pulled, digests(&self.new), "{}", self.name);
    }
}

fn fault_host(n: usize) -> String {
    format!("fault-{n}.test")
}

fn fault_repository(n: usize) -> String {
    format!("library/fault-{n}")
}

fn for_all(cases: &[Case], check: impl Fn(usize, &Case) + Sync) {
    thread::scope(|scope| {
        for (n, case) in cases.iter().enumerate() {
            let check = &check;
            scope.spawn(move || check(n, case));
        }
    });
}

#[test]
fn cached_tag_is_served_in_two_seconds_and_marked_as_stale_while_its_source_fails() {
    let runtime = Runtime::new().unwrap();
    let (mut hung, mut stopped) =
        runtime.block_on(async { (FakeRegistry::start().await, FakeRegistry::start().await) });
    let faults = faults();
    let world = World::start(|cluster, url| {
        let cluster = cluster
            .upstream("hung.test", &hung.url())
            .upstream("stopped.test", &stopped.url());
        (0..faults.len()).fold(cluster, |cluster, n| cluster.upstream(&fault_host(n), url))
    });
    let mut cases: Vec<_> = faults
        .iter()
        .enumerate()
        .map(|(n, fault)| Case::of_fault(n, fault))
        .collect();
    cases.push(Case::new(1000, "connections hang".into(), "hung.test", true));
    cases.push(Case::new(1001, "connections are refused".into(), "stopped.test", true));
    let push = |new: bool| {
        for case in &cases {
            let registry = match case.host.as_str() {
                "hung.test" => &hung,
                "stopped.test" => &stopped,
                _ => &world.source,
            };
            registry.push(if new { &case.new } else { &case.old });
        }
    };
    push(false);
    for_all(&cases, |_, case| case.cache(&world.cluster));
    push(true);
    thread::sleep(CHECK_EXPIRED);
    for (n, fault) in faults.iter().enumerate() {
        world
            .source
            .fault(On::everything().repository(&fault_repository(n)), fault.clone());
    }
    // The restart closes open connections, which would still work.
    let hang = runtime.block_on(async {
        hung.restart().await.unwrap();
        hung.hang_connects().await
    });
    for_all(&cases[..faults.len() + 1], |n, case| case.check(&world.cluster, n % 3));
    runtime.block_on(stopped.stop());
    cases.last().unwrap().check(&world.cluster, 0);
    world.source.lift_all();
    hang.lift();
    runtime.block_on(stopped.restart()).unwrap();
    for_all(&cases, |_, case| case.check_recovery(&world.cluster));
}
