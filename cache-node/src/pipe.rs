//! Connects code that reads or writes a backup on a blocking thread with an async task, through a channel.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// Bytes per message.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
/// Messages that wait for the slower end.
pub(crate) const PIECES_MAX: usize = 4;

/// Sends what is written. Blocks while the receiver is slow.
pub(crate) struct PipeWriter<T> {
    sender: mpsc::Sender<T>,
    message: fn(Bytes) -> T,
}

impl<T> PipeWriter<T> {
    pub(crate) fn new(sender: mpsc::Sender<T>, message: fn(Bytes) -> T) -> Self {
        Self { sender, message }
    }
}

impl<T> Write for PipeWriter<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let sent = self.sender.blocking_send((self.message)(Bytes::copy_from_slice(piece)));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads what arrives. A connection error is returned as an error, not as the end of the stream.
pub(crate) struct PipeReader {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl PipeReader {
    pub(crate) fn new(pieces: mpsc::Receiver<io::Result<Bytes>>) -> Self {
        let rest = Bytes::new();
        Self { pieces, rest }
    }
}

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.rest.has_remaining() {
            let Some(piece) = self.pieces.blocking_recv() else {
                return Ok(0);
            };
            self.rest = piece?;
        }
        let length = self.rest.len().min(buffer.len());
        self.rest.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
