//! Adds records to the state of a stopped node without its log, so that a benchmark gets millions of them in minutes.

use std::io;
use std::path::Path;

use meta::{Family, MemoryState, Mutation, Read};
use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::RocksState;
use crate::disk::data_dir::DataDir;
use crate::disk::rocks::to_io;
use crate::state::machine::AppliedState;
use crate::state::store::StateStore;

/// The size of the tables that compactions write.
const TABLE_BYTES: u64 = 64 << 20;

/// Writes `records` of one `family`, in the order of their keys, to the state in the data directory `path`. The node must
/// be the only one of its cluster, and others may join only once its log is purged. Blocks.
///
/// # Errors
/// If the node runs or has no state, the records are not in order, or the disk fails. The state is then unusable.
pub fn bulk_load<'a>(
    path: &Path,
    family: Family,
    records: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> io::Result<()> {
    let directory = DataDir::open_existing(path).map_err(io::Error::other)?;
    let state = RocksState::open(directory.join("state"), directory.join("snap"))?;
    let mut applied = AppliedState::decode(state.applied()?.ok_or(io::ErrorKind::NotFound)?)?;
    let before = in_memory(&state, family)?;
    let (generation, file) = (state.current(), directory.join("bulk-load.tmp"));
    let (db, mut records) = (generation.db(), records.peekable());
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    while records.peek().is_some() {
        let mut table = SstFileWriter::create(&db.family_options);
        table.open(&file).map_err(to_io)?;
        while table.file_size() < TABLE_BYTES
            && let Some((key, value)) = records.next()
        {
            table.put(key, value).map_err(to_io)?;
            let record = put(family, key.to_vec(), value.to_vec());
            applied.hash.fold(&before, &[record]).map_err(io::Error::other)?;
        }
        table.finish().map_err(to_io)?;
        let column = db.column_to_write(family)?;
        db.ingest_external_file_cf_opts(&column, &options, vec![&file])
            .map_err(to_io)?;
    }
    state.commit(Vec::new(), applied.encode())
}

/// Returns the few records that the family has so far.
fn in_memory(state: &RocksState, family: Family) -> io::Result<MemoryState> {
    let records = state
        .latest()
        .scan(family, b"", None, usize::MAX)
        .map_err(io::Error::other)?;
    let mut memory = MemoryState::new();
    memory.apply_mutations(records.into_iter().map(|(key, value)| put(family, key, value)));
    Ok(memory)
}

fn put(family: Family, key: Vec<u8>, value: Vec<u8>) -> Mutation {
    let value = Some(value);
    Mutation { family, key, value }
}
