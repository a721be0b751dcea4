//! Over any sequence of deliveries, claims and changes of visibility, a repository serves only content that
//! its own source or a public repository has delivered, and never loses content that it has delivered.

use std::collections::BTreeSet;

use meta::Command;
use oci::Digest;
use proptest::prelude::*;

use crate::replica::{Replica, put};
use crate::stories_proofs::{link, may_serve, repository, set_public};
use crate::universe::{BLOBS, blob, manifests};

const REPOSITORIES: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Event {
    Manifest(usize),
    StoredBlob(usize),
    StreamedBlob(usize),
    ClaimedBlob(usize),
    ClaimedManifest(usize),
    Visibility { public: bool },
}

fn an_event() -> impl Strategy<Value = (usize, Event)> {
    let (a_blob, a_manifest) = (|| 0..BLOBS, || 0..manifests().len());
    let event = prop_oneof![
        4 => a_manifest().prop_map(Event::Manifest),
        3 => a_blob().prop_map(Event::StoredBlob),
        1 => a_blob().prop_map(Event::StreamedBlob),
        2 => a_blob().prop_map(Event::ClaimedBlob),
        2 => a_manifest().prop_map(Event::ClaimedManifest),
        2 => proptest::bool::weighted(0.2).prop_map(|public| Event::Visibility { public }),
    ];
    (0..REPOSITORIES, event)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn knowing_a_digest_is_never_enough(events in proptest::collection::vec(an_event(), 1..40)) {
        let repositories: Vec<_> = (0..REPOSITORIES).map(|n| repository(&format!("r{n}"))).collect();
        let digests: BTreeSet<Digest> =
            (0..BLOBS).map(|n| blob(n).digest).chain(manifests().iter().map(|sample| sample.digest.clone())).collect();
        let mut replica = Replica::raised();
        let mut is_private = [false; REPOSITORIES];
        let mut delivered = BTreeSet::new();
        // The content that every node has been able to pull at some time.
        let mut published = BTreeSet::new();
        for (n, event) in events {
            let repository = &repositories[n];
            let (command, content) = match event {
                Event::Manifest(m) => (put(repository, &manifests()[m]), Some(manifests()[m].digest.clone())),
                Event::StoredBlob(b) => (replica.commit_now(repository, &blob(b)), Some(blob(b).digest)),
                Event::StreamedBlob(b) => (Command::ProveLink(link(repository, &blob(b).digest)), Some(blob(b).digest)),
                Event::ClaimedBlob(b) => (Command::Link(link(repository, &blob(b).digest)), None),
                Event::ClaimedManifest(m) => (Command::Link(link(repository, &manifests()[m].digest)), None),
                Event::Visibility { public } => {
                    is_private[n] = !public;
                    (set_public(repository, public), None)
                }
            };
            if replica.propose(command).accepted().is_ok() {
                delivered.extend(content.map(|digest| (n, digest)));
            }
            published.extend(delivered.iter().filter(|(n, _)| !is_private[*n]).map(|(_, digest)| digest.clone()));
            for (n, repository) in repositories.iter().enumerate() {
                for digest in &digests {
                    let is_own = delivered.contains(&(n, digest.clone()));
                    if may_serve(&replica, repository, digest) { prop_assert!(is_own || published.contains(digest), "{repository} serves {digest}") } else { prop_assert!(!is_own, "{repository} has lost {digest}") }
                }
            }
        }
    }
}
