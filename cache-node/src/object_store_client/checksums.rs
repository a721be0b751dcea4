//! The CRC-32C of each MiB of an object. The replicated state keeps these checksums, so no corrupt byte from an object
//! store reaches a client.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt, stream};

use super::{BucketError, ErrorKind, ObjectStream};

/// Part of the format.
const CHUNK_BYTES: usize = 1 << 20;

/// The checksums of the bytes so far.
#[derive(Default)]
pub(crate) struct Checksums {
    sums: Vec<u32>,
    /// Bytes that the last chunk lacks.
    room: usize,
}

impl Checksums {
    pub(crate) fn add(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let before = match self.room {
                0 => 0,
                _ => self.sums.pop().unwrap_or(0),
            };
            let room = if self.room == 0 { CHUNK_BYTES } else { self.room };
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.sums.push(crc32c::crc32c_append(before, now));
            (self.room, bytes) = (room - now.len(), later);
        }
    }

    /// Returns the checksums; `None` if there are too many for the replicated state.
    pub(crate) fn finish(self) -> Option<Vec<u32>> {
        (self.sums.len() <= meta::OBJECT_SUMS_MAX).then_some(self.sums)
    }
}

/// Returns where a read must begin so that the bytes from `offset` on can be verified.
pub(crate) fn chunk_start(offset: u64) -> u64 {
    offset - offset % CHUNK_BYTES as u64
}

/// Returns where a read must end, if the object is that long, so that the bytes before `end` can be verified.
pub(crate) fn chunk_end(end: u64) -> u64 {
    end.next_multiple_of(CHUNK_BYTES as u64)
}

/// Returns the bytes from `offset` on, each chunk only after it is verified. `content` begins at [`chunk_start`].
pub(crate) fn verified(content: ObjectStream, sums: Arc<[u32]>, offset: u64) -> ObjectStream {
    let reader = ChunkReader {
        content: content.fuse().boxed(),
        sums,
        chunk: usize::try_from(offset / CHUNK_BYTES as u64).unwrap_or(usize::MAX),
        skip_bytes: usize::try_from(offset - chunk_start(offset)).unwrap_or(0),
        rest: Bytes::new(),
    };
    let chunks = stream::try_unfold(reader, |mut reader| async move {
        let pieces = reader.next().await?;
        Ok::<_, BucketError>(pieces.map(|pieces| (stream::iter(pieces).map(Ok), reader)))
    });
    chunks.try_flatten().boxed()
}

struct ChunkReader {
    content: ObjectStream,
    sums: Arc<[u32]>,
    /// The number of the next chunk.
    chunk: usize,
    skip_bytes: usize,
    /// Bytes of the next chunk that have already arrived.
    rest: Bytes,
}

impl ChunkReader {
    /// Returns the pieces of the next chunk, without copying them.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, BucketError> {
        let Some(expected) = self.sums.get(self.chunk).copied() else {
            return Ok(None);
        };
        let (mut pieces, mut room, mut sum) = (Vec::new(), CHUNK_BYTES, 0);
        while room > 0 {
            if self.rest.is_empty() {
                let Some(piece) = self.content.try_next().await? else {
                    break;
                };
                self.rest = piece;
            }
            let mut piece = self.rest.split_to(room.min(self.rest.len()));
            (sum, room) = (crc32c::crc32c_append(sum, &piece), room - piece.len());
            let skipped = self.skip_bytes.min(piece.len());
            self.skip_bytes -= skipped;
            piece.advance(skipped);
            pieces.extend((!piece.is_empty()).then_some(piece));
        }
        self.chunk += 1;
        if sum == expected {
            Ok(Some(pieces))
        } else {
            Err(BucketError::new(ErrorKind::Corrupt, "an object has wrong bytes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use proptest::prelude::*;

    use super::*;

    const LENGTH: usize = 2 * CHUNK_BYTES + 1000;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn only_right_bytes_are_returned(
            length in prop_oneof![Just(0), Just(2 * CHUNK_BYTES), 0..LENGTH],
            piece_bytes in 10_000..LENGTH,
            offset in 0..LENGTH,
            wrong in proptest::option::of(0..LENGTH),
        ) {
            let (mut content, offset) = (vec![0; length], offset % (length + 1));
            fastrand::Rng::with_seed(1).fill(&mut content);
            let mut sums = Checksums::default();
            content.chunks(piece_bytes).for_each(|piece| sums.add(piece));
            let (expected, start) = (content[offset..].to_vec(), usize::try_from(chunk_start(offset as u64)).unwrap());
            let wrong = wrong.filter(|wrong| (start..length).contains(wrong));
            wrong.iter().for_each(|wrong| content[*wrong] ^= 1);
            let pieces: Vec<_> = content[start..].chunks(piece_bytes).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();

            let read = verified(stream::iter(pieces).boxed(), sums.finish().unwrap().into(), offset as u64);

            let read: Vec<_> = block_on(read.collect());
            let bytes = read.iter().flatten().cloned().collect::<Vec<_>>().concat();
            prop_assert!(expected.starts_with(&bytes) && (wrong.is_some() || bytes.len() == expected.len()));
            prop_assert_eq!(read.iter().any(Result::is_err), wrong.is_some());
        }
    }
}
