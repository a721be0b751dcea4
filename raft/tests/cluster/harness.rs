//! Nodes in one process, over loopback gRPC.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use daemon::task::TaskSet;
use meta::{Addresses, Command, NodeId, Outcome, SetLayout};
use raft::{
    Config, Connect, Dependencies, Driver, FormationError, LogDisk, MemoryIdentity, MemoryLog, MemoryStore, MetaHandle,
    Observed, Opened, Peer, PlainConnect, RaftStatus, Retention, Storage, System, Timing,
};
use testkit::free_port;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tower::util::MapRequestLayer;

/// Long enough for several elections on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// The storage of a node, which survives it.
#[derive(Clone)]
pub(crate) enum Disk {
    Memory {
        identity: MemoryIdentity,
        log: MemoryLog,
        state: MemoryStore,
    },
    #[cfg(feature = "rocksdb")]
    Directory(Arc<tempfile::TempDir>),
}

impl Disk {
    /// Returns the parts of a disk in memory.
    pub(crate) fn in_memory(&self) -> (&MemoryIdentity, &MemoryLog, &MemoryStore) {
        match self {
            Disk::Memory { identity, log, state } => (identity, log, state),
            #[cfg(feature = "rocksdb")]
            Disk::Directory(_) => panic!("made in a directory"),
        }
    }

    /// Waits until the directory is unlocked: a snapshot being made keeps it in use a moment longer than its node runs.
    async fn wait_until_free(&self) {
        #[cfg(feature = "rocksdb")]
        if let Disk::Directory(directory) = self {
            let free = async {
                while raft::DataDir::open(directory.path()).is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(TIMEOUT, free).await.expect("the disk is closed");
        }
    }

    pub(crate) fn memory() -> Self {
        Disk::Memory {
            identity: MemoryIdentity::default(),
            log: MemoryLog::new(),
            state: MemoryStore::new(),
        }
    }

    #[cfg(feature = "rocksdb")]
    pub(crate) fn directory() -> Self {
        Disk::Directory(Arc::new(tempfile::tempdir().unwrap()))
    }
}

/// The address, the disk and the settings of a node, and the node itself while it runs.
pub(crate) struct TestNode {
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) fatal: Observed,
    pub(crate) health: LogDisk,
    /// How many nodes there should be, as a controller says.
    pub(crate) n_nodes: Option<u32>,
    /// How long a disk in memory takes to sync the log.
    pub(crate) sync_time: Option<Duration>,
    /// If set, the node does not know the call `AppendStream`, like earlier versions, and counts the attempts.
    pub(crate) refused_streams: Option<Arc<AtomicUsize>>,
    pub(crate) running: Option<Running>,
}

pub(crate) struct Running {
    pub(crate) handle: MetaHandle,
    tasks: TaskSet,
    server: AbortOnDropHandle<()>,
}

/// Creates `n` nodes that are each other's peers.
pub(crate) fn nodes(n: u32, disk: impl Fn() -> Disk) -> Vec<TestNode> {
    // RUST_LOG enables logs for a failing test.
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_test_writer()
        .try_init()
        .ok();
    let peer = |ordinal| Peer {
        ordinal,
        address: format!("127.0.0.1:{}", free_port()),
    };
    let peers: Vec<Peer> = (0..n).map(peer).collect();
    let node = |peer: &Peer| {
        let addresses = Addresses {
            grpc: peer.address.clone(),
            ..Addresses::default()
        };
        let mut config = Config::new(peer.ordinal, peers.clone(), addresses);
        config.allow_genesis = true;
        config.limits.write_deadline = TIMEOUT;
        config.limits.read_deadline = TIMEOUT;
        TestNode {
            config,
            disk: disk(),
            connect: Arc::new(PlainConnect),
            fatal: Observed::default(),
            health: LogDisk::default(),
            n_nodes: None,
            sync_time: None,
            refused_streams: None,
            running: None,
        }
    };
    peers.iter().map(node).collect()
}

impl TestNode {
    pub(crate) fn dependencies(&self, tasks: &TaskSet) -> Dependencies {
        Dependencies {
            connect: Arc::clone(&self.connect),
            clock: Arc::new(System),
            entropy: Arc::new(System),
            on_fatal: Arc::new(self.fatal.clone()),
            disk: self.health.clone(),
            tasks: tasks.clone(),
        }
    }

    async fn open(&self, tasks: &TaskSet) -> Opened {
        let dependencies = self.dependencies(tasks);
        match &self.disk {
            Disk::Memory { identity, log, state } => {
                let storage = Storage {
                    identity: Arc::new(identity.clone()),
                    log: log.clone(),
                    driver: self
                        .sync_time
                        .map_or(Driver::Thread, |time| Driver::Task(Box::new(move || time))),
                    state: state.clone(),
                };
                raft::open::<raft::runtime::Tokio, _, _>(self.config.clone(), dependencies, storage).unwrap()
            }
            #[cfg(feature = "rocksdb")]
            Disk::Directory(directory) => {
                let directory = raft::DataDir::open(directory.path()).unwrap();
                let opened = raft::open_or_rejoin(self.config.clone(), dependencies, directory);
                opened.await.unwrap()
            }
        }
    }

