//! Tests of pulls that are not cached: they get the source's response, or fail in bounded time, but never complete with
//! wrong bytes.

use std::assert_matches;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use e2e::image;
use http::Method;
use oci::Digest;
use testkit::{FakeRegistry, Fault, Image, On, Stage, image as make};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::faults::world::{World, digests};

/// The default timeouts allow a source to take minutes, which is too long for these tests.
const SETTINGS: &str = "[upstream]\nheader_timeout_ms = 30000\nno_progress_timeout_ms = 30000\n";
/// Limits for the duration of a pull without progress, around its timeout of 30 s.
const NO_PROGRESS_MIN: Duration = Duration::from_secs(27);
const NO_PROGRESS_MAX: Duration = Duration::from_secs(40);
/// Delays of slow sources. Their responses take longer than the timeout without progress, but must not time out.
const SLOW_HEADERS: Duration = Duration::from_secs(20);
const TRICKLE: Duration = Duration::from_secs(45);
const SLOW_MAX: Duration = Duration::from_secs(75);
/// Maximum time for a client that has another host to try. It gets an error after 3 s, and in any case long before
/// other clients.
const NEXT_HOST_MAX: Duration = Duration::from_secs(15);
const LAYER_BYTES: usize = 400_000;

/// How a request ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    Complete(Digest),
    Incomplete,
    Status(u16),
}

/// The expected result of a pull.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// One of these statuses, before the timeout without progress.
    Status(&'static [u16]),
    /// A failure after the timeout without progress.
    NoProgress,
    /// The right bytes, or a failure that clients can detect.
    RightOrFailed,
    /// The right bytes, after more than the timeout without progress.
    RightAndSlow,
}

struct Case {
    /// A fault of the first request only, before `fault`.
    first: Option<Fault>,
    fault: Fault,
    expected: Expected,
    image: Image,
    host: String,
    /// The time of its first request. Later ones may share that one's fetch, and so its timeout.
    began_at: OnceLock<Instant>,
}

impl Case {
    fn new(n: usize, fault: Fault, expected: Expected) -> Self {
        Self {
            first: None,
            fault,
            expected,
            image: make(&format!("library/cold-{n}"))
                .random_layer(LAYER_BYTES, n as u64)
                .build(),
            host: format!("cold-{n}.test"),
            began_at: OnceLock::new(),
        }
    }

    fn manifest_path(&self, reference: &str) -> String {
        format!("{}/manifests/{reference}", self.image.repository())
    }

    fn blob_path(&self) -> String {
        format!("{}/blobs/{}", self.image.repository(), self.image.largest_blob().0)
    }

    fn check(&self, base: &str, path: &str, right: &Digest) {
        let (began_at, started) = (self.began_at.get_or_init(Instant::now), Instant::now());
        let end = end_of(&format!("{base}/v2/{}/{path}", self.host));
        let (took, since_first) = (started.elapsed(), began_at.elapsed());
        let context = format!(
            "{:?}, then {:?} of {path} at {base}: {end:?} after {took:?}, {since_first:?} after the first request",
            self.first, self.fault
        );
        if let End::Complete(found) = &end {
            assert_eq!(found, right, "{context}");
        }
        let is_slow = matches!(self.expected, Expected::RightAndSlow);
        assert!(took < if is_slow { SLOW_MAX } else { NO_PROGRESS_MAX }, "{context}");
        match self.expected {
            Expected::Status(statuses) => {
                let is_expected = statuses.iter().any(|status| end == End::Status(*status));
                assert!(is_expected && took < NO_PROGRESS_MIN, "{context}");
            }
            Expected::NoProgress => {
                assert_matches!(end, End::Incomplete | End::Status(500..=599), "{context}");
                assert!(since_first > NO_PROGRESS_MIN, "{context}");
            }
            Expected::RightOrFailed => assert!(!matches!(end, End::Status(400..=499)), "{context}"),
            Expected::RightAndSlow => {
                assert_eq!(end, End::Complete(right.clone()), "{context}");
                assert!(since_first > NO_PROGRESS_MIN, "{context}");
            }
        }
    }

