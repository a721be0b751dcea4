//! Benchmarks the controller in a large cluster: CPU time, memory, and the delay until the cache nodes know a pod.
//!
//! The API server and the cache node are simulated, so that only the controller is measured. They run on the same
//! machine, which must not be busy.

mod api_server;
mod cache_node;
mod churn;
mod objects;
mod prefetches;
mod store;
mod waiting_pods;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use e2e::{Process, cpu_seconds, resident_bytes};
use serde::Serialize;
use testkit::free_port;
use tokio::net::TcpListener;
use tokio::time::Instant;

use self::api_server::ApiServer;
use self::cache_node::CacheNode;
use self::churn::Churn;
use self::objects::Deployment;
use crate::output::{Target, at_most};
use crate::statistics::percentile;

/// Timeout of the start, when the controller reads all pods, creates an object for each image, and writes its status.
const SETTLE_DEADLINE: Duration = Duration::from_secs(20 * 60);
/// The start is over when the controller has not written anything for this long.
const QUIET: Duration = Duration::from_secs(10);
const SAMPLE: Duration = Duration::from_millis(100);
/// Number of pods per deployment.
const REPLICAS: u32 = 10;

/// How large the cluster is.
#[derive(Args, Clone, Copy, Debug, Serialize)]
pub(crate) struct Size {
    /// Number of Kubernetes nodes
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) nodes: u32,
    /// Number of pods
    #[arg(long, default_value_t = 150_000, value_parser = clap::value_parser!(u32).range(1000..=10_000_000))]
    pub(crate) pods: u32,
    /// Number of images that the pods use
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) images: u32,
    /// Number of Prefetches, each with five images for all nodes
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub(crate) prefetches: u32,
    /// Number of pods that wait for an image in one of the measurements
    #[arg(long, default_value_t = 5000)]
    pub(crate) waiting_pods: u32,
    /// Number of pods that end per second; as many start
    #[arg(long, default_value_t = 10.0)]
    pub(crate) pods_per_second: f64,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 120)]
    pub(crate) seconds: u64,
}

impl Size {
    fn n_deployments(self) -> u32 {
        self.pods / REPLICAS
    }

    fn deployment(self, number: u32) -> Deployment {
        Deployment {
            number,
            n_images: self.images,
        }
    }

    fn deployments(self) -> impl Iterator<Item = Deployment> {
        (0..self.n_deployments()).map(move |number| self.deployment(number))
    }
}

/// The figures of one measurement.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Period {
    seconds: f64,
    cpu_percent: f64,
    mebibytes_max: f64,
    /// Number of writes to the API server.
    writes: u64,
    /// The most writes of events about pods within one second.
    pod_events_per_second_max: u64,
    /// Number of nodes that got their first pod with images of a private repository.
    placements: usize,
    p50_milliseconds: u32,
    p99_milliseconds: u32,
    milliseconds_max: u32,
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    size: Size,
    /// From the start until the controller has written all objects.
    start: Period,
    /// While pods start and end.
    steady: Period,
    /// While pods start and end, and many more wait for their images.
    waiting: Period,
    /// While pods start and end, and the nodes pull for new Prefetches.
    prefetch: Period,
    /// The same after a relist of all pods.
    relist: Period,
    /// Number of images that nodes have pulled for the Prefetches.
    prefetched: u64,
}

/// Runs the benchmark.
pub(crate) fn run(size: Size) -> Result<Figures> {
    ensure!(size.pods_per_second > 0.0, "--pods-per-second must be above zero");
    ensure!(size.seconds > 0, "--seconds must be above zero");
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    runtime.block_on(measure(size))
}

