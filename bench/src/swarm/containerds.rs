//! Real containerds pull and unpack an image that no node and no cache has yet.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::client::Containerd;
use e2e::rollout::{SOURCE_HOST, Worker, WorkerSettings};
use e2e::{Host, Process, http, resident_bytes, wait};
use tokio::time::Instant;

use super::report::{Containerds, Pulls};
use crate::site::{FAN_OUT, Site, with_cpu_share};

const LINK_MEGABITS: u32 = 80;
const LAYER_BYTES: usize = 32 << 20;
const SPEGEL_VARIABLE: &str = "KUIK_SPEGEL";
/// The name by which the Spegels find one another, in the hosts file of the benchmark's namespace.
const SPEGEL_NAME: &str = "spegel.test";
const SPEGEL_PORT: u16 = 5000;
const SPEGEL_DEADLINE: Duration = Duration::from_secs(120);

struct Node {
    host: Arc<Host>,
    directory: PathBuf,
    containerd: Containerd,
}

pub(super) fn run(site: &Site, n_nodes: usize) -> Result<Containerds> {
    site.limit_rate(LINK_MEGABITS)?;
    let nodes = site.nodes[..n_nodes].iter().map(|host| Node::start(site, host));
    let nodes: Vec<Node> = nodes.collect::<Result<_>>()?;
    let direct = vec![None; n_nodes];
    Ok(Containerds {
        n_nodes,
        link_megabits: LINK_MEGABITS,
        layer_mebibytes: LAYER_BYTES >> 20,
        alone: pull("one node alone", site, &nodes[..1], &direct)?,
        direct: pull("direct", site, &nodes, &direct)?,
        spegel: through_spegel(site, &nodes)?,
        kuik: [
            through_kuik("kuik, cache nodes alone", site, &nodes, None)?,
            through_kuik("kuik, peers", site, &nodes, Some(FAN_OUT))?,
            through_kuik("kuik, peers with fanOut 1", site, &nodes, Some(1))?,
        ],
    })
}

fn through_kuik(name: &'static str, site: &Site, nodes: &[Node], fan_out: Option<u8>) -> Result<Pulls> {
    let start = |node: &Node| {
        Worker::start(WorkerSettings {
            content_store: Some(Containerd::content_store(&node.directory)),
            ..site.cache.worker(&node.host.name, &node.host, fan_out)?
        })
    };
    let workers: Vec<Worker> = nodes.iter().map(start).collect::<Result<_>>()?;
    let ports: Vec<_> = workers.iter().map(|worker| Some(worker.port)).collect();
    let pulls = pull(name, site, nodes, &ports)?;
    pulls.with_memory(workers.iter().map(|worker| resident_bytes(worker.process().pid())))
}

fn through_spegel(site: &Site, nodes: &[Node]) -> Result<Pulls> {
    let names = nodes
        .iter()
        .map(|node| format!("{} {SPEGEL_NAME}\n", node.host.address));
    let hosts = site.directory.join("hosts");
    fs::write(&hosts, format!("127.0.0.1 localhost\n{}", names.collect::<String>()))?;
    let mounted = Command::new("mount")
        .arg("--bind")
        .arg(&hosts)
        .arg("/etc/hosts")
        .status()?;
    ensure!(mounted.success(), "mount a hosts file: {mounted}");
    let mut spegels: Vec<Process> = nodes.iter().map(Node::start_spegel).collect::<Result<_>>()?;
    for (node, spegel) in nodes.iter().zip(&mut spegels) {
        let url = format!("http://127.0.0.1:{SPEGEL_PORT}/readyz");
        let ready = wait::until(SPEGEL_DEADLINE, "Spegel to find its peers", || {
            Ok(node.host.enter(|| http::get_bytes(&url))?.ok())
        });
        ready.with_context(|| spegel.log_tail())?;
    }
    let pulls = pull("Spegel", site, nodes, &vec![Some(SPEGEL_PORT); nodes.len()])?;
    pulls.with_memory(spegels.iter().map(|spegel| resident_bytes(spegel.pid())))
}

/// Lets all nodes pull a new image at once, each through the mirror on its port.
fn pull(name: &'static str, site: &Site, nodes: &[Node], ports: &[Option<u16>]) -> Result<Pulls> {
    site.cache.wait_idle()?;
    eprintln!("{name}");
    let mut content = vec![0; LAYER_BYTES];
    fastrand::fill(&mut content);
    let repository = format!("library/app-{}", fastrand::u32(..));
    let image = testkit::image(&repository).files(&[("data", &content)]).build();
    site.source.push(&image);
    let reference = format!("{SOURCE_HOST}/{repository}:latest");
    let began = Instant::now();
    let ((), cpu_share) = with_cpu_share(|| {
        thread::scope(|scope| {
            let pulls = nodes.iter().zip(ports);
            let pulls: Vec<_> = pulls
                .map(|(node, port)| scope.spawn(|| node.pull(site, &reference, *port)))
                .collect();
            pulls
                .into_iter()
                .try_for_each(|pull| pull.join().expect("a pull does not panic"))
        })
    })?;
    let (digest, layer) = image.largest_blob();
    Ok(Pulls {
        name,
        seconds: began.elapsed().as_secs_f64(),
        source_copies: site.source.bytes_sent(digest) as f64 / layer.len() as f64,
        mebibytes: None,
        cpu_share,
    })
}

impl Node {
    fn start(site: &Site, host: &Arc<Host>) -> Result<Self> {
        let directory = site.directory.join(&host.name);
        fs::create_dir_all(directory.join("hosts").join(SOURCE_HOST))?;
        Ok(Self {
            containerd: host.enter(|| Containerd::start(&directory))??,
            host: Arc::clone(host),
            directory,
        })
    }

    fn start_spegel(&self) -> Result<Process> {
        let mut command = Command::new(super::variable(SPEGEL_VARIABLE)?);
        command.args([
            "registry",
            "--bootstrap-kind=dns",
            "--dns-bootstrap-domain",
            SPEGEL_NAME,
        ]);
        command.args(["--containerd-namespace=test", "--debug-web-enabled=false"]);
        command.arg(format!("--registry-addr=:{SPEGEL_PORT}"));
        command
            .arg("--containerd-sock")
            .arg(Containerd::socket(&self.directory));
        command
            .arg("--containerd-content-path")
            .arg(Containerd::content_store(&self.directory));
        command.arg("--data-dir").arg(self.directory.join("spegel"));
        self.host
            .enter(|| Process::start(&mut command, &self.directory.join("spegel.log")))?
    }

    fn pull(&self, site: &Site, reference: &str, mirror_port: Option<u16>) -> Result<()> {
        self.host.move_this_thread()?;
        let mirror =
            mirror_port.map(|port| format!("[host.'http://127.0.0.1:{port}']\ncapabilities = ['pull', 'resolve']\n"));
        let (hosts, text) = (
            self.directory.join("hosts"),
            format!("server = {:?}\n{}", site.source.url(), mirror.unwrap_or_default()),
        );
        fs::write(hosts.join(SOURCE_HOST).join("hosts.toml"), text)?;
        self.containerd.pull_by_mirror(reference, &hosts).map(drop)
    }
}
