//! A replicated state in memory, for the tests of garbage collection.

use meta::{
    Addresses, Candidate, ClusterId, CollectGarbage, Command, Envelope, FeatureLevel, InitCluster, JoinNonce,
    ManifestContent, MemoryState, Mutation, PutManifest, RegisterNode, RequestId, StorageId, UnusedImage, apply, view,
};
use oci::{Digest, ImageReference, MediaType};

/// The state of a cluster with the nodes 1 and 2.
pub(crate) struct State {
    pub(crate) records: MemoryState,
    sequence: u64,
}

impl State {
    pub(crate) fn new() -> Self {
        Self::of_level(FeatureLevel::SUPPORTED)
    }

    pub(crate) fn of_level(feature_level: FeatureLevel) -> Self {
        let mut state = Self::before_first_gc_run(feature_level);
        while !view::collection(&state.records).unwrap().is_indexed() {
            state.apply(Command::CollectGarbage(CollectGarbage::default()));
        }
        state
    }

    pub(crate) fn before_first_gc_run(feature_level: FeatureLevel) -> Self {
        let mut state = Self {
            records: MemoryState::new(),
            sequence: 0,
        };
        state.apply(Command::InitCluster(InitCluster {
            cluster_id: ClusterId::new(1),
            epoch: 1,
            storage_id: StorageId::new(1),
            feature_level,
        }));
        for nonce in 1..=2 {
            state.apply(Command::RegisterNode(RegisterNode {
                nonce: JoinNonce::new(nonce),
                addresses: Addresses::default(),
                zone: String::new(),
                feature_level,
            }));
        }
        state
    }

    /// Applies a command, which may be rejected, and returns its changes.
    pub(crate) fn apply(&mut self, command: Command) -> Vec<Mutation> {
        self.sequence += 1;
        let envelope = Envelope {
            request: RequestId {
                client: 1,
                sequence: self.sequence,
            },
            now_ms: self.sequence,
            command,
        };
        let (_, mutations) = apply(&self.records, &envelope).unwrap();
        self.records.apply_mutations(mutations.clone());
        mutations
    }

    /// Returns an image as a scan would find it; `None` if it is not stored.
    pub(crate) fn unused(&self, number: usize) -> Option<UnusedImage> {
        let reference = reference(number);
        let usage = view::usage(&self.records, &reference).unwrap()?;
        Some(UnusedImage {
            reference,
            usage,
            reason: None,
        })
    }
}

pub(crate) fn reference(number: usize) -> ImageReference {
    format!("registry.test/app:v{number}").parse().unwrap()
}

/// Returns the manifest of an image with these two blobs.
pub(crate) fn manifest(blobs: [&[u8]; 2]) -> Vec<u8> {
    let [config, layer] = blobs.map(|blob| {
        let (digest, size) = (Digest::sha256(blob), blob.len());
        format!(r#"{{"mediaType":"application/octet-stream","digest":"{digest}","size":{size}}}"#)
    });
    format!(r#"{{"schemaVersion":2,"config":{config},"layers":[{layer}]}}"#).into_bytes()
}

/// Returns the command that stores a manifest as the image of this number.
pub(crate) fn put_image(number: usize, bytes: Vec<u8>) -> Command {
    let ImageReference { repository, tag, .. } = reference(number);
    Command::PutManifest(PutManifest {
        repository,
        digest: Digest::sha256(&bytes),
        media_type: MediaType::OCI_MANIFEST.parse().unwrap(),
        content: ManifestContent::Inline { bytes },
        candidate_of: tag.map(|tag| Candidate {
            tag,
            upstream_etag: None,
        }),
    })
}