    /// Starts the node and waits until it is a member.
    pub(crate) async fn start(&mut self) -> Result<(), FormationError> {
        let tasks = TaskSet::new(CancellationToken::new(), |ended| panic!("{ended}"));
        let Opened { service, formation } = self.open(&tasks).await;
        formation.n_nodes().send_replace(self.n_nodes);
        let listener = TcpListener::bind(&self.config.addresses.grpc).await.unwrap();
        let refused_streams = self.refused_streams.clone();
        let hide_streams = move |mut request: Request<Body>| {
            if let Some(n_refused) = &refused_streams
                && request.uri().path().ends_with("/AppendStream")
            {
                n_refused.fetch_add(1, Ordering::Relaxed);
                *request.uri_mut() = format!("{}Unknown", request.uri()).parse().unwrap();
            }
            request
        };
        let server = tonic::transport::Server::builder()
            .layer(MapRequestLayer::new(hide_streams))
            .add_service(service.into_server())
            .serve_with_incoming_shutdown(TcpListenerStream::new(listener), tasks.stop_token().cancelled_owned());
        // A test may give up waiting until the node is a member.
        let server = AbortOnDropHandle::new(tokio::spawn(async move { server.await.unwrap() }));
        match formation.run().await {
            Ok(handle) => {
                self.running = Some(Running { handle, tasks, server });
                Ok(())
            }
            Err(error) => {
                server.abort();
                Err(error)
            }
        }
    }

    pub(crate) fn handle(&self) -> &MetaHandle {
        &self.running.as_ref().expect("the node runs").handle
    }

    /// Stops the node without a leadership transfer, and waits until its disk is closed.
    pub(crate) async fn kill(&mut self) {
        let Some(Running { handle, tasks, server }) = self.running.take() else {
            // It may have failed to start a moment ago.
            self.disk.wait_until_free().await;
            return;
        };
        handle.shutdown().await;
        drop(handle);
        tasks.stop(TIMEOUT).await.unwrap();
        // The server closes its connections when it ends; if it were aborted, they would stay open.
        server.await.unwrap();
        self.disk.wait_until_free().await;
    }

    /// Transfers leadership, and waits until the node's status shows it.
    pub(crate) async fn hand_over(&self) {
        assert!(self.handle().hand_over().await);
        self.wait_until("it is no longer the leader", |status| !status.is_leader())
            .await;
    }

    pub(crate) async fn wait_until(&self, what: &str, condition: impl Fn(&RaftStatus) -> bool) {
        let mut status = self.handle().status();
        let waited = tokio::time::timeout(TIMEOUT, status.wait_for(|status| condition(status))).await;
        assert!(waited.is_ok(), "not within {TIMEOUT:?}: {what}: {:?}", self.handle());
    }
}

/// Starts all nodes at once and waits until they have formed a cluster.
pub(crate) async fn start_all(nodes: &mut [TestNode]) {
    let started = futures::future::join_all(nodes.iter_mut().map(TestNode::start)).await;
    started.into_iter().for_each(|result| result.unwrap());
    let expected = nodes[0].config.voters_expected();
    for node in nodes.iter() {
        node.wait_until("formed", |status| {
            status.voters.len() == expected && status.leader.is_some()
        })
        .await;
    }
}

/// Returns the index of the leader.
pub(crate) async fn leader(nodes: &[TestNode]) -> usize {
    let waited = tokio::time::timeout(TIMEOUT, async {
        loop {
            for (at, node) in nodes.iter().enumerate() {
                let running = node.running.as_ref().map(|running| running.handle.status());
                if running.is_some_and(|status| status.borrow().is_leader() && status.borrow().has_quorum) {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.expect("there is a leader in time")
}

/// Makes a write that differs from all others: it increments the version of the layout.
pub(crate) async fn write_layout(handle: &MetaHandle) -> u64 {
    let view = handle.local();
    let mut expected_version = meta::view::layout(&view).unwrap().version;
    loop {
        let slots = [(u32::try_from(expected_version % 1000).unwrap(), NodeId::FIRST)].into();
        let command = Command::SetLayout(SetLayout {
            expected_version,
            slots,
        });
        match handle.write(command).await.unwrap() {
            Outcome::LayoutSet { version } => return version,
            // This node's view was behind.
            Outcome::Rejected(meta::Rejected::LayoutChanged { version }) => expected_version = version,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn layout_version(handle: &MetaHandle) -> u64 {
    meta::view::layout(&handle.local()).unwrap().version
}

/// Waits until all running nodes have applied the same entries, and compares their state.
pub(crate) async fn assert_same_state(nodes: &[TestNode]) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        loop {
            let running = nodes.iter().filter_map(|node| node.running.as_ref());
            let states: BTreeSet<_> = running
                .map(|node| node.handle.state_hash())
                .map(|(i, h)| (i, h.to_bytes()))
                .collect();
            if states.len() == 1 {
                return;
            }
            let indexes: BTreeSet<u64> = states.iter().map(|(index, _)| *index).collect();
            assert_eq!(indexes.len(), states.len(), "different states at one index: {states:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.expect("nodes catch up in time");
}

/// Timeouts so long that a busy machine causes no election.
pub(crate) fn slow_elections() -> Timing {
    Timing {
        election_min: Duration::from_secs(2),
        election_max: Duration::from_secs(4),
        quorum_loss_probe: Duration::from_secs(9),
        ..Timing::default()
    }
}

/// A log that is purged often.
pub(crate) fn short_log() -> Retention {
    Retention {
        snapshot_entries: 20,
        kept_entries: 5,
        lag_entries_max: 25,
        purge_batch_entries: 1,
    }
}
