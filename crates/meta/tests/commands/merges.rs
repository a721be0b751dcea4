//! Merges of another state: its images arrive, and none of this state's goes.

use std::assert_matches;

use meta::merge::{Missing, Plan};
use meta::{
    BeginUpload, BlobHome, Candidate, ChangeDesired, ClusterSize, CollectGarbage, Command, CredentialId, DesiredImage,
    EndUpload, Family, NoteSaves, NoteUsage, ObjectName, PutGrant, PutManifest, RepositoryItem, RevokeGrants,
    SetObjectStore, SetSize, view,
};
use oci::{Digest, ImageReference};
use proptest::prelude::*;

use crate::properties_collection::{Step, command, steps};
use crate::replica::{Replica, envelope, generation, promote, put};
use crate::universe::{BLOBS, Sample, blob, image, index, manifests, repository, tag};

fn app() -> ImageReference {
    ImageReference {
        repository: repository(0),
        tag: Some(tag(0)),
        digest: None,
    }
}

fn with_store() -> Replica {
    let mut replica = Replica::raised();
    let (home, claim) = (Some(BlobHome::Store), None);
    replica.accept(Command::SetObjectStore(SetObjectStore { home, claim }));
    replica.pass_an_hour();
    replica
}

fn object(number: usize) -> ObjectName {
    let (digest, generation) = (blob(number).digest, generation(1, 1, 9));
    ObjectName { digest, generation }
}

fn grant(namespace: &str) -> Command {
    Command::PutGrant(PutGrant {
        namespace: namespace.to_owned(),
        repository: repository(0),
        credential: CredentialId::new(1),
        sealed: vec![1],
        key_id: "key".to_owned(),
        origin: String::new(),
        further: Vec::new(),
    })
}

impl Replica {
    pub(crate) fn merge(&mut self, other: &Self) {
        let mut plan = Plan::new(&self.state).unwrap();
        while let Some(merge) = plan.next(&other.state, &self.state).unwrap() {
            if !merge.steps.is_empty() {
                self.accept(Command::Merge(merge));
            }
        }
    }

    fn pass_an_hour(&mut self) {
        for _ in 0..4 {
            let (elapsed_s, images) = (900, Vec::new());
            self.accept(Command::CollectGarbage(CollectGarbage {
                elapsed_s,
                images,
                delayed_through_s: None,
            }));
        }
    }

    fn cache(&mut self, sample: &Sample) {
        let Command::PutManifest(manifest) = put(&repository(0), sample) else {
            unreachable!("a manifest");
        };
        let (tag, upstream_etag) = (tag(0), None);
        let candidate_of = Some(Candidate {
            tag: tag.clone(),
            upstream_etag,
        });
        self.accept(Command::PutManifest(PutManifest {
            candidate_of,
            ..manifest
        }));
        self.store_whole(&repository(0), sample);
        self.accept(promote(&repository(0), &tag, &sample.digest, &sample.children));
    }

    fn begin_upload(&mut self, number: usize) {
        let (object, upload_id) = (object(number), None);
        self.propose(Command::BeginUpload(BeginUpload { object, upload_id }));
    }

    fn upload_all(&mut self) {
        for number in 0..BLOBS {
            if view::blob(&self.state, &blob(number).digest)
                .unwrap()
                .is_some_and(|blob| blob.object.is_none())
            {
                self.begin_upload(number);
                self.propose(Command::EndUpload(EndUpload {
                    object: object(number),
                    is_complete: true,
                    replaces: None,
                    sums: None,
                }));
            }
        }
    }

    fn complete_manifests(&self) -> Vec<&'static Digest> {
        let is_complete = |digest: &&Digest| {
            view::manifest(&self.state, digest)
                .unwrap()
                .is_some_and(|found| found.is_complete())
        };
        manifests()
            .iter()
            .map(|sample| &sample.digest)
            .filter(is_complete)
            .collect()
    }
}

#[test]
fn new_cluster_serves_the_tags_of_a_saved_state_from_its_objects() {
    let (mut saved, mut new) = (with_store(), with_store());
    let (platform, list) = (image(&[0, 1]), index(&[&image(&[0, 1]).digest]));
    saved.store_whole(&repository(0), &platform);
    saved.cache(&list);
    saved.upload_all();

    new.merge(&saved);

    assert_eq!(new.tag(&repository(0), &tag(0)).serving, Some(list.digest.clone()));
    assert!(new.is_complete(&list.digest));
    assert_eq!(view::object_store(&new.state).unwrap().unwrap().n_objects, 2);
    let by_digest = view::list_digest_images(&new.state, None, 100).unwrap().images;
    assert_eq!(
        by_digest.len(),
        view::list_digest_images(&saved.state, None, 100).unwrap().images.len()
    );
}

