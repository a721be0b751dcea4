//! How a node becomes a member: it bootstraps a cluster, joins a cluster, or returns to its own cluster.

mod bootstrap_wait;
mod joiner;
#[cfg(feature = "rocksdb")]
pub(crate) mod next_epoch;
mod plan;
mod probe;
mod recovery;
mod recovery_request;
#[cfg(feature = "rocksdb")]
pub(crate) mod rejoin;
mod start;
mod wait_reason;
mod watch;

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use daemon::kill_point;
use daemon::task::TaskSet;
use meta::{BootNode, ClusterId, Command, InitCluster, NodeId, Outcome, RegisterNode, Rejected, StorageId, view};
use tokio::sync::mpsc;
use tokio::sync::watch::{Receiver, Sender};

use crate::api::handle::MetaHandle;
use crate::api::service::RaftService;
use crate::config::Config;
use crate::disk::health::LogDisk;
use crate::disk::identity::{Identity, IdentityStore, Member};
use crate::environment::fatal::OnFatal;
use crate::environment::runtime::Runtime;
use crate::environment::{Clock, Entropy};
use crate::error::FormationError;
use crate::log::io::LogIo;
use crate::log::store::{CloseWaiter, LogStore};
use crate::network::connect::{Connect, Peers};
use crate::state::machine::StateMachine;
use crate::state::store::StateStore;
use crate::types::NodeInfo;
use bootstrap_wait::BootstrapWait;
use joiner::Joiner;
use plan::{Epoch, Plan, epochs, members, plan, replacement, successor};
use start::RunningNode;
pub(crate) use wait_reason::WaitReason;
use watch::{ClusterWatch, epoch_of};

/// Interval between probes of the peers, and between attempts to join.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Interval between attempts to write while the leader's disk is full.
const ROOM_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of queued recovery requests. Operators send them one at a time.
const RECOVERIES_WAITING_MAX: usize = 1;

/// Everything that a node needs from outside.
#[derive(Clone)]
pub struct Dependencies {
    /// Connects to the other nodes.
    pub connect: Arc<dyn Connect>,
    /// Supplies the timestamps of commands.
    pub clock: Arc<dyn Clock>,
    /// Random numbers for ids.
    pub entropy: Arc<dyn Entropy>,
    /// Ends this process after a fatal error.
    pub on_fatal: Arc<dyn OnFatal>,
    /// Health of the disk; the caller updates its free space.
    pub disk: LogDisk,
    /// Owns the tasks of consensus.
    pub tasks: TaskSet,
}

/// Makes an opened node a member of its cluster.
pub struct Formation {
    run: Pin<Box<dyn Future<Output = Result<MetaHandle, FormationError>> + Send>>,
    wait_reason: WaitReason,
    n_nodes: Sender<Option<u32>>,
}

impl Formation {
    pub(crate) fn new(
        run: Pin<Box<dyn Future<Output = Result<MetaHandle, FormationError>> + Send>>,
        wait_reason: WaitReason,
        n_nodes: Sender<Option<u32>>,
    ) -> Self {
        Formation {
            run,
            wait_reason,
            n_nodes,
        }
    }

    /// Returns the channel that tells this node how many nodes there should be. Once told, an empty node no longer
    /// relies on its configuration, which may be out of date.
    pub fn n_nodes(&self) -> Sender<Option<u32>> {
        self.n_nodes.clone()
    }

    /// Returns a watch on the reason why the node is not a member yet, in one line; empty while there is none.
    pub fn wait_reason(&self) -> Receiver<String> {
        self.wait_reason.watch()
    }

    /// Returns once this node is a running member. A node that was a member before returns immediately, with or without
    /// a quorum. An empty node waits until there is a cluster to join, or until it knows that there is none, and then
    /// bootstraps a cluster.
    ///
    /// # Errors
    /// [`FormationError`]; a retry cannot succeed.
    pub async fn run(self) -> Result<MetaHandle, FormationError> {
        self.run.await
    }
}

impl fmt::Debug for Formation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Formation")
    }
}

/// Everything that a formation works with.
pub(crate) struct FormationTask<RT, IO, S> {
    pub(crate) config: Config,
    pub(crate) dependencies: Dependencies,
    pub(crate) identities: Arc<dyn IdentityStore>,
    pub(crate) identity: Identity,
    pub(crate) log: LogStore<IO>,
    pub(crate) closed: CloseWaiter,
    pub(crate) state: StateMachine<S>,
    pub(crate) service: RaftService,
    pub(crate) peers: Arc<Peers>,
    pub(crate) wait_reason: WaitReason,
    pub(crate) n_nodes: Receiver<Option<u32>>,
    pub(crate) runtime: PhantomData<fn() -> RT>,
}

