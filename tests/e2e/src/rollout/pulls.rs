//! Pulls at full speed and without a next host, as for pods whose images were rewritten.

use std::io::Read;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testkit::Image;
use tokio::time::Instant;

use crate::image::WrongBytes;
use crate::{Host, http};

/// The client compares this many bytes at once.
const PIECE_BYTES: usize = 128 << 10;

/// One pull of an image.
#[derive(Clone, Debug)]
pub struct ImagePull<'a> {
    /// The machine of the client.
    pub host: &'a Host,
    /// The URL up to the name of the repository: `http://127.0.0.1:7439/v2/registry.test`.
    pub base: String,
    pub image: &'a Image,
}

impl ImagePull<'_> {
    /// Pulls the manifest and the blobs, and returns how long that took.
    ///
    /// # Errors
    /// If a request fails, or a byte is wrong.
    pub fn run(&self) -> Result<Duration> {
        self.host.enter(|| self.run_here())?
    }

    /// Runs pulls at the same time.
    ///
    /// # Panics
    /// If a pull does.
    pub fn run_all(pulls: impl IntoIterator<Item = Self>) -> Vec<Result<Duration>> {
        thread::scope(|scope| {
            let start = |pull: Self| scope.spawn(move || pull.host.move_this_thread().and_then(|()| pull.run_here()));
            let threads: Vec<_> = pulls.into_iter().map(start).collect();
            let results = threads
                .into_iter()
                .map(|pull| pull.join().expect("a pull does not panic"));
            results.collect()
        })
    }

    fn run_here(&self) -> Result<Duration> {
        let began = Instant::now();
        let repository = format!("{}/{}", self.base, self.image.repository());
        http::get_bytes(&format!("{repository}/manifests/{}", self.image.tag()))?;
        let mut buffer = vec![0; PIECE_BYTES];
        for (digest, blob) in self.image.blobs() {
            let url = format!("{repository}/blobs/{digest}");
            let mut response = http::get(&url)?;
            ensure!(response.status == 200, "GET {url}: {}", response.status);
            for expected in blob.chunks(PIECE_BYTES) {
                let piece = &mut buffer[..expected.len()];
                response.body.read_exact(piece).with_context(|| format!("GET {url}"))?;
                ensure!(piece == expected, WrongBytes::new(digest.as_str(), "of other bytes"));
            }
        }
        Ok(began.elapsed())
    }
}
