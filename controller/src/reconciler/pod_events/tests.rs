use std::assert_matches;

use proto::pod::ImageField;
use proto::progress::{Limit, ProxyState, RunningPull};
use proto::v1::{ImageChanges, ImageState};
use tokio::time::{Duration, advance};

use super::*;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, ShortDigest, Waiting};

const IMAGE: &str = "docker.io/library/nginx:1";
const OLD: &str = "sha256:aaaaaaaaaaaaaaaaaaaa";
const NEW: &str = "sha256:bbbbbbbbbbbbbbbbbbbb";

struct World {
    state: State,
    events: PodEvents,
    queue: mpsc::Receiver<PodEvent>,
    /// The pull that the proxy of `node` reports.
    pull: RunningPull,
    /// The image of new pods.
    written: String,
}

impl World {
    fn new() -> Self {
        let (sender, queue) = mpsc::channel(WRITES_PER_SECOND.into());
        let mut pull = RunningPull::default();
        (pull.image, pull.bytes_done, pull.bytes_total) = (IMAGE.to_owned(), 1 << 20, Some(4 << 20));
        (pull.running_ms, pull.bytes_per_second, pull.limit) = (11_000, 2048, Limit::Registry);
        let events = PodEvents {
            queue: Some(sender),
            ..PodEvents::default()
        };
        Self {
            state: State::new(7439),
            events,
            queue,
            pull,
            written: "nginx:1".to_owned(),
        }
    }

    fn apply(&mut self, change: Change) {
        self.events.observe(&change, &self.state);
        self.state.apply(change);
    }

    /// Sets a pod whose container runs `digest`, or waits for its image.
    fn pod(&mut self, name: &str, rewritten: bool, digest: Option<&str>) {
        let image = PodImage {
            waiting: if digest.is_some() {
                Waiting::No
            } else {
                Waiting::Creating
            },
            image_id: digest.and_then(ShortDigest::of),
            ..PodImage::new(ImageField::Container, "c", self.written.clone(), rewritten)
        };
        let pod = PodFacts {
            node: "node".into(),
            images: vec![image],
            ..PodFacts::default()
        };
        self.apply(Change::Pod(WatchEvent::Changed(PodKey::new("n", name), pod)));
    }

    fn start(&mut self, name: &str, rewritten: bool, digest: &str) {
        self.pod(name, rewritten, None);
        self.pod(name, rewritten, Some(digest));
    }

    fn cache(&mut self, change: impl FnOnce(&mut ImageState)) {
        let mut state = ImageState::default();
        (state.reference, state.digest, state.source_digest) = (IMAGE.to_owned(), OLD.to_owned(), OLD.to_owned());
        change(&mut state);
        self.apply(Change::ImageStates(ImageChanges {
            changed: vec![state],
            ..ImageChanges::default()
        }));
    }

    /// Returns the events of the next seconds, each as pod, reason and text.
    async fn run(&mut self, n_seconds: u32) -> Vec<String> {
        let mut events = Vec::new();
        for _ in 0..n_seconds {
            advance(Duration::from_secs(1)).await;
            let mut proxy = ProxyState::default();
            proxy.running.push(self.pull.clone());
            let nodes = self.events.awaited_nodes.borrow().clone().into_iter();
            self.apply(Change::ProxyStates(nodes.map(|node| (node, proxy.clone())).collect()));
            while let Ok(PodEvent { pod, notice, .. }) = self.queue.try_recv() {
                events.push(format!("{} {} {}", pod.name, notice.reason, notice.text));
            }
        }
        events
    }
}

