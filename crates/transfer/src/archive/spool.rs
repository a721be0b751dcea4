//! Recognises tars and their compression, and turns a pipe or a compressed tar into a plain tar in which one can seek. All
//! functions block.

use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Seek, SeekFrom, Write};
use std::sync::{Arc, Mutex, PoisonError};

use super::files::Section;
use super::tar_index::BLOCK_BYTES;
use crate::error::{Result, TransferError, fail};

pub(super) const GZIP: &[u8] = b"\x1f\x8b";
pub(super) const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
/// A frame of zstd without content, with which `pzstd` begins.
const ZSTD_SKIPPABLE: &[u8] = b"\x50\x2a\x4d\x18";
const XZ: &[u8] = b"\xfd7zXZ\0";
const BZIP2: &[u8] = b"BZh";
const ZIP: &[u8] = b"PK\x03\x04";
const LZ4: [&[u8]; 2] = [b"\x04\x22\x4d\x18", b"\x02\x21\x4c\x18"];
const LZMA: &[u8] = b"\x5d\0\0";
const SEVEN_ZIP: &[u8] = b"7z\xbc\xaf";
const UTF_16: &[u8] = b"\xff\xfe";
/// A decoder's window may have 128 MiB, the default limit of the program `zstd`. `xz -9` needs half as much.
const WINDOW_LOG_MAX: u32 = 27;
/// The state of the xz decoder besides its window.
const XZ_STATE_BYTES: u64 = 2 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// What the first bytes of an input say about it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Tar,
    Compressed(Compression),
    /// A format that may hold images, but that kuik does not read. The text says what to do.
    Unsupported(&'static str),
    Empty,
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

/// One temporary file for all inputs that have to be copied.
#[derive(Default)]
pub(super) struct Spool(Option<Arc<Mutex<File>>>);

/// A copy of a tar.
pub(super) struct Copied {
    pub(super) tar: Section,
    /// Whether the compressed stream has ended too early.
    pub(super) is_truncated: bool,
}

impl Format {
    pub(super) fn of(first: &[u8]) -> Self {
        let begins = |magic| first.starts_with(magic);
        match first {
            [] => Self::Empty,
            _ if is_tar_header(first) => Self::Tar,
            _ if begins(GZIP) => Self::Compressed(Compression::Gzip),
            _ if begins(ZSTD) || begins(ZSTD_SKIPPABLE) => Self::Compressed(Compression::Zstd),
            _ if begins(XZ) => Self::Compressed(Compression::Xz),
            _ if begins(BZIP2) => Self::Compressed(Compression::Bzip2),
            _ if begins(ZIP) => Self::Unsupported("it is a zip file: unzip it first"),
            _ if begins(SEVEN_ZIP) => Self::Unsupported("it is a 7z file: unpack it first"),
            _ if begins(LZMA) => Self::Unsupported("it is compressed with lzma: run xz -dc FILE | kuik load -"),
            _ if LZ4.into_iter().any(begins) => {
                Self::Unsupported("it is compressed with lz4: run lz4 -dc FILE | kuik load -")
            }
            _ if begins(UTF_16) && first.len() as u64 == BLOCK_BYTES && first.ends_with(&[0; 4]) => Self::Unsupported(
                "it is UTF-16, which PowerShell makes of redirected output: save it again with -o FILE",
            ),
            _ => Self::Other,
        }
    }
}

fn is_tar_header(first: &[u8]) -> bool {
    if first.len() as u64 != BLOCK_BYTES {
        return false;
    }
    let written = tar::Header::from_byte_slice(first);
    let mut computed = written.clone();
    computed.set_cksum();
    written
        .cksum()
        .is_ok_and(|sum| computed.cksum().is_ok_and(|own| own == sum))
}

impl Compression {
    /// Returns a reader of the content of all streams in `input`.
    fn decoder<'a>(self, input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            Self::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
            Self::Xz => {
                let memory_max = (1 << WINDOW_LOG_MAX) + XZ_STATE_BYTES;
                let stream = liblzma::stream::Stream::new_stream_decoder(memory_max, liblzma::stream::CONCATENATED)?;
                Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
            }
        })
    }

    fn error(self, cause: &io::Error) -> TransferError {
        let command = match self {
            Self::Zstd => Some("zstd -dc --long=31"),
            Self::Xz => Some("xz -dc"),
            Self::Gzip | Self::Bzip2 => None,
        };
        // The programs are advised only for a large window. After other errors, they would pass on the first archives of
        // several, and the load would succeed without the rest.
        let needs_memory = cause.to_string().contains("memory");
        TransferError::new(match (cause.kind(), command.filter(|_| needs_memory)) {
            (ErrorKind::UnexpectedEof, _) => "the archive is truncated: copy it again".to_owned(),
            (_, Some(command)) => format!("it cannot be decompressed ({cause}): run {command} FILE | kuik load -"),
            (_, None) => format!(
                "it cannot be decompressed ({cause}): copy it again; if it joins archives with different compressions, \
                 load them separately"
            ),
        })
    }
}

impl Spool {
    /// Copies a tar, and decompresses it if needed. If the input is no tar, it copies nothing, and returns the format.
    pub(super) fn copy(&mut self, input: impl Read) -> Result<std::result::Result<Copied, Format>> {
        let (format, input) = peek(input)?;
        let Format::Compressed(compression) = format else {
            return self.copy_if_tar(format, input, TransferError::new);
        };
        let error = |cause: io::Error| compression.error(&cause);
        match peek(compression.decoder(input)?).map_err(error)? {
            (Format::Compressed(_), _) => fail("it is compressed twice: decompress it once"),
            (format, content) => self.copy_if_tar(format, content, error),
        }
    }

    fn copy_if_tar(
        &mut self,
        format: Format,
        mut input: impl Read,
        read_error: impl Fn(io::Error) -> TransferError,
    ) -> Result<std::result::Result<Copied, Format>> {
        if format != Format::Tar {
            return Ok(Err(format));
        }
        let file = match &self.0 {
            Some(file) => file,
            None => self
                .0
                .insert(Arc::new(Mutex::new(tempfile::tempfile().map_err(write_error)?))),
        };
        let (start, mut buffer) = (append(file, &[])?, vec![0; BUFFER_BYTES]);
        let is_truncated = loop {
            match input.read(&mut buffer) {
                Ok(0) => break false,
                Ok(n_bytes) => drop(append(file, &buffer[..n_bytes])?),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The truncated tar can still say which images are affected.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break true,
                Err(error) => return Err(read_error(error)),
            }
        };
        let tar = Section::of_file(file, start..append(file, &[])?);
        Ok(Ok(Copied { tar, is_truncated }))
    }
}

/// Returns the format of `input`, and a reader of all of it.
fn peek(mut input: impl Read) -> io::Result<(Format, impl Read)> {
    let mut first = Vec::new();
    input.by_ref().take(BLOCK_BYTES).read_to_end(&mut first)?;
    Ok((Format::of(&first), Cursor::new(first).chain(input)))
}

/// Returns the new length of the file. The lock is held only this long, because the input may be in the same file.
fn append(file: &Mutex<File>, bytes: &[u8]) -> Result<u64> {
    let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
    let length = file.seek(SeekFrom::End(0)).map_err(write_error)?;
    file.write_all(bytes).map_err(write_error)?;
    Ok(length + bytes.len() as u64)
}

fn write_error(error: io::Error) -> TransferError {
    TransferError::new(error).of(format_args!("copy it to {} (TMPDIR)", std::env::temp_dir().display()))
}