impl<RT: Runtime, IO: LogIo, S: StateStore> FormationTask<RT, IO, S> {
    pub(crate) async fn run(mut self) -> Result<MetaHandle, FormationError> {
        let member = match self.identity.member {
            Some(member) => {
                self.refuse_another_cluster(member).await?;
                member
            }
            None => self.find_cluster().await?,
        };
        let joiner = self.joiner();
        let identity = self.identity.clone();
        let store = Arc::clone(&self.identities);
        let service = self.service.clone();
        let dependencies = self.dependencies.clone();
        let wait_reason = self.wait_reason.clone();
        let node = self.start(member).await?;
        if let Some(epoch) = member.bootstrapping {
            bootstrap_cluster(&node, &joiner, epoch).await?;
            let bootstrapped = Member {
                bootstrapping: None,
                ..member
            };
            let identity = Identity {
                member: Some(bootstrapped),
                ..identity
            };
            store.store(&identity).map_err(FormationError::Identity)?;
        } else if !node.was_member {
            let joining = joiner.join_as_learner(&node.handle, &*dependencies.on_fatal, &wait_reason);
            joining.await?;
        }
        kill_point!("member");
        service.accept_joins();
        let (calls, recoveries) = mpsc::channel(RECOVERIES_WAITING_MAX);
        service.accept_recoveries(calls);
        node.record_boot(&joiner);
        node.watch_cluster(ClusterWatch {
            handle: node.handle.clone(),
            joiner,
            identities: store,
            dependencies,
            recoveries,
        });
        Ok(node.handle)
    }

