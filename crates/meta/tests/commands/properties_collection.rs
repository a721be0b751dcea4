//! Random commands between collections: what is needed stays, and what is not needed goes.

use std::collections::BTreeSet;

use meta::{
    ChangeDesired, CollectGarbage, Command, CommitBlob, DesiredImage, Family, NoteOnlyCopy, NoteUsage, OnlyCopyReason,
    Outcome, PromoteTag, Rejected, UnusedImage, invariant, view,
};
use oci::{Digest, ImageReference};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::properties::{about_content, about_tags, creating_cluster};
use crate::replica::{Replica, envelope, raising};
use crate::stories_collection::by_digest;
use crate::stories_tag_rules::{rule, set_rules};
use crate::universe::{self, manifests};

const COMMANDS_MAX: usize = 120;
/// Enough to remove everything that nothing keeps.
const COLLECTIONS: usize = 12;

/// A command, or what others do around it.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Command(Command),
    /// The leader removes the images that `chosen` has a bit for.
    Collect {
        chosen: u32,
    },
    Desire(ImageReference),
    DesireNoMore(ImageReference),
    Use(ImageReference),
    Pull(ImageReference),
    Release(ImageReference),
    /// The first tag is frozen at this manifest, or unfrozen.
    Freeze(Option<usize>),
    Gone(ImageReference),
    /// An earlier version of the image's tag is evicted, if the tag has this manifest as one.
    EvictVersion(ImageReference, usize),
}

fn an_image() -> impl Strategy<Value = ImageReference> {
    let named = prop_oneof![(0..2_usize).prop_map(Ok), (0..manifests().len()).prop_map(Err)];
    (0..2_usize, named).prop_map(|(repository, named)| ImageReference {
        repository: universe::repository(repository),
        tag: named.ok().map(universe::tag),
        digest: named.err().map(|number| manifests()[number].digest.clone()),
    })
}

pub(crate) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => about_content().prop_map(Step::Command),
        6 => about_tags().prop_map(Step::Command),
        3 => any::<u32>().prop_map(|chosen| Step::Collect { chosen }),
        1 => an_image().prop_map(Step::Desire),
        1 => an_image().prop_map(Step::DesireNoMore),
        1 => an_image().prop_map(Step::Use),
        1 => an_image().prop_map(Step::Pull),
        1 => an_image().prop_map(Step::Release),
        1 => proptest::option::of(0..manifests().len()).prop_map(Step::Freeze),
        1 => an_image().prop_map(Step::Gone),
        2 => (an_image(), 0..manifests().len()).prop_map(|(tag, number)| Step::EvictVersion(tag, number)),
    ];
    vec(step, 1..COMMANDS_MAX)
}

/// Returns all images with their usage, as the leader finds them.
fn images(replica: &Replica) -> Vec<UnusedImage> {
    let tags = view::list_images(&replica.state, None, usize::MAX).unwrap();
    let tags = tags.into_iter().map(|image| UnusedImage {
        reason: None,
        reference: ImageReference {
            repository: image.repository,
            tag: Some(image.tag),
            digest: None,
        },
        usage: image.record.usage.unwrap_or_default(),
    });
    let by_digest = view::list_digest_images(&replica.state, None, usize::MAX)
        .unwrap()
        .images;
    let by_digest = by_digest.into_iter().map(|(reference, usage)| UnusedImage {
        reference,
        usage,
        reason: None,
    });
    tags.chain(by_digest).collect()
}

pub(crate) fn command(replica: &Replica, step: Step) -> Command {
    let desired = |reference| DesiredImage {
        reference,
        retain: false,
    };
    match step {
        // Copies are looked at just before they are proposed.
        Step::Command(Command::CommitBlob(commit)) => Command::CommitBlob(CommitBlob {
            collection: view::last_collection(&replica.state).unwrap(),
            ..commit
        }),
        Step::Command(Command::PromoteTag(promote)) => Command::PromoteTag(PromoteTag {
            versions_kept: Some(1),
            ..promote
        }),
        Step::Command(command) => command,
        Step::Collect { chosen } => {
            let numbered = (0..).zip(images(replica));
            let images = numbered.filter(|(number, _)| chosen >> (number % 32) & 1 == 1);
            Command::CollectGarbage(CollectGarbage {
                elapsed_s: 60,
                images: images.map(|(_, image)| image).collect(),
                delayed_through_s: None,
            })
        }
        Step::Desire(image) => Command::ChangeDesired(ChangeDesired {
            put: vec![desired(image)],
            ..ChangeDesired::default()
        }),
        Step::DesireNoMore(image) => Command::ChangeDesired(ChangeDesired {
            drop: vec![image],
            ..ChangeDesired::default()
        }),
        Step::Use(image) => Command::NoteUsage(NoteUsage {
            used: vec![image],
            released: Vec::new(),
        }),
        Step::Pull(image) => meta::ExtendedCommand::NotePulls(vec![image]).into(),
        Step::Freeze(number) => {
            let frozen = number.map(|number| rule("latest", Some(&manifests()[number].digest), None));
            set_rules(frozen.into_iter().collect())
        }
        Step::Gone(image) => Command::NoteOnlyCopy(NoteOnlyCopy {
            image,
            reason: Some(OnlyCopyReason::Gone),
        }),
        Step::EvictVersion(tag, number) => {
            let digest = manifests()[number].digest.clone();
            let versions = vec![meta::EarlierVersion { tag, digest }];
            Command::ReleaseVersions(meta::ReleaseVersions { versions })
        }
        Step::Release(image) => Command::NoteUsage(NoteUsage {
            used: Vec::new(),
            released: vec![image],
        }),
    }
}

