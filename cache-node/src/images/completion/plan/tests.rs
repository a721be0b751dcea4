use std::collections::BTreeSet;

use meta::{
    Addresses, Change, ClusterId, Command, CommitBlob, CompleteManifest, Envelope, FeatureLevel, Gen, InitCluster,
    JoinNonce, ManifestContent, MemoryState, NodeId, Outcome, PutManifest, RegisterNode, RequestId, StorageId,
};
use testkit::{Image, ImageBuilder, image};

use super::*;
use meta::view::completeness::is_complete;

/// The replicated state of a cluster with one node.
struct State {
    memory: MemoryState,
    sequence: u64,
    /// The manifests that were recorded, or are about to be.
    manifests: BTreeSet<Digest>,
}

impl State {
    fn new() -> Self {
        let mut state = Self {
            memory: MemoryState::default(),
            sequence: 0,
            manifests: BTreeSet::new(),
        };
        state.apply(Command::InitCluster(InitCluster {
            cluster_id: ClusterId::new(1),
            epoch: 1,
            storage_id: StorageId::new(1),
            feature_level: FeatureLevel::SUPPORTED,
        }));
        state.apply(Command::RegisterNode(RegisterNode {
            nonce: JoinNonce::new(1),
            addresses: Addresses::default(),
            zone: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        }));
        state
    }

    fn apply(&mut self, command: Command) {
        self.sequence += 1;
        let request = RequestId {
            client: 1,
            sequence: self.sequence,
        };
        let (outcome, mutations) = meta::apply(
            &self.memory,
            &Envelope {
                request,
                now_ms: 1,
                command,
            },
        )
        .unwrap();
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        let changes = mutations.iter().filter_map(|mutation| Change::of(mutation).unwrap());
        let changed: Vec<Digest> = changes.filter_map(digest_of).collect();
        let step = |state: &Self, digest: &Digest| (digest.clone(), state.next_step(digest));
        let before = self.manifests.iter().map(|digest| step(self, digest));
        // An index that is done has to wait for nothing: the completion of a further child updates it.
        let before: Vec<_> = before.filter(|(_, step)| *step != NextStep::Done).collect();
        let awaited = |(digest, step): &(Digest, NextStep)| awaited(&self.memory, digest, step).unwrap();
        let awaited: Vec<Vec<Digest>> = before.iter().map(awaited).collect();
        self.memory.apply_mutations(mutations);
        for (before, awaited) in before.iter().zip(awaited) {
            let is_awaited = changed.iter().any(|digest| awaited.contains(digest));
            assert!(
                is_awaited || step(self, &before.0) == *before,
                "{before:?} misses a change"
            );
        }
    }

    fn put(&mut self, image: &Image, digest: &Digest) {
        let raw = &image.manifests()[digest];
        self.manifests.insert(digest.clone());
        self.apply(Command::PutManifest(PutManifest {
            repository: repository(),
            digest: digest.clone(),
            media_type: raw.media_type().clone(),
            content: ManifestContent::Inline {
                bytes: raw.bytes().to_vec(),
            },
            candidate_of: None,
        }));
    }

    fn commit(&mut self, blob: &MissingBlob) {
        self.sequence += 1;
        self.apply(Command::CommitBlob(CommitBlob {
            digest: blob.digest.clone(),
            size: blob.size_bytes,
            generation: Gen {
                epoch: 1,
                node: NodeId::FIRST,
                boot_count: 0,
                counter: self.sequence,
            },
            repository: repository(),
            collection: view::last_collection(&self.memory).unwrap(),
        }));
    }

    fn complete(&mut self, digest: &Digest, children: Vec<Digest>) {
        self.apply(Command::CompleteManifest(CompleteManifest {
            digest: digest.clone(),
            children,
        }));
    }

    fn next_step(&self, digest: &Digest) -> NextStep {
        next_step(&self.memory, &repository(), digest).unwrap()
    }

    /// Takes the next steps until none is left for this image.
    fn complete_image(&mut self, digest: &Digest) {
        while let NextStep::Fetch(blobs) = self.next_step(digest) {
            blobs.iter().for_each(|blob| self.commit(blob));
        }
        while let NextStep::Complete(children) = self.next_step(digest) {
            self.complete(digest, children);
        }
    }
}

fn digest_of(change: Change) -> Option<Digest> {
    match change {
        Change::Manifest(digest) | Change::Blob(digest) | Change::Link(_, digest) => Some(digest),
        _ => None,
    }
}

fn repository() -> oci::Repository {
    oci::Repository::new("source.example".parse().unwrap(), "team/app".parse().unwrap())
}

