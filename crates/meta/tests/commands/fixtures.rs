//! The bytes of format version 1, pinned: what a running cluster has in its logs, states and snapshots.
//!
//! A line that differs means that older and newer versions no longer understand each other. Add a line for a new
//! command, field or record; never edit an existing one. The files list name and hex.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use meta::{
    AbandonGens, BeginUpload, BlobHome, BootNode, Candidate, ChangeBootstrapSet, ChangeDesired, ClusterSize,
    CollectGarbage, Command, CommitBlob, CredentialId, DesiredImage, EndUpload, Envelope, Family, FeatureLevel,
    ForgetObjects, KnowHosts, Link, LogPosition, Lookup, LookupAnswer, ManifestContent, MarkGrants, MarkLost,
    MergeStep, NodeAccess, NodeId, NoteDesired, NoteUsage, ObjectName, Outcome, Platform, PromoteTag, PutGrant,
    PutLookup, PutManifest, RegisterNode, Rejected, ReleaseObjects, RemoveNodes, RepositoryItem, ResealCredential,
    RevokeGrants, SetCandidate, SetFeatureLevel, SetNodeAccess, SetObjectStore, SetSize, SetVisibility, StoreClaim,
    TagCheck, TagChecked, UnusedImage, Usage,
};

use oci::ImageReference;

use crate::replica::{
    Replica, addresses, commit, complete, envelope, generation, init, layout, promote, put, raising_to, register,
};
use crate::stories_recalls::{lift, recall};
use crate::stories_tag_rules::{rule, seen, set_rules};
use crate::universe::{blob, image, image_with, index, large_image, repository, tag};

const ENVELOPES: &str = include_str!("fixtures/envelopes-v1.txt");
const OUTCOMES: &str = include_str!("fixtures/outcomes-v1.txt");
const RECORDS: &str = include_str!("fixtures/records-v1.txt");
const RECORDS_OF_LEVEL_2: &str = include_str!("fixtures/records-level-2.txt");
/// The layout only, as nothing else has changed since the second level.
const RECORDS_OF_LEVEL_5: &str = include_str!("fixtures/records-level-5.txt");
/// Tags, and the families that are new.
const RECORDS_OF_LEVEL_6: &str = include_str!("fixtures/records-level-6.txt");
/// The cluster, blobs, loose objects, and the bootstrap set.
const RECORDS_OF_LEVEL_7: &str = include_str!("fixtures/records-level-7.txt");
/// The cluster, links, and public digests.
const RECORDS_OF_LEVEL_8: &str = include_str!("fixtures/records-level-8.txt");
/// Lookups.
const RECORDS_OF_MERGE: &str = include_str!("fixtures/records-merge.txt");
const RECORDS_OF_LEVEL_9: &str = include_str!("fixtures/records-level-9.txt");

