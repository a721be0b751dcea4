//! Unused images: they go with all that only they needed, and nothing else goes.

use std::assert_matches;
use std::collections::BTreeSet;

use meta::{
    Candidate, ChangeDesired, CollectGarbage, Command, DesiredImage, Family, LOOKUPS_MAX, Lookup, LookupAnswer,
    NoteUsage, Outcome, PromoteTag, PutLookup, PutManifest, Rejected, RemovalReason, UnusedImage, Usage, view,
};
use oci::{Digest, ImageReference, Tag};

use crate::replica::{Replica, generation, put, raising};
use crate::universe::{Sample, blob, image, image_with, index, large_image, repository, tag};

/// Most collections that it takes until nothing changes any more.
const COLLECTIONS_MAX: usize = 20;

pub(crate) fn by_tag(number: usize) -> ImageReference {
    ImageReference {
        repository: repository(0),
        tag: Some(tag(number)),
        digest: None,
    }
}

pub(crate) fn by_digest(digest: &Digest) -> ImageReference {
    ImageReference {
        repository: repository(0),
        tag: None,
        digest: Some(digest.clone()),
    }
}

/// A replica that has indexed its records, as a cluster does after its start or an upgrade.
pub(crate) fn collecting() -> Replica {
    let mut replica = Replica::raised();
    replica.collect(Vec::new());
    replica
}

impl Replica {
    /// Collects garbage until nothing is left to do.
    pub(crate) fn collect(&mut self, images: Vec<UnusedImage>) {
        let mut images = images;
        for _ in 0..COLLECTIONS_MAX {
            let images = std::mem::take(&mut images);
            self.accept(Command::CollectGarbage(CollectGarbage {
                elapsed_s: 60,
                images,
                delayed_through_s: None,
            }));
        }
    }

    /// Removes an image, as the leader does once it is unused.
    pub(crate) fn remove(&mut self, reference: &ImageReference) {
        let usage = view::usage(&self.state, reference).unwrap().unwrap();
        let reference = reference.clone();
        self.collect(vec![UnusedImage {
            reference,
            usage,
            reason: None,
        }]);
    }

    /// Stores an image or index with all that it needs, and lets the tag serve it.
    pub(crate) fn serve(&mut self, number: usize, sample: &Sample, versions_kept: Option<u32>) {
        let Command::PutManifest(command) = put(&repository(0), sample) else {
            unreachable!("a manifest");
        };
        self.accept(Command::PutManifest(PutManifest {
            candidate_of: Some(Candidate {
                tag: tag(number),
                upstream_etag: None,
            }),
            ..command
        }));
        self.store_whole(&repository(0), sample);
        self.accept(Command::PromoteTag(PromoteTag {
            repository: repository(0),
            tag: tag(number),
            candidate: sample.digest.clone(),
            children: sample.children.clone(),
            versions_kept,
        }));
    }

    pub(crate) fn note_use(&mut self, image: ImageReference) {
        self.accept(Command::NoteUsage(NoteUsage {
            used: vec![image],
            released: Vec::new(),
        }));
    }

    pub(crate) fn manifests(&self) -> BTreeSet<Digest> {
        self.digests(Family::Manifests)
    }

    fn blobs(&self) -> BTreeSet<Digest> {
        self.digests(Family::Blobs)
    }

    fn digests(&self, family: Family) -> BTreeSet<Digest> {
        let records = self.state.records().filter(|(found, _, _)| *found == family);
        records
            .map(|(_, key, _)| std::str::from_utf8(key).unwrap().parse().unwrap())
            .collect()
    }

    fn desire(&mut self, put: &[ImageReference], drop: &[ImageReference]) {
        let desired = |reference: &ImageReference| DesiredImage {
            reference: reference.clone(),
            retain: false,
        };
        self.accept(Command::ChangeDesired(ChangeDesired {
            put: put.iter().map(desired).collect(),
            drop: drop.to_vec(),
            ..ChangeDesired::default()
        }));
    }
}