#[tokio::test(start_paused = true)]
async fn pod_hears_of_its_pull_after_ten_seconds_and_until_it_starts() {
    let mut world = World::new();
    world.pod("p", true, None);
    assert_eq!(world.run(9).await, [""; 0]);
    let text = "p PullProgress nginx:1: 1.0 MiB of at most 4.0 MiB after 11 s, at 2.0 KiB/s; the registry is the limit";
    assert_eq!(world.run(1).await, [text]);
    assert_eq!(world.run(8).await.len(), 2);
    world.pull.is_idle = true;
    let unpacking = world.run(20).await;
    assert_matches!(&unpacking[..], [one] if one.contains("may be unpacking"), "{unpacking:?}");
    world.pull.is_idle = false;
    world.pod("p", true, Some(OLD));
    assert_eq!(world.run(10).await, [""; 0]);
    assert!(world.events.awaited_nodes.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn image_that_another_pod_runs_is_not_being_unpacked() {
    let mut world = World::new();
    world.pull.is_idle = true;
    world.pod("sibling", true, Some(OLD));
    world.pod("waits-for-a-volume", true, None);
    assert_eq!(world.run(15).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn pod_hears_nothing_of_another_image_or_of_a_private_image_without_access() {
    let mut world = World::new();
    world.pod("p", true, None);
    world.pull.image = "docker.io/library/nginx:2".to_owned();
    assert_eq!(world.run(15).await, [""; 0]);
    world.pull.image = IMAGE.to_owned();
    world.cache(|image| (image.private, image.stale) = (true, true));
    world.start("started", true, OLD);
    assert_eq!(world.run(15).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn both_kinds_share_the_budget_and_every_pod_gets_its_turn() {
    let mut world = World::new();
    world.cache(|image| image.stale = true);
    (0..100).for_each(|number| world.pod(&format!("waiting-{number}"), true, None));
    world.run(9).await;
    (0..100).for_each(|number| world.start(&format!("started-{number}"), true, OLD));
    let first = world.run(1).await;
    assert_eq!(
        first.iter().filter(|event| event.contains("ImageStale")).count(),
        4,
        "{first:?}"
    );
    let events = [first, world.run(24).await].concat();
    let pods: BTreeSet<_> = events.iter().map(|event| event.split(' ').next()).collect();
    assert_eq!((events.len(), pods.len()), (200, 200));
}

#[tokio::test(start_paused = true)]
async fn only_a_container_that_starts_from_the_older_image_hears_of_a_freeze() {
    let mut world = World::new();
    world.cache(|image| (image.held_back, image.frozen, image.source_digest) = (true, true, NEW.to_owned()));
    world.pod("running-before", true, Some(OLD));
    world.start("direct", false, NEW);
    world.start("new-on-node", true, NEW);
    world.start("mirrored", false, OLD);
    let text = "mirrored ImageHeldBack the pod got an older image of nginx:1: the tag is frozen at sha256:aaaaaaaaaaaa, and \
                its registry has sha256:bbbbbbbbbbbb";
    assert_eq!(world.run(10).await, [text]);
}

#[tokio::test(start_paused = true)]
async fn digest_in_a_pod_counts_only_if_its_tag_is_frozen_at_it() {
    let mut world = World::new();
    world.written = format!("nginx:1@{OLD}");
    world.cache(|image| image.stale = true);
    world.start("chosen", true, OLD);
    assert_eq!(world.run(10).await, [""; 0]);
    world.cache(|image| image.frozen = true);
    world.start("appended", true, OLD);
    let text = "appended ImageHeldBack the pod may have got an older image of nginx:1: the tag is frozen at sha256:aaaaaaaaaaaa";
    assert_eq!(world.run(10).await, [text]);
}

#[tokio::test(start_paused = true)]
async fn cool_down_is_reported_with_its_end() {
    let mut world = World::new();
    world.cache(|image| {
        (image.held_back, image.held_back_until_ms, image.source_digest) = (true, 86_400_000, NEW.to_owned())
    });
    world.start("p", true, OLD);
    let events = world.run(1).await;
    assert!(
        events[0].ends_with("cool-down ends, at 1970-01-02T00:00:00Z or later"),
        "{events:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn outage_is_reported_if_it_is_known_just_after_the_start_but_not_later() {
    let mut world = World::new();
    world.cache(|_| {});
    world.start("earlier", true, OLD);
    world.run(6).await;
    world.start("p", true, OLD);
    world.run(2).await;
    world.cache(|image| (image.stale, image.error) = (true, "connection refused".to_owned()));
    let events = world.run(10).await;
    assert_matches!(&events[..], [one] if one.starts_with("p ImageStale") && one.ends_with("connection refused"));
    world.cache(|image| (image.stale, image.offline) = (true, true));
    world.start("air-gapped", true, OLD);
    assert_eq!(world.run(10).await, [""; 0]);
    world.cache(|image| (image.stale, image.only_copy_reason) = (true, "GoneAtSource".to_owned()));
    world.start("deleted", true, OLD);
    assert_eq!(world.run(10).await, [""; 0]);
}