/// A script that proposes every command at least once.
fn script() -> Vec<Command> {
    let (repository, tag) = (repository(0), tag(0));
    let (amd64, arm64) = (image_with(&[0, 1], Some(2), None), large_image(3, &[1]));
    let both = index(&[&amd64.digest, &arm64.digest]);
    let about = image_with(&[0], None, Some(&both.digest));
    let put_both = PutManifest {
        repository: repository.clone(),
        digest: both.digest.clone(),
        media_type: both.media_type.clone(),
        content: both.content.clone(),
        candidate_of: Some(Candidate {
            tag: tag.clone(),
            upstream_etag: Some("\"1\"".to_owned()),
        }),
    };
    let check = |check| {
        Command::TagChecked(TagChecked {
            repository: repository.clone(),
            tag: tag.clone(),
            at_ms: 999_999,
            check,
        })
    };
    let confirmed = TagCheck::Confirmed {
        digest: both.digest.clone(),
        upstream_etag: None,
    };
    let children = std::slice::from_ref(&amd64.digest);
    vec![
        init(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
        register(1),
        Command::SetFeatureLevel(SetFeatureLevel {
            level: FeatureLevel::FIRST,
        }),
        Command::BootNode(BootNode {
            node: NodeId::new(1),
            boot_count: 2,
            last_log: Some(LogPosition { term: 3, index: 400 }),
            feature_level: FeatureLevel::FIRST,
            addresses: Some(addresses(9)),
        }),
        layout(0, &[1]),
        put(&repository, &amd64),
        put(&repository, &arm64),
        put(&repository, &about),
        Command::PutManifest(put_both),
        commit(&repository, &blob(0), generation(1, 2, 0)),
        commit(&repository, &blob(1), generation(1, 2, 1)),
        Command::AbandonGens(AbandonGens {
            node: NodeId::new(1),
            boots_below: 2,
        }),
        complete(&both.digest, children),
        promote(&repository, &tag, &both.digest, children),
        check(TagCheck::Failed),
        check(confirmed),
        Command::SetCandidate(SetCandidate {
            repository: repository.clone(),
            tag: tag.clone(),
            digest: amd64.digest.clone(),
            upstream_etag: None,
            expected_serving: Some(both.digest.clone()),
        }),
        promote(&repository, &tag, &amd64.digest, &[]),
        Command::Link(Link {
            repository: crate::universe::repository(1),
            digest: about.digest.clone(),
        }),
        check(TagCheck::Failed),
        Command::MarkLost(MarkLost {
            digest: blob(1).digest,
            generation: generation(1, 2, 1),
        }),
    ]
}

/// One of each outcome.
fn outcomes() -> Vec<Outcome> {
    let digest = image(&[0]).digest;
    let some = Some(digest.clone());
    let cluster = FeatureLevel::FIRST;
    let last_log = Some(LogPosition { term: 1, index: 2 });
    let rejected = [
        Rejected::NotInitialized,
        Rejected::AlreadyInitialized {
            cluster_id: meta::ClusterId::new(1),
            epoch: 2,
        },
        Rejected::FeatureLevelTooLow {
            required: FeatureLevel::new(2),
            cluster,
        },
        Rejected::NodeTooOld {
            node: Some(NodeId::new(1)),
            level: cluster,
        },
        Rejected::FeatureLevelLowered { current: cluster },
        Rejected::UnknownNode { node: NodeId::new(1) },
        Rejected::NodeWentBackwards {
            node: NodeId::new(1),
            boot_count: 2,
            last_log,
        },
        Rejected::LayoutChanged { version: 3 },
        Rejected::LayoutInvalid,
        Rejected::FieldTooLong {
            field: "zone".to_owned(),
        },
        Rejected::DigestUnverifiable,
        Rejected::DigestMismatch,
        Rejected::ManifestTooLarge,
        Rejected::ManifestUnreadable,
        Rejected::MediaTypeConflict,
        Rejected::UnknownManifest { digest: digest.clone() },
        Rejected::MissingBlobs {
            digests: vec![digest.clone()],
            total: 70,
        },
        Rejected::NotAChild,
        Rejected::ChildIncomplete { digest },
        Rejected::NestedTooDeep,
        Rejected::SizeMismatch { known: 5 },
        Rejected::GenRefused,
        Rejected::GenChanged {
            current: Some(generation(1, 2, 3)),
        },
        Rejected::UnknownTag,
        Rejected::ServingChanged { serving: some.clone() },
        Rejected::CandidateChanged { candidate: some },
        Rejected::NotComplete,
        Rejected::UnknownDigest,
        Rejected::NotLinked,
    ];
    let accepted = [
        Outcome::Initialized,
        Outcome::FeatureLevelSet,
        Outcome::NodeRegistered { id: NodeId::new(1) },
        Outcome::NodeBooted,
        Outcome::LayoutSet { version: 1 },
        Outcome::ManifestStored {
            repository: meta::RepositoryId::new(1),
        },
        Outcome::BlobCommitted,
        Outcome::AlreadyPresent {
            generation: generation(1, 2, 3),
        },
        Outcome::GensAbandoned,
        Outcome::ManifestCompleted,
        Outcome::BlobLost,
        Outcome::LossPending,
        Outcome::CandidateSet,
        Outcome::TagPromoted { serving_index: 300 },
        Outcome::TagChecked,
        Outcome::Linked,
    ];
    let rejected_since_level_2 = [
        Rejected::TooMany {
            what: "images".to_owned(),
        },
        Rejected::ReferenceNotCanonical,
        Rejected::UnknownCredential,
        Rejected::KeyChanged,
    ];
    let accepted_since_level_2 = [
        Outcome::DesiredChanged { pending: true },
        Outcome::DesiredNoted,
        Outcome::VisibilitySet,
        Outcome::Granted,
        Outcome::Revoked,
        Outcome::GrantsMarked,
        Outcome::Resealed,
        Outcome::NodeAccessSet,
        Outcome::HostsKnown,
    ];
    let first = rejected.map(Outcome::Rejected).into_iter().chain(accepted);
    let second = rejected_since_level_2.map(Outcome::Rejected).into_iter();
    let since_level_6 = [
        Outcome::Rejected(Rejected::CollectedSince { collection: 7 }),
        Outcome::UsageNoted,
        Outcome::GarbageCollected { pending: true },
    ];
    let second = second.chain(accepted_since_level_2);
    first
        .chain(second)
        .chain(since_level_6)
        .chain([Outcome::ObjectsChanged, Outcome::LookupRecorded, Outcome::Merged])
        .collect()
}

/// A script that continues after [`script`] and proposes every command of the second level at least once.
fn script_of_level_2() -> Vec<Command> {
    let tagged: ImageReference = "quay.io:443/a/b:1".parse().unwrap();
    let digested = format!("docker.io/library/nginx@{}", image(&[0]).digest);
    let (repository_1, credential) = (repository(1), CredentialId::new(0xabc));
    let namespace = "team-a".to_owned();
    let image = |reference: ImageReference, retain| DesiredImage { reference, retain };
    let grant = |namespace: &str| {
        Command::PutGrant(PutGrant {
            namespace: namespace.to_owned(),
            repository: repository_1.clone(),
            credential,
            sealed: vec![1, 2, 3],
            key_id: "k1".to_owned(),
            origin: "team-a/pull".to_owned(),
            further: Vec::new(),
        })
    };
    let level = FeatureLevel::ACCESS;
    let boot = BootNode {
        node: NodeId::new(1),
        boot_count: 3,
        last_log: Some(LogPosition { term: 3, index: 500 }),
        feature_level: level,
        addresses: None,
    };
    let change = ChangeDesired {
        put: vec![image(tagged.clone(), true), image(digested.parse().unwrap(), false)],
        drop: vec!["docker.io/library/gone:1".parse().unwrap()],
        begin: true,
        end: true,
        platforms: vec![Platform {
            os: "linux".to_owned(),
            architecture: "arm64".to_owned(),
            variant: Some("v8".to_owned()),
        }],
        keep_dropped: false,
    };
    vec![
        Command::BootNode(boot),
        Command::SetFeatureLevel(SetFeatureLevel { level }),
        Command::ChangeDesired(change),
        Command::NoteDesired(NoteDesired {
            reference: tagged,
            complete: true,
            error: Some("away".to_owned()),
        }),
        Command::SetVisibility(SetVisibility {
            repository: repository(0),
            public: true,
        }),
        grant("team-a"),
        grant("team-b"),
        Command::MarkGrants(MarkGrants {
            repository: repository_1.clone(),
            namespaces: vec![namespace.clone()],
            credential,
            refused: true,
        }),
        Command::ResealCredential(ResealCredential {
            credential,
            expected_key_id: "k1".to_owned(),
            sealed: vec![4, 5],
            key_id: "k2".to_owned(),
        }),
        Command::RevokeGrants(RevokeGrants {
            namespace: "team-b".to_owned(),
            repositories: vec![RepositoryItem(repository_1.clone())],
        }),
        Command::SetNodeAccess(SetNodeAccess {
            nodes: vec![NodeAccess {
                node: "worker-1".to_owned(),
                repositories: vec![RepositoryItem(repository_1.clone())],
            }],
        }),
        Command::KnowHosts(KnowHosts {
            hosts: vec!["reg.example:5000".parse().unwrap()],
        }),
    ]
}

/// A script that continues after [`script_of_level_2`] and removes a node.
fn script_of_level_5() -> Vec<Command> {
    let level = FeatureLevel::REMOVAL;
    let boot = BootNode {
        node: NodeId::new(1),
        boot_count: 4,
        last_log: Some(LogPosition { term: 3, index: 600 }),
        feature_level: level,
        addresses: None,
    };
    let Command::RegisterNode(second) = register(2) else {
        unreachable!("a registration");
    };
    let size = ClusterSize {
        nodes: 1,
        created_at: 1_797_000_000,
        generation: 4,
    };
    vec![
        Command::BootNode(boot),
        Command::SetFeatureLevel(SetFeatureLevel { level }),
        Command::RegisterNode(RegisterNode {
            feature_level: level,
            ..second
        }),
        layout(1, &[1, 2]),
        Command::SetSize(SetSize { size }),
        Command::RemoveNodes(RemoveNodes {
            nodes: [(NodeId::new(2), 1)].into(),
        }),
    ]
}

/// A script that continues after [`script_of_level_5`] and collects garbage.
fn script_of_level_6() -> Vec<Command> {
    let level = FeatureLevel::COLLECTION;
    let boot = BootNode {
        node: NodeId::new(1),
        boot_count: 5,
        last_log: Some(LogPosition { term: 3, index: 700 }),
        feature_level: level,
        addresses: None,
    };
    let (Command::RegisterNode(second), Command::CommitBlob(commit)) =
        (register(2), commit(&repository(0), &blob(4), generation(1, 5, 0)))
    else {
        unreachable!("a registration and a commit");
    };
    let both = index(&[&image_with(&[0, 1], Some(2), None).digest, &large_image(3, &[1]).digest]);
    let about = image_with(&[0], None, Some(&both.digest));
    let Command::PutManifest(put_about) = put(&repository(0), &about) else {
        unreachable!("a manifest");
    };
    let reference = |text: &str| text.parse::<ImageReference>().unwrap();
    let unused = UnusedImage {
        reason: None,
        reference: reference("docker.io/library/unknown:1"),
        usage: Usage {
            used_at_s: 1,
            released_at_s: Some(2),
            by_digest: false,
        },
    };
    vec![
        Command::BootNode(boot),
        Command::RegisterNode(RegisterNode {
            feature_level: level,
            ..second
        }),
        Command::SetFeatureLevel(SetFeatureLevel { level }),
        put(&repository(0), &image(&[4, 5])),
        Command::CommitBlob(CommitBlob {
            collection: Some(0),
            ..commit
        }),
        Command::PutManifest(PutManifest {
            candidate_of: Some(Candidate {
                tag: tag(1),
                upstream_etag: None,
            }),
            ..put_about
        }),
        complete(&about.digest, &[]),
        Command::PromoteTag(PromoteTag {
            repository: repository(0),
            tag: tag(1),
            candidate: about.digest,
            children: Vec::new(),
            versions_kept: Some(1),
        }),
        Command::CollectGarbage(CollectGarbage {
            elapsed_s: 60,
            images: vec![unused],
            delayed_through_s: None,
        }),
        Command::NoteUsage(NoteUsage {
            used: vec![reference("docker.io/library/unknown:1")],
            released: vec![ImageReference {
                repository: repository(0),
                tag: Some(tag(1)),
                digest: None,
            }],
        }),
        commit_of_unnamed_blob(),
    ]
}

/// A script that continues after [`script_of_level_6`] and uploads blobs.
fn script_of_level_7() -> Vec<Command> {
    let level = FeatureLevel::OBJECT_STORE;
    let object = |counter| ObjectName {
        digest: blob(4).digest,
        generation: generation(1, 5, counter),
    };
    let begin = |counter| {
        Command::BeginUpload(BeginUpload {
            object: object(counter),
            upload_id: Some("parts".to_owned()),
        })
    };
    let mut script = raising_to(level);
    script.extend([
        Command::SetObjectStore(SetObjectStore {
            home: Some(BlobHome::Both),
            claim: Some(StoreClaim::Held),
        }),
        begin(7),
        begin(8),
        Command::EndUpload(EndUpload {
            object: object(7),
            is_complete: true,
            replaces: None,
            sums: Some(vec![0xdead_beef]),
        }),
        Command::ReleaseObjects(ReleaseObjects {
            objects: vec![object(7)],
        }),
        Command::ForgetObjects(ForgetObjects {
            objects: vec![object(8)],
        }),
        Command::ChangeBootstrapSet(ChangeBootstrapSet {
            add: vec![blob(4).digest],
            remove: vec![blob(0).digest],
        }),
    ]);
    script
}

/// A script that continues after [`script_of_level_7`], with a claim and a proof.
fn script_of_level_8() -> Vec<Command> {
    let mut script = raising_to(FeatureLevel::PROOFS);
    let (repository, digest) = (repository(0), blob(4).digest);
    script.extend([
        Command::SetVisibility(SetVisibility {
            repository: repository.clone(),
            public: true,
        }),
        put(&repository, &image(&[4, 9])),
        Command::ProveLink(Link { repository, digest }),
    ]);
    script
}

/// A script that continues after [`script_of_level_8`], with each kind of lookup and answer.
fn script_of_level_9() -> Vec<Command> {
    let put = |lookup, answer| {
        Command::PutLookup(PutLookup {
            repository: repository(0),
            manifest: image(&[4, 9]).digest,
            lookup,
            answer,
        })
    };
    let (index, filtered) = (b"{}".to_vec(), true);
    let mut script = raising_to(FeatureLevel::LOOKUPS);
    script.extend([
        put(Lookup::Tag(tag(0)), Some(LookupAnswer::NotFound)),
        put(
            Lookup::Referrers("a/b".into()),
            Some(LookupAnswer::Referrers { index, filtered }),
        ),
        put(Lookup::Referrers(String::new()), None),
    ]);
    script
}

#[test]
fn recalls_and_pulls_keep_their_bytes() {
    let pulled = "docker.io/library/nginx:1.27".parse().unwrap();
    let [recalled, lifted, child] = [b"1", b"2", b"3"].map(|text| oci::Digest::sha256(text));
    let mut named = meta::Recall::new(recalled, "GHSA-1".to_owned());
    (named.repository, named.children) = (Some(repository(0).to_string()), vec![child]);
    let envelopes = [
        envelope(100, 1000, meta::ExtendedCommand::PutRecalls(vec![named]).into()),
        envelope(101, 1000, recall(&lifted)),
        envelope(102, 1000, lift(&lifted)),
        envelope(103, 1000, meta::ExtendedCommand::NotePulls(vec![pulled]).into()),
    ];
    let mut replica = Replica::raised();
    apply_all(&mut replica, &envelopes);
    let mut lines = record_lines(&replica, |family| family == Family::Wanted);
    lines.extend(envelopes.iter().map(|one| line(&[one.command.name()], &one.encode())));
    assert_same(&lines, include_str!("fixtures/records-level-14.txt"));
}

/// A script that continues after [`script_of_level_9`], with each step of a merge.
fn script_of_merge() -> Vec<Command> {
    let sample = image(&[7]);
    let link = |digest: &oci::Digest| meta::MergedLink {
        repository: repository(0),
        digest: digest.clone(),
        may_serve: true,
    };
    let object = meta::MergedObject {
        digest: blob(7).digest,
        generation: generation(1, 1, 7),
        size: blob(7).size,
        sums: Some(vec![7]),
        replaces: None,
    };
    let by_digest: oci::ImageReference = format!("{}@{}", repository(0), sample.digest).parse().unwrap();
    let (digest, children) = (sample.digest.clone(), Vec::new());
    let record = meta::TagRecord {
        serving: Some(digest.clone()),
        ..meta::TagRecord::default()
    };
    let of_earlier_scripts = [script_of_level_2(), script_of_level_9()].concat().into_iter();
    let mut steps = vec![
        MergeStep::RequireProofs,
        MergeStep::Visibility(repository(1), meta::Visibility::Public { since_ms: 1 }),
        MergeStep::Host("merged.test:5000".parse().unwrap()),
        MergeStep::Manifest(link(&digest), sample.media_type.clone(), sample.content.clone()),
        MergeStep::Blob(link(&object.digest), object.size),
        MergeStep::Object(object),
        MergeStep::Completed(meta::CompleteManifest { digest, children }),
        MergeStep::Tag(repository(0), tag(1), record),
        MergeStep::DigestImage(by_digest.clone(), true),
        MergeStep::Pin(by_digest),
    ];
    steps.extend(of_earlier_scripts.filter_map(|command| match command {
        Command::PutGrant(grant) => Some(MergeStep::Grant(grant)),
        Command::PutLookup(lookup) => Some(MergeStep::Lookup(lookup)),
        _ => None,
    }));
    let mut script = raising_to(FeatureLevel::KEEPING);
    script.push(Command::Merge(meta::Merge { steps }));
    script.push(Command::NoteSaves(meta::NoteSaves { ids: vec![1, 2] }));
    script
}

fn commit_of_unnamed_blob() -> Command {
    let Command::CommitBlob(commit) = commit(&repository(0), &blob(6), generation(1, 5, 1)) else {
        unreachable!("a commit");
    };
    Command::CommitBlob(CommitBlob {
        collection: Some(0),
        ..commit
    })
}

fn envelopes() -> Vec<Envelope> {
    let commands = [
        script(),
        script_of_level_2(),
        script_of_level_5(),
        script_of_level_6(),
        script_of_level_7(),
        script_of_level_8(),
        script_of_level_9(),
        script_of_merge(),
    ];
    let numbered = (1..).zip(commands.into_iter().flatten());
    numbered
        .map(|(sequence, command)| envelope(sequence, 1000 * sequence, command))
        .collect()
}

#[test]
fn envelopes_keep_their_bytes() {
    let envelopes = envelopes();
    let names: BTreeSet<_> = envelopes.iter().map(|envelope| envelope.command.name()).collect();
    assert_eq!(names.len(), 37, "a command without a fixture: {names:?}");
    assert!(envelopes.iter().any(|envelope| matches!(
        &envelope.command,
        Command::PutManifest(PutManifest {
            content: ManifestContent::Blob { .. },
            ..
        })
    )));
    let lines = envelopes
        .iter()
        .map(|envelope| line(&[envelope.command.name()], &envelope.encode()));
    assert_same(&lines.collect::<String>(), ENVELOPES);
    for (envelope, line) in envelopes.iter().zip(ENVELOPES.lines()) {
        assert_eq!(Envelope::decode(&unhex(line)).unwrap(), *envelope);
    }
}

#[test]
fn outcomes_keep_their_bytes() {
    let outcomes = outcomes();
    let lines = outcomes
        .iter()
        .map(|outcome| line(&[&name_of(outcome)], &outcome.encode()));
    assert_same(&lines.collect::<String>(), OUTCOMES);
    for (outcome, line) in outcomes.iter().zip(OUTCOMES.lines()) {
        assert_eq!(Outcome::decode(&unhex(line)).unwrap(), *outcome);
    }
}

#[test]
fn records_keep_their_keys_and_bytes() {
    let mut replica = Replica::default();
    let envelopes = envelopes();
    let (first, later) = envelopes.split_at(script().len());
    let (second, later) = later.split_at(script_of_level_2().len());
    let (fifth, later) = later.split_at(script_of_level_5().len());
    let (sixth, later) = later.split_at(script_of_level_6().len());
    let (seventh, later) = later.split_at(script_of_level_7().len());
    let (eighth, later) = later.split_at(script_of_level_8().len());
    let (ninth, tenth) = later.split_at(script_of_level_9().len());
    apply_all(&mut replica, first);
    let lines = record_lines(&replica, |_| true);
    assert_same(&lines, RECORDS);
    assert_eq!(replica.hash.to_string(), STATE_HASH);
    apply_all(&mut replica, second);
    let lines = record_lines(&replica, |family| family > meta::Family::RequestRing);
    assert_same(&lines, RECORDS_OF_LEVEL_2);
    apply_all(&mut replica, fifth);
    let lines = record_lines(&replica, |family| family == Family::Layout);
    assert_same(&lines, RECORDS_OF_LEVEL_5);
    apply_all(&mut replica, sixth);
    let lines = record_lines(&replica, |family| family == Family::Tags || family > Family::KnownHosts);
    assert_same(&lines, RECORDS_OF_LEVEL_6);
    apply_all(&mut replica, seventh);
    let changed = [
        Family::Cluster,
        Family::Blobs,
        Family::LooseObjects,
        Family::BootstrapBlobs,
    ];
    assert_same(
        &record_lines(&replica, |family| changed.contains(&family)),
        RECORDS_OF_LEVEL_7,
    );
    apply_all(&mut replica, eighth);
    let changed = [Family::Cluster, Family::Links, Family::PublicDigests];
    let lines = record_lines(&replica, |family| changed.contains(&family));
    assert_same(&lines, RECORDS_OF_LEVEL_8);
    apply_all(&mut replica, ninth);
    let lines = record_lines(&replica, |family| family == Family::Lookups);
    assert_same(&lines, RECORDS_OF_LEVEL_9);
    apply_all(&mut replica, tenth);
    let lines = record_lines(&replica, |family| [Family::Cluster, Family::Desired].contains(&family));
    assert_same(&lines, RECORDS_OF_MERGE);
    let families = replica.state.records().map(|(family, _, _)| family);
    let of_next_tests = [Family::Removals, Family::TagRules, Family::OnlyCopies];
    let families: BTreeSet<_> = families.chain(of_next_tests).collect();
    assert_eq!(families.len(), meta::Family::ALL.len(), "a family without a fixture");
}

#[test]
fn reasons_to_keep_and_to_remove_keep_their_bytes() {
    let (mut replica, mut earlier) = (Replica::default(), envelopes());
    earlier.truncate(earlier.len() - script_of_merge().len());
    let numbered = (earlier.len() as u64 + 1..).zip(script_of_level_10());
    let later: Vec<_> = numbered
        .map(|(sequence, command)| envelope(sequence, 1000 * sequence, command))
        .collect();
    apply_all(&mut replica, &earlier);
    apply_all(&mut replica, &later);
    let changed = [Family::ManifestUses, Family::Collection, Family::Removals];
    let lines = record_lines(&replica, |family| changed.contains(&family));
    let collection = line(&["collect_garbage"], &later.last().unwrap().encode());
    assert_same(&(lines + &collection), include_str!("fixtures/records-level-10.txt"));
}

#[test]
fn tag_rules_and_only_copies_keep_their_bytes() {
    let (mut replica, sample) = (Replica::raised(), image(&[0]));
    let mut frozen = rule("1.27", Some(&sample.digest), Some(7));
    frozen.settings.freshness = Some("never".to_owned());
    let Command::SetTagRules(rules) = set_rules(vec![frozen, rule("*", None, Some(60))]) else {
        unreachable!("rules");
    };
    let commands = [
        Command::SetTagRules(rules.clone()),
        Command::Merge(meta::Merge {
            steps: vec![MergeStep::TagRules(rules)],
        }),
        seen(&sample),
        Command::NoteOnlyCopy(meta::NoteOnlyCopy {
            image: format!("{}:latest", repository(0)).parse().unwrap(),
            reason: Some(meta::OnlyCopyReason::Refused),
        }),
    ];
    let envelopes: Vec<_> = (100..)
        .zip(commands)
        .map(|(at, command)| envelope(at, 1000 * at, command))
        .collect();
    apply_all(&mut replica, &envelopes);
    let changed = [Family::Tags, Family::TagRules, Family::OnlyCopies];
    let mut lines = record_lines(&replica, |family| changed.contains(&family));
    lines.extend([0, 1, 3].map(|at| line(&[envelopes[at].command.name()], &envelopes[at].encode())));
    let rejected = [Rejected::HeldBack, Rejected::PatternFrozen].map(Outcome::Rejected);
    let outcomes = rejected.iter().chain([&Outcome::TagRulesSet]);
    lines.extend(outcomes.map(|outcome| line(&[&name_of(outcome)], &outcome.encode())));
    assert_same(&lines, include_str!("fixtures/records-level-11.txt"));
}

#[test]
fn zones_keep_their_bytes() {
    let zones = [(0, "a".to_owned()), (2, "b".to_owned())].into();
    let envelopes = [envelope(100, 1000, Command::SetZones(meta::SetZones { zones }))];
    let mut replica = Replica::raised();
    apply_all(&mut replica, &envelopes);
    let lines =
        record_lines(&replica, |family| family == Family::Layout) + &line(&["set_zones"], &envelopes[0].encode());
    assert_same(&lines, include_str!("fixtures/records-level-12.txt"));
}

#[test]
fn released_versions_and_further_logins_keep_their_bytes() {
    let version = meta::EarlierVersion {
        tag: format!("{}:latest", repository(0)).parse().unwrap(),
        digest: oci::Digest::sha256(b"earlier"),
    };
    let login = meta::FurtherLogin {
        credential: CredentialId::new(2),
        sealed: vec![4, 5],
        key_id: "k1".to_owned(),
        origin: "team-a/other".to_owned(),
    };
    let grant = PutGrant {
        namespace: "team-a".to_owned(),
        repository: repository(0),
        credential: CredentialId::new(1),
        sealed: vec![1, 2, 3],
        key_id: "k1".to_owned(),
        origin: "team-a/pull".to_owned(),
        further: vec![login],
    };
    let versions = vec![version];
    let envelopes = [
        envelope(100, 1000, Command::ReleaseVersions(meta::ReleaseVersions { versions })),
        envelope(101, 1000, Command::PutGrant(grant)),
    ];
    let mut replica = Replica::raised();
    apply_all(&mut replica, &envelopes);
    let mut lines = record_lines(&replica, |family| family == Family::Grants);
    lines.extend(envelopes.iter().map(|one| line(&[one.command.name()], &one.encode())));
    assert_same(&lines, include_str!("fixtures/records-level-13.txt"));
}

/// A script that continues after [`script_of_level_9`], keeps an image by its digest, and removes a tag.
fn script_of_level_10() -> Vec<Command> {
    let reference = |name: &str| format!("{}{name}", repository(0)).parse::<ImageReference>().unwrap();
    let unused = UnusedImage {
        reference: reference(":latest"),
        usage: Usage {
            used_at_s: 61,
            released_at_s: Some(61),
            by_digest: false,
        },
        reason: Some(meta::RemovalReason::Removed),
    };
    let mut script = raising_to(FeatureLevel::KEEPING);
    script.extend(std::iter::repeat_n(
        Command::CollectGarbage(CollectGarbage::default()),
        5,
    ));
    script.extend([
        Command::NoteUsage(NoteUsage {
            used: vec![reference(&format!("@{}", image(&[4, 9]).digest)), reference(":latest")],
            released: vec![reference(":latest")],
        }),
        Command::CollectGarbage(CollectGarbage {
            elapsed_s: 1,
            images: vec![unused],
            delayed_through_s: Some(7),
        }),
    ]);
    script
}

fn record_lines(replica: &Replica, shown: impl Fn(meta::Family) -> bool) -> String {
    let records = replica.state.records().filter(|(family, _, _)| shown(*family));
    let lines = records.map(|(family, key, value)| line(&[family.name(), &hex(key)], value));
    lines.collect()
}

fn apply_all(replica: &mut Replica, envelopes: &[Envelope]) {
    for envelope in envelopes {
        let outcome = replica.apply(envelope);
        assert!(
            !matches!(outcome, Outcome::Rejected(_)),
            "{:?}: {outcome:?}",
            envelope.command
        );
    }
    meta::invariant::check_all(&replica.state).unwrap();
}

/// Hash of the state that `records-v1.txt` lists.
const STATE_HASH: &str = "b1fdaf9dcccf2e76ad468dd5f8a0d29a";

fn assert_same(actual: &str, expected: &str) {
    for (actual, expected) in actual.lines().zip(expected.lines()) {
        assert_eq!(actual, expected, "format version 1 has changed");
    }
    assert!(actual == expected, "lines are missing or new; all of them:\n{actual}");
}

fn name_of(outcome: &Outcome) -> String {
    let text = format!("{outcome:?}");
    let words: Vec<_> = text.split([' ', '(', ')', '{']).collect();
    let depth = if words[0] == "Rejected" { 2 } else { 1 };
    words[..depth].join(".")
}

fn line(names: &[&str], bytes: &[u8]) -> String {
    format!("{} {}\n", names.join(" "), hex(bytes))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(line: &str) -> Vec<u8> {
    let hex = line.rsplit(' ').next().unwrap();
    let digits = |position| u8::from_str_radix(&hex[position..position + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}
