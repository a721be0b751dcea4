//! Which repository may serve content that another repository has brought into the cache.

use meta::view::{Links, completeness};
use meta::{Command, FeatureLevel, Link, SetVisibility};
use oci::{Digest, Repository};

use crate::replica::{Replica, complete, put, raising, raising_to};
use crate::universe::{blob, image, index};

pub(crate) fn repository(name: &str) -> Repository {
    format!("source.test/{name}").parse().unwrap()
}

pub(crate) fn set_public(repository: &Repository, public: bool) -> Command {
    let repository = repository.clone();
    Command::SetVisibility(SetVisibility { repository, public })
}

pub(crate) fn link(repository: &Repository, digest: &Digest) -> Link {
    let (repository, digest) = (repository.clone(), digest.clone());
    Link { repository, digest }
}

pub(crate) fn may_serve(replica: &Replica, repository: &Repository, digest: &Digest) -> bool {
    let links = Links::of(&replica.state, repository).unwrap();
    links.may_serve(digest).unwrap()
}

fn is_complete_in(replica: &Replica, repository: &Repository, digest: &Digest) -> bool {
    completeness::is_complete_in(&replica.state, repository, digest).unwrap()
}

/// Returns a cluster with a private repository, that repository, and a public one.
fn with_private(mut replica: Replica) -> (Replica, Repository, Repository) {
    let private = repository("private");
    replica.accept(set_public(&private, false));
    (replica, private, repository("public"))
}

#[test]
fn private_layer_is_served_by_another_repository_only_after_its_source_has_delivered_it() {
    let (mut replica, private, public) = with_private(Replica::raised());
    let (secret, layer) = (image(&[0]), blob(0).digest);
    replica.store_whole(&private, &secret);
    replica.accept(put(&public, &secret));
    replica.accept(Command::Link(link(&public, &layer)));
    assert!(!may_serve(&replica, &public, &layer));
    assert!(is_complete_in(&replica, &private, &secret.digest));
    assert!(!is_complete_in(&replica, &public, &secret.digest));
    replica.accept(Command::ProveLink(link(&public, &layer)));
    assert!(may_serve(&replica, &public, &layer));
    assert!(is_complete_in(&replica, &public, &secret.digest));
}

#[test]
fn index_gives_no_access_to_a_private_child() {
    let (mut replica, private, public) = with_private(Replica::raised());
    let secret = image(&[0]);
    let decoy = index(&[&secret.digest]);
    replica.store_whole(&private, &secret);
    replica.store_whole(&public, &decoy);
    replica.accept(Command::Link(link(&public, &secret.digest)));
    assert!(!may_serve(&replica, &public, &secret.digest));
    assert!(!may_serve(&replica, &public, &blob(0).digest));
    assert!(!is_complete_in(&replica, &public, &decoy.digest));
}

#[test]
fn claim_from_before_the_first_private_repository_gives_no_access() {
    let mut replica = Replica::raised();
    replica.accept(put(&repository("public"), &image(&[0, 1])));
    let (mut replica, private, public) = with_private(replica);
    replica.store_whole(&private, &image(&[0]));
    assert!(!may_serve(&replica, &public, &blob(0).digest));
}

#[test]
fn layer_of_a_repository_that_became_private_stays_with_those_that_have_it_and_goes_to_no_other() {
    let (mut replica, _, public) = with_private(Replica::raised());
    let (sample, earlier, later) = (image(&[0]), repository("earlier"), repository("later"));
    replica.store_whole(&public, &sample);
    replica.accept(put(&earlier, &sample));
    replica.accept(set_public(&public, false));
    replica.accept(put(&later, &sample));
    assert!(is_complete_in(&replica, &earlier, &sample.digest));
    assert!(!is_complete_in(&replica, &later, &sample.digest));
}

#[test]
fn upgrade_keeps_all_links_and_protects_the_content_from_before() {
    let mut replica = Replica::formed();
    for command in raising_to(FeatureLevel::OBJECT_STORE) {
        replica.accept(command);
    }
    let (mut replica, private, public) = with_private(replica);
    let (secret, later) = (image(&[0]), repository("later"));
    replica.store_whole(&private, &image(&[0, 1]));
    replica.accept(put(&public, &secret));
    for command in raising() {
        replica.accept(command);
    }
    replica.accept(put(&later, &image(&[1])));
    assert!(may_serve(&replica, &public, &blob(0).digest));
    assert!(!may_serve(&replica, &later, &blob(1).digest));
}

#[test]
fn copy_that_the_nodes_have_recorded_among_themselves_is_not_public() {
    let (mut replica, _, public) = with_private(Replica::raised());
    let reserved = meta::view::reserved_repository();
    replica.accept(replica.commit_now(&reserved, &blob(0)));
    replica.accept(put(&public, &image(&[0])));
    assert!(!may_serve(&replica, &public, &blob(0).digest));
}

#[test]
fn platform_that_was_requested_from_another_repository_leaves_an_index_complete() {
    let (mut replica, private, public) = with_private(Replica::raised());
    let (amd64, arm64) = (image(&[0]), image(&[1]));
    let both = index(&[&amd64.digest, &arm64.digest]);
    replica.store_whole(&public, &amd64);
    replica.accept(put(&public, &both));
    replica.accept(complete(&both.digest, std::slice::from_ref(&amd64.digest)));
    for other in [private, repository("other")] {
        replica.accept(put(&other, &arm64));
        assert!(is_complete_in(&replica, &public, &both.digest), "{other}");
    }
}