fn two_platforms() -> Image {
    image("team/app")
        .platform("linux/amd64")
        .layer("a")
        .platform("linux/arm64")
        .layer("b")
        .index()
        .build()
}

#[test]
fn image_is_fetched_then_completed() {
    let image = image("team/app").platform("linux/amd64").layer("a").build();
    let mut state = State::new();
    assert_eq!(state.next_step(image.root()), NextStep::AwaitManifest);
    state.put(&image, image.root());
    let NextStep::Fetch(blobs) = state.next_step(image.root()) else {
        panic!("blobs are missing")
    };
    assert_eq!(blobs.len(), image.blobs().len());
    state.commit(&blobs[0]);
    assert_eq!(
        state.next_step(image.root()),
        NextStep::Fetch(blobs[1..].to_vec()),
        "what is present is not fetched again"
    );
    blobs[1..].iter().for_each(|blob| state.commit(blob));
    assert_eq!(state.next_step(image.root()), NextStep::Complete(Vec::new()));
    state.complete(image.root(), Vec::new());
    assert_eq!(state.next_step(image.root()), NextStep::Done);
}

#[test]
fn index_waits_until_a_child_is_requested() {
    let image = two_platforms();
    let mut state = State::new();
    state.put(&image, image.root());
    assert_eq!(state.next_step(image.root()), NextStep::AwaitChildren(Vec::new()));
    assert!(!is_complete(&state.memory, image.root()).unwrap());
}

#[test]
fn index_is_complete_for_the_requested_platforms() {
    let image = two_platforms();
    let (amd64, arm64) = (image.child("linux/amd64"), image.child("linux/arm64"));
    let mut state = State::new();
    state.put(&image, image.root());
    state.put(&image, amd64);
    assert_eq!(
        state.next_step(image.root()),
        NextStep::AwaitChildren(vec![amd64.clone()])
    );
    state.complete_image(amd64);
    assert_eq!(state.next_step(image.root()), NextStep::Complete(vec![amd64.clone()]));
    state.complete_image(image.root());
    assert_eq!(state.next_step(image.root()), NextStep::Done);
    assert!(is_complete(&state.memory, image.root()).unwrap());
    state.put(&image, arm64);
    assert!(
        !is_complete(&state.memory, image.root()).unwrap(),
        "another platform was requested"
    );
    state.complete_image(arm64);
    state.complete_image(image.root());
    assert!(is_complete(&state.memory, image.root()).unwrap());
}

#[test]
fn index_may_have_more_children_than_one_log_entry_completes() {
    let platforms: Vec<String> = (0..=CHILDREN_COMPLETED_AT_ONCE_MAX)
        .map(|n| format!("linux/cpu{n}"))
        .collect();
    let add = |image: ImageBuilder, platform: &String| image.platform(platform).layer(platform.clone());
    let image = platforms.iter().fold(image("team/app"), add).build();
    let mut state = State::new();
    // Complete before the index is recorded, as if pulled by another tag.
    for child in platforms.iter().map(|platform| image.child(platform)) {
        state.put(&image, child);
        state.complete_image(child);
    }
    state.put(&image, image.root());
    state.complete_image(image.root());
    assert_eq!(state.next_step(image.root()), NextStep::Done);
    assert!(is_complete(&state.memory, image.root()).unwrap());
}

#[test]
fn new_index_lacks_the_platforms_that_the_old_one_has_and_the_new_one_offers() {
    let version = |layer: &'static str, platforms: &[&str]| {
        let image = platforms
            .iter()
            .fold(image("team/app"), |image, name| image.platform(name).layer(layer));
        image.build()
    };
    let old = version("old", &["linux/amd64", "linux/arm64", "linux/s390x", "linux/riscv64"]);
    let new = version("new", &["linux/amd64", "linux/arm64/v8", "linux/s390x"]);
    let mut state = State::new();
    let pull = |state: &mut State, image: &Image, platform| {
        state.put(image, image.root());
        state.put(image, image.child(platform));
        state.complete_image(image.child(platform));
        state.complete_image(image.root());
    };
    for platform in ["linux/amd64", "linux/arm64", "linux/riscv64"] {
        pull(&mut state, &old, platform);
    }
    let lacking = |state: &State| {
        let served = served_platforms(&state.memory, &repository(), old.root()).unwrap();
        lacking_children(&state.memory, &repository(), new.root(), &served).unwrap()
    };
    pull(&mut state, &new, "linux/amd64");
    assert_eq!(lacking(&state), [new.child("linux/arm64/v8").clone()]);
    pull(&mut state, &new, "linux/arm64/v8");
    assert_eq!(lacking(&state), []);
}