    /// Checks the same request of a client that has another host to try. It must fail early.
    fn check_with_next_host(&self, base: &str, path: &str) {
        self.began_at.get_or_init(Instant::now);
        let started = Instant::now();
        let end = end_of(&format!("{base}/v2/{path}?ns={}", self.host));
        let took = started.elapsed();
        let context = format!("{:?} of {path} with ns: {end:?} after {took:?}", self.fault);
        assert_matches!(end, End::Status(404 | 500..=599), "{context}");
        assert!(took < NEXT_HOST_MAX, "{context}");
    }
}

fn end_of(url: &str) -> End {
    // Panics if the connection is closed without a response.
    let answer = e2e::http::get(url).unwrap();
    match (answer.status, answer.bytes()) {
        (200, Ok(bytes)) => End::Complete(Digest::sha256(&bytes)),
        (200, Err(_)) => End::Incomplete,
        (status, _) => End::Status(status),
    }
}

fn cases() -> (Vec<Case>, Vec<Case>) {
    let never = [Fault::Hang(Stage::Headers), Fault::Hang(Stage::FirstByte)];
    let half = Stage::Body {
        after_bytes: LAYER_BYTES as u64 / 2,
    };
    let lies = [
        Fault::LieLength { delta: 7 },
        Fault::LieLength { delta: -7 },
        Fault::FlipByte { at: 150 },
    ];
    let answers: [(u16, &'static [u16]); 5] = [
        (401, &[401, 403]),
        (403, &[403]),
        (404, &[404]),
        (500, &[500, 502, 503]),
        (503, &[503]),
    ];
    let answers = answers.map(|(status, expected)| (Fault::Status(status), Expected::Status(expected)));
    let no_progress = never.clone().map(|fault| (fault, Expected::NoProgress));
    let lies = lies.map(|fault| (fault, Expected::RightOrFailed));
    // The cache retries after a rate limit for as long as clients would, and never passes the 429 on to them.
    let rate_limit = [(Fault::Status(429), Expected::RightOrFailed)];
    let both = || {
        answers
            .clone()
            .into_iter()
            .chain(no_progress.clone())
            .chain(lies.clone())
            .chain(rate_limit.clone())
    };
    let of_manifests = [(Fault::Reset(Stage::Headers), Expected::Status(&[502, 503]))];
    let of_blobs = [
        (Fault::Hang(half), Expected::RightOrFailed),
        (Fault::Reset(Stage::FirstByte), Expected::RightOrFailed),
        (Fault::Reset(half), Expected::RightOrFailed),
        (Fault::Truncate { after_bytes: 200_000 }, Expected::RightOrFailed),
    ];
    let numbered = |first: usize, faults: Vec<(Fault, Expected)>| {
        let cases = faults.into_iter().zip(first..);
        cases
            .map(|((fault, expected), n)| Case::new(n, fault, expected))
            .collect()
    };
    let mut manifests: Vec<_> = numbered(0, both().chain(of_manifests).collect());
    manifests.extend(slow_manifests());
    let mut blobs: Vec<_> = numbered(100, both().chain(of_blobs).collect());
    // Half of the layer arrives, and then the source hangs.
    for n in 200..205 {
        let never = Case::new(n, Fault::Hang(Stage::FirstByte), Expected::NoProgress);
        blobs.push(Case {
            first: Some(Fault::Hang(half)),
            ..never
        });
    }
    (manifests, blobs)
}

/// Returns cases of slow but working sources: two late responses, and one that arrives a few bytes at a time.
fn slow_manifests() -> [Case; 2] {
    let late = Fault::Pause(Stage::Headers, SLOW_HEADERS);
    let mut trickling = Case::new(301, Fault::Status(503), Expected::RightAndSlow);
    let n_bytes = trickling.image.manifests()[trickling.image.root()].bytes().len() as u64;
    trickling.fault = Fault::Rate {
        bytes_per_second: n_bytes / TRICKLE.as_secs(),
    };
    [Case::new(300, late, Expected::RightAndSlow), trickling]
}

#[test]
#[ignore = "long: 60 s"]
fn cold_pull_ends_like_a_direct_one_and_never_with_wrong_bytes() {
    let (manifests, blobs) = cases();
    let all = || manifests.iter().chain(&blobs);
    let world = World::start(|cluster, url| {
        let cluster = cluster.settings(SETTINGS);
        all().fold(cluster, |cluster, case| cluster.upstream(&case.host, url))
    });
    for case in all() {
        world.source.push(&case.image);
    }
    for case in &manifests {
        let on = On::manifests().repository(case.image.repository().as_str());
        world.source.fault(on, case.fault.clone());
    }
    for case in &blobs {
        let on = On::blob(case.image.largest_blob().0);
        world.source.fault(on.clone(), case.fault.clone());
        if let Some(first) = &case.first {
            world.source.fault(on.method(Method::GET).times(1), first.clone());
        }
        let url = format!(
            "{}/v2/{}/{}",
            world.cluster.proxy_url(),
            case.host,
            case.manifest_path("latest")
        );
        // The cache begins to fetch the layer when it has the manifest.
        case.began_at.get_or_init(Instant::now);
        e2e::http::get_bytes(&url).unwrap();
    }
    let listeners = world.listeners();
    thread::scope(|scope| {
        for (n, case) in manifests.iter().enumerate() {
            let base = &listeners[n % listeners.len()];
            scope.spawn(|| case.check(base, &case.manifest_path("latest"), case.image.root()));
            if matches!(case.expected, Expected::RightAndSlow) {
                listeners.iter().for_each(|base| {
                    scope.spawn(|| case.check_with_next_host(base, &case.manifest_path("latest")));
                    scope.spawn(|| case.check(base, &case.manifest_path("latest"), case.image.root()));
                });
            }
            if matches!(case.expected, Expected::NoProgress) {
                listeners.iter().for_each(|base| {
                    scope.spawn(|| case.check_with_next_host(base, &case.manifest_path("latest")));
                    scope
                        .spawn(|| case.check(base, &case.manifest_path(case.image.root().as_str()), case.image.root()));
                });
            }
        }
        for (n, case) in blobs.iter().enumerate() {
            let base = &listeners[n % listeners.len()];
            scope.spawn(|| case.check(base, &case.blob_path(), case.image.largest_blob().0));
            if matches!(case.fault, Fault::Hang(Stage::Headers)) {
                listeners.iter().for_each(|base| {
                    scope.spawn(|| case.check_with_next_host(base, &case.blob_path()));
                });
            }
        }
    });
    world.source.lift_all();
    for case in all() {
        let name = format!("{}/{}:latest", case.host, case.image.repository());
        let pulled = image::digests(world.cluster.proxy_url(), &name).unwrap();
        assert_eq!(pulled, digests(&case.image), "after {:?}", case.fault);
    }
}

#[test]
#[ignore = "long: 40 s"]
fn cold_pull_times_out_if_connections_to_the_source_hang() {
    let runtime = Runtime::new().unwrap();
    let hung = runtime.block_on(FakeRegistry::start());
    let case = Case::new(300, Fault::Hang(Stage::Headers), Expected::NoProgress);
    let world = World::start(|cluster, _| cluster.upstream(&case.host, &hung.url()));
    hung.push(&case.image);
    let hang = runtime.block_on(hung.hang_connects());
    let tag = case.manifest_path("latest");
    let listeners = world.listeners();
    thread::scope(|scope| {
        for base in &listeners {
            scope.spawn(|| case.check(base, &tag, case.image.root()));
            scope.spawn(|| case.check_with_next_host(base, &tag));
        }
    });
    hang.lift();
    let name = format!("{}/{}:latest", case.host, case.image.repository());
    let pulled = image::digests(world.cluster.proxy_url(), &name).unwrap();
    assert_eq!(pulled, digests(&case.image), "after the source is reachable again");
}