    /// Waits until this empty node can bootstrap or join a cluster, and stores its membership on disk.
    async fn find_cluster(&mut self) -> Result<Member, FormationError> {
        let mut wait = BootstrapWait::new();
        loop {
            let n_nodes = *self.n_nodes.borrow();
            let peer_states = probe::all(&self.peers, &self.config.searched_addresses(n_nodes)).await;
            let plan = match plan(&self.config, n_nodes, &peer_states)? {
                Plan::Bootstrap if !self.config.search.is_empty() && !self.reaches_itself().await => Plan::Wait {
                    reason: format!("this node does not reach itself at {}", self.config.addresses.grpc),
                },
                plan => plan,
            };
            match plan {
                Plan::Bootstrap => {}
                Plan::Wait { .. } => wait.miss(),
                Plan::Join { .. } => wait = BootstrapWait::new(),
            }
            match plan {
                Plan::Bootstrap => match wait.next(&self.config, n_nodes) {
                    Some(reason) => self.wait_reason.set(reason),
                    None => return self.bootstrap(),
                },
                Plan::Join { cluster, through } => match self.joiner().request_id(&through).await {
                    Ok(node) => {
                        tracing::info!(%cluster, %node, "joining a cluster");
                        return self.save_member(Member {
                            cluster,
                            node,
                            bootstrapping: None,
                        });
                    }
                    Err(refusal) => self
                        .wait_reason
                        .set(format!("cannot join cluster {cluster}: {refusal}")),
                },
                Plan::Wait { reason } => self.wait_reason.set(reason),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes this node the first member of a new cluster.
    fn bootstrap(&mut self) -> Result<Member, FormationError> {
        let cluster = ClusterId::new(self.dependencies.entropy.draw());
        tracing::info!(%cluster, "bootstrapping a cluster, all peers are empty");
        self.save_member(Member {
            cluster,
            node: NodeId::FIRST,
            // Greater than the epoch of an earlier cluster on these nodes, which clients may remember.
            bootstrapping: Some(self.dependencies.clock.now_ms()),
        })
    }

    /// Whether this node responds at its own address. If not, the names of others may not resolve yet either.
    async fn reaches_itself(&self) -> bool {
        let own = self.config.addresses.grpc.clone();
        let states = probe::all(&self.peers, &[own].into()).await;
        states.values().all(Option::is_some)
    }

    /// Makes the membership durable, before any other node may rely on it.
    fn save_member(&mut self, member: Member) -> Result<Member, FormationError> {
        self.identity.member = Some(member);
        self.identities
            .store(&self.identity)
            .map_err(FormationError::Identity)?;
        kill_point!("membership-stored");
        self.service.set_member(member);
        Ok(member)
    }

    /// Refuses to start if the data on this disk belongs to one cluster and the peers to another, unless the peers are
    /// only in an earlier epoch.
    async fn refuse_another_cluster(&mut self, member: Member) -> Result<(), FormationError> {
        let n_nodes = *self.n_nodes.borrow();
        let peer_states = probe::all(&self.peers, &self.config.searched_addresses(n_nodes)).await;
        let ours = member.cluster;
        let epoch = epoch_of(&self.state.store().latest()).map(|epoch| Epoch {
            number: member.bootstrapping.unwrap_or(epoch.number),
            ..epoch
        });
        let theirs = match epoch {
            Some(epoch) => successor(ours, epoch, &peer_states),
            // The state is rebuilt from the log first.
            None if self.has_log().await? => return Ok(()),
            None => replacement(ours, &peer_states),
        };
        if let Some(theirs) = theirs {
            return Err(follow(&*self.dependencies.on_fatal, ours, theirs));
        }
        if members(&peer_states).any(|(_, peer)| peer.cluster == ours) {
            return Ok(());
        }
        let mut clusters = epochs(&peer_states);
        // Ignore other epochs of this cluster: earlier epochs, and later epochs without a quorum.
        clusters.retain(|_, theirs| epoch.is_none_or(|epoch| epoch.storage != theirs.storage));
        let Some(theirs) = clusters.into_keys().next() else {
            return Ok(());
        };
        // This node was decommissioned. Its cluster has since ended, and a new, empty cluster was bootstrapped.
        if view::layout(&self.state.store().latest()).is_ok_and(|layout| layout.left.contains_key(&member.node)) {
            return Err(follow(&*self.dependencies.on_fatal, ours, theirs));
        }
        let peer = members(&peer_states).find(|(_, peer)| peer.cluster == theirs);
        let peer = peer.map_or(String::new(), |(address, _)| address.clone());
        Err(FormationError::OtherCluster { ours, theirs, peer })
    }

    fn joiner(&self) -> Joiner {
        Joiner {
            config: self.config.clone(),
            identity: self.identity.clone(),
            peers: Arc::clone(&self.peers),
        }
    }
}

/// Ends the process, because the cluster `ours` has lost its quorum and was recovered as `theirs`. The node joins
/// `theirs` when it restarts.
fn follow(on_fatal: &dyn OnFatal, ours: ClusterId, theirs: ClusterId) -> FormationError {
    let reason = format!("cluster {ours} has lost its quorum and was recovered as {theirs}");
    on_fatal.lost_disk(&reason, Some(theirs));
    FormationError::Stopped { reason }
}

/// Writes the first entries of a cluster. Safe to repeat: after a crash halfway, it continues where it stopped.
async fn bootstrap_cluster(node: &RunningNode, joiner: &Joiner, epoch: u64) -> Result<(), FormationError> {
    let handle = &node.handle;
    let member = handle.member();
    let info = NodeInfo {
        address: joiner.config.addresses.grpc.clone(),
        zone: joiner.config.zone.clone(),
    };
    let initialized = handle.replica().initialize(info).await;
    initialized.map_err(|error| FormationError::Stopped {
        reason: format!("{error:?}"),
    })?;
    kill_point!("cluster-initialized");
    // The storage id must be unique to this installation and never change. The id of its first cluster meets both
    // needs.
    let storage_id = epoch_of(&handle.local()).map_or(StorageId::new(member.cluster.get()), |epoch| epoch.storage);
    let init = InitCluster {
        cluster_id: member.cluster,
        epoch,
        storage_id,
        feature_level: joiner.config.feature_level,
    };
    match write(handle, Command::InitCluster(init)).await? {
        Outcome::Initialized => {}
        other => {
            return Err(FormationError::NotBootstrapNode {
                reason: format!("{other:?}"),
            });
        }
    }
    kill_point!("cluster-founded");
    let register = RegisterNode {
        nonce: joiner.identity.nonce,
        addresses: joiner.config.addresses.clone(),
        zone: joiner.config.zone.clone(),
        feature_level: joiner.config.feature_level,
    };
    match write(handle, Command::RegisterNode(register)).await? {
        Outcome::NodeRegistered { id } if id == member.node => Ok(()),
        other => Err(FormationError::NotBootstrapNode {
            reason: format!("{other:?}"),
        }),
    }
}

/// Writes a command, however long it takes to find a leader with space on its disk.
async fn write(handle: &MetaHandle, command: Command) -> Result<Outcome, FormationError> {
    use crate::error::WriteError;
    let mut is_logged = false;
    loop {
        match handle.write(command.clone()).await {
            Ok(outcome) => return Ok(outcome),
            Err(WriteError::TimedOut | WriteError::Overloaded) => {}
            Err(error @ WriteError::NoRoom) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(%error, "write refused, retrying until the leader has space");
                }
                tokio::time::sleep(ROOM_INTERVAL).await;
            }
            Err(error) => {
                return Err(FormationError::Stopped {
                    reason: error.to_string(),
                });
            }
        }
    }
}

impl RunningNode {
    /// Records in the log that this node has started, as soon as there is a leader.
    fn record_boot(&self, joiner: &Joiner) {
        let handle = self.handle.clone();
        let command = Command::BootNode(BootNode {
            node: handle.member().node,
            boot_count: handle.boot_count(),
            last_log: self.last_log,
            feature_level: joiner.config.feature_level,
            addresses: Some(joiner.config.addresses.clone()),
        });
        let on_fatal = Arc::clone(&self.on_fatal);
        let stop = self.tasks.stop_token();
        self.tasks.spawn("raft-record-boot", async move {
            let recorded = stop.run_until_cancelled(write(&handle, command)).await;
            match recorded {
                Some(Ok(Outcome::Rejected(reason @ Rejected::NodeWentBackwards { .. }))) => {
                    on_fatal.lost_disk(&format!("the cluster refuses this node: {reason}"), None);
                }
                Some(Ok(Outcome::Rejected(reason))) => {
                    on_fatal.fatal(&format!("the cluster refuses this node: {reason}"));
                }
                Some(Ok(_)) => tracing::info!(boot = handle.boot_count(), "node start recorded"),
                Some(Err(error)) => tracing::debug!(%error, "node start not recorded"),
                None => {}
            }
        });
    }
}
