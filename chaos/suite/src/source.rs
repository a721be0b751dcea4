//! The source registry of a run, its mirror, and its images, which depend only on the seed.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::Host;
use e2e::image::ImageDigests;
use oci::Digest;
use testkit::{Auth, FakeRegistry, Fault, FaultHandle, Limits, On};
use tokio::runtime::Runtime;

const PORT: u16 = 5000;
const MIRROR_PORT: u16 = 5001;
const PRIVATE_PORT: u16 = 5002;
/// The user and the password of the private registry.
pub(crate) const LOGIN: (&str, &str) = ("user", "right");

/// Number of images that exist from the start.
const N_FIRST: u32 = 8;
/// Images that are published later, at most one per second. All of them fit on every disk.
const N_LATER_MAX: u32 = 240;
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_secs(1);

const SMALL_BYTES: std::ops::Range<usize> = 50_000..300_000;
const MEDIUM_BYTES: std::ops::Range<usize> = 1_000_000..2_000_000;
/// Large enough that faults often happen during its download.
const LARGE_BYTES: usize = 8_000_000;

/// An image that was published.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) number: u32,
    /// Its repository and tag: `library/app-7:1`.
    pub(crate) name: String,
    pub(crate) digests: ImageDigests,
    /// The digests of its config and layer.
    pub(crate) blobs: Vec<String>,
    /// Whether it is pulled only once, so that no client repairs its loss by pulling it again.
    pub(crate) is_pulled_once: bool,
}

/// A source registry, its mirror and a private registry, on their own host.
pub(crate) struct Source {
    pub(crate) host: Host,
    seed: u64,
    /// Whether the cache is full. `turnover.rs` says why that matters here.
    is_full: bool,
    runtime: Runtime,
    registry: Mutex<FakeRegistry>,
    mirror: FakeRegistry,
    pub(crate) private: FakeRegistry,
    published: Mutex<Vec<Arc<Published>>>,
}

impl Source {
    /// Starts the registry with the first images.
    pub(crate) fn start(host: Host, seed: u64, is_full: bool) -> Result<Self> {
        let address = SocketAddr::from((host.address, PORT));
        let (runtime, registry, mirror, private) = host.enter(|| {
            // The workers start in this thread's namespace.
            let runtime = Runtime::new()?;
            let registry = runtime.block_on(FakeRegistry::builder().address(address).start())?;
            let mirror = FakeRegistry::builder().address(SocketAddr::from((host.address, MIRROR_PORT)));
            let mirror = runtime.block_on(mirror.start())?;
            let (user, password) = (LOGIN.0.to_owned(), LOGIN.1.to_owned());
            let private = FakeRegistry::builder().auth(Auth::Basic { user, password });
            let private = runtime.block_on(private.address(SocketAddr::from((host.address, PRIVATE_PORT))).start())?;
            std::io::Result::Ok((runtime, registry, mirror, private))
        })??;
        let source = Self {
            host,
            seed,
            is_full,
            runtime,
            registry: Mutex::new(registry),
            mirror,
            private,
            published: Mutex::default(),
        };
        (0..N_FIRST).for_each(|_| drop(source.publish_next(false)));
        Ok(source)
    }

