//! Tests of mirrors: when they get requests, what they get, and how little their faults cost.

mod blobs;
mod credentials;
mod refusals;

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use oci::{Digest, ManifestReference, RawManifest, Repository};
use testkit::{FakeRegistry, Fault, Image, On, Stage, image};
use upstream::{
    Fetched, MirrorOutcome, MirrorPolicy, MirroredClient, RawHostRule, RawUpstreamConfig, RegistryClient, UpstreamError,
};

use crate::support::tag;

/// A registry counts as silent after half of this time.
const TIMEOUT_MS: u64 = 2000;

#[derive(Debug, Default)]
struct Policy {
    forbids: bool,
    is_public: bool,
    outcomes: Mutex<Vec<MirrorOutcome>>,
}

impl MirrorPolicy for Policy {
    fn allows(&self, _: &Repository, _: Option<&Digest>) -> bool {
        !self.forbids
    }

    fn is_public(&self, _: &Repository) -> bool {
        self.is_public
    }

    fn count(&self, outcome: MirrorOutcome) {
        self.outcomes.lock().unwrap().push(outcome);
    }
}

/// A source and two mirrors with the same image. The first mirror has it in the project `hub`.
struct World {
    source: FakeRegistry,
    first: FakeRegistry,
    second: FakeRegistry,
    image: Image,
    plain: RegistryClient,
    client: MirroredClient,
    policy: Arc<Policy>,
}

fn app() -> Repository {
    "source.test/team/app".parse().unwrap()
}

fn settings(source: &str, mirrors: &[String]) -> RawUpstreamConfig {
    let rule = RawHostRule {
        url: Some(source.to_owned()),
        mirrors: mirrors.to_vec(),
        ..RawHostRule::default()
    };
    RawUpstreamConfig {
        hosts: [("source.test".to_owned(), rule)].into(),
        ignore_proxy_environment: true,
        header_timeout_ms: Some(TIMEOUT_MS),
        no_progress_timeout_ms: Some(TIMEOUT_MS),
        connect_timeout_ms: Some(TIMEOUT_MS),
        ..RawUpstreamConfig::default()
    }
}

fn throttling(seconds: u32) -> Fault {
    Fault::StatusWith(429, vec![("retry-after", seconds.to_string())])
}

impl World {
    async fn start(layer_bytes: usize) -> Self {
        let start = async |name| {
            let (registry, image) = (FakeRegistry::start().await, image(name).tag("1"));
            let image = image.random_layer(layer_bytes, 1).build();
            registry.push(&image);
            (registry, image)
        };
        let (source, image) = start("team/app").await;
        let ((first, _), (second, _)) = (start("hub/team/app").await, start("team/app").await);
        let settings = settings(&source.url(), &[format!("{}/hub", first.url()), second.url()]);
        let (plain, policy) = (RegistryClient::of(settings.load().unwrap()), Arc::<Policy>::default());
        Self {
            client: plain.with_mirrors(Arc::<Policy>::clone(&policy)),
            source,
            first,
            second,
            image,
            plain,
            policy,
        }
    }

    async fn manifest(&self) -> Result<Fetched<RawManifest>, UpstreamError> {
        let reference = ManifestReference::Digest(self.image.root().clone());
        self.client.get_manifest(&app(), &reference).await
    }

    fn n_mirror_requests(&self) -> usize {
        self.first.requests().len() + self.second.requests().len()
    }

    fn outcomes(&self) -> Vec<MirrorOutcome> {
        self.policy.outcomes.lock().unwrap().clone()
    }

    /// Returns the reported problem of a mirror.
    fn problem(&self, mirror: &FakeRegistry) -> Option<Arc<str>> {
        let mut failures = self.plain.failures().into_iter();
        failures
            .find(|failure| failure.host == mirror.host())
            .map(|failure| failure.cause)
    }
}

#[tokio::test]
async fn mirrors_get_no_request_while_the_source_answers() {
    let world = World::start(10).await;
    world.source.fault(On::everything().times(1), Fault::Status(503));
    assert!(!world.manifest().await.unwrap().is_from_mirror());
    for status in [401, 403, 404] {
        world.source.fault(On::everything(), Fault::Status(status));
        let error = world.manifest().await.unwrap_err();
        assert_matches!(
            error,
            UpstreamError::Denied { .. } | UpstreamError::NotFound { .. },
            "{error}"
        );
    }
    assert_eq!(world.n_mirror_requests(), 0);
}

#[tokio::test]
async fn the_first_mirror_replaces_a_failing_source_which_stays_reported() {
    let world = World::start(10).await;
    for fault in [throttling(2), Fault::Status(502), Fault::FlipByte { at: 9 }] {
        world.source.fault(On::everything(), fault.clone());
        let started = Instant::now();
        let fetched = world.manifest().await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(2), "{fault:?}");
        assert_eq!(fetched.source_failure.unwrap().target().host(), "source.test");
        assert!(world.plain.last_failure(&app()).is_some(), "{fault:?}");
    }
    assert_eq!(world.outcomes(), [MirrorOutcome::Found; 3]);
    assert!(world.second.requests().is_empty());
    assert!(world.first.requests()[0].target.ends_with("?ns=source.test"));
    assert!(world.plain.answers().iter().all(|(repository, _)| *repository != app()));
}

#[tokio::test]
async fn a_hanging_source_is_overtaken() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), Fault::Hang(Stage::Headers));
    let head = world.client.head_manifest(&app(), &tag("1")).await.unwrap();
    assert!(head.is_from_mirror() && head.content.manifest.is_some());
    let failure = world.plain.last_failure(&app()).unwrap();
    assert_eq!(&*failure, "source.test does not respond: timed out after 1 s");
}

