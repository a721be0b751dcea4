//! Runs the same work directly and through kuik, and compares the result, the time and what the registry has counted.
//!
//! A cell of the table is a [registry](registries), a piece of [work](imitation), a state of the cache and a route. Each
//! difference that [`Cell::differences`] allows is a row of `docs/reference/limits.md`.

mod imitation;
mod registries;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use e2e::client::{Client, Names};
use e2e::{Cluster, built_by, wait};
use testkit::{Image, free_port, image, random_bytes};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use self::registries::{Counts, Profile, Registry};

/// How much longer than directly the work may take on a busy machine. Every timeout and every pause of a limit is longer.
const DELAY_MAX: Duration = Duration::from_secs(8);
/// The minimum quota, and as many images as fill it.
const QUOTA_BYTES: u64 = 192 << 20;
const FILLER_BYTES: usize = 22 << 20;
const N_FILLERS: u64 = 7;
const FILLER_HOST: &str = "filler.test";
/// The tags of each repository. The image is under the first; a range of versions selects the last.
const TAGS: [&str; 5] = ["1.0.0", "1.1.0", "1.2.0", "2.0.0", "1.10.0"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    PullByTag,
    PullByDigest,
    /// The pull of Docker 29.
    PullWithAttestation,
    HeadAlone,
    ListOfTags,
    PullInRanges,
    ChartByVersionRange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Empty,
    /// The first tag of the repository is cached.
    Warm,
    /// The image is not cached, and other pulls make the full cache evict images.
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Proxy,
    Mirror,
    SharedPort,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    profile: Profile,
    work: Work,
    state: State,
    route: Route,
}

/// Where a client finds a repository.
pub(crate) struct Address {
    authority: String,
    repository: String,
    /// The registry for which `authority` is a mirror.
    mirror_of: Option<&'static str>,
}

/// Does a piece of work for an image, and returns what it got.
pub(crate) type Worker<'a> = &'a (dyn Fn(Work, &Address, &Image) -> Result<String> + Sync);

#[derive(Debug)]
struct Outcome {
    result: Result<String, String>,
    time: Duration,
    counts: Counts,
}

impl Work {
    const ALL: [Self; 7] = [
        Self::PullByTag,
        Self::PullByDigest,
        Self::PullWithAttestation,
        Self::HeadAlone,
        Self::ListOfTags,
        Self::PullInRanges,
        Self::ChartByVersionRange,
    ];
    pub(crate) const PULLS: [Self; 2] = [Self::PullByTag, Self::PullByDigest];
}

impl Route {
    const ALL: [Self; 3] = [Self::Proxy, Self::Mirror, Self::SharedPort];
    pub(crate) const BY_NAME: [Self; 2] = [Self::Proxy, Self::SharedPort];
}

impl Address {
    /// Returns the name that a real client pulls.
    pub(crate) fn name(&self, work: Work, image: &Image) -> String {
        let repository = format!("{}/{}", self.mirror_of.unwrap_or(&self.authority), self.repository);
        match work {
            Work::PullByDigest => format!("{repository}@{}", image.root()),
            Work::ChartByVersionRange => format!("{repository}:^1"),
            _ => format!("{repository}:{}", image.tag()),
        }
    }
}

impl Cell {
    /// Returns the differences between the outcomes that are not allowed.
    fn differences(self, n_nodes: usize, direct: &Outcome, through: &Outcome) -> Vec<&'static str> {
        // The cache fetches an image whose tag a client resolves, with its configuration and its layer, unless pulls are scarce.
        let is_fetched = self.work == Work::HeadAlone && self.state != State::Warm && self.profile != Profile::SpentHub;
        let (n_more_pulls, n_fetches) = if is_fetched { (1, 3) } else { (0, 0) };
        // The request for a digest can reach another cache node before the record of the tag's manifest does.
        let may_overtake = n_nodes > 1 && self.route == Route::SharedPort && self.state != State::Warm;
        let n_more_pulls = n_more_pulls + usize::from(may_overtake);
        // The cache resolves a tag before it fetches the manifest, completes the image, and looks up its referrers.
        // Before an eviction, it checks each manifest and blob of the image.
        let n_checks = if self.state == State::Full { 7 } else { 0 };
        let n_more_requests = n_fetches + n_checks + 6;
        let (own, other) = (&through.counts, &direct.counts);
        [
            (direct.result.is_err(), "the direct work fails"),
            (through.result != direct.result, "another result"),
            (through.time > direct.time + DELAY_MAX, "slower"),
            (own.n_pulls > other.n_pulls + n_more_pulls, "more counted pulls"),
            (
                own.requests.len() > other.requests.len() + n_more_requests,
                "more requests",
            ),
            (own.n_refusals > other.n_refusals, "more refusals"),
        ]
        .into_iter()
        .filter_map(|(differs, what)| differs.then_some(what))
        .collect()
    }

    /// Returns an image of its own, so that no other cell has cached any of it.
    fn image(self, seed: u64) -> Image {
        let content = random_bytes(300_000, seed);
        let image = image(&format!("team/app{seed}"))
            .tag(TAGS[0])
            .files(&[("content", &content)]);
        if self.work == Work::PullWithAttestation {
            return image.attested().build();
        }
        let image = image.build();
        if self.work != Work::ChartByVersionRange {
            return image;
        }
        image.written_as(|mut manifest| {
            manifest["config"]["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into();
            manifest["layers"][0]["mediaType"] = "application/vnd.cncf.helm.chart.content.v1.tar+gzip".into();
            manifest.to_string()
        })
    }
}

