use meta::{
    Addresses, Candidate, ChangeDesired, ClusterId, Command, CommitBlob, CompleteManifest, Envelope, FeatureLevel, Gen,
    InitCluster, JoinNonce, ManifestContent, MarkLost, MemoryState, NodeId, NoteDesired, Outcome, Platform, PromoteTag,
    PutManifest, RegisterNode, RequestId, SetVisibility, StorageId,
};
use testkit::{Image, image};

use super::*;
use crate::images::desired::platforms;
use crate::images::desired::recorded::RecordedImage;

/// The replicated state of a cluster with one node, and the images that follow it.
struct World {
    state: MemoryState,
    images: DesiredImages,
    sequence: u64,
}

impl World {
    /// Caches images with these names. All of them share a layer.
    fn with_images(names: &[&str]) -> Self {
        let mut world = Self {
            state: MemoryState::new(),
            images: DesiredImages::default(),
            sequence: 0,
        };
        world.apply(Command::InitCluster(InitCluster {
            cluster_id: ClusterId::new(1),
            epoch: 1,
            storage_id: StorageId::new(1),
            feature_level: FeatureLevel::SUPPORTED,
        }));
        world.apply(Command::RegisterNode(RegisterNode {
            nonce: JoinNonce::new(1),
            addresses: Addresses::default(),
            zone: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        }));
        for name in names {
            world.desire(name);
            world.cache(name, &content(name));
        }
        world.looked_at();
        world
    }

    /// Applies a command, and follows its changes.
    fn apply(&mut self, command: Command) {
        self.sequence += 1;
        let request = RequestId {
            client: 1,
            sequence: self.sequence,
        };
        let envelope = Envelope {
            request,
            now_ms: 1,
            command,
        };
        let (outcome, mutations) = meta::apply(&self.state, &envelope).unwrap();
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        let changes: Vec<_> = mutations
            .iter()
            .filter_map(|mutation| Change::of(mutation).unwrap())
            .collect();
        self.state.apply_mutations(mutations);
        for change in changes {
            if let Some(dropped) = self.images.follow(&change, &self.state).unwrap() {
                self.images.remove(&dropped.to_string());
            }
        }
    }

    fn change_desired(&mut self, put: &[&str], drop: &[&str]) {
        let image = |name: &&str| meta::DesiredImage {
            reference: reference(name),
            retain: false,
        };
        self.apply(Command::ChangeDesired(ChangeDesired {
            begin: !put.is_empty(),
            put: put.iter().map(image).collect(),
            drop: drop.iter().map(|name| reference(name)).collect(),
            platforms: Vec::new(),
            end: false,
            keep_dropped: false,
        }));
    }

    fn desire(&mut self, name: &str) {
        self.change_desired(&[name], &[]);
    }

    /// Records an image as the newest one of its tag.
    fn put(&mut self, name: &str, image: &Image) {
        let digest = image.root();
        let raw = &image.manifests()[digest];
        self.apply(Command::PutManifest(PutManifest {
            repository: reference(name).repository,
            digest: digest.clone(),
            media_type: raw.media_type().clone(),
            content: ManifestContent::Inline {
                bytes: raw.bytes().to_vec(),
            },
            candidate_of: Some(Candidate {
                tag: reference(name).tag.unwrap(),
                upstream_etag: None,
            }),
        }));
    }

    /// Records an image and all of its blobs, and lets its tag serve it.
    fn cache(&mut self, name: &str, image: &Image) {
        self.put(name, image);
        let (repository, digest) = (reference(name).repository, image.root().clone());
        for (blob, bytes) in image.blobs() {
            self.apply(Command::CommitBlob(CommitBlob {
                digest: blob.clone(),
                size: bytes.len() as u64,
                generation: GENERATION,
                repository: repository.clone(),
                collection: view::last_collection(&self.state).unwrap(),
            }));
        }
        self.apply(Command::CompleteManifest(CompleteManifest {
            digest: digest.clone(),
            children: Vec::new(),
        }));
        self.apply(Command::PromoteTag(PromoteTag {
            repository,
            tag: reference(name).tag.unwrap(),
            candidate: digest,
            children: Vec::new(),
            versions_kept: None,
        }));
    }

    /// Looks at the images of the next round, and returns them.
    fn looked_at(&mut self) -> Vec<String> {
        let round = self.images.next_round();
        for name in &round {
            let reference = &self.images.get(name).unwrap().reference;
            let recorded = RecordedImage::read(&self.state, reference, &[platform()]).unwrap();
            let look = Look {
                is_settled: recorded.served.is_complete && !recorded.is_outdated(),
                contents: recorded.contents,
                ..Look::default()
            };
            self.images.note(name, look);
        }
        round.iter().map(ToString::to_string).collect()
    }
}

