//! Decides whether a request counts on this node, and as what.
//!
//! A request counts on the node that the client or its proxy has asked. It is a miss if a download from the source
//! registry is charged to it ([`Downloads`](crate::sources::downloads::Downloads)), and a hit otherwise.

use std::sync::Arc;

use daemon::task::TaskSet;
use distribution::{BlobAnswer, BlobQuery, ManifestAnswer, ManifestQuery, Source, Warning};
use meta::view::Links;
use oci::{Digest, ManifestReference, Repository};
use proto::traffic::Traffic;
use raft::MetaHandle;

use super::TrafficMeter;
use super::history::Place;
use crate::peers::{Owner, Peers};
use crate::request::RequestScope;
use crate::sources::Sources;
use crate::sources::downloads::{Downloader, Portion};

/// Counts the requests for manifests and blobs.
pub(crate) struct RequestCounter {
    pub meter: Arc<TrafficMeter>,
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub sources: Arc<Sources>,
    /// Runs the queries to the nodes that made a download.
    pub tasks: TaskSet,
}

impl RequestCounter {
    /// Counts a manifest that was served.
    pub(crate) fn manifest(
        &self,
        repository: &Repository,
        query: &ManifestQuery,
        answer: &ManifestAnswer,
        request: RequestScope,
    ) {
        if !request.counts_as_traffic() {
            return;
        }
        let is_tag = matches!(query.reference, ManifestReference::Tag(_));
        let exists = || is_tag || self.source_exists(repository, &answer.digest);
        let place = self.meter.place(&repository.host, exists);
        let portion = Portion {
            body_bytes: (!query.head).then_some(answer.size),
            size_bytes: answer.size,
        };
        if answer.notes.warning == Some(Warning::Stale) {
            let hit = served(portion, false);
            self.meter.add(place, Traffic { stale: 1, ..hit });
        } else {
            self.hit_or_miss(place, &answer.digest, portion);
        }
    }

    /// Counts a blob whose response begins.
    pub(crate) fn blob(&self, repository: &Repository, query: &BlobQuery, answer: &BlobAnswer, request: RequestScope) {
        if !request.counts_as_traffic() {
            return;
        }
        let exists = || self.source_exists(repository, &answer.digest);
        let place = self.meter.place(&repository.host, exists);
        let size_bytes = answer.size.unwrap_or(0);
        let body_bytes = (!query.head).then(|| query.body_bytes(size_bytes));
        let portion = Portion { body_bytes, size_bytes };
        if query.head && answer.notes.source == Some(Source::Upstream) {
            self.meter.add(place, served(portion, true))
        } else {
            self.hit_or_miss(place, &answer.digest, portion)
        }
    }

    /// Counts bytes of a blob that one proxy has sent to another one.
    pub(crate) fn sent_by_peers(&self, repository: &Repository, peer_bytes: u64) {
        if peer_bytes > 0 {
            let sent = Traffic {
                peer_bytes,
                ..Traffic::default()
            };
            self.meter.add(self.meter.place(&repository.host, || false), sent);
        }
    }

    /// Counts a request that failed with a server error. A proxy tries one node after the other, so its request counts
    /// only on the first node, which owns the tag or the digest.
    pub(crate) fn failure(&self, repository: &Repository, reference: &ManifestReference, request: RequestScope) {
        let key = match reference {
            ManifestReference::Tag(tag) => format!("{repository}:{tag}"),
            ManifestReference::Digest(digest) => digest.to_string(),
        };
        if !request.counts_as_traffic() || (request.is_from_proxy() && self.peers.view().owner(&key) != Owner::ThisNode)
        {
            return;
        }
        let failed = Traffic {
            failed: 1,
            ..Traffic::default()
        };
        self.meter.add(self.meter.place(&repository.host, || false), failed);
    }

    /// No client waits for the query to another node. If that node cannot tell, the request counts as a miss.
    fn hit_or_miss(&self, place: Place, digest: &Digest, portion: Portion) {
        let downloader = self.sources.downloads().charge(digest, portion);
        let Some(Downloader::Peer(peer)) = downloader else {
            self.meter.add(place, served(portion, downloader.is_some()));
            return;
        };
        let (meter, peers, digest) = (Arc::clone(&self.meter), self.peers.clone(), digest.clone());
        self.tasks.spawn_request(async move {
            let charged = peers.charge_download(peer, &digest, portion.body_bytes, portion.size_bytes);
            meter.add(place, served(portion, charged.await.unwrap_or(true)));
        });
    }

    /// Whether the source of `repository` has responded to this node, or has sent `digest` to any node. That a digest
    /// was served shows nothing, since a public manifest is served under any name.
    fn source_exists(&self, repository: &Repository, digest: &Digest) -> bool {
        let state = self.metadata.local();
        let is_proven = || Links::of(&state, repository)?.is_proven(digest);
        self.sources.client().has_responded(&repository.host) || is_proven().unwrap_or(false)
    }
}

fn served(portion: Portion, is_miss: bool) -> Traffic {
    let bytes = portion.body_bytes.unwrap_or(0);
    Traffic {
        hits: u64::from(!is_miss),
        misses: u64::from(is_miss),
        served_bytes: bytes,
        saved_bytes: if is_miss { 0 } else { bytes },
        ..Traffic::default()
    }
}
