//! Writes the state as a versioned stream of records, and reads it back.
//!
//! Layout: `KUIKMETA`, format version (1 byte); then per record family number (1 byte, never 0), length of the key (4
//! bytes), length of the value (4 bytes), key, value; then 0, the number of records (8 bytes) and the state hash (16
//! bytes). Integers are big-endian. The count and the hash at the end distinguish a complete stream from a truncated or
//! corrupt one.

use std::io;

use crate::family::Family;
use crate::memory::MemoryState;
use crate::mutation::Mutation;
use crate::read::{Read, ReadError, for_each_entry};
use crate::state_hash::StateHash;
use crate::{ClusterRecord, view};

const MAGIC: &[u8; 8] = b"KUIKMETA";
const FORMAT_VERSION: u8 = 1;
const END: u8 = 0;
/// Longest key: two digests of the longest kind and the bytes between them, with some reserve.
const KEY_BYTES_MAX: usize = 4 << 10;
/// Longest value: the references of the largest manifest, with some reserve.
const VALUE_BYTES_MAX: usize = 8 << 20;

/// Why a snapshot could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The stream failed.
    #[error("transfer snapshot")]
    Io(#[source] io::Error),
    /// The state to be written could not be read.
    #[error("read state for snapshot")]
    Read(#[from] ReadError),
    /// The stream is not a snapshot, or has a version that this binary does not support.
    #[error("it is no backup of kuik, or one of a newer version")]
    UnknownFormat,
    /// The bytes are not those that were written.
    #[error("it is corrupt: {reason}")]
    Corrupt {
        /// The check that failed.
        reason: &'static str,
    },
}

/// Writes all of `state`, and returns its hash.
///
/// # Errors
/// [`SnapshotError::Io`] and [`SnapshotError::Read`].
pub fn write(state: &impl Read, out: &mut impl io::Write) -> Result<StateHash, SnapshotError> {
    let mut hash = StateHash::EMPTY;
    let mut count = 0_u64;
    let mut put = |bytes: &[u8]| out.write_all(bytes).map_err(SnapshotError::Io);
    put(MAGIC)?;
    put(&[FORMAT_VERSION])?;
    for family in Family::ALL {
        for_each_entry(state, family, |key, value| {
            put(&[family.number()])?;
            put(&length(key, KEY_BYTES_MAX)?)?;
            put(&length(value, VALUE_BYTES_MAX)?)?;
            put(key)?;
            put(value)?;
            hash.add(family, key, value);
            count += 1;
            Ok::<_, SnapshotError>(())
        })?;
    }
    put(&[END])?;
    put(&count.to_be_bytes())?;
    put(&hash.to_bytes())?;
    Ok(hash)
}

/// Reads what [`write()`] wrote, one record at a time; `store` gets each as a put into an empty state.
///
/// Returns the hash of the records. If the stream is corrupt, `store` has already received some records: make them
/// visible only after this function has returned.
///
/// # Errors
/// [`SnapshotError::UnknownFormat`], [`SnapshotError::Corrupt`], [`SnapshotError::Io`], also for errors of `store`.
pub fn read(
    from: &mut impl io::Read,
    mut store: impl FnMut(Mutation) -> io::Result<()>,
) -> Result<StateHash, SnapshotError> {
    check_header(from)?;
    let mut hash = StateHash::EMPTY;
    let mut count = 0_u64;
    while let Some(record) = record(from)? {
        hash.add(record.family, &record.key, record.value.as_deref().unwrap_or_default());
        count += 1;
        store(record).map_err(SnapshotError::Io)?;
    }
    if u64::from_be_bytes(array(from)?) != count {
        return corrupt("number of records");
    }
    if StateHash::from_bytes(array(from)?) != hash {
        return corrupt("state hash");
    }
    Ok(hash)
}

/// The content of a complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// Number of records.
    pub n_records: u64,
    /// The cluster that it belongs to; `None` if the snapshot is empty.
    pub cluster: Option<ClusterRecord>,
}

/// Checks that a snapshot is complete, and returns its summary.
///
/// # Errors
/// The errors of [`read()`].
pub fn summarize(from: &mut impl io::Read) -> Result<Summary, SnapshotError> {
    let (mut n_records, mut cluster) = (0, MemoryState::new());
    read(from, |record| {
        n_records += 1;
        if record.family == Family::Cluster {
            cluster.apply_mutations([record]);
        }
        Ok(())
    })?;
    let cluster = view::cluster(&cluster)?;
    Ok(Summary { n_records, cluster })
}

