//! Runs the pulls of all clients under one fault, on a new cluster.

use std::fmt;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use e2e::client::{Client, Names};
use e2e::{Process, wait};
use testkit::{Fault, Image, On, Stage, image, random_bytes};
use tokio::time::Instant;

use crate::faults::world::{CHECK_EXPIRED, World, digests, name};

const LAYER_BYTES: usize = 1 << 20;

/// With this rate of each response, a layer takes four seconds, which leaves time for a fault in it.
const SLOW_BYTES_PER_SECOND: u64 = 1 << 18;

/// A pull through kuik hangs if it takes longer.
const PULL_DEADLINE: Duration = Duration::from_secs(90);

/// How long the fault lasts after the last pull through kuik, unless the direct pulls end sooner.
const DIRECT_GRACE: Duration = Duration::from_secs(3);

/// With the default, each attempt of a client would wait four minutes for a source that hangs.
const SHORT_TIMEOUT: &str = "[upstream]\nheader_timeout_ms = 3000";

const BRIEF_THROTTLING: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The leader is killed.
    OneNodeDown,
    /// The leader is paused.
    OneNodeHung,
    AllNodesDown,
    AllNodesHung,
    /// Each replica of the layer has a flipped bit.
    ReplicasCorrupt,
    SourceDown,
    SourceHung,
    /// The source responds with 429.
    SourceThrottles,
    /// The same for [`BRIEF_THROTTLING`], so that clients that retry succeed.
    SourceThrottlesBriefly,
    /// A new proxy starts before the old one stops, as in an upgrade.
    ProxyReplaced,
    /// The proxy is killed, and restarts at once.
    ProxyKilled,
}

/// The state of the images when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timing {
    Cached,
    New,
    /// The images are new, and each client has begun to download its layer.
    InLayer,
}

/// How a pull ended, and after what time.
pub(super) enum Outcome {
    Pulled(Duration),
    Failed(Duration, String),
    /// The pull had not ended when the fault did.
    Waits,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pulled(took) => write!(f, "{:.1}", took.as_secs_f64()),
            Self::Failed(took, _) => write!(f, "fails at {:.1}", took.as_secs_f64()),
            Self::Waits => f.write_str("waits"),
        }
    }
}

/// The two pulls of one client.
pub(super) struct Pair {
    pub(super) client: Client,
    pub(super) kuik: Outcome,
    pub(super) direct: Outcome,
}

/// Returns the outcomes of each client. Panics if a client stores anything but its image.
pub(super) fn run(failure: Failure, timing: Timing, clients: &[Client]) -> Vec<Pair> {
    let mut world = World::start(|builder, _| match failure {
        Failure::SourceHung => builder.failover().settings(SHORT_TIMEOUT),
        _ => builder.failover().copies(3).restart(false),
    });
    world.cluster.kill_proxy().unwrap();
    let mut proxies = vec![world.cluster.start_proxy().unwrap()];
    // Each pull has its own image, so that no pull repairs anything for another.
    let pulls = clients.iter().chain(clients).enumerate();
    let pulls: Vec<_> = pulls
        .map(|(number, client)| (client.prepare(&Names::default()).unwrap(), artifact(*client, number)))
        .collect();
    let images: Vec<&Image> = pulls.iter().map(|(_, image)| image).collect();
    let through_kuik = &images[..clients.len()];
    images.iter().for_each(|image| world.source.push(image));
    prepare(&world, timing, through_kuik);
    if timing != Timing::InLayer {
        begin(failure, &mut world, &mut proxies, through_kuik);
    }
    let began = Instant::now();
    let (results, lasted) = thread::scope(|scope| {
        let threads = pulls.iter().enumerate().map(|(number, (client, image))| {
            let reference = if number < clients.len() {
                format!("{}/{}", world.cluster.authority(), name(image))
            } else {
                format!("{}/{}:{}", world.source.address(), image.repository(), image.tag())
            };
            scope.spawn(move || (client.pull(&reference), began.elapsed()))
        });
        let threads: Vec<_> = threads.collect();
        if timing == Timing::InLayer {
            wait_in_layers(&world, through_kuik);
            begin(failure, &mut world, &mut proxies, through_kuik);
        }
        if failure == Failure::SourceThrottlesBriefly {
            thread::sleep(BRIEF_THROTTLING);
            world.source.lift_all();
        }
        wait_finished(&threads[..clients.len()], PULL_DEADLINE);
        wait_finished(&threads, DIRECT_GRACE);
        let lasted = began.elapsed();
        end(&world);
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        (results.collect::<Vec<_>>(), lasted)
    });
    let outcomes = results.into_iter().zip(images).map(|(result, image)| match result {
        (_, took) if took > lasted => Outcome::Waits,
        (Err(error), took) => Outcome::Failed(took, format!("{error:#}")),
        (Ok(pulled), took) => {
            let expected = digests(image);
            assert!(
                pulled.top == expected.top && pulled.all.is_subset(&expected.all),
                "{pulled:?} is not {expected:?}"
            );
            Outcome::Pulled(took)
        }
    });
    let mut kuik: Vec<Outcome> = outcomes.collect();
    let direct = kuik.split_off(clients.len());
    let pairs = clients.iter().zip(kuik).zip(direct);
    pairs
        .map(|((&client, kuik), direct)| Pair { client, kuik, direct })
        .collect()
}

