//! A Kubernetes node: a real proxy, and a client that pulls as containerd does and writes its content store.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testkit::{Image, free_port};
use tokio::time::Instant;

use super::{ImagePull, PeerFault, Rollout, SOURCE_HOST};
use crate::image::WrongBytes;
use crate::process::PATIENT_TIMEOUTS;
use crate::{Host, Process, http, wait};

const START_DEADLINE: Duration = Duration::from_secs(30);
/// The client reads and writes this many bytes at once.
const PIECE_BYTES: usize = 128 << 10;
const SERVED_BYTES: &str = "peer_served_bytes_total";

/// The settings of a worker.
#[derive(Clone, Debug)]
pub struct WorkerSettings {
    /// The name of its Kubernetes node.
    pub name: String,
    pub host: Arc<Host>,
    /// The directory for its files, which other workers may share.
    pub directory: PathBuf,
    /// The directory with `kuik-proxy`.
    pub programs: PathBuf,
    /// The end of the proxy's configuration, with the cache nodes, the certificate and the source registry.
    pub configuration: String,
    /// The number of children; `None` turns peer exchange off.
    pub fan_out: Option<u8>,
    /// The content store of a real containerd.
    pub content_store: Option<PathBuf>,
    /// Whether other proxies cannot connect to it, as behind a firewall.
    pub is_unreachable: bool,
    /// Whether the proxy has patient timeouts (`daemon::patience`).
    pub is_patient: bool,
}

/// A node with a running proxy.
#[derive(Debug)]
pub struct Worker {
    settings: WorkerSettings,
    /// The proxy's port on the loopback address.
    pub port: u16,
    admin_port: u16,
    content_store: PathBuf,
    process: Mutex<Process>,
}

/// How a pull has ended.
pub(super) enum Pull {
    Complete(Duration),
    /// The fault has happened, after the proxy had sent this many bytes of the layer to other proxies.
    Faulty {
        sent_bytes: u64,
    },
}

impl WorkerSettings {
    /// Returns the path of the worker's file with this extension.
    pub fn file(&self, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", self.name))
    }

    fn spawn(&self) -> Result<Process> {
        let mut command = Command::new(self.programs.join("kuik-proxy"));
        command.arg("--config").arg(self.file("toml"));
        command.env("KUIK_NODE_NAME", &self.name);
        command.envs(self.is_patient.then_some(PATIENT_TIMEOUTS));
        // An unreachable proxy advertises this address, and listens on IPv4 only.
        command.env("KUIK_NODE_ADDRESS", "::1");
        self.host.enter(|| Process::start(&mut command, &self.file("log")))?
    }
}