/// Returns the cluster of a snapshot, which is its first record; `None` if it is empty. The rest is neither read nor checked.
///
/// # Errors
/// The errors of [`read()`].
pub fn cluster(from: &mut impl io::Read) -> Result<Option<ClusterRecord>, SnapshotError> {
    check_header(from)?;
    let mut first = MemoryState::new();
    first.apply_mutations(record(from)?);
    Ok(view::cluster(&first)?)
}

fn check_header(from: &mut impl io::Read) -> Result<(), SnapshotError> {
    match array::<9>(from) {
        Ok(header) if header[..8] == *MAGIC && header[8] == FORMAT_VERSION => Ok(()),
        Ok(_) | Err(SnapshotError::Corrupt { .. }) => Err(SnapshotError::UnknownFormat),
        Err(error) => Err(error),
    }
}

fn record(from: &mut impl io::Read) -> Result<Option<Mutation>, SnapshotError> {
    let [number] = array(from)?;
    if number == END {
        return Ok(None);
    }
    let Some(family) = Family::from_number(number) else {
        return corrupt("unknown family");
    };
    let key_length = u32::from_be_bytes(array(from)?) as usize;
    let value_length = u32::from_be_bytes(array(from)?) as usize;
    if key_length > KEY_BYTES_MAX || value_length > VALUE_BYTES_MAX {
        return corrupt("record too long");
    }
    let key = bytes(from, key_length)?;
    let value = Some(bytes(from, value_length)?);
    Ok(Some(Mutation { family, key, value }))
}

fn length(bytes: &[u8], max: usize) -> Result<[u8; 4], SnapshotError> {
    match u32::try_from(bytes.len()) {
        Ok(length) if bytes.len() <= max => Ok(length.to_be_bytes()),
        _ => corrupt("record too long"),
    }
}

fn array<const N: usize>(from: &mut impl io::Read) -> Result<[u8; N], SnapshotError> {
    let mut array = [0; N];
    fill(from, &mut array)?;
    Ok(array)
}

fn bytes(from: &mut impl io::Read, length: usize) -> Result<Vec<u8>, SnapshotError> {
    let mut bytes = vec![0; length];
    fill(from, &mut bytes)?;
    Ok(bytes)
}

fn fill(from: &mut impl io::Read, bytes: &mut [u8]) -> Result<(), SnapshotError> {
    match from.read_exact(bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => corrupt("the end is missing"),
        other => other.map_err(SnapshotError::Io),
    }
}

fn corrupt<T>(reason: &'static str) -> Result<T, SnapshotError> {
    Err(SnapshotError::Corrupt { reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Command, Envelope, FeatureLevel, InitCluster, RequestId, StorageId, apply};

    fn written() -> (MemoryState, Vec<u8>) {
        let mut state = MemoryState::new();
        state.apply_mutations((0..5_u8).map(|i| Mutation {
            family: Family::ALL[usize::from(i)],
            key: vec![i; usize::from(i)],
            value: Some(vec![0; 40]),
        }));
        let mut bytes = Vec::new();
        write(&state, &mut bytes).unwrap();
        (state, bytes)
    }

    fn read_back(mut bytes: &[u8]) -> Result<(MemoryState, StateHash), SnapshotError> {
        let mut state = MemoryState::new();
        let hash = read(&mut bytes, |mutation| {
            state.apply_mutations([mutation]);
            Ok(())
        })?;
        Ok((state, hash))
    }

    #[test]
    fn a_written_snapshot_is_read_back() {
        let (state, bytes) = written();
        let (read, hash) = read_back(&bytes).unwrap();
        assert_eq!(read, state);
        assert_eq!(hash, StateHash::of(&state).unwrap());
    }

    #[test]
    fn summary_names_the_cluster() {
        let mut state = MemoryState::new();
        let init = InitCluster {
            cluster_id: ClusterId::new(7),
            epoch: 1,
            storage_id: StorageId::new(8),
            feature_level: FeatureLevel::SUPPORTED,
        };
        let request = Envelope {
            now_ms: 1,
            request: RequestId { client: 1, sequence: 1 },
            command: Command::InitCluster(init),
        };
        let (_, mutations) = apply(&state, &request).unwrap();
        state.apply_mutations(mutations);
        let mut bytes = Vec::new();
        write(&state, &mut bytes).unwrap();
        let summary = summarize(&mut &*bytes).unwrap();
        assert_eq!(summary.cluster.unwrap().storage_id, StorageId::new(8));
        assert!(summary.n_records > 0);
    }

    #[test]
    fn every_truncation_and_flipped_byte_is_detected() {
        let (_, bytes) = written();
        for end in 0..bytes.len() {
            assert!(read_back(&bytes[..end]).is_err(), "cut at {end}");
        }
        for position in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1;
            assert!(read_back(&flipped).is_err(), "flipped at {position}");
        }
    }
}
