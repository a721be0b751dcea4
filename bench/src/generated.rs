//! A source registry whose layers are computed while they are sent, so they may be larger than its disk.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result};
use oci::Digest;
use serde_json::json;
use sha2::{Digest as _, Sha256};

const BLOCK_BYTES: usize = 1 << 20;
const CONFIG: &[u8] = br#"{"architecture":"amd64","os":"linux"}"#;

/// A layer: the same block of noise again and again, each time with its number.
#[derive(Clone, Debug)]
pub(crate) struct Layer {
    pub(crate) digest: Digest,
    pub(crate) size_bytes: u64,
    seed: u64,
}

impl Layer {
    pub(crate) fn new(mebibytes: u64, seed: u64) -> Result<Self> {
        let mut layer = Self {
            digest: Digest::sha256(b""),
            size_bytes: mebibytes * BLOCK_BYTES as u64,
            seed,
        };
        let mut hasher = Sha256::new();
        layer.each_block(|block| {
            hasher.update(block);
            Ok(())
        })?;
        let hex: String = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        layer.digest = format!("sha256:{hex}").parse().context("parse a digest")?;
        Ok(layer)
    }

    pub(crate) fn each_block(&self, take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.each_block_of(0..self.size_bytes, take)
    }

    fn each_block_of(&self, range: Range<u64>, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let (mut block, length) = (vec![0; BLOCK_BYTES], BLOCK_BYTES as u64);
        fastrand::Rng::with_seed(self.seed).fill(&mut block);
        (range.start / length..range.end.div_ceil(length)).try_for_each(|number| {
            block[..8].copy_from_slice(&number.to_le_bytes());
            let within = |at: u64| at.saturating_sub(number * length).min(length) as usize;
            take(&block[within(range.start)..within(range.end)])
        })
    }

    /// Returns the range that a line of a request asks for, if it is a `Range` header.
    fn requested_range(&self, line: &str) -> Option<Range<u64>> {
        let (first, last) = line.strip_prefix("range: bytes=")?.split_once('-')?;
        Some(first.parse().ok()?..last.parse().map_or(self.size_bytes, |last: u64| last + 1))
    }

    /// Returns the tag of its image.
    pub(crate) fn tag(&self) -> String {
        format!("layer-{}", self.seed)
    }

    fn manifest(&self) -> String {
        let media_type = |kind| format!("application/vnd.oci.image.{kind}");
        let descriptor = |kind, digest: &Digest, size| json!({"mediaType": media_type(kind), "digest": digest.as_str(), "size": size});
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type("manifest.v1+json"),
            "config": descriptor("config.v1+json", &Digest::sha256(CONFIG), CONFIG.len() as u64),
            "layers": [descriptor("layer.v1.tar", &self.digest, self.size_bytes)],
        });
        manifest.to_string()
    }
}

/// Serves an image for each layer until the process ends, and returns the URL.
pub(crate) fn serve(layers: Vec<Layer>) -> Result<String> {
    let (listener, layers) = (
        TcpListener::bind("127.0.0.1:0").context("bind a source")?,
        Arc::new(layers),
    );
    let url = format!("http://{}", listener.local_addr().context("read the source's address")?);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let layers = Arc::clone(&layers);
            thread::spawn(move || respond(&client, &layers));
        }
    });
    Ok(url)
}

fn respond(mut client: &TcpStream, layers: &[Layer]) -> io::Result<()> {
    let lines = BufReader::new(client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let request = head.first().map_or("", String::as_str);
    let names = |name: &str| request.contains(&format!("/{name} "));
    let layer = layers.iter().find(|layer| names(layer.digest.as_str()));
    if let Some(layer) = layer
        && let Some(range) = head.iter().find_map(|line| layer.requested_range(line))
    {
        let (first, last, total) = (range.start, range.end - 1, layer.size_bytes);
        write!(client, "HTTP/1.1 206 Partial Content\r\nconnection: close\r\n")?;
        write!(client, "content-range: bytes {first}-{last}/{total}\r\n")?;
        write!(client, "content-length: {}\r\n\r\n", range.end - first)?;
        return layer.each_block_of(range, |block| client.write_all(block));
    }
    let mut begin = |length: u64, digest: &Digest| {
        let kind = "content-type: application/vnd.oci.image.manifest.v1+json";
        write!(client, "HTTP/1.1 200 OK\r\nconnection: close\r\n{kind}\r\n")?;
        write!(
            client,
            "docker-content-digest: {digest}\r\ncontent-length: {length}\r\n\r\n"
        )?;
        Ok::<_, io::Error>(request.starts_with("GET").then_some(client))
    };
    if let Some(layer) = layer {
        let body = begin(layer.size_bytes, &layer.digest)?;
        return body.map_or(Ok(()), |mut body| layer.each_block(|block| body.write_all(block)));
    }
    let mut manifests = layers.iter().map(|layer| (layer.tag(), layer.manifest().into_bytes()));
    let manifest = manifests.find(|(tag, manifest)| names(tag) || names(Digest::sha256(manifest).as_str()));
    let document = manifest.map_or(CONFIG.to_vec(), |(_, manifest)| manifest);
    let body = begin(document.len() as u64, &Digest::sha256(&document))?;
    body.map_or(Ok(()), |mut body| body.write_all(&document))
}