#[test]
fn later_check_wins_and_the_other_image_stays_in_the_history() {
    let (mut earlier, old, new) = (with_store(), image(&[0]), image(&[1]));
    earlier.cache(&old);
    earlier.upload_all();
    let mut later = with_store();
    later.pass_an_hour();
    later.cache(&new);
    let mut without_objects = earlier.clone();
    without_objects.pass_an_hour();
    without_objects.merge(&later);
    let waiting = without_objects.tag(&repository(0), &tag(0));
    assert_eq!(
        (waiting.serving, waiting.candidate),
        (Some(old.digest.clone()), Some(new.digest.clone()))
    );
    later.upload_all();

    for (mut ours, theirs) in [(earlier.clone(), &later), (later.clone(), &earlier)] {
        ours.pass_an_hour();
        ours.merge(theirs);
        let record = ours.tag(&repository(0), &tag(0));
        assert_eq!(record.serving.as_ref(), Some(&new.digest));
        assert!(record.kept_digests().contains(&old.digest) && ours.is_complete(&old.digest));
    }
}

#[test]
fn upload_that_a_snapshot_has_not_seen_end_is_no_garbage() {
    let mut snapshot = with_store();
    snapshot.cache(&image(&[0]));
    snapshot.begin_upload(0);
    let mut saved = snapshot.clone();
    saved.upload_all();

    snapshot.merge(&saved);

    assert_eq!(view::list_loose_objects(&snapshot.state, None, 10).unwrap(), []);
    let stored = view::blob(&snapshot.state, &blob(0).digest).unwrap().unwrap();
    assert_eq!(stored.object, Some(object(0).generation));
}

#[test]
fn removed_image_gets_its_full_time_again_and_its_pin_outlasts_the_lists_of_controllers() {
    let change = |ours: &mut Replica, change| ours.accept(Command::ChangeDesired(change));
    let desired = |retain| ChangeDesired {
        put: vec![DesiredImage {
            reference: app(),
            retain,
        }],
        ..ChangeDesired::default()
    };
    let empty_list = || ChangeDesired {
        begin: true,
        end: true,
        ..ChangeDesired::default()
    };
    let mut ours = with_store();
    ours.cache(&image(&[0]));
    let mut backup = ours.clone();
    change(&mut backup, desired(true));
    let (used, released) = (Vec::new(), vec![app()]);
    ours.accept(Command::NoteUsage(NoteUsage { used, released }));
    ours.pass_an_hour();

    ours.merge(&backup);

    let usage = view::usage(&ours.state, &app()).unwrap().unwrap();
    assert!(usage.released_at_s.is_none() && usage.used_at_s >= 7200, "{usage:?}");
    let dropped = ChangeDesired {
        drop: vec![app()],
        ..ChangeDesired::default()
    };
    for of_controller in [empty_list(), desired(false), dropped] {
        change(&mut ours, of_controller);
        assert!(view::desired(&ours.state, &app()).unwrap().unwrap().retain);
    }
    change(&mut ours, desired(true));
    change(&mut ours, empty_list());
    assert_eq!(
        view::desired(&ours.state, &app()).unwrap(),
        None,
        "a CachedImage takes the pin over"
    );
}

#[test]
fn grants_are_merged_for_each_repository_that_is_new_here() {
    let mut backup = with_store();
    // More than one page.
    let namespaces: Vec<String> = (0..250).map(|number| format!("team-{number}")).collect();
    namespaces
        .iter()
        .for_each(|namespace| drop(backup.accept(grant(namespace))));
    for (private, n_missing) in [(1, 0), (0, namespaces.len())] {
        let (mut ours, repository) = (with_store(), repository(private));
        ours.accept(Command::SetVisibility(meta::SetVisibility {
            repository,
            public: false,
        }));
        ours.merge(&backup);
        assert_eq!(
            meta::merge::missing_grants(&backup.state, &ours.state).unwrap().len(),
            n_missing
        );
    }
}

#[test]
fn grant_is_merged_although_a_rule_has_just_made_its_repository_private() {
    let mut backup = with_store();
    backup.accept(grant("team"));
    let mut ours = with_store();
    for number in [1, 0] {
        let (repository, public) = (repository(number), false);
        ours.accept(Command::SetVisibility(meta::SetVisibility { repository, public }));
    }
    ours.merge(&backup);
    assert_eq!(meta::merge::missing_grants(&backup.state, &ours.state).unwrap(), []);
}

