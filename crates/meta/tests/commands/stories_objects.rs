//! Blobs in an object store: no object is forgotten, and none that a blob has is ever garbage.

use std::collections::BTreeSet;

use meta::{
    BeginUpload, BlobHome, BootNode, ChangeBootstrapSet, CollectGarbage, Command, EndUpload, FeatureLevel,
    ForgetObjects, Gen, MarkLost, NodeId, ObjectName, Rejected, ReleaseObjects, SetCandidate, SetObjectStore, view,
};
use proptest::prelude::*;

use crate::replica::{Replica, generation, promote};
use crate::universe::{blob, image, index, repository, tag};

/// A cluster with a store, and an image with blobs 0 and 1.
fn storing() -> Replica {
    let mut replica = Replica::raised();
    replica.accept(set_home(BlobHome::Store));
    replica.store_whole(&repository(0), &image(&[0, 1]));
    replica
}

fn set_home(home: BlobHome) -> Command {
    Command::SetObjectStore(SetObjectStore {
        home: Some(home),
        claim: None,
    })
}

fn object(number: usize, boot_count: u64, counter: u64) -> ObjectName {
    ObjectName {
        digest: blob(number).digest,
        generation: generation(1, boot_count, counter),
    }
}

fn begin(object: &ObjectName) -> Command {
    Command::BeginUpload(BeginUpload {
        object: object.clone(),
        upload_id: None,
    })
}

fn end(object: &ObjectName, is_complete: bool, replaces: Option<Gen>) -> Command {
    Command::EndUpload(EndUpload {
        object: object.clone(),
        is_complete,
        replaces,
        sums: Some(vec![7]),
    })
}

fn boot(boot_count: u64) -> Command {
    Command::BootNode(BootNode {
        node: NodeId::FIRST,
        boot_count,
        last_log: None,
        feature_level: FeatureLevel::SUPPORTED,
        addresses: None,
    })
}

fn pass_an_hour() -> Command {
    Command::CollectGarbage(CollectGarbage {
        elapsed_s: 3600,
        images: Vec::new(),
        delayed_through_s: None,
    })
}

impl Replica {
    fn upload(&mut self, object: &ObjectName, replaces: Option<Gen>) {
        self.accept(begin(object));
        self.accept(end(object, true, replaces));
    }

    fn object_of(&self, object: &ObjectName) -> Option<Gen> {
        view::blob(&self.state, &object.digest).unwrap()?.object
    }

    fn garbage(&self) -> Vec<ObjectName> {
        let mut loose = view::list_loose_objects(&self.state, None, usize::MAX).unwrap();
        loose.retain(|(object, record)| !view::is_uploading(&self.state, object, record).unwrap());
        loose.into_iter().map(|(object, _)| object).collect()
    }
}

#[test]
fn first_upload_wins_unless_a_later_one_replaces_it() {
    let (mut replica, [first, second, third]) = (storing(), [1, 2, 3].map(|counter| object(0, 1, counter)));
    replica.upload(&first, None);
    replica.upload(&second, None);
    assert_eq!(replica.object_of(&first), Some(first.generation));
    replica.upload(&third, Some(first.generation));
    assert_eq!(replica.object_of(&first), Some(third.generation));
    assert_eq!(replica.garbage(), [first, second]);
}

#[test]
fn blob_in_the_store_is_not_lost_with_its_copies() {
    let (mut replica, object) = (storing(), object(0, 1, 1));
    replica.upload(&object, None);
    let (digest, generation) = (object.digest, generation(1, 1, 1));
    replica.refuse(Command::MarkLost(MarkLost { digest, generation }));
    assert!(replica.is_complete(&image(&[0, 1]).digest));
}

#[test]
fn upload_ends_with_a_restart_of_its_node_or_after_a_day() {
    for ending in [vec![boot(2)], vec![pass_an_hour(); 24]] {
        let (mut replica, object) = (storing(), object(0, 1, 1));
        replica.accept(begin(&object));
        for command in ending {
            assert_eq!(replica.garbage(), []);
            replica.accept(command);
        }
        assert_eq!(replica.refuse(end(&object, true, None)), Rejected::GenRefused);
        assert_eq!(replica.garbage(), [object]);
    }
}