fn digests<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> BTreeSet<Digest> {
    samples.into_iter().map(|sample| sample.digest.clone()).collect()
}

fn blobs(numbers: impl IntoIterator<Item = usize>) -> BTreeSet<Digest> {
    numbers.into_iter().map(|number| blob(number).digest).collect()
}

#[test]
fn image_goes_with_what_only_it_needs() {
    let mut replica = collecting();
    let (removed, kept) = (image(&[0, 1]), image(&[2, 1]));
    replica.serve(0, &removed, None);
    replica.serve(1, &kept, None);
    replica.collect(Vec::new());
    assert_eq!(replica.manifests(), digests([&removed, &kept]), "both are used");
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), digests([&kept]));
    assert_eq!(replica.blobs(), blobs([1, 2]), "the images share a layer");
    assert!(replica.is_complete(&kept.digest));
    replica.remove(&by_tag(1));
    for family in [
        Family::Tags,
        Family::Manifests,
        Family::ManifestBytes,
        Family::Blobs,
        Family::BlobReferences,
        Family::Links,
        Family::ManifestUses,
        Family::Unneeded,
    ] {
        let records = replica.state.records().filter(|(found, _, _)| *found == family);
        assert_eq!(records.count(), 0, "{family}");
    }
}

#[test]
fn index_goes_with_its_images_unless_a_tag_keeps_one() {
    let mut replica = collecting();
    let (first, second) = (image(&[0]), large_image(3, &[1]));
    let both = index(&[&first.digest, &second.digest]);
    for child in [&first, &second] {
        replica.store_whole(&repository(0), child);
    }
    replica.serve(0, &both, None);
    replica.serve(1, &first, None);
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), digests([&first]));
    assert_eq!(replica.blobs(), blobs([0]));
}

#[test]
fn image_that_was_used_or_is_desired_again_stays() {
    let mut replica = collecting();
    let sample = image(&[0]);
    replica.serve(0, &sample, None);
    replica.collect(Vec::new());
    let usage = view::usage(&replica.state, &by_tag(0)).unwrap().unwrap();
    let reference = by_tag(0);
    let found = vec![UnusedImage {
        reference,
        usage,
        reason: None,
    }];
    replica.accept(Command::NoteUsage(NoteUsage {
        used: vec![by_tag(0)],
        released: Vec::new(),
    }));
    replica.collect(found);
    assert_eq!(replica.manifests(), digests([&sample]), "used since");

    replica.desire(&[by_tag(0)], &[]);
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), digests([&sample]), "desired");
    replica.accept(Command::NoteUsage(NoteUsage {
        used: Vec::new(),
        released: vec![by_tag(0)],
    }));
    let released = |replica: &Replica| view::usage(&replica.state, &by_tag(0)).unwrap().unwrap().released_at_s;
    assert_eq!(released(&replica), None, "desired");
    replica.desire(&[], &[by_tag(0)]);
    assert!(released(&replica).is_some());
    replica.desire(&[by_tag(0)], &[]);
    assert_eq!(released(&replica), None);
    replica.desire(&[], &[by_tag(0)]);
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), BTreeSet::new());
}

#[test]
fn image_that_is_pulled_by_digest_is_an_image_of_its_own() {
    let mut replica = collecting();
    let (first, second) = (image(&[0]), image(&[1]));
    replica.store_whole(&repository(0), &first);
    replica.serve(0, &second, None);
    replica.collect(Vec::new());
    assert_eq!(replica.manifests(), digests([&first, &second]));
    let listed = view::list_digest_images(&replica.state, None, 100).unwrap().images;
    let listed: Vec<_> = listed.into_iter().map(|(reference, _)| reference).collect();
    assert_eq!(listed, [by_digest(&first.digest)], "the tag keeps the second");
    replica.remove(&by_digest(&first.digest));
    assert_eq!(replica.manifests(), digests([&second]));

    // A pod may name the digest that a tag has today.
    replica.desire(&[by_digest(&second.digest)], &[]);
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), digests([&second]));
    replica.desire(&[], &[by_digest(&second.digest)]);
    replica.remove(&by_digest(&second.digest));
    assert_eq!(replica.manifests(), BTreeSet::new());
}