#[test]
fn revoked_grant_stays_revoked_and_private_content_stays_private() {
    let mut ours = with_store();
    ours.accept(grant("team"));
    let (secret, decoy) = (image(&[0]), image(&[0, 1]));
    ours.cache(&secret);
    ours.accept(put(&repository(1), &decoy));
    let (backup, mut new) = (ours.clone(), with_store());
    let (namespace, repositories) = ("team".to_owned(), vec![RepositoryItem(repository(0))]);
    ours.accept(Command::RevokeGrants(RevokeGrants {
        namespace,
        repositories,
    }));

    ours.merge(&backup);
    new.merge(&backup);
    let mut elsewhere = with_store();
    let public = meta::SetVisibility {
        repository: repository(0),
        public: true,
    };
    elsewhere.apply(&envelope(u64::MAX, u64::MAX / 2, Command::SetVisibility(public)));
    new.merge(&elsewhere);

    let visibility = view::visibility(&new.state, &repository(0)).unwrap();
    assert_matches!(visibility, Some(meta::Visibility::Private { .. }));
    let has_grant = |replica: &Replica| view::grant(&replica.state, &repository(0), "team").unwrap().is_some();
    assert_eq!([&ours, &new].map(has_grant), [false, true]);
    let may_serve = |number| {
        view::Links::of(&new.state, &repository(number))
            .unwrap()
            .may_serve(&blob(0).digest)
            .unwrap()
    };
    assert_eq!([0, 1].map(may_serve), [true, false]);
}

#[test]
fn snapshot_does_not_contain_a_later_save() {
    let save = |replica: &mut Replica, ids: &[u64]| {
        replica.accept(Command::NoteSaves(NoteSaves { ids: ids.to_vec() }));
    };
    let cluster = |replica: &Replica| view::cluster(&replica.state).unwrap().unwrap();
    let mut original = with_store();
    let of_older_version = cluster(&original);
    save(&mut original, &[1]);
    let (mut snapshot, first) = (original.clone(), cluster(&original));
    save(&mut original, &[1, 2]);
    snapshot.pass_an_hour();

    assert!(cluster(&snapshot).contains(&of_older_version) && cluster(&snapshot).contains(&first));
    assert!(!cluster(&snapshot).contains(&cluster(&original)));
    assert!(!cluster(&Replica::raised()).contains(&of_older_version));
}

#[test]
fn clock_that_was_ahead_leaves_no_trace() {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let size = |nodes, created_at| {
        let size = ClusterSize {
            nodes,
            created_at,
            generation: 0,
        };
        Command::SetSize(SetSize { size })
    };
    let mut replica = with_store();
    replica.apply(&envelope(u64::MAX, DAY_MS, size(3, DAY_MS / 1000)));

    replica.cache(&image(&[0]));
    replica.accept(size(1, 1));

    let mut record = replica.tag(&repository(0), &tag(0));
    assert!(record.checked_at_ms < 60_000, "{record:?}");
    assert_eq!(view::layout(&replica.state).unwrap().size.unwrap().nodes, 1);
    record.checked_at_ms = DAY_MS;
    assert_eq!(record.checked_before(replica.now_ms()), 0);
}

fn after(steps: Vec<Step>) -> Replica {
    let mut replica = with_store();
    for (sequence, step) in (1000..).zip(steps) {
        replica.apply(&envelope(sequence, sequence, command(&replica, step)));
    }
    replica
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// The invariants are checked after each command of the merge.
    #[test]
    fn merged_state_has_the_images_of_both(ours in steps(), theirs in steps()) {
        let (ours, mut theirs) = (after(ours), after(theirs));
        theirs.upload_all();
        let mut merged = ours.clone();

        merged.merge(&theirs);

        for before in [&ours, &theirs] {
            prop_assert_eq!(Missing::of(&before.state, &merged.state).unwrap(), Missing::default());
            let complete = merged.complete_manifests();
            prop_assert!(before.complete_manifests().iter().all(|digest| complete.contains(digest)));
        }
        let content = |replica: &Replica| {
            let families = [Family::Manifests, Family::Blobs, Family::Links];
            let records = replica.state.records().filter(|(family, _, _)| families.contains(family));
            records.map(|(_, key, value)| [key, value].concat()).collect::<Vec<_>>()
        };
        let mut twice = merged.clone();
        twice.merge(&theirs);
        prop_assert_eq!(content(&twice), content(&merged));
    }
}

#[test]
fn blob_that_was_pulled_alone_is_merged_like_an_image() {
    let (mut saved, mut new) = (with_store(), with_store());
    saved.accept(saved.commit_now(&repository(0), &blob(0)));
    saved.upload_all();
    assert_eq!(Missing::of(&saved.state, &new.state).unwrap().count, 1);

    new.merge(&saved);
    new.pass_an_hour();

    assert_eq!(Missing::of(&saved.state, &new.state).unwrap().count, 0);
}