const GENERATION: Gen = Gen {
    epoch: 1,
    node: NodeId::FIRST,
    boot_count: 0,
    counter: 1,
};

fn platform() -> Platform {
    platforms::parse("linux/amd64").unwrap()
}

fn reference(name: &str) -> ImageReference {
    name.parse().unwrap()
}

fn content(name: &str) -> Image {
    image("team/app").layer("shared").layer(name.to_owned()).build()
}

const IMAGES: [&str; 4] = ["a.test/app:1", "a.test/app:2", "a.test/app-x:1", "a.test/app/y:1"];

#[test]
fn settled_images_are_not_looked_at_without_a_change() {
    let mut world = World::with_images(&IMAGES);
    assert_eq!(world.images.images.len(), IMAGES.len());
    for _ in 0..3 {
        assert!(world.looked_at().is_empty());
    }
    // The controller names all images again after each of its restarts.
    world.change_desired(&IMAGES, &[]);
    assert!(world.looked_at().is_empty());
}

#[test]
fn changed_tag_concerns_one_image() {
    let mut world = World::with_images(&IMAGES);
    world.put("a.test/app:2", &content("new"));
    assert_eq!(world.looked_at(), ["a.test/app:2"]);
    world.put("a.test/other:2", &content("new"));
    assert_eq!(world.looked_at(), ["a.test/app:2"], "it is not complete yet");
    world.cache("a.test/app:2", &content("new"));
    assert_eq!(world.looked_at(), ["a.test/app:2"]);
    assert!(world.looked_at().is_empty());
}

#[test]
fn changed_manifest_or_blob_concerns_the_images_that_need_it() {
    let mut world = World::with_images(&IMAGES);
    let lose = |world: &mut World, layer: &str| {
        world.apply(Command::MarkLost(MarkLost {
            digest: Digest::sha256(layer.as_bytes()),
            generation: GENERATION,
        }));
    };
    lose(&mut world, "a.test/app:1");
    assert_eq!(world.looked_at(), ["a.test/app:1"]);
    lose(&mut world, "shared");
    let mut sorted = IMAGES.to_vec();
    sorted.sort_unstable();
    assert_eq!(world.looked_at(), sorted);
}

#[test]
fn changed_access_concerns_the_images_of_the_repository() {
    let mut world = World::with_images(&IMAGES);
    world.apply(Command::SetVisibility(SetVisibility {
        repository: reference(IMAGES[0]).repository,
        public: false,
    }));
    assert_eq!(world.looked_at(), IMAGES[..2]);
}

#[test]
fn changed_result_of_the_filler_concerns_its_image() {
    let mut world = World::with_images(&IMAGES);
    for (complete, error) in [(true, None), (false, Some("denied".to_owned()))] {
        world.apply(Command::NoteDesired(NoteDesired {
            reference: reference(IMAGES[1]),
            complete,
            error,
        }));
        assert_eq!(world.looked_at(), [IMAGES[1]]);
    }
}

#[test]
fn image_is_forgotten_when_it_is_no_longer_desired() {
    let mut world = World::with_images(&IMAGES);
    world.desire("a.test/unknown:1");
    assert_eq!(world.looked_at(), ["a.test/unknown:1"]);
    world.change_desired(&[], &IMAGES);
    world.change_desired(&[], &["a.test/unknown:1"]);
    assert!(world.looked_at().is_empty());
    let images = &world.images;
    assert!(images.images.is_empty() && images.by_content.is_empty() && images.unsettled.is_empty());
}

#[test]
fn unsettled_images_take_turns_and_changed_ones_come_first() {
    let mut world = World::with_images(&[]);
    let name = |number| format!("a.test/unknown:{number:04}");
    let names: BTreeSet<String> = (0..ROUND_MAX + 10).map(name).collect();
    names.iter().for_each(|name| world.desire(name));
    let first = world.looked_at();
    assert_eq!(first.len(), ROUND_MAX);
    assert!(world.images.has_concerned());
    let last: Vec<String> = names.iter().skip(ROUND_MAX).cloned().collect();
    assert!(world.looked_at().starts_with(&last));
    assert!(!world.images.has_concerned());

    let mut seen = BTreeSet::new();
    for _ in 0..=names.len().div_ceil(UNSETTLED_MAX) {
        world.put(&name(7), &content("new"));
        let round = world.looked_at();
        assert!(round[0] == name(7) && round.len() <= UNSETTLED_MAX + 1);
        seen.extend(round);
    }
    assert_eq!(seen, names);
}