#[test]
fn tag_keeps_the_wanted_number_of_earlier_versions() {
    let mut replica = collecting();
    let versions: Vec<Sample> = (0..5).map(|number| image(&[number])).collect();
    for version in &versions {
        replica.serve(0, version, Some(2));
    }
    replica.collect(Vec::new());
    assert_eq!(replica.manifests(), digests(&versions[2..]));
    assert_eq!(replica.blobs(), blobs(2..5));
    let history = replica.tag(&repository(0), &tag(0)).history;
    assert_eq!(history.len(), 4, "the history still lists all of them");
}

#[test]
fn copy_that_was_seen_before_a_collection_is_not_recorded() {
    let mut replica = collecting();
    replica.accept(put(&repository(0), &image(&[0])));
    let commit = replica.commit_now(&repository(0), &blob(0));
    replica.collect(Vec::new());
    let collection = view::collection(&replica.state).unwrap().number;
    assert_eq!(replica.refuse(commit), Rejected::CollectedSince { collection });
    let unnumbered = crate::replica::commit(&repository(0), &blob(0), generation(1, 1, 1));
    assert_eq!(replica.refuse(unnumbered), Rejected::CollectedSince { collection });
    let commit = replica.commit_now(&repository(0), &blob(0));
    assert_eq!(replica.accept(commit), Outcome::BlobCommitted);
}

#[test]
fn blob_that_is_pulled_alone_is_an_image_of_its_own() {
    let mut replica = collecting();
    for number in [0, 1, 2] {
        replica.accept(replica.commit_now(&repository(0), &blob(number)));
    }
    replica.note_use(by_digest(&blob(1).digest));
    replica.collect(Vec::new());
    assert_eq!(replica.blobs(), blobs([0, 1, 2]));
    replica.remove(&by_digest(&blob(2).digest));
    // The first blob has only arrived before its manifest, like the bytes of that manifest.
    replica.accept(replica.commit_now(&repository(0), &blob(3)));
    replica.serve(0, &large_image(3, &[0, 1]), None);
    replica.remove(&by_tag(0));
    assert_eq!(replica.blobs(), blobs([1]));
}

#[test]
fn blob_that_no_client_has_asked_for_goes_after_a_while() {
    let mut replica = collecting();
    replica.collect(Vec::new());
    let commit = replica.commit_now(&view::reserved_repository(), &blob(0));
    replica.accept(commit);
    let collection = || Command::CollectGarbage(CollectGarbage::default());
    replica.accept(collection());
    assert_eq!(replica.blobs(), blobs([0]), "its manifest may be on the way");
    replica.accept(collection());
    assert_eq!(replica.blobs(), BTreeSet::new());
}

#[test]
fn images_of_earlier_versions_stay_after_the_upgrade() {
    let mut replica = Replica::formed();
    let (tagged, pulled, child) = (image(&[0]), image(&[1]), image(&[2]));
    let parent = index(&[&child.digest]);
    replica.store_whole(&repository(0), &child);
    replica.serve(0, &tagged, None);
    replica.serve(1, &parent, None);
    replica.store_whole(&repository(0), &pulled);
    replica.accept(crate::replica::commit(&repository(0), &blob(5), generation(1, 1, 1)));
    for command in raising() {
        replica.accept(command);
    }
    replica.collect(Vec::new());
    assert_eq!(replica.manifests(), digests([&tagged, &pulled, &child, &parent]));
    assert_eq!(replica.blobs(), blobs([0, 1, 2]), "no image has the other one");
    let usage = view::usage(&replica.state, &by_digest(&pulled.digest)).unwrap();
    assert!(usage.is_some(), "nothing else keeps it");
    replica.remove(&by_tag(1));
    assert_eq!(replica.manifests(), digests([&tagged, &pulled]));
}

