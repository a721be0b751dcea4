//! The distribution registry with its S3 driver. It sends blobs itself, as kuik does, instead of redirecting to the store.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use e2e::{Process, StoreServer, http};
use serde_json::json;

use crate::distribution;
use crate::generated::Layer;
use crate::image::REPOSITORY;

pub(super) struct Distribution {
    authority: String,
    pub(super) process: Process,
}

impl Distribution {
    pub(super) fn start(store: &StoreServer, endpoint: &str, directory: &Path) -> Result<Self> {
        let keys = store.keys();
        let location = store.location("distribution");
        let place = location.strip_prefix("s3://").and_then(|place| place.split_once('/'));
        let (bucket, prefix) = place.context("the store does not have S3's API")?;
        let s3 = json!({
            "bucket": bucket, "rootdirectory": prefix, "region": "us-east-1", "forcepathstyle": true,
            "regionendpoint": endpoint, "accesskey": keys[0].1, "secretkey": keys[1].1,
        });
        let settings = json!({ "storage": { "s3": s3, "redirect": { "disable": true } } });
        let (process, address) = distribution::start(settings, None, directory)?;
        let authority = address.authority();
        Ok(Self { authority, process })
    }

    pub(super) fn blob_url(&self, name: &str) -> String {
        format!("http://{}/v2/{REPOSITORY}/blobs/{name}", self.authority)
    }

    /// Pushes a layer in one request. The response comes when the store has it.
    pub(super) fn push(&self, layer: &Layer) -> Result<()> {
        let begun = http::request("POST", &self.blob_url("uploads/"), &[])?;
        let (location, Layer { digest, size_bytes, .. }) = (begun.header("location").context("no upload")?, layer);
        let mut server = TcpStream::connect(&self.authority).context("connect to distribution")?;
        write!(
            server,
            "PUT {location}&digest={digest} HTTP/1.1\r\nhost: {}\r\n",
            self.authority
        )?;
        write!(server, "content-length: {size_bytes}\r\n\r\n")?;
        layer.each_block(|block| server.write_all(block))?;
        let mut status = String::new();
        BufReader::new(server).read_line(&mut status)?;
        ensure!(status.contains(" 201 "), "distribution: {status}");
        Ok(())
    }
}