#[tokio::test]
async fn a_slow_source_keeps_its_say_about_a_tag() {
    let world = World::start(10).await;
    let settings = RawUpstreamConfig {
        header_timeout_ms: None,
        ..settings(&world.source.url(), &[world.second.url()])
    };
    let client = RegistryClient::of(settings.load().unwrap()).with_mirrors(Arc::<Policy>::default());
    world.source.fault(
        On::manifests(),
        Fault::Pause(Stage::Headers, Duration::from_millis(2500)),
    );
    assert!(!client.head_manifest(&app(), &tag("1")).await.unwrap().is_from_mirror());
    assert_eq!(world.n_mirror_requests(), 0);
}

#[tokio::test]
async fn background_requests_leave_out_a_mirror_that_has_asked_for_a_pause() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    world.first.fault(On::everything(), throttling(600));
    world.second.fault(On::everything(), Fault::Status(404));
    let client = world.client.clone().in_background();
    for _ in 0..2 {
        client.get_manifest(&app(), &tag("1")).await.unwrap_err();
    }
    assert_eq!(world.first.requests().len(), 1);
}

#[tokio::test]
async fn a_hanging_mirror_is_overtaken_reported_and_then_tried_last() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    world.first.fault(On::everything(), Fault::Hang(Stage::Headers));
    for _ in 0..2 {
        assert!(world.manifest().await.unwrap().is_from_mirror());
    }
    assert_eq!(world.first.requests().len(), 1);
    let problem = world.problem(&world.first).unwrap();
    assert!(
        problem.contains("does not respond") && problem.ends_with("(a mirror of source.test)"),
        "{problem}"
    );
}

#[tokio::test]
async fn hanging_mirrors_do_not_delay_a_source_that_recovers() {
    let world = World::start(10).await;
    world.source.fault(On::everything().times(1), throttling(1));
    for mirror in [&world.first, &world.second] {
        mirror.fault(On::everything(), Fault::Hang(Stage::Headers));
    }
    assert!(!world.manifest().await.unwrap().is_from_mirror());
    assert_eq!(world.outcomes(), [], "no mirror has timed out yet");
}

#[tokio::test]
async fn the_error_is_that_of_the_source_whatever_the_mirrors_say() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    world.first.fault(On::everything(), Fault::Status(404));
    for fault in [Fault::Status(401), Fault::Status(500), Fault::FlipByte { at: 9 }] {
        world.second.fault(On::everything(), fault);
        let error = world.manifest().await.unwrap_err();
        assert_matches!(error, UpstreamError::RateLimited { .. });
        assert_eq!(error.target().host(), "source.test");
        assert!(world.problem(&world.second).is_some() && world.problem(&world.first).is_none());
    }
    assert_eq!(
        world.outcomes(),
        [MirrorOutcome::Missing, MirrorOutcome::Failed].repeat(3)
    );
}

#[tokio::test]
async fn mirrors_get_no_request_unless_the_caller_and_the_policy_allow_it() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    let forbids = Arc::new(Policy {
        forbids: true,
        ..Policy::default()
    });
    for client in [
        world.plain.with_mirrors(forbids),
        world.client.clone().without_mirrors(),
    ] {
        client.get_manifest(&app(), &tag("1")).await.unwrap_err();
        assert!(!client.is_at_mirror(&app(), &tag("1")).await);
    }
    world.plain.get_manifest(&app(), &tag("1")).await.unwrap_err();
    assert_eq!(world.n_mirror_requests(), 0);
}

#[tokio::test]
async fn background_requests_respect_the_pause_of_the_source() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    let client = world.client.clone().in_background();
    for _ in 0..3 {
        client.get_manifest(&app(), &tag("1")).await.unwrap();
    }
    assert_eq!(world.source.requests().len(), 1);
}

#[tokio::test]
async fn mirrors_are_reloaded_and_an_invalid_one_disables_nothing_else() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    let with = |mirrors: &[String]| settings(&world.source.url(), mirrors);
    assert!(world.plain.reload(&with(&[])).unwrap());
    world.manifest().await.unwrap_err();
    assert!(world.plain.reload(&with(&[world.second.url()])).unwrap());
    world.manifest().await.unwrap();

    let invalid = with(&["ftp://mirror.test".to_owned(), format!("{}/v2/hub", world.first.url())]);
    world.plain.reload(&invalid).unwrap();
    world.manifest().await.unwrap();
    assert!(world.first.requests().is_empty(), "the old settings stay in use");
    let problems = world.plain.settings_problems().join("\n");
    assert!(
        problems.contains(r#"hosts."source.test".mirrors: url "ftp://mirror.test": must start"#),
        "{problems}"
    );

    assert!(invalid.load().is_err());
    let restarted = RegistryClient::of(invalid.load_tolerantly().unwrap()).with_mirrors(world.policy);
    restarted.get_manifest(&app(), &tag("1")).await.unwrap();
}

#[tokio::test]
async fn a_slow_mirror_with_a_long_project_replaces_a_failed_source() {
    let world = World::start(10).await;
    world.source.fault(On::everything(), throttling(600));
    world
        .second
        .push(&image("project/remote/team/app").tag("1").layer("a").build());
    let slow = On::manifests().repository("project/remote/team/app");
    world
        .second
        .fault(slow, Fault::Pause(Stage::Headers, Duration::from_secs(6)));
    let settings = RawUpstreamConfig {
        header_timeout_ms: None,
        ..settings(&world.source.url(), &[format!("{}/project/remote", world.second.url())])
    };
    let client = RegistryClient::of(settings.load().unwrap()).with_mirrors(world.policy);
    assert!(client.get_manifest(&app(), &tag("1")).await.unwrap().is_from_mirror());
}
