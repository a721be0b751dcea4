//! Turns the input into a plain tar file in which one can seek. All functions block.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};

use flate2::read::MultiGzDecoder;

use crate::error::{Result, TransferError, fail};

pub(super) const GZIP: &[u8] = b"\x1f\x8b";
pub(super) const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
/// The magic numbers of unsupported formats, each with an error message that says what to do.
const OTHERS: [(&[u8], &str); 5] = [
    (ZSTD, "it is compressed with zstd: run zstd -dc FILE | kuik load -"),
    (b"\xfd7zXZ", "it is compressed with xz: run xz -dc FILE | kuik load -"),
    (b"BZh", "it is compressed with bzip2: run bzip2 -dc FILE | kuik load -"),
    (b"PK\x03\x04", "it is a zip file: unzip it first"),
    (
        b"\xff\xfe",
        "it is UTF-16, which PowerShell makes of redirected output: save it again with -o FILE",
    ),
];
const BUFFER_BYTES: usize = 256 << 10;

/// Returns a plain tar file as it is. Copies a pipe or a gzip file to a temporary file.
pub(super) fn seekable(mut file: File) -> Result<File> {
    if !file.metadata()?.is_file() {
        return to_file(file);
    }
    let is_gzip = first_bytes(&mut file)?.starts_with(GZIP);
    file.rewind()?;
    if is_gzip { to_file(file) } else { Ok(file) }
}

pub(super) fn to_file(mut input: impl Read) -> Result<File> {
    let first = first_bytes(&mut input)?;
    let input = first.as_slice().chain(input);
    let copied = if first.starts_with(GZIP) {
        copy(MultiGzDecoder::new(input))
    } else {
        copy(input)
    };
    copied.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::InvalidData => TransferError::new(error).of("it is damaged"),
        _ => TransferError::new(error).of(format_args!("copy it to {} (TMPDIR)", std::env::temp_dir().display())),
    })
}

fn copy(mut input: impl Read) -> io::Result<File> {
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile()?);
    match io::copy(&mut input, &mut file) {
        // A truncated gzip stream is accepted here. It yields a truncated tar, whose error can say what is missing.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
        _ => file.flush()?,
    }
    file.rewind()?;
    Ok(file.into_inner()?)
}

fn first_bytes(input: impl Read) -> Result<Vec<u8>> {
    let mut first = Vec::new();
    input.take(8).read_to_end(&mut first)?;
    match OTHERS.iter().find(|(magic, _)| first.starts_with(magic)) {
        Some((_, way_out)) => fail(*way_out),
        None if first.is_empty() => fail("it is empty"),
        None => Ok(first),
    }
}