async fn measure(size: Size) -> Result<Figures> {
    let server = ApiServer::default();
    let node = CacheNode::start(churn::grants(size)).await;
    eprintln!("creating a cluster of {} nodes and {} pods", size.nodes, size.pods);
    let churn = Churn::fill(size, &server, node.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let api_address = listener.local_addr().context("listen")?;
    let node_address = node.fake.address().to_string();
    let directory = tempfile::tempdir().context("create a directory")?;
    let mut controller = start(directory.path(), &api_address.to_string(), &node_address)?;
    let measuring = async {
        let mut meter = Meter {
            controller: &mut controller,
            server: &server,
            node: &node,
        };
        eprintln!("measuring the controller's start");
        let start = meter.until_quiet(size).await?;
        eprintln!("measuring while pods start and end");
        let churning = async {
            let steady = meter.measure(Duration::from_secs(size.seconds)).await?;
            eprintln!("measuring while pods wait for their images");
            let waiting =
                waiting_pods::during(size, &server, &node, meter.measure(Duration::from_secs(size.seconds))).await?;
            eprintln!("measuring while nodes prefetch");
            let prefetching = async {
                let prefetch = meter.measure(Duration::from_secs(size.seconds)).await?;
                eprintln!("measuring a relist of all pods");
                server.collection("pods").compact();
                Ok::<_, anyhow::Error>((
                    steady,
                    waiting,
                    prefetch,
                    meter.measure(Duration::from_secs(size.seconds)).await?,
                ))
            };
            tokio::select! {
                measured = prefetching => measured,
                () = prefetches::run(size, &server) => bail!("the kubelets ended"),
            }
        };
        let (steady, waiting, prefetch, relist) = tokio::select! {
            measured = churning => measured?,
            () = churn.run() => bail!("the churn ended"),
        };
        let prefetched = prefetches::n_pulled(&server);
        ensure!(
            size.prefetches == 0 || prefetched > 0,
            "no node has prefetched\n{}",
            controller.log_tail()
        );
        Ok(Figures {
            size,
            start,
            steady,
            waiting,
            prefetch,
            relist,
            prefetched,
        })
    };
    tokio::select! {
        figures = measuring => figures,
        ended = server.clone().serve(listener) => bail!("the API server ended: {ended:?}"),
    }
}

fn start(directory: &Path, api_address: &str, node_address: &str) -> Result<Process> {
    let write = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).context("write a configuration")?;
        Ok::<_, anyhow::Error>(path)
    };
    let kubeconfig = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: c\nclusters: [{{name: c, cluster: {{server: \"http://{api_address}\"}}}}]\n\
         users: [{{name: c, user: {{}}}}]\ncontexts: [{{name: c, context: {{cluster: c, user: c}}}}]\n"
    );
    let kubeconfig = write("kubeconfig", kubeconfig)?;
    // The certificates can be empty, because connections are not encrypted.
    let empty = write("empty.pem", String::new())?;
    let config = format!(
        "namespace = \"kuik-system\"\nfullname = \"kuik\"\nadmin = \"127.0.0.1:{}\"\n\
         prefetch = {{ nodes_at_once = 20 }}\n\
         nodes = [{{ ordinal = 0, grpc = \"http://{node_address}\" }}]\n[certificates]\nmode = \"provided\"\n\
         tls = {{ ca = {empty:?}, cert = {empty:?}, key = {empty:?} }}\n",
        free_port()
    );
    let mut command = Command::new(e2e::program("kuik-controller")?);
    command.arg("--config").arg(write("controller.toml", config)?);
    command.env("KUBECONFIG", kubeconfig);
    Process::start(&mut command, &directory.join("controller.log"))
}

/// Measures the controller's process.
struct Meter<'a> {
    controller: &'a mut Process,
    server: &'a ApiServer,
    node: &'a CacheNode,
}

impl Meter<'_> {
    /// Measures until the controller has written all objects.
    async fn until_quiet(&mut self, size: Size) -> Result<Period> {
        let began = Instant::now();
        let images = self.server.collection("cachedimages");
        let mut sampling = self.begin()?;
        let (mut writes, mut quiet_since) = (0, began);
        loop {
            self.sample(&mut sampling).await?;
            if self.server.writes() != writes {
                (writes, quiet_since) = (self.server.writes(), Instant::now());
            }
            // All pods also have the same sidecar, which is one more image.
            let is_done = images.len() > size.images as usize && self.node.knows_all_node_access();
            if is_done && quiet_since.elapsed() >= QUIET {
                return self.end(sampling, quiet_since);
            }
            ensure!(
                began.elapsed() < SETTLE_DEADLINE,
                "{} of {} images, {} known to the cache node, node access known: {}\n{}",
                images.len(),
                size.images + 1,
                self.node.n_images(),
                self.node.knows_all_node_access(),
                self.controller.log_tail()
            );
        }
    }

    async fn measure(&mut self, duration: Duration) -> Result<Period> {
        let mut sampling = self.begin()?;
        while sampling.began.elapsed() < duration {
            self.sample(&mut sampling).await?;
        }
        self.end(sampling, Instant::now())
    }

    fn begin(&self) -> Result<Sampling> {
        self.node.take_waits();
        Ok(Sampling {
            began: Instant::now(),
            cpu_seconds: cpu_seconds(self.controller.pid())?,
            bytes_max: 0,
            writes: self.server.writes(),
            samples_of_pod_events: Vec::new(),
        })
    }

    async fn sample(&mut self, sampling: &mut Sampling) -> Result<()> {
        tokio::time::sleep(SAMPLE).await;
        self.controller.check()?;
        sampling
            .samples_of_pod_events
            .push((Instant::now(), self.server.writes_of_pod_events()));
        sampling.bytes_max = sampling.bytes_max.max(resident_bytes(self.controller.pid())?);
        Ok(())
    }

    fn end(&self, sampling: Sampling, ended: Instant) -> Result<Period> {
        let seconds = (ended - sampling.began).as_secs_f64();
        let waits = self.node.take_waits();
        let mut waits: Vec<u32> = waits
            .iter()
            .map(|wait| u32::try_from(wait.as_millis()).unwrap_or(u32::MAX))
            .collect();
        #[expect(clippy::cast_precision_loss, reason = "far less than 2^52 bytes")]
        let mebibytes_max = sampling.bytes_max as f64 / (1024.0 * 1024.0);
        Ok(Period {
            seconds,
            cpu_percent: (cpu_seconds(self.controller.pid())? - sampling.cpu_seconds) / seconds * 100.0,
            mebibytes_max,
            writes: self.server.writes() - sampling.writes,
            pod_events_per_second_max: sampling.pod_events_per_second_max(),
            placements: waits.len(),
            p50_milliseconds: percentile(&mut waits, 0.5),
            p99_milliseconds: percentile(&mut waits, 0.99),
            milliseconds_max: percentile(&mut waits, 1.0),
        })
    }
}

/// The state of a running measurement.
struct Sampling {
    began: Instant,
    cpu_seconds: f64,
    bytes_max: u64,
    writes: u64,
    samples_of_pod_events: Vec<(Instant, u64)>,
}

impl Sampling {
    fn pod_events_per_second_max(&self) -> u64 {
        let samples = &self.samples_of_pod_events;
        let in_next_second = |(at, writes): &(Instant, u64)| {
            let end = samples.partition_point(|(later, _)| *later <= *at + Duration::from_secs(1));
            samples[end - 1].1 - writes
        };
        samples.iter().map(in_next_second).max().unwrap_or(0)
    }
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(
            f,
            "\n{:<10}{:>9}{:>9}{:>9}{:>9}{:>12}{:>9}{:>9}",
            "", "seconds", "CPU %", "max MiB", "writes", "node access", "p50 ms", "p99 ms"
        )?;
        for (name, row) in [
            ("start", &self.start),
            ("steady", &self.steady),
            ("waiting", &self.waiting),
            ("prefetch", &self.prefetch),
            ("relist", &self.relist),
        ] {
            writeln!(
                f,
                "{name:<10}{:>9.0}{:>9.1}{:>9.0}{:>9}{:>12}{:>9}{:>9}",
                row.seconds,
                row.cpu_percent,
                row.mebibytes_max,
                row.writes,
                row.placements,
                row.p50_milliseconds,
                row.p99_milliseconds
            )?;
        }
        writeln!(f, "\nnodes have prefetched {} images\n", self.prefetched)?;
        let periods = [&self.start, &self.steady, &self.waiting, &self.prefetch, &self.relist];
        let most = periods.iter().map(|period| period.mebibytes_max).fold(0.0, f64::max);
        #[expect(clippy::cast_precision_loss, reason = "far less than 2^52 writes")]
        let [events, writes, usual] = [
            self.waiting.pod_events_per_second_max,
            self.waiting.writes,
            self.steady.writes,
        ]
        .map(|count| count as f64);
        let targets: [Target; 8] = [
            at_most("controller: % of a core", self.steady.cpu_percent, 10.0),
            at_most(
                "controller: % of a core while nodes prefetch",
                self.prefetch.cpu_percent,
                10.0,
            ),
            at_most("controller: MiB at most", most, 246.0),
            at_most("events of waiting pods in the busiest second", events, 10.0),
            at_most(
                "further writes a second while pods wait",
                (writes - usual) / self.waiting.seconds,
                10.0,
            ),
            at_most(
                "memory while pods wait, relative to before",
                self.waiting.mebibytes_max / self.steady.mebibytes_max,
                1.2,
            ),
            at_most(
                "delay until the cache nodes know a pod, p99 ms",
                f64::from(self.steady.p99_milliseconds),
                200.0,
            ),
            at_most(
                "the same during a relist, most ms",
                f64::from(self.relist.milliseconds_max),
                2000.0,
            ),
        ];
        targets.iter().try_for_each(|target| write!(f, "{target}"))
    }
}
