//! Starts the servers that are compared, all with the same image.

mod files;
mod floor;
mod kuik;
mod nginx;

use std::path::PathBuf;

use anyhow::{Context, Result};
use e2e::{Process, SourceRegistry, resident_bytes, with_children};
use serde::Serialize;
use tempfile::TempDir;

use crate::certificate::Certificate;
use crate::cold::Cold;
use crate::connection::{Connection, Method};
use crate::image::{self, Image, REPOSITORY};
use crate::{distribution, server};

/// The tag of the image.
const TAG: &str = "warm";
/// Number of proxies that share many pulls. Each Kubernetes node has its own proxy, and fetches three or four layers at once.
pub(crate) const PROXIES: usize = 16;

/// The part of a server in the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// A cache node without the proxy. It does not own the tag.
    Node,
    /// A proxy with plain HTTP to the nodes, like the other servers. It hashes all data.
    Proxy,
    /// Proxies with mutual TLS to the nodes, as in pulls of container runtimes.
    ProxyTls,
    /// One such proxy, which gets all pulls.
    OneProxyTls,
    /// The least work that a path like kuik's needs.
    Floor,
    /// Another registry.
    Rival,
    /// Another registry with TLS. The client decrypts, and its CPU time does not count.
    RivalTls,
    /// A file server, which shows the limit of the machine.
    Limit,
    /// A proxy with TLS to a file server, which shows the limit for kuik's proxy.
    LimitTls,
}

/// A server that is measured.
#[derive(Clone)]
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    certificate: Option<Certificate>,
    /// The processes that clients connect to. A single client uses the first.
    fronts: Vec<Front>,
    /// The other processes that work on a request.
    behind: Vec<u32>,
    /// The memory of the first front before its first request.
    pub(crate) idle_mebibytes: f64,
}

/// A process that clients connect to.
#[derive(Clone)]
struct Front {
    /// URL of the repository, without `/blobs/` or `/manifests/`.
    base: String,
    pid: u32,
}

/// Resident memory.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Memory {
    /// Of the largest process that clients connect to, with its children.
    pub(crate) front_mebibytes: f64,
    /// Of the largest of the other processes.
    pub(crate) behind_mebibytes: f64,
}

impl Front {
    fn new(url: &str, pid: u32) -> Self {
        let base = format!("{url}/v2/{REPOSITORY}");
        Self { base, pid }
    }
}

impl Contender {
    fn new(name: &'static str, role: Role, url: &str, front: u32) -> Result<Self> {
        Self::with_fronts(name, role, vec![Front::new(url, front)])
    }

    fn with_fronts(name: &'static str, role: Role, fronts: Vec<Front>) -> Result<Self> {
        Ok(Self {
            name,
            role,
            certificate: None,
            idle_mebibytes: mebibytes(fronts[0].pid)?,
            fronts,
            behind: Vec::new(),
        })
    }

    /// Returns the URL for the client with this number. The clients are spread evenly over the fronts.
    pub(crate) fn blob_url(&self, layer: &image::Layer, client: usize) -> String {
        format!(
            "{}/blobs/{}",
            self.fronts[client % self.fronts.len()].base,
            layer.digest
        )
    }

    pub(crate) fn manifest_url(&self, image: &Image) -> String {
        format!("{}/manifests/{}", self.fronts[0].base, image.manifest)
    }

    pub(crate) fn tag_url(&self) -> String {
        format!("{}/manifests/{TAG}", self.fronts[0].base)
    }

    pub(crate) async fn connect(&self, url: &str, method: Method) -> Result<Connection> {
        Connection::open_with(url, method, self.certificate.as_ref()).await
    }

    /// Returns the CPU time so far of the fronts that this many clients use, and of the processes behind them.
    pub(crate) fn cpu_seconds(&self, n_clients: usize) -> Result<(f64, f64)> {
        let used: Vec<u32> = self.fronts.iter().take(n_clients).map(|front| front.pid).collect();
        Ok((server::cpu_seconds_of(&used)?, server::cpu_seconds_of(&self.behind)?))
    }

    pub(crate) fn memory(&self) -> Result<Memory> {
        let larger = |most: f64, pid: u32| anyhow::Ok(most.max(mebibytes(pid)?));
        Ok(Memory {
            front_mebibytes: self.fronts.iter().map(|front| front.pid).try_fold(0.0, larger)?,
            behind_mebibytes: self.behind.iter().copied().try_fold(0.0, larger)?,
        })
    }
}

fn mebibytes(pid: u32) -> Result<f64> {
    let bytes: Result<u64> = with_children(pid).into_iter().map(resident_bytes).sum();
    Ok(bytes? as f64 / f64::from(1 << 20))
}

impl Memory {
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            front_mebibytes: self.front_mebibytes.max(other.front_mebibytes),
            behind_mebibytes: self.behind_mebibytes.max(other.behind_mebibytes),
        }
    }
}

/// All servers, which run until this is dropped.
pub(crate) struct Contenders {
    pub(crate) all: Vec<Contender>,
    pub(crate) image: Image,
    /// The cluster for uncached images, unless kuik is left out.
    pub(crate) cold: Option<Cold>,
    processes: Vec<Process>,
    source: SourceRegistry,
    directory: TempDir,
}

impl Contenders {
    /// Starts all servers.
    pub(crate) fn start(blob_size_bytes: u64, with_kuik: bool) -> Result<Self> {
        let mut contenders = Self::start_floor_and_kuik(blob_size_bytes, with_kuik)?;
        let certificate = Certificate::create(contenders.directory.path())?;
        contenders.start_registries(&certificate)?;
        contenders.start_nginx(&certificate)?;
        Ok(contenders)
    }

    pub(crate) fn start_floor_and_kuik(blob_size_bytes: u64, with_kuik: bool) -> Result<Self> {
        let source = SourceRegistry::start_empty()?;
        let mut contenders = Self {
            all: Vec::new(),
            image: image::push(TAG, &[blob_size_bytes, image::CROWD_BYTES], &source.authority())?,
            cold: None,
            processes: Vec::new(),
            source,
            directory: tempfile::tempdir().context("create a directory")?,
        };
        if with_kuik {
            contenders.start_kuik()?;
        }
        files::link(&contenders.image, &contenders.source.storage(), &contenders.files())?;
        contenders.start_floor(&contenders.files())?;
        Ok(contenders)
    }

    /// Waits until the replicas of all blobs are on the disk, so that writing them slows no measurement down.
    pub(crate) fn wait_idle(&self) -> Result<()> {
        self.cold.iter().try_for_each(|cold| cold.cluster.wait_copies_made())?;
        rustix::fs::sync();
        Ok(())
    }

    /// Returns the directory in which each file of the image has the path of its URL.
    fn files(&self) -> PathBuf {
        self.directory.path().join("www")
    }

    fn start_registries(&mut self, certificate: &Certificate) -> Result<()> {
        let pid = self.source.pid().context("docker-registry runs")?;
        self.all
            .push(Contender::new("docker-registry", Role::Rival, &self.source.url(), pid)?);
        for (name, role, certificate) in [
            ("distribution", Role::Rival, None),
            ("distribution, TLS", Role::RivalTls, Some(certificate)),
        ] {
            let settings = distribution::on_disk(&self.source.storage());
            let (process, address) = distribution::start(settings, certificate, self.directory.path())?;
            self.all.push(Contender {
                certificate: certificate.cloned(),
                ..Contender::new(name, role, &address.url(), process.pid())?
            });
            self.processes.push(process);
        }
        Ok(())
    }
}