    /// Returns the registry's address.
    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from((self.host.address, PORT))
    }

    /// Returns the registry's base URL.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Returns the mirror's base URL.
    pub(crate) fn mirror_url(&self) -> String {
        self.mirror.url()
    }

    /// Returns the base URL of the private registry.
    pub(crate) fn private_url(&self) -> String {
        self.private.url()
    }

    /// Returns the number of requests that the mirror has received since the last call.
    pub(crate) fn take_mirror_requests(&self) -> usize {
        let n_requests = self.mirror.count(&On::everything());
        self.mirror.forget_requests();
        n_requests
    }

    /// Publishes the images that are due `elapsed` after the start of a run that lasts `total`.
    pub(crate) fn publish_due(&self, elapsed: Duration, total: Duration) {
        // In a full cache, they leave half of the space to the images that are evicted.
        let n_later = if self.is_full { N_LATER_MAX / 2 } else { N_LATER_MAX };
        let interval = (total / n_later).max(PUBLISH_INTERVAL_MIN);
        let due = elapsed.as_millis() / interval.as_millis();
        let due = N_FIRST + u32::try_from(due).unwrap_or(n_later).min(n_later);
        if self.images().iter().filter(|image| !image.is_pulled_once).count() < due as usize {
            self.publish_next(false);
        }
    }

    /// Publishes a small image that the clients do not choose, and that is read back like any other.
    pub(crate) fn publish_for_one_pull(&self) -> Arc<Published> {
        self.publish_next(true)
    }

    /// Publishes an image that the mirror does not have. The layer of an image that is not `complete` cannot be fetched.
    pub(crate) fn publish_without_mirror(&self, image: &testkit::Image, is_complete: bool) {
        let registry = self.registry();
        if !is_complete {
            registry.fault(On::blob(image.largest_blob().0), Fault::Status(404));
        }
        registry.push(image);
    }

    /// Limits the rate of each blob of a repository, until the fault is lifted.
    pub(crate) fn slow_down(&self, repository: &str, bytes_per_second: u64) -> FaultHandle {
        self.registry()
            .fault(On::blobs().repository(repository), Fault::Rate { bytes_per_second })
    }

    /// Sets the limits of the registry. Returns how many requests the earlier limits have refused.
    pub(crate) fn replace_limits(&self, limits: Limits) -> usize {
        let registry = self.registry();
        let n_refusals = registry.n_refusals();
        registry.set_limits(limits);
        n_refusals
    }

    /// Lets `fault` hit the next range of a blob.
    pub(crate) fn break_range(&self, digest: &Digest, fault: Fault) -> FaultHandle {
        self.registry().fault(On::blob(digest).ranges().times(1), fault)
    }

    /// Lets the registry send a wrong byte in each blob, until the fault is lifted.
    pub(crate) fn begin_lying(&self) -> FaultHandle {
        // Only the newest matching fault applies, and the checks of a full cache must still find the layers lost.
        let downloads = On::blobs().method(http::Method::GET);
        self.registry().fault(downloads, Fault::FlipByte { at: 100 })
    }

    /// Returns all images so far, in the order of their numbers.
    pub(crate) fn images(&self) -> MutexGuard<'_, Vec<Arc<Published>>> {
        self.published
            .lock()
            .expect("no thread panics while it holds the images")
    }

    /// Publishes an image that the clients do not pull.
    pub(crate) fn publish_unlisted(&self, image: &testkit::Image) {
        self.registry().push(image);
        self.mirror.push(image);
    }

    /// Publishes another image under the tag of an image.
    pub(crate) fn move_tag(&self, number: u32) {
        self.registry().push(&self.replacement(number));
    }

    /// Returns the image that [`Source::move_tag`] publishes.
    pub(crate) fn replacement(&self, number: u32) -> testkit::Image {
        named(number).random_layer(1000, self.seed).build()
    }

    /// Closes all connections and refuses new ones.
    pub(crate) fn stop(&self) {
        self.runtime.block_on(self.registry().stop());
    }

    /// Like [`Source::stop`], and the mirror fails too, so that images can only come from the cache.
    pub(crate) fn stop_with_mirror(&self) {
        self.mirror.fault(On::everything(), Fault::Status(503));
        self.stop();
    }

    /// Accepts connections again.
    pub(crate) fn resume(&self) -> Result<()> {
        self.mirror.lift_all();
        let restarted = self.host.enter(|| self.runtime.block_on(self.registry().restart()))?;
        restarted.context("restart the source registry")
    }

    fn registry(&self) -> MutexGuard<'_, FakeRegistry> {
        self.registry
            .lock()
            .expect("no thread panics while it holds the registry")
    }

    fn publish_next(&self, is_pulled_once: bool) -> Arc<Published> {
        let mut images = self.images();
        let number = u32::try_from(images.len()).expect("the number of images is limited");
        let image = make_image(self.seed, number, is_pulled_once);
        self.registry().push(&image);
        self.mirror.push(&image);
        if self.is_full {
            let checks = On::blobs()
                .repository(image.repository().as_str())
                .method(http::Method::HEAD);
            self.registry().fault(checks, Fault::Status(404));
        }
        let all = image.manifests().keys().chain(image.blobs().keys());
        let published = Arc::new(Published {
            number,
            is_pulled_once,
            name: format!("{}:{}", image.repository(), image.tag()),
            digests: ImageDigests {
                top: image.root().to_string(),
                all: all.map(Digest::to_string).collect(),
            },
            blobs: image.blobs().keys().map(Digest::to_string).collect(),
        });
        images.push(Arc::clone(&published));
        published
    }
}

fn make_image(seed: u64, number: u32, is_small: bool) -> testkit::Image {
    let seed = seed.wrapping_add(u64::from(number));
    let mut random = fastrand::Rng::with_seed(seed);
    let bytes = match random.u8(..20) {
        _ if is_small => SMALL_BYTES.start,
        0 => LARGE_BYTES,
        1..4 => random.usize(MEDIUM_BYTES),
        _ => random.usize(SMALL_BYTES),
    };
    named(number).random_layer(bytes, seed).build()
}

fn named(number: u32) -> testkit::ImageBuilder {
    testkit::image(&format!("library/app-{number}")).tag("1")
}