impl Worker {
    /// Starts the proxy, and waits until it is ready.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(settings: WorkerSettings) -> Result<Self> {
        let content_store = settings
            .content_store
            .clone()
            .unwrap_or_else(|| settings.file("content"));
        fs::create_dir_all(content_store.join("blobs/sha256")).context("create a content store")?;
        let (port, admin_port) = (free_port(), free_port());
        let mut text = format!("listen = [\"127.0.0.1:{port}\"]\nadmin = \"127.0.0.1:{admin_port}\"\n");
        if let Some(fan_out) = settings.fan_out {
            let ip = if settings.is_unreachable {
                Ipv4Addr::UNSPECIFIED
            } else {
                settings.host.address
            };
            let listen = SocketAddr::from((ip, free_port()));
            text += &format!(
                "peers = {{ listen = \"{listen}\", fan_out = {fan_out}, content_store = {content_store:?} }}\n"
            );
        }
        fs::write(settings.file("toml"), text + &settings.configuration).context("write a configuration")?;
        let worker = Self {
            process: Mutex::new(settings.spawn()?),
            settings,
            port,
            admin_port,
            content_store,
        };
        worker.wait_ready()?;
        Ok(worker)
    }

    pub fn settings(&self) -> &WorkerSettings {
        &self.settings
    }

    /// Returns the pull of a rewritten pod on this worker.
    pub fn pull_of<'a>(&'a self, image: &'a Image) -> ImagePull<'a> {
        ImagePull {
            host: &self.settings.host,
            base: format!("http://127.0.0.1:{}/v2/{SOURCE_HOST}", self.port),
            image,
        }
    }

    /// Returns how often the proxy has taken a cache node for down.
    ///
    /// # Errors
    /// If its log cannot be read.
    pub fn n_nodes_down(&self) -> Result<usize> {
        let log = fs::read_to_string(self.settings.file("log"))?;
        Ok(log.matches("circuit breaker opened for cache node").count())
    }

    /// Returns the proxy's process.
    pub fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a document of the proxy's admin port.
    ///
    /// # Errors
    /// If the proxy does not have it.
    pub fn document(&self, name: &str) -> Result<String> {
        let url = format!("http://127.0.0.1:{}/{name}", self.admin_port);
        Ok(String::from_utf8(self.settings.host.enter(|| http::get_bytes(&url))??)?)
    }

    /// Returns the sum of the proxy's counters that begin with `name`, which may end with labels.
    ///
    /// # Errors
    /// If the proxy does not respond.
    pub fn counter(&self, name: &str) -> Result<u64> {
        let (text, name) = (self.document("metrics")?, format!("kube_image_keeper_proxy_{name}"));
        let lines = text.lines().filter(|line| line.starts_with(&name));
        Ok(lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
            .sum())
    }

    fn wait_ready(&self) -> Result<()> {
        wait::until(START_DEADLINE, "a proxy to be ready", || {
            self.process().check()?;
            Ok(self.document("readyz").ok().map(drop))
        })
    }

    /// Resumes or restarts the proxy.
    pub(super) fn repair(&self) -> Result<()> {
        let mut process = self.process();
        match process.ended()? {
            Some(_) => *process = self.settings.spawn()?,
            None => process.resume()?,
        }
        drop(process);
        self.wait_ready()
    }

    /// Pulls the manifest and the layer, and compares each byte. It then deletes the layer, as containerd does with
    /// `discard_unpacked_layers`. `has_begun` is dropped when the response for the layer begins.
    pub(super) fn pull(&self, rollout: &Rollout<'_>, fault: Option<PeerFault>, has_begun: Sender<()>) -> Result<Pull> {
        self.settings.host.move_this_thread()?;
        let ingest = self.content_store.join("ingest/layer");
        let pull = self.download(rollout, fault, &ingest, has_begun);
        fs::remove_dir_all(ingest).ok();
        pull.with_context(|| format!("pull on {}", self.settings.name))
    }

    fn download(
        &self,
        rollout: &Rollout<'_>,
        fault: Option<PeerFault>,
        ingest: &Path,
        has_begun: Sender<()>,
    ) -> Result<Pull> {
        let sent_before = fault.map_or(Ok(0), |_| self.counter(SERVED_BYTES))?;
        let (began, (digest, layer)) = (Instant::now(), rollout.image.largest_blob());
        self.get(rollout, &format!("manifests/{}", rollout.image.tag()))?
            .bytes()?;
        fs::create_dir_all(ingest)?;
        fs::write(ingest.join("ref"), format!("k8s.io/1/layer-{digest}"))?;
        let mut file = File::create(ingest.join("data"))?;
        let mut body = self.get(rollout, &format!("blobs/{digest}"))?.body;
        drop(has_begun);
        let pause = Duration::from_secs_f64(PIECE_BYTES as f64 / rollout.bytes_per_second as f64);
        let (mut due, mut sent_bytes, mut is_right) = (Instant::now(), None, true);
        for (number, expected) in layer.chunks(PIECE_BYTES).enumerate() {
            let mut piece = vec![0; expected.len()];
            body.read_exact(&mut piece).context("read the layer")?;
            is_right &= piece == expected;
            if let Some(fault) = fault.filter(|_| number == layer.len() / PIECE_BYTES / 3) {
                sent_bytes = Some(self.counter(SERVED_BYTES)? - sent_before);
                match fault {
                    PeerFault::Dies => self.process().kill()?,
                    PeerFault::Hangs => self.process().pause()?,
                    PeerFault::Lies | PeerFault::Cancels => {}
                }
                if fault != PeerFault::Lies {
                    break;
                }
            }
            piece[0] ^= u8::from(sent_bytes.is_some());
            file.write_all(&piece)?;
            // A runtime that had to wait does not become faster than its rate afterwards.
            due = (due + pause).max(Instant::now());
            sleep(due - Instant::now());
        }
        ensure!(is_right, WrongBytes::new(digest.as_str(), "of other bytes"));
        Ok(
            sent_bytes.map_or(Pull::Complete(began.elapsed()), |sent_bytes| Pull::Faulty {
                sent_bytes,
            }),
        )
    }

    /// Sends a mirror request, and repeats it with the login after a challenge.
    fn get(&self, rollout: &Rollout<'_>, path: &str) -> Result<http::Response> {
        let url = format!(
            "http://127.0.0.1:{}/v2/{}/{path}?ns={SOURCE_HOST}",
            self.port,
            rollout.image.repository()
        );
        let mut response = http::get(&url)?;
        if let Some(login) = rollout.login.filter(|_| response.status == 401) {
            response = http::request("GET", &url, &[("Authorization", login)])?;
        }
        ensure!(response.status == 200, "GET {url}: {}", response.status);
        Ok(response)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // It has nothing to finish. This only fails if the system refuses.
        let _ = self.process().kill();
    }
}
