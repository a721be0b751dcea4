//! Generates the records of complete images with the state machine itself, and writes them to the state of a stopped node.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use meta::{
    Candidate, Command, CommitBlob, CompleteManifest, Envelope, Family, Gen, ManifestContent, MemoryState, Mutation,
    Overlay, PromoteTag, PutManifest, RequestId, view,
};
use oci::{Digest, MediaType, Repository, Tag};
use tokio::task::yield_now;

/// The source registry of all images.
pub(super) const HOST: &str = "bench.test";
/// A configuration and nine layers, none of them shared.
pub(super) const BLOBS_PER_IMAGE: u32 = 10;
const TAGS_PER_REPOSITORY: u32 = 100;
const BLOB_BYTES: u64 = 5_000_000;
/// The families that the next image depends on.
const SHARED: [Family; 3] = [Family::Cluster, Family::Repositories, Family::RepositoryNames];

/// Returns the repository and the tag of an image.
pub(super) fn name(number: u32) -> (String, String) {
    let (repository, tag) = (number / TAGS_PER_REPOSITORY, number % TAGS_PER_REPOSITORY);
    (format!("{HOST}/team/app-{repository}"), format!("1.{tag}"))
}

/// The records of one family in one allocation: a map would need twice the memory.
#[derive(Default)]
struct Records {
    bytes: Vec<u8>,
    /// Where each key begins, where its value begins, and where that ends.
    offsets: Vec<[usize; 3]>,
}

impl Records {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.offsets.push([start, start + key.len(), self.bytes.len()]);
    }

    fn sorted(&mut self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let Self { bytes, offsets } = self;
        offsets.sort_unstable_by_key(|&[key, value, _]| &bytes[key..value]);
        offsets
            .iter()
            .map(|&[key, value, end]| (&bytes[key..value], &bytes[value..end]))
    }
}

/// Adds so many images to the state in the data directory `data`.
pub(super) async fn load(data: &Path, n_images: u32) -> Result<()> {
    let mut state = read_state(data)?;
    let mut families: BTreeMap<Family, Records> = BTreeMap::new();
    for number in 0..n_images {
        for record in records_of(&state, number)? {
            match (record.family, &record.value) {
                (family, _) if SHARED.contains(&family) => state.apply_mutations([record]),
                (Family::Requests | Family::RequestRing, _) | (_, None) => {}
                (family, Some(value)) => families.entry(family).or_default().push(&record.key, value),
            }
        }
        yield_now().await;
    }
    for (family, key, value) in state.records().filter(|(family, ..)| SHARED.contains(family)) {
        families.entry(family).or_default().push(key, value);
    }
    for (family, mut records) in families {
        raft::bulk_load(data, family, records.sorted()).with_context(|| format!("load {family}"))?;
        yield_now().await;
    }
    Ok(())
}

/// Whether the state in the data directory `data` is ready for garbage collection.
pub(super) fn is_indexed(data: &Path) -> bool {
    read_state(data).is_ok_and(|state| view::collection(&state).is_ok_and(|collection| collection.is_indexed()))
}

fn read_state(data: &Path) -> Result<MemoryState> {
    let (mut backup, mut state) = (Vec::new(), MemoryState::new());
    raft::backup(data, &mut backup)?;
    meta::snapshot::read(&mut backup.as_slice(), |record| {
        state.apply_mutations([record]);
        Ok(())
    })?;
    Ok(state)
}

/// Returns the changes that the first pull of an image makes.
fn records_of(state: &MemoryState, number: u32) -> Result<Vec<Mutation>> {
    let now_ms = view::cluster(state)?.context("a cluster")?.logical_now_ms;
    let mut changes = Overlay::new(state);
    for (command, sequence) in commands(state, number)?.into_iter().zip(0..) {
        let request = RequestId { client: 1, sequence };
        let (outcome, mutations) = meta::apply(
            &changes,
            &Envelope {
                request,
                now_ms,
                command,
            },
        )?;
        outcome.accepted()?;
        changes.push(mutations);
    }
    Ok(changes.into_mutations())
}

fn commands(state: &MemoryState, number: u32) -> Result<Vec<Command>> {
    let (repository, tag) = name(number);
    let (repository, tag): (Repository, Tag) = (repository.parse()?, tag.parse()?);
    let blob = |blob| Digest::sha256(format!("{number}/{blob}").as_bytes());
    let blobs: Vec<Digest> = (0..BLOBS_PER_IMAGE).map(blob).collect();
    let bytes = manifest(&blobs);
    let digest = Digest::sha256(&bytes);
    let mut commands = vec![Command::PutManifest(PutManifest {
        repository: repository.clone(),
        digest: digest.clone(),
        media_type: MediaType::OCI_MANIFEST.parse()?,
        content: ManifestContent::Inline { bytes },
        candidate_of: Some(Candidate {
            tag: tag.clone(),
            upstream_etag: None,
        }),
    })];
    let (node, record) = view::nodes(state)?.pop().context("a node")?;
    let generation = Gen {
        epoch: 0,
        node,
        boot_count: record.boot_count,
        counter: number.into(),
    };
    let collection = view::last_collection(state)?;
    commands.extend(blobs.into_iter().map(|digest| {
        Command::CommitBlob(CommitBlob {
            digest,
            size: BLOB_BYTES,
            generation,
            repository: repository.clone(),
            collection,
        })
    }));
    commands.push(Command::CompleteManifest(CompleteManifest {
        digest: digest.clone(),
        children: Vec::new(),
    }));
    commands.push(Command::PromoteTag(PromoteTag {
        repository,
        tag,
        candidate: digest,
        children: Vec::new(),
        versions_kept: None,
    }));
    Ok(commands)
}

fn manifest(blobs: &[Digest]) -> Vec<u8> {
    let descriptor = |kind: &str, digest: &Digest| {
        format!(r#"{{"mediaType":"application/vnd.oci.image.{kind}","digest":"{digest}","size":{BLOB_BYTES}}}"#)
    };
    let layers: Vec<String> = blobs[1..]
        .iter()
        .map(|blob| descriptor("layer.v1.tar+gzip", blob))
        .collect();
    let (config, layers) = (descriptor("config.v1+json", &blobs[0]), layers.join(","));
    format!(r#"{{"schemaVersion":2,"config":{config},"layers":[{layers}]}}"#).into_bytes()
}
