//! `kuik node-content`: the part of a rescue that runs on a node. It reads only the complete blobs of containerd.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::Digest;

use crate::target::query;

/// The directory `blobs` of the content store, in the pod.
pub(super) const MOUNT: &str = "/content";
/// The last line of a list. `kubectl exec` can cut the output, and still succeed.
pub(super) const END: &str = "end";

#[derive(Debug, Args)]
pub(crate) struct ContentArguments {
    /// Print this blob [default: list the digests and sizes of all blobs]
    digest: Option<Digest>,
    /// The first byte to print
    #[arg(default_value_t)]
    offset: u64,
    /// Only keep the pod running
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn run(arguments: ContentArguments) -> Result<Ended, Failure> {
    let printed = match arguments.digest {
        _ if arguments.wait => std::future::pending().await,
        Some(digest) => print_blob(&digest, arguments.offset),
        None => print_list(),
    };
    printed.map_err(|error| Failure::failed(format!("cannot read the content store: {error}")))?;
    Ok(query::done())
}

fn print_blob(digest: &Digest, offset: u64) -> io::Result<()> {
    let mut file = File::open(Path::new(MOUNT).join(digest.algorithm_name()).join(digest.encoded()))?;
    file.seek(SeekFrom::Start(offset))?;
    io::copy(&mut file, &mut io::stdout().lock())?;
    io::stdout().flush()
}

fn print_list() -> io::Result<()> {
    let mut output = io::stdout().lock();
    for algorithm in fs::read_dir(MOUNT)?.flatten() {
        for blob in fs::read_dir(algorithm.path())?.flatten() {
            // containerd may have deleted it meanwhile.
            let Ok(metadata) = blob.metadata() else { continue };
            writeln!(
                output,
                "{}:{} {}",
                algorithm.file_name().display(),
                blob.file_name().display(),
                metadata.len()
            )?;
        }
    }
    writeln!(output, "{END}")
}
