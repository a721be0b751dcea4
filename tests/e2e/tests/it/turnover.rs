//! Ten clients pull many times as much as the disks hold. The nodes stay below their mark, and keep what is pinned, what is
//! pulled all the time, and what was pulled last.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use e2e::{Cluster, current_programs, image, wait};
use testkit::{FakeRegistry, Image, image as make};
use tokio::runtime::Runtime;
use tokio::time::Instant;

const HOST: &str = "registry.test";
const MIB: u64 = 1 << 20;
const N_CLIENTS: u32 = 10;
/// Each image has a layer of its own, on top of one that all share.
const LAYER_BYTES: usize = 8 << 20;
const SHARED_BYTES: usize = 4 << 20;
/// The source forgets an image after so many newer ones, as it has them in memory.
const N_AT_SOURCE: u32 = 100;
/// The images that must be cached in the end, of those that were pulled last.
const N_LAST: u32 = 5;
/// Timeout for those to be stored.
const STORED_WITHIN: Duration = Duration::from_secs(120);
/// The databases may reserve so much beyond the mark for blobs, for a new write-ahead log each.
const DATABASES_GROW_BYTES: u64 = 16 * MIB;

#[test]
#[ignore = "long: 190 s"]
fn full_cache_keeps_what_is_used() {
    run(192 * MIB, 36, Duration::from_secs(100));
}

#[test]
#[ignore = "long: 3660 s"]
fn ten_gibibytes_pass_through_400_mebibytes_in_an_hour() {
    run(400 * MIB, 1280, Duration::from_secs(3600));
}

struct World {
    // Dropped first, so that it does not send requests to a stopped source.
    cluster: Cluster,
    source: FakeRegistry,
    n_pulls: AtomicU64,
}

fn numbered(number: u32) -> Image {
    let image = make(&format!("app-{number}")).random_layer(SHARED_BYTES, u64::MAX);
    image.random_layer(LAYER_BYTES, number.into()).build()
}

fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

impl World {
    /// Pulls an image, and checks every byte.
    fn pull(&self, image: &Image) {
        let pulled = image::digests(self.cluster.proxy_url(), &name(image)).unwrap();
        assert_eq!(pulled.top, image.root().to_string(), "{}", name(image));
        self.n_pulls.fetch_add(1, Ordering::Relaxed);
    }

    /// Caches an image, and removes it from the source: if the cache ever drops it, the next pull fails.
    fn only_in_the_cache(&self, repository: &str, seed: u64) -> Image {
        let image = make(repository).random_layer(1 << 20, seed).build();
        self.source.push(&image);
        self.pull(&image);
        self.cluster.wait_complete(&name(&image)).unwrap();
        self.source.remove(repository);
        image
    }

    /// Pulls the images of these numbers, each at its time, and the `popular` one after each.
    fn run_client(&self, numbers: impl Iterator<Item = u32>, interval: Duration, popular: &Image) {
        let began_at = Instant::now();
        for number in numbers {
            thread::sleep((interval * number).saturating_sub(began_at.elapsed()));
            let image = numbered(number);
            self.source.push(&image);
            self.pull(&image);
            self.pull(popular);
            if let Some(old) = number.checked_sub(N_AT_SOURCE) {
                self.source.remove(&format!("app-{old}"));
            }
        }
    }

    /// Pulls every image that is listed as complete, and returns their number. One may be removed in between.
    fn pull_all_complete(&self) -> usize {
        let mut images = self.cluster.images().unwrap();
        images.retain(|image| image.complete);
        for name in images.iter().map(|image| format!("{}:{}", image.repository, image.tag)) {
            let pulled = image::digests(self.cluster.proxy_url(), &name);
            assert!(
                pulled.is_ok() || !self.cluster.is_complete(&name).unwrap(),
                "{name}: {pulled:?}"
            );
        }
        images.len()
    }
}

fn run(quota_bytes: u64, n_images: u32, duration: Duration) {
    let runtime = Runtime::new().unwrap();
    let source = runtime.block_on(FakeRegistry::start());
    let cluster = Cluster::builder().short_timers().upstream(HOST, &source.url());
    let mut world = World {
        cluster: cluster
            .settings(&format!("[storage]\nquota_bytes = {quota_bytes}\n"))
            .start()
            .unwrap(),
        source,
        n_pulls: AtomicU64::new(0),
    };
    let (pinned, popular) = (
        world.only_in_the_cache("pinned", 1),
        world.only_in_the_cache("popular", 2),
    );
    world.cluster.kuik_text(&["pin", &name(&pinned)]).unwrap();

    let mut peak_bytes = 0;
    thread::scope(|scope| {
        let (world, popular) = (&world, &popular);
        let numbers = |client| (client..n_images).step_by(N_CLIENTS as usize);
        let client = |numbers| scope.spawn(move || world.run_client(numbers, duration / n_images, popular));
        let clients: Vec<_> = (0..N_CLIENTS).map(numbers).map(client).collect();
        while !clients.iter().all(|client| client.is_finished()) {
            peak_bytes = (0..3)
                .map(|node| world.cluster.disk_usage(node))
                .fold(peak_bytes, u64::max);
            thread::sleep(Duration::from_secs(1));
        }
    });
    let (n_pulls, ended_at) = (world.n_pulls.load(Ordering::Relaxed), Instant::now());
    println!(
        "{n_pulls} pulls; the fullest disk had {} of {} MiB",
        peak_bytes / MIB,
        quota_bytes / MIB
    );

    let last: Vec<Image> = (n_images - N_LAST..n_images).map(numbered).collect();
    for image in &last {
        let is_stored = || Ok(world.cluster.is_complete(&name(image))?.then_some(()));
        wait::until(STORED_WITHIN, "an image that was pulled last to be cached", is_stored).unwrap();
    }
    println!(
        "the last {N_LAST} images were cached {:.0?} after the last pull",
        ended_at.elapsed()
    );
    runtime.block_on(world.source.stop());
    last.iter()
        .chain([&pinned, &popular])
        .for_each(|image| world.pull(image));
    println!("{} images are served without the source", world.pull_all_complete());
    assert!(peak_bytes <= quota_bytes / 10 * 9 + DATABASES_GROW_BYTES);
    world.cluster.stop().unwrap();
    world.cluster.check_states(&current_programs().unwrap()).unwrap();
}