struct Table {
    cluster: Cluster,
    shared_port: String,
    registries: Vec<Registry>,
    filler: testkit::FakeRegistry,
    // Runs the registries; dropped last.
    _runtime: Runtime,
}

impl Table {
    fn start(profiles: &[Profile], n_nodes: u8) -> Self {
        let runtime = Runtime::new().unwrap();
        let registries: Vec<Registry> = profiles
            .iter()
            .map(|profile| Registry::start(*profile, &runtime))
            .collect();
        let (filler, shared_port) = (
            runtime.block_on(testkit::FakeRegistry::start()),
            format!("127.0.0.1:{}", free_port()),
        );
        let hosts: Vec<&str> = profiles.iter().map(|profile| profile.host()).collect();
        let settings = format!(
            "[storage]\nquota_bytes = {QUOTA_BYTES}\n\
             [share]\nlisten = '{shared_port}'\nregistries = {hosts:?}\nplain_http = true\nanonymous = true\n"
        );
        let mut cluster = Cluster::builder()
            .nodes(n_nodes)
            .with_copies()
            .short_timers()
            .settings(&settings);
        for registry in &registries {
            cluster = cluster.upstream(registry.profile.host(), &format!("http://{}", registry.authority()));
            // The cache follows a redirect to loopback only if a host is configured there.
            if let Some(cdn) = registry.cdn_url() {
                cluster = cluster.upstream(&format!("cdn.{}", registry.profile.host()), &cdn);
            }
        }
        Self {
            cluster: cluster.upstream(FILLER_HOST, &filler.url()).start().unwrap(),
            shared_port,
            registries,
            filler,
            _runtime: runtime,
        }
    }

    /// Runs the cells of each registry one after the other, and fails with all differences.
    fn run(&self, cells: &[Cell], worker: Worker<'_>) {
        let of_states = |is_full: bool| -> Vec<String> {
            let of_registry = |registry: &Registry| -> Vec<String> {
                let own = (1..).zip(cells).filter(|(_, cell)| cell.profile == registry.profile);
                let own = own.filter(|(_, cell)| (cell.state == State::Full) == is_full);
                own.filter_map(|(seed, cell)| self.compare(*cell, registry, seed, worker))
                    .collect()
            };
            thread::scope(|scope| {
                let threads: Vec<_> = self
                    .registries
                    .iter()
                    .map(|registry| scope.spawn(move || of_registry(registry)))
                    .collect();
                threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
            })
        };
        self.registries.iter().for_each(|registry| self.introduce(registry));
        let mut differences = of_states(false);
        differences.extend(self.while_evicting(|| of_states(true)));
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }

    fn compare(&self, cell: Cell, registry: &Registry, seed: u64, worker: Worker<'_>) -> Option<String> {
        let (image, host) = (cell.image(seed), cell.profile.host());
        registry.publish(&image, &TAGS[1..]);
        let name = image.repository().to_string();
        let address = |authority: &str, repository: String, mirror_of| Address {
            authority: authority.to_owned(),
            repository,
            mirror_of,
        };
        let cache = match cell.route {
            Route::Proxy => address(self.cluster.authority(), format!("{host}/{name}"), None),
            Route::Mirror => address(self.cluster.authority(), name.clone(), Some(host)),
            Route::SharedPort => address(&self.shared_port, format!("{host}/{name}"), None),
        };
        if cell.state == State::Warm {
            registry.begin_counting(&image);
            self.cache(&format!("{host}/{name}:{}", image.tag()));
        }
        let [direct, through] = [address(&registry.authority(), name, None), cache].map(|address| {
            let (before, began_at) = (registry.begin_counting(&image), Instant::now());
            Outcome {
                result: worker(cell.work, &address, &image).map_err(|error| format!("{error:#}")),
                time: began_at.elapsed(),
                counts: registry.counts_since(&image, &before),
            }
        });
        let differences = cell.differences(self.cluster.nodes().len(), &direct, &through);
        (!differences.is_empty())
            .then(|| format!("{cell:?}: {differences:?}\n  directly: {direct:?}\n  through kuik: {through:?}"))
    }

