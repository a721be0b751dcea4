//! The floor of a pull: the least work that a checked and encrypted path through two processes needs.
//!
//! The node reads a file, computes its CRC-32C, encrypts it and sends it. The proxy decrypts it and sends it on. Each has a thread
//! and one buffer for each connection. Between them there is neither HTTP nor a handshake, and the key is no secret.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, anyhow};
use clap::Subcommand;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};

/// The size of a TLS record.
const RECORD_BYTES: usize = 16 << 10;
const BUFFER_BYTES: usize = 256 << 10;
/// As in a cache node, because some CPUs copy a file several times slower into a buffer that is not aligned.
const ALIGNMENT: usize = 64;

/// One of the two processes.
#[derive(Subcommand)]
pub(crate) enum Half {
    /// Sends the files below a directory
    Node { listen: SocketAddr, root: PathBuf },
    /// Answers HTTP requests with the files of a node
    Proxy { listen: SocketAddr, node: SocketAddr },
}

/// Serves until the process is stopped.
pub(crate) fn serve(half: &Half) -> Result<()> {
    let (Half::Node { listen, .. } | Half::Proxy { listen, .. }) = half;
    let listener = TcpListener::bind(listen).with_context(|| format!("listen on {listen}"))?;
    thread::scope(|scope| {
        loop {
            let (client, _) = listener.accept().context("accept a connection")?;
            client.set_nodelay(true).context("set nodelay")?;
            // An error only ends its connection, which the client reports.
            scope.spawn(move || match half {
                Half::Node { root, .. } => send_files(&client, root),
                Half::Proxy { node, .. } => relay(&client, *node),
            });
        }
    })
}

/// Answers each line of the proxy, which is the start of an HTTP request, with the length of the file and its encrypted records.
fn send_files(mut proxy: &TcpStream, root: &Path) -> Result<()> {
    let (key, mut memory) = (key()?, vec![0; BUFFER_BYTES + ALIGNMENT]);
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[start..];
    for request in BufReader::new(proxy).lines() {
        let request = request?;
        let path = request.split(' ').nth(1).context("a request without a path")?;
        let mut file = File::open(root.join(path.trim_start_matches('/')))?;
        let size_bytes = file.metadata()?.len();
        proxy.write_all(&size_bytes.to_be_bytes())?;
        for n_bytes in pieces(&request, size_bytes) {
            let piece = &mut buffer[..n_bytes];
            file.read_exact(piece)?;
            std::hint::black_box(crc32c::crc32c(piece));
            let seal = |record| key.seal_in_place_separate_tag(nonce(), Aad::empty(), record);
            let tags: Result<Vec<_>, _> = piece.chunks_mut(RECORD_BYTES).map(seal).collect();
            let tags = tags.map_err(|_| anyhow!("encrypt a record"))?;
            let records = piece.chunks(RECORD_BYTES).zip(&tags);
            write_all(proxy, records.flat_map(|(record, tag)| [record, tag.as_ref()]))?;
        }
    }
    Ok(())
}

fn relay(mut client: &TcpStream, node: SocketAddr) -> Result<()> {
    let (key, mut buffer) = (key()?, vec![0; sealed_length(BUFFER_BYTES)]);
    let mut node = TcpStream::connect(node)?;
    node.set_nodelay(true)?;
    let mut lines = BufReader::new(client).lines().map_while(Result::ok);
    while let Some(request) = lines.next() {
        lines.find(String::is_empty).context("a request without an end")?;
        node.write_all(format!("{request}\n").as_bytes())?;
        let mut size = [0; 8];
        node.read_exact(&mut size)?;
        let size_bytes = u64::from_be_bytes(size);
        client.write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {size_bytes}\r\n\r\n").as_bytes())?;
        for n_bytes in pieces(&request, size_bytes) {
            let piece = &mut buffer[..sealed_length(n_bytes)];
            node.read_exact(piece)?;
            let open = |record| key.open_in_place(nonce(), Aad::empty(), record);
            let records: Result<Vec<_>, _> = piece.chunks_mut(sealed_length(RECORD_BYTES)).map(open).collect();
            let records = records.map_err(|_| anyhow!("decrypt a record"))?;
            write_all(client, records.iter().map(|record| &**record))?;
        }
    }
    Ok(())
}

/// Returns the lengths of the pieces in which the body of a response is sent.
fn pieces(request: &str, size_bytes: u64) -> impl Iterator<Item = usize> + use<> {
    let body_bytes = if request.starts_with("HEAD ") {
        0
    } else {
        size_bytes as usize
    };
    let starts = (0..body_bytes).step_by(BUFFER_BYTES);
    starts.map(move |start| BUFFER_BYTES.min(body_bytes - start))
}

fn sealed_length(n_bytes: usize) -> usize {
    n_bytes + n_bytes.div_ceil(RECORD_BYTES) * MAX_TAG_LEN
}

fn key() -> Result<LessSafeKey> {
    let key = UnboundKey::new(&AES_128_GCM, &[0; 16]).map_err(|_| anyhow!("create a key"))?;
    Ok(LessSafeKey::new(key))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn write_all<'a>(mut stream: &TcpStream, parts: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
    let mut parts: Vec<_> = parts.map(IoSlice::new).collect();
    let mut unsent = parts.as_mut_slice();
    while !unsent.is_empty() {
        let n_bytes = stream.write_vectored(unsent)?;
        IoSlice::advance_slices(&mut unsent, n_bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_arrives_unchanged() {
        let root = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..BUFFER_BYTES + RECORD_BYTES + 1)
            .map(|at| (at % 251) as u8)
            .collect();
        std::fs::write(root.path().join("blob"), &content).unwrap();
        let [node, proxy] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut client = TcpStream::connect(proxy.local_addr().unwrap()).unwrap();
        client
            .write_all(b"HEAD /blob HTTP/1.1\r\nHost: h\r\n\r\nGET /blob HTTP/1.1\r\n\r\n")
            .unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let mut responses = Vec::new();
        thread::scope(|scope| {
            scope.spawn(|| send_files(&node.accept().unwrap().0, root.path()).unwrap());
            scope.spawn(|| relay(&proxy.accept().unwrap().0, node.local_addr().unwrap()).unwrap());
            client.read_to_end(&mut responses).unwrap();
        });
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", content.len());
        assert!(responses == [head.as_bytes(), head.as_bytes(), &content].concat());
    }
}