#[test]
fn unknown_images_are_ignored_and_ambiguous_references_rejected() {
    let mut replica = collecting();
    let unused = |reference| UnusedImage {
        reason: None,
        reference,
        usage: Usage::default(),
    };
    replica.collect(vec![unused(by_tag(0)), unused(by_digest(&blob(0).digest))]);
    let ambiguous = ImageReference {
        tag: Some("1".parse::<Tag>().unwrap()),
        ..by_digest(&blob(0).digest)
    };
    let commands = [
        meta::ExtendedCommand::NotePulls(vec![ambiguous.clone()]).into(),
        Command::NoteUsage(NoteUsage {
            used: vec![ambiguous.clone()],
            released: Vec::new(),
        }),
        Command::CollectGarbage(CollectGarbage {
            elapsed_s: 0,
            images: vec![unused(ambiguous)],
            delayed_through_s: None,
        }),
    ];
    for command in commands {
        assert_eq!(replica.refuse(command), Rejected::ReferenceNotCanonical);
    }
}

#[test]
fn answers_to_lookups_are_limited_and_go_with_their_image() {
    let (mut replica, sample) = (collecting(), image(&[0]));
    let lookup = |number: usize| Lookup::Referrers(format!("type/{number}"));
    let put = |repository, number| {
        Command::PutLookup(PutLookup {
            repository,
            manifest: sample.digest.clone(),
            lookup: lookup(number),
            answer: Some(LookupAnswer::NotFound),
        })
    };
    let kept = |replica: &Replica| view::lookup(&replica.state, &repository(0), &sample.digest, &lookup(0)).unwrap();
    replica.serve(0, &sample, None);
    let of_another = replica.refuse(put(repository(1), 0));
    assert_matches!(of_another, Rejected::UnknownManifest { .. });
    for number in (0..LOOKUPS_MAX).chain([0]) {
        replica.accept(put(repository(0), number));
    }
    let one_more = replica.refuse(put(repository(0), LOOKUPS_MAX));
    assert_matches!(one_more, Rejected::TooMany { .. });
    replica.collect(Vec::new());
    assert_eq!(kept(&replica), Some(LookupAnswer::NotFound));
    replica.remove(&by_tag(0));
    assert_eq!(kept(&replica), None);
}

#[test]
fn digest_in_use_stays_when_a_tag_that_names_it_goes_or_moves() {
    let used = image(&[0]);
    let changes: [fn(&mut Replica); 2] = [
        |replica| replica.remove(&by_tag(0)),
        |replica| replica.serve(0, &image(&[1]), Some(0)),
    ];
    for change in changes {
        for version in [&used, &index(&[&used.digest])] {
            let mut replica = collecting();
            replica.store_whole(&repository(0), &used);
            replica.note_use(by_digest(&used.digest));
            replica.serve(0, version, None);
            change(&mut replica);
            replica.collect(Vec::new());
            assert!(replica.is_complete(&used.digest));
            replica.remove(&by_digest(&used.digest));
            assert!(!replica.blobs().contains(&blob(0).digest));
        }
    }
}

#[test]
fn index_of_another_repository_does_not_replace_an_image_of_a_digest() {
    let (mut replica, child) = (collecting(), image(&[0]));
    replica.store_whole(&repository(0), &child);
    replica.serve(0, &index(&[&child.digest]), None);
    replica.accept(put(&repository(1), &child));
    replica.remove(&by_tag(0));
    assert_eq!(replica.manifests(), digests([&child]));
    assert_eq!(replica.blobs(), blobs([0]));
}

/// Stores an image under the tag that is named after `subject`.
fn attach_by_tag(replica: &mut Replica, sample: &Sample, subject: &Digest, suffix: &str) -> ImageReference {
    let tag: Tag = (subject.as_str().replace(':', "-") + suffix).parse().unwrap();
    let Command::PutManifest(command) = put(&repository(0), sample) else {
        unreachable!("a manifest");
    };
    let candidate_of = Some(Candidate {
        tag: tag.clone(),
        upstream_etag: None,
    });
    replica.accept(Command::PutManifest(PutManifest {
        candidate_of,
        ..command
    }));
    let tag = Some(tag);
    ImageReference { tag, ..by_tag(0) }
}