/// Returns the manifests that tags, desired or frozen images and indexes need, according to what is stored.
fn needed(replica: &Replica) -> BTreeSet<Digest> {
    let mut needed = BTreeSet::new();
    for image in view::list_images(&replica.state, None, usize::MAX).unwrap() {
        needed.extend(image.record.kept_digests().into_iter().cloned());
    }
    let rules = view::tag_rules(&replica.state, &universe::repository(0)).unwrap();
    let desired = view::list_desired(&replica.state, None, usize::MAX).unwrap();
    let frozen = rules.frozen().map(|(_, digest)| by_digest(&digest));
    for reference in desired.into_iter().map(|(reference, _)| reference).chain(frozen) {
        let stored = |digest: &Digest| {
            let id = view::repository_id(&replica.state, &reference.repository).unwrap();
            let is_linked = |id| view::is_linked(&replica.state, id, digest).unwrap();
            view::manifest(&replica.state, digest).unwrap().is_some() && id.is_some_and(is_linked)
        };
        needed.extend(reference.digest.clone().filter(stored));
    }
    loop {
        let children = manifests()
            .iter()
            .filter(|sample| needed.contains(&sample.digest))
            .flat_map(|sample| &sample.children)
            .filter(|child| view::manifest(&replica.state, child).unwrap().is_some());
        let children: Vec<Digest> = children.filter(|child| !needed.contains(child)).cloned().collect();
        if children.is_empty() {
            return needed;
        }
        needed.extend(children);
    }
}

fn stored(replica: &Replica) -> BTreeSet<Digest> {
    let records = replica.state.records();
    let manifests = records.filter(|(family, _, _)| *family == Family::Manifests);
    manifests
        .map(|(_, key, _)| std::str::from_utf8(key).unwrap().parse().unwrap())
        .collect()
}

/// A cluster that has indexed its records.
fn collecting() -> Replica {
    let mut replica = Replica::default();
    let commands = [creating_cluster(), raising()].concat();
    let collections = (0..5).map(|_| Command::CollectGarbage(CollectGarbage::default()));
    for (sequence, command) in (1..).zip(commands.into_iter().chain(collections)) {
        let outcome = replica.apply(&envelope(sequence, sequence, command));
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    assert!(view::collection(&replica.state).unwrap().is_indexed());
    replica
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn what_is_needed_stays_and_everything_else_goes(steps in steps()) {
        let mut replica = collecting();
        for (sequence, step) in (1000..).zip(steps) {
            let before = needed(&replica);
            let is_collection = matches!(step, Step::Collect { .. });
            let command = command(&replica, step);
            let outcome = replica.apply(&envelope(sequence, sequence, command.clone()));
            let is_late = matches!(outcome, Outcome::Rejected(Rejected::CollectedSince { .. }));
            prop_assert!(!is_late);
            if let Err(violation) = invariant::check_all(&replica.state) {
                return Err(TestCaseError::fail(format!("{violation} after {command:?}")));
            }
            let after = needed(&replica);
            prop_assert!(after.is_subset(&stored(&replica)), "{:?}", command);
            if !is_collection {
                prop_assert!(before.is_subset(&stored(&replica)), "only collections remove: {:?}", command);
            }
        }
        // Nobody desires or uses anything any more.
        let desired = view::list_desired(&replica.state, None, usize::MAX).unwrap();
        let drop = desired.into_iter().map(|(reference, _)| reference).collect();
        let end = Command::ChangeDesired(ChangeDesired { drop, ..ChangeDesired::default() });
        replica.apply(&envelope(4999, 4999, set_rules(Vec::new())));
        replica.apply(&envelope(5000, 5000, end));
        for sequence in (5001..).take(COLLECTIONS) {
            let collection = command(&replica, Step::Collect { chosen: u32::MAX });
            replica.apply(&envelope(sequence, sequence, collection));
            invariant::check_all(&replica.state).unwrap();
        }
        for (family, key, _) in replica.state.records() {
            let is_content = matches!(
                family,
                Family::Tags | Family::Manifests | Family::ManifestBytes | Family::Blobs | Family::BlobReferences
                    | Family::ManifestParents | Family::ManifestUses | Family::Unneeded | Family::Links
                    | Family::Referrers | Family::OnlyCopies
            );
            prop_assert!(!is_content, "{family} {}", String::from_utf8_lossy(key));
        }
    }
}
