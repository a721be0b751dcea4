//! Desired images, grants, private repositories of Kubernetes nodes, and the feature level that allows them.

use std::assert_matches;

use meta::{
    ChangeDesired, Command, CredentialId, DESIRED_AT_ONCE_MAX, DesiredImage, FeatureLevel, NodeAccess, NoteDesired,
    Outcome, PutGrant, Rejected, RepositoryItem, RevokeGrants, SetNodeAccess, SetVisibility, StateHash, Visibility,
    snapshot, view,
};
use oci::{ImageReference, Repository};

use crate::replica::{Replica, raising, raising_to};
use crate::universe::{image, repository};

fn images(count: usize, prefix: &str) -> Vec<DesiredImage> {
    let reference = |number| {
        format!("docker.io/team/{prefix}:{number}")
            .parse::<ImageReference>()
            .unwrap()
    };
    let images = (0..count).map(reference);
    images
        .map(|reference| DesiredImage {
            reference,
            retain: false,
        })
        .collect()
}

fn put(images: Vec<DesiredImage>, begin: bool, end: bool) -> Command {
    Command::ChangeDesired(ChangeDesired {
        put: images,
        begin,
        end,
        ..ChangeDesired::default()
    })
}

fn grant(namespace: &str, repository: &Repository, credential: u128) -> Command {
    Command::PutGrant(PutGrant {
        namespace: namespace.to_owned(),
        repository: repository.clone(),
        credential: CredentialId::new(credential),
        sealed: vec![7; 40],
        key_id: "k1".to_owned(),
        origin: format!("{namespace}/pull-secret"),
        further: Vec::new(),
    })
}

fn n_desired(replica: &Replica) -> usize {
    view::list_desired(&replica.state, None, usize::MAX).unwrap().len()
}

#[test]
fn commands_of_a_new_level_are_accepted_once_every_node_supports_it() {
    let mut replica = Replica::formed();
    let expected = Rejected::FeatureLevelTooLow {
        required: FeatureLevel::ACCESS,
        cluster: FeatureLevel::FIRST,
    };
    assert_eq!(replica.refuse(put(images(1, "app"), false, false)), expected);
    for command in raising() {
        replica.accept(command);
    }
    replica.accept(put(images(1, "app"), false, false));
    assert_eq!(n_desired(&replica), 1);
}

#[test]
fn a_full_list_in_parts_drops_images_that_no_part_named() {
    let mut replica = Replica::raised();
    replica.accept(put(images(3, "old"), false, false));
    replica.accept(put(images(2, "new"), true, false));
    replica.accept(put(images(1, "between"), false, false));
    assert_eq!(n_desired(&replica), 6);
    replica.accept(put(images(1, "last"), false, true));
    assert_eq!(n_desired(&replica), 4);
    replica.accept(put(Vec::new(), false, true));
    assert_eq!(n_desired(&replica), 4, "an end without a beginning drops nothing");
}

#[test]
fn the_end_of_a_long_list_takes_several_entries() {
    let mut replica = Replica::raised();
    for prefix in ["a", "b"] {
        replica.accept(put(images(DESIRED_AT_ONCE_MAX, prefix), false, false));
    }
    let over = replica.refuse(put(images(DESIRED_AT_ONCE_MAX + 1, "c"), false, false));
    assert_matches!(over, Rejected::TooMany { .. });
    replica.accept(put(images(1, "a"), true, false));
    let end = || put(Vec::new(), false, true);
    assert_eq!(replica.propose(end()), Outcome::DesiredChanged { pending: true });
    assert_eq!(replica.propose(end()), Outcome::DesiredChanged { pending: false });
    assert_eq!(n_desired(&replica), 1);
}

#[test]
fn an_image_keeps_the_time_when_it_became_complete() {
    let mut replica = Replica::raised();
    replica.accept(put(images(1, "app"), false, false));
    let reference = images(1, "app").remove(0).reference;
    let note = |complete, error: Option<&str>| {
        Command::NoteDesired(NoteDesired {
            reference: reference.clone(),
            complete,
            error: error.map(str::to_owned),
        })
    };
    replica.accept(note(true, None));
    let first = replica.now_ms();
    replica.accept(note(true, Some("the source is unavailable")));
    let record = view::desired(&replica.state, &reference).unwrap().unwrap();
    assert_eq!(record.completed_at_ms, Some(first));
    assert_eq!(record.error.as_deref(), Some("the source is unavailable"));
}

#[test]
fn a_credential_is_removed_with_its_last_grant() {
    let mut replica = Replica::raised();
    let repository = repository(0);
    let n_credentials = |replica: &Replica| view::list_credentials(&replica.state, None, 10).unwrap().len();
    replica.accept(grant("a", &repository, 1));
    replica.accept(grant("b", &repository, 1));
    replica.accept(grant("b", &repository, 1));
    assert_eq!(n_credentials(&replica), 1);
    replica.accept(grant("b", &repository, 2));
    assert_eq!(n_credentials(&replica), 2);
    let revoke = |namespace: &str| {
        Command::RevokeGrants(RevokeGrants {
            namespace: namespace.to_owned(),
            repositories: vec![RepositoryItem(repository.clone())],
        })
    };
    replica.accept(revoke("a"));
    assert_eq!(n_credentials(&replica), 1);
    replica.accept(revoke("b"));
    assert_eq!(n_credentials(&replica), 0);
}