/// Returns an image, or a chart for Helm.
fn artifact(client: Client, number: usize) -> Image {
    let content = random_bytes(LAYER_BYTES, number as u64);
    let image = image(&format!("team/app{number}"))
        .tag("1.0.0")
        .files(&[("content", &content)])
        .build();
    if client != Client::Helm {
        return image;
    }
    image.written_as(|mut manifest| {
        manifest["config"]["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into();
        manifest["layers"][0]["mediaType"] = "application/vnd.cncf.helm.chart.content.v1.tar+gzip".into();
        manifest.to_string()
    })
}

fn prepare(world: &World, timing: Timing, images: &[&Image]) {
    match timing {
        Timing::Cached => {
            images.iter().for_each(|image| world.cache(image));
            world.cluster.wait_copies_made().unwrap();
            thread::sleep(CHECK_EXPIRED);
        }
        Timing::New => {}
        Timing::InLayer => {
            let bytes_per_second = SLOW_BYTES_PER_SECOND;
            world.source.fault(On::blobs(), Fault::Rate { bytes_per_second });
        }
    }
}

fn wait_in_layers(world: &World, images: &[&Image]) {
    let has_begun = |image: &&Image| world.source.bytes_sent(image.largest_blob().0) > LAYER_BYTES as u64 / 8;
    wait::until(PULL_DEADLINE, "all downloads to begin", || {
        Ok(images.iter().all(has_begun).then_some(()))
    })
    .unwrap();
}

fn wait_finished<T>(threads: &[ScopedJoinHandle<'_, T>], deadline: Duration) {
    let are_finished = || Ok(threads.iter().all(ScopedJoinHandle::is_finished).then_some(()));
    // A pull that still runs gets the outcome `Waits`.
    let _timed_out = wait::until(deadline, "the pulls to end", are_finished);
}

fn begin(failure: Failure, world: &mut World, proxies: &mut Vec<Process>, images: &[&Image]) {
    let cluster = &world.cluster;
    let mut nodes = 0..cluster.nodes().len();
    match failure {
        Failure::OneNodeDown => cluster.kill(cluster.leader().unwrap()).unwrap(),
        Failure::OneNodeHung => cluster.pause(cluster.leader().unwrap()).unwrap(),
        Failure::AllNodesDown => nodes.try_for_each(|node| cluster.kill(node)).unwrap(),
        Failure::AllNodesHung => nodes.try_for_each(|node| cluster.pause(node)).unwrap(),
        Failure::ReplicasCorrupt => {
            for (node, image) in nodes.flat_map(|node| images.iter().map(move |image| (node, image))) {
                assert_eq!(
                    cluster.flip_stored_bit(node, image.largest_blob().0.as_str()).unwrap(),
                    1
                );
            }
        }
        Failure::SourceDown => world.stop_source(),
        Failure::SourceHung => drop(world.source.fault(On::everything(), Fault::Hang(Stage::Headers))),
        Failure::SourceThrottles | Failure::SourceThrottlesBriefly => {
            let throttle = Fault::StatusWith(429, vec![("retry-after", "1".to_owned())]);
            world.source.fault(On::manifests(), throttle);
        }
        Failure::ProxyReplaced => {
            proxies.push(cluster.start_proxy().unwrap());
            proxies[0].terminate().unwrap();
        }
        Failure::ProxyKilled => {
            proxies[0].kill().unwrap();
            proxies.push(cluster.start_proxy().unwrap());
        }
    }
}

/// Releases the pulls that still wait.
fn end(world: &World) {
    world.source.lift_all();
    for node in 0..world.cluster.nodes().len() {
        // A killed node cannot resume.
        let _gone = world.cluster.resume(node);
    }
}
