//! Recalls.

use meta::{Command, ExtendedCommand, NoteUsage, Recall, merge, view};
use oci::Digest;

use crate::replica::{Replica, put};
use crate::stories_collection::{by_digest, by_tag, collecting};
use crate::stories_tag_rules::{rule, set_rules};
use crate::universe::{image, index, repository};

pub(crate) fn recall(digest: &Digest) -> Command {
    ExtendedCommand::PutRecalls(vec![Recall::new(digest.clone(), "malware".to_owned())]).into()
}

pub(crate) fn lift(digest: &Digest) -> Command {
    ExtendedCommand::LiftRecalls(vec![digest.clone()]).into()
}

#[test]
fn recall_of_an_unknown_index_reaches_its_platforms_once_it_is_stored() {
    let (mut replica, platform) = (collecting(), image(&[0]));
    let index = index(&[&platform.digest]);
    replica.accept(recall(&index.digest));
    let n_changes = view::recall_changes(&replica.state).unwrap();
    replica.accept(put(&repository(0), &index));
    let recorded = view::recall(&replica.state, &index.digest).unwrap().unwrap();
    assert_eq!(recorded.children, [platform.digest]);
    assert!(view::recall_changes(&replica.state).unwrap() > n_changes);
}

#[test]
fn recalled_image_outlives_the_versions_of_its_tag_until_it_is_removed() {
    let (mut replica, bad) = (collecting(), image(&[0]));
    replica.serve(0, &bad, Some(0));
    replica.accept(recall(&bad.digest));
    replica.serve(0, &image(&[1]), Some(0));
    replica.collect(Vec::new());
    assert!(replica.manifests().contains(&bad.digest));
    replica.remove(&by_digest(&bad.digest));
    assert!(!replica.manifests().contains(&bad.digest));
    assert!(view::recall(&replica.state, &bad.digest).unwrap().is_some());
}

#[test]
fn frozen_tag_can_be_removed_only_while_it_is_recalled() {
    let (mut replica, bad) = (collecting(), image(&[0]));
    replica.serve(0, &bad, None);
    replica.accept(set_rules(vec![rule("latest", Some(&bad.digest), None)]));
    let stays = |replica: &Replica| view::must_stay(&replica.state, &by_tag(0)).unwrap();
    replica.accept(recall(&bad.digest));
    assert!(stays(&replica));
    replica.accept(Command::NoteUsage(NoteUsage {
        used: Vec::new(),
        released: vec![by_tag(0)],
    }));
    assert!(!stays(&replica));
    replica.accept(lift(&bad.digest));
    assert!(stays(&replica));
}

#[test]
fn restore_adds_later_recalls_but_no_lifted_ones() {
    let (mut replica, bad) = (collecting(), image(&[0]));
    let before = replica.state.clone();
    replica.accept(recall(&bad.digest));
    let recalled = replica.state.clone();
    replica.accept(lift(&bad.digest));
    assert_eq!(merge::missing_recalls(&recalled, &before).unwrap().len(), 1);
    assert_eq!(merge::missing_recalls(&recalled, &replica.state).unwrap(), []);
}

#[test]
fn recall_of_an_uncached_index_covers_a_tag_of_its_platform_until_it_is_lifted() {
    let (mut replica, platform) = (collecting(), image(&[0]));
    let mut recall = Recall::new(index(&[&platform.digest]).digest, "malware".to_owned());
    recall.children = vec![platform.digest.clone()];
    replica.serve(0, &platform, None);
    replica.accept(ExtendedCommand::PutRecalls(vec![recall.clone()]).into());
    assert!(view::recall_of_image(&replica.state, &by_tag(0)).unwrap().is_some());
    replica.accept(lift(&recall.digest));
    assert_eq!(view::recall_of_image(&replica.state, &by_tag(0)).unwrap(), None);
}

#[test]
fn recall_of_a_platform_covers_an_index_only_if_the_platform_is_stored() {
    let (mut replica, platform) = (collecting(), image(&[0]));
    let index = index(&[&platform.digest]);
    replica.accept(put(&repository(0), &index));
    replica.accept(recall(&platform.digest));
    assert_eq!(view::recall_of(&replica.state, &index.digest).unwrap(), None);
    replica.accept(put(&repository(0), &platform));
    assert!(view::recall_of(&replica.state, &index.digest).unwrap().is_some());
}

#[test]
fn image_that_is_cached_after_its_recall_is_kept_too() {
    let (mut replica, bad) = (collecting(), image(&[0]));
    replica.accept(recall(&bad.digest));
    replica.serve(0, &bad, Some(0));
    replica.serve(0, &image(&[1]), Some(0));
    replica.collect(Vec::new());
    assert!(replica.manifests().contains(&bad.digest));
}