#[test]
fn artifacts_are_attached_as_long_as_their_image_is_stored() {
    let (mut replica, child) = (collecting(), image(&[0]));
    let parent = index(&[&child.digest]);
    replica.store_whole(&repository(0), &child);
    replica.serve(0, &parent, None);
    let components = image_with(&[1], None, Some(&child.digest));
    replica.accept(put(&repository(0), &components));
    let artifacts = [
        by_digest(&components.digest),
        attach_by_tag(&mut replica, &image(&[2]), &parent.digest, ".sig"),
        attach_by_tag(&mut replica, &image(&[3]), &components.digest, ".sig"),
        attach_by_tag(&mut replica, &index(&[&blob(9).digest]), &parent.digest, ""),
    ];
    let attached = |replica: &Replica| {
        artifacts
            .clone()
            .map(|image| view::is_attached(&replica.state, &image).unwrap())
    };
    assert_eq!(attached(&replica), [true; 4]);
    assert!(!view::is_attached(&replica.state, &by_tag(0)).unwrap());
    replica.remove(&by_tag(0));
    assert_eq!(attached(&replica), [false; 4]);
}

#[test]
fn tags_that_are_named_after_themselves_or_each_other_keep_nothing() {
    let (mut replica, [own, first, second]) = (collecting(), [0, 1, 2].map(|number| image(&[number])));
    let tags = [(&own, &own), (&first, &second), (&second, &first)]
        .map(|(sample, subject)| attach_by_tag(&mut replica, sample, &subject.digest, ""));
    for image in tags {
        assert!(!view::is_attached(&replica.state, &image).unwrap(), "{image}");
    }
}

#[test]
fn image_that_is_pulled_before_the_first_collection_is_the_oldest() {
    let mut replica = Replica::raised();
    replica.serve(0, &image(&[0]), None);
    replica.accept(Command::CollectGarbage(CollectGarbage::default()));
    replica.serve(1, &image(&[1]), None);
    let [first, second] = [0, 1].map(|number| view::usage(&replica.state, &by_tag(number)).unwrap().unwrap());
    assert!(first.used_at_s < second.used_at_s, "{first:?} {second:?}");
}

#[test]
fn reason_is_recorded_for_an_image_that_really_goes() {
    let mut replica = collecting();
    let found = |replica: &Replica, reason| UnusedImage {
        reference: by_tag(0),
        usage: view::usage(&replica.state, &by_tag(0)).unwrap().unwrap(),
        reason: Some(reason),
    };
    let recorded = |replica: &Replica| {
        view::last_removal(&replica.state, &by_tag(0))
            .unwrap()
            .map(|removal| removal.reason)
    };
    replica.serve(0, &image(&[0]), None);
    let outdated = found(&replica, RemovalReason::Removed);
    replica.note_use(by_tag(0));
    replica.collect(vec![outdated]);
    assert_eq!(recorded(&replica), None);
    for reason in [RemovalReason::Expired, RemovalReason::Evicted] {
        replica.serve(0, &image(&[0]), None);
        replica.collect(vec![found(&replica, reason)]);
        assert_eq!(recorded(&replica), Some(reason));
    }
}

#[test]
fn released_version_goes_but_not_the_served_one_or_a_pinned_one() {
    let (mut replica, versions) = (collecting(), [image(&[0]), image(&[1]), image(&[2])]);
    versions.iter().for_each(|version| replica.serve(0, version, None));
    replica.desire(&[by_digest(&versions[1].digest)], &[]);
    let release = |version: &Sample| meta::EarlierVersion {
        tag: by_tag(0),
        digest: version.digest.clone(),
    };
    replica.accept(Command::ReleaseVersions(meta::ReleaseVersions {
        versions: versions.iter().map(release).collect(),
    }));
    replica.accept(Command::CollectGarbage(CollectGarbage::default()));
    assert_eq!(replica.manifests(), digests(&versions[1..]));
}