#[test]
fn a_grant_makes_a_repository_private_and_repeated_reports_keep_the_time() {
    let mut replica = Replica::raised();
    let repository = repository(0);
    let see = |public| {
        Command::SetVisibility(SetVisibility {
            repository: repository.clone(),
            public,
        })
    };
    let seen = |replica: &Replica| view::visibility(&replica.state, &repository).unwrap().unwrap();
    replica.accept(see(true));
    let first = seen(&replica);
    replica.accept(see(true));
    assert_eq!(seen(&replica), first);
    replica.accept(grant("a", &repository, 1));
    assert_matches!(seen(&replica), Visibility::Private { .. });
}

#[test]
fn names_that_would_corrupt_keys_are_refused() {
    let mut replica = Replica::raised();
    for namespace in ["", "a\0b", &"n".repeat(254)] {
        let refused = replica.refuse(grant(namespace, &repository(0), 1));
        assert_matches!(refused, Rejected::FieldTooLong { .. }, "{namespace:?}");
    }
}

#[test]
fn a_node_without_private_repositories_is_removed() {
    let mut replica = Replica::raised();
    let set_repositories = |repositories| {
        Command::SetNodeAccess(SetNodeAccess {
            nodes: vec![NodeAccess {
                node: "worker-1".to_owned(),
                repositories,
            }],
        })
    };
    replica.accept(set_repositories(vec![RepositoryItem(repository(0))]));
    let placed = view::node_access(&replica.state, "worker-1").unwrap();
    assert!(placed.holds(&repository(0)) && !placed.holds(&repository(1)));
    replica.accept(set_repositories(Vec::new()));
    assert_eq!(view::list_node_access(&replica.state).unwrap(), []);
}

#[test]
fn a_desired_image_records_no_host_from_the_hosts_level_on() {
    let desired = |host: &str| {
        let reference = format!("{host}/app:1").parse().unwrap();
        put(
            vec![DesiredImage {
                reference,
                retain: true,
            }],
            false,
            false,
        )
    };
    let mut replica = Replica::formed();
    for command in raising_to(FeatureLevel::ACCESS) {
        replica.accept(command);
    }
    replica.accept(desired("before.example:5000"));
    for command in raising() {
        replica.accept(command);
    }
    replica.accept(desired("after.example:5000"));
    let known = view::known_hosts(&replica.state).unwrap();
    assert_eq!(known, ["before.example:5000".parse().unwrap()]);
}

#[test]
fn a_host_has_repositories_once_something_from_it_is_stored() {
    let mut replica = Replica::raised();
    let has = |replica: &Replica, host: &str| view::has_repositories(&replica.state, &host.parse().unwrap()).unwrap();
    assert!(!has(&replica, "docker.io"));
    replica.store_whole(&repository(0), &image(&[0, 1]));
    assert!(has(&replica, "docker.io") && !has(&replica, "docker.i"));
}

#[test]
fn a_snapshot_of_the_previous_level_can_be_read_and_continued() {
    let before = Replica::formed();
    let mut bytes = Vec::new();
    snapshot::write(&before.state, &mut bytes).unwrap();
    let mut restored = Replica::formed();
    restored.state = meta::MemoryState::new();
    restored.hash = snapshot::read(&mut bytes.as_slice(), |record| {
        restored.state.apply_mutations([record]);
        Ok(())
    })
    .unwrap();
    assert_eq!(restored.hash, before.hash);
    for command in raising() {
        restored.accept(command);
    }
    restored.accept(grant("a", &repository(0), 1));
    assert_eq!(restored.hash, StateHash::of(&restored.state).unwrap());
}

#[test]
fn a_sealed_credential_is_not_printed() {
    let printed = format!("{:?}", grant("a", &repository(0), 1));
    assert!(!printed.contains("7, 7"), "{printed}");
}

#[test]
fn further_logins_of_a_grant_last_until_it_is_renewed_without_them_or_revoked() {
    let (mut replica, name) = (Replica::raised(), crate::universe::repository(0));
    let with = |further: &[u128]| {
        let Command::PutGrant(first) = grant("team", &name, 1) else {
            unreachable!("a grant")
        };
        let login = |id: &u128| meta::FurtherLogin {
            credential: CredentialId::new(*id),
            sealed: vec![8; 40],
            key_id: "k1".to_owned(),
            origin: "team/other".to_owned(),
        };
        let further = further.iter().map(login).collect();
        Command::PutGrant(PutGrant { further, ..first })
    };
    let n_stored = |replica: &Replica| view::list_credentials(&replica.state, None, 10).unwrap().len();
    assert_eq!(with(&[]).feature_level(), FeatureLevel::ACCESS);
    assert_eq!(with(&[2]).feature_level(), FeatureLevel::VERSIONS);
    for further in [&[2, 3][..], &[3], &[], &[1, 2]] {
        replica.accept(with(further));
        assert_eq!(n_stored(&replica), 1 + further.iter().filter(|id| **id != 1).count());
    }
    replica.accept(Command::RevokeGrants(meta::RevokeGrants {
        namespace: "team".to_owned(),
        repositories: vec![meta::RepositoryItem(name.clone())],
    }));
    assert_eq!(n_stored(&replica), 0);
}