    /// Lets each cache node read the registry's quota, which a node knows only from a response.
    fn introduce(&self, registry: &Registry) {
        if registry.profile != Profile::SpentHub {
            return;
        }
        for number in 0..8 * self.cluster.nodes().len() {
            let image = image(&format!("team/first{number}")).layer("first").build();
            registry.publish(&image, &[]);
            registry.begin_counting(&image);
            let name = format!("{}/{}:latest", registry.profile.host(), image.repository());
            e2e::image::digests(self.cluster.proxy_url(), &name).unwrap();
        }
    }

    fn cache(&self, name: &str) {
        e2e::image::digests(self.cluster.proxy_url(), name).unwrap();
        self.cluster.wait_complete(name).unwrap();
    }

    /// Fills the cache, and pulls further large images during `work`.
    fn while_evicting<T>(&self, work: impl FnOnce() -> T) -> T {
        let pull = |seed| {
            let image = image(&format!("filler{seed}")).random_layer(FILLER_BYTES, seed).build();
            self.filler.push(&image);
            e2e::image::digests(self.cluster.proxy_url(), &format!("{FILLER_HOST}/filler{seed}:latest")).unwrap();
        };
        (0..=N_FILLERS).for_each(pull);
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let has_ended = || Ok(is_over.load(Ordering::Relaxed).then_some(()));
                for seed in N_FILLERS + 1..4 * N_FILLERS {
                    pull(seed);
                    if wait::until(Duration::from_secs(4), "the work", has_ended).is_ok() {
                        break;
                    }
                }
            });
            let result = work();
            is_over.store(true, Ordering::Relaxed);
            let has_evicted = || {
                let images = self.cluster.images()?;
                let is_listed = |seed| {
                    images
                        .iter()
                        .any(|image| image.repository == format!("{FILLER_HOST}/filler{seed}"))
                };
                Ok((!(0..N_FILLERS).all(is_listed)).then_some(()))
            };
            wait::until(Duration::from_secs(60), "an eviction", has_evicted).unwrap();
            result
        })
    }
}

fn cells(profiles: &[Profile], works: &[Work], routes: &[Route]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for &profile in profiles {
        for &work in works {
            for state in [State::Empty, State::Warm, State::Full] {
                cells.extend(routes.iter().map(|&route| Cell {
                    profile,
                    work,
                    state,
                    route,
                }));
            }
        }
    }
    cells
}

/// Runs the cells of a real client, with one cache node.
pub(crate) fn run_client(works: &[Work], routes: &[Route], worker: Worker<'_>) {
    let profiles = [Profile::IMITATED.as_slice(), &[Profile::Distribution]].concat();
    Table::start(&profiles, 1).run(&cells(&profiles, works, routes), worker);
}

fn run_program(client: Client, works: &[Work], routes: &[Route]) {
    run_client(works, routes, &|work, address, image| {
        let (client, name) = (client.prepare(&Names::default())?, address.name(work, image));
        let pulled = match address.mirror_of {
            Some(host) => client.pull_by_mirror(&name, host, &format!("http://{}", address.authority)),
            None => client.pull(&name),
        };
        Ok(pulled?.top)
    });
}

#[test]
fn sample_of_imitated_clients() {
    let mut cells = cells(&Profile::IMITATED, &Work::ALL, &Route::ALL);
    fastrand::Rng::with_seed(1).shuffle(&mut cells);
    Table::start(&Profile::IMITATED, 1).run(&cells[..60], &imitation::work);
}

#[test]
#[ignore = "long: 60 s"]
fn all_imitated_clients_with_three_nodes() {
    let profiles = [Profile::IMITATED.as_slice(), &[Profile::Distribution]].concat();
    Table::start(&profiles, 3).run(&cells(&profiles, &Work::ALL, &Route::ALL), &imitation::work);
}

/// Most of its time is the first build of zot.
#[test]
#[ignore = "long: 400 s"]
fn imitated_clients_with_zot() {
    built_by("tools/setup", &["zot"]).unwrap();
    let profiles = [Profile::Zot];
    Table::start(&profiles, 1).run(&cells(&profiles, &Work::ALL, &Route::ALL), &imitation::work);
}

#[test]
#[ignore = "long: 35 s, needs root"]
fn containerd_1() {
    run_program(Client::Containerd, &Work::PULLS, &Route::ALL);
}

#[test]
#[ignore = "long: 35 s, needs root"]
fn containerd_2() {
    run_program(Client::Containerd2, &Work::PULLS, &Route::ALL);
}

#[test]
#[ignore = "long: 30 s"]
fn podman() {
    run_program(Client::Podman, &Work::PULLS, &Route::BY_NAME);
}

#[test]
#[ignore = "long: 20 s, needs Helm"]
fn helm() {
    run_program(Client::Helm, &[Work::ChartByVersionRange], &Route::BY_NAME);
}