#[test]
fn objects_are_released_only_while_blobs_move_back() {
    let (mut replica, object) = (storing(), object(0, 1, 1));
    replica.upload(&object, None);
    let objects = vec![object];
    let release = Command::ReleaseObjects(ReleaseObjects {
        objects: objects.clone(),
    });
    replica.accept(release.clone());
    assert_eq!(replica.garbage(), []);
    replica.accept(set_home(BlobHome::Nodes));
    replica.accept(release);
    assert_eq!(replica.garbage(), objects);
}

#[test]
fn blobs_of_the_bootstrap_set_keep_their_copies() {
    let mut replica = storing();
    (0..2).for_each(|number| replica.upload(&object(number, 1, 9), None));
    let mut needing_copies_after = |add: &[usize], remove: &[usize]| {
        let [add, remove] = [add, remove].map(|numbers| numbers.iter().map(|number| blob(*number).digest).collect());
        replica.accept(Command::ChangeBootstrapSet(ChangeBootstrapSet { add, remove }));
        [0, 1, 2].map(|number| view::needs_copies(&replica.state, &blob(number).digest).unwrap())
    };
    assert_eq!(needing_copies_after(&[0, 0, 2], &[1]), [true, false, false]);
    assert_eq!(needing_copies_after(&[1], &[0]), [false, true, false]);
}

#[test]
fn repository_of_a_blob_is_found() {
    let found = |number| view::repositories_of_blob(&storing().state, &blob(number).digest).unwrap();
    assert_eq!([found(1), found(2)], [[repository(0)].into(), BTreeSet::new()]);
}

#[test]
fn images_of_a_blob_are_found_also_through_an_index() {
    let (mut replica, platform) = (Replica::raised(), image(&[0, 1]));
    let (all, children) = (index(&[&platform.digest]), [platform.digest.clone()]);
    replica.store_whole(&repository(0), &platform);
    replica.store_whole(&repository(0), &all);
    replica.accept(Command::SetCandidate(SetCandidate {
        repository: repository(0),
        tag: tag(1),
        digest: all.digest.clone(),
        upstream_etag: None,
        expected_serving: None,
    }));
    replica.accept(promote(&repository(0), &tag(1), &all.digest, &children));

    let found = view::images_of_blob(&replica.state, &blob(1).digest).unwrap();

    let found: Vec<String> = found.iter().map(oci::ImageReference::canonical).collect();
    assert!(found.contains(&"docker.io/library/nginx:1.27".to_owned()), "{found:?}");
}

proptest! {
    /// The store gets each object whose upload begins, and loses all garbage. The commands about an upload come in any order,
    /// and any number of times. Blob 2 belongs to no image, so collections remove it.
    #[test]
    fn store_has_the_objects_of_all_blobs_and_no_unknown_ones(
        steps in prop::collection::vec((0..9_u8, 0..3_usize, any::<prop::sample::Index>(), any::<bool>()), 1..60),
    ) {
        let (mut replica, mut store, mut boot_count) = (storing(), BTreeSet::new(), 1);
        let mut names = vec![object(0, 1, 0)];
        for (counter, (step, number, index, flag)) in (1..).zip(steps) {
            let earlier = index.get(&names).clone();
            let command = match step {
                0 | 1 => {
                    let object = object(number, boot_count, counter);
                    replica.accept(begin(&object));
                    store.insert(object.clone());
                    names.push(object);
                    continue;
                }
                2 | 3 => end(&earlier, flag || number > 0, replica.object_of(&earlier).filter(|_| flag)),
                4 => set_home(if flag { BlobHome::Store } else { BlobHome::Nodes }),
                5 => Command::ReleaseObjects(ReleaseObjects { objects: vec![earlier] }),
                6 if flag => {
                    boot_count += 1;
                    boot(boot_count)
                }
                6 => replica.commit_now(&repository(0), &blob(2)),
                7 => pass_an_hour(),
                _ => {
                    let garbage = replica.garbage();
                    store.retain(|object| !garbage.contains(object));
                    Command::ForgetObjects(ForgetObjects { objects: names.clone() })
                }
            };
            replica.propose(command);
            for object in &names {
                let is_recorded = replica.object_of(object) == Some(object.generation);
                prop_assert!(!is_recorded || store.contains(object), "{object} was deleted");
                prop_assert!(!store.contains(object) || view::is_object_known(&replica.state, object).unwrap());
            }
        }
    }
}
