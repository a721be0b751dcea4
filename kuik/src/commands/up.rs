//! `kuik up`: a cluster of cache nodes and a proxy on this machine, each a process of its own.
//!
//! Steps: lock the data directory, check arguments and settings, choose addresses, write the children's configuration,
//! start them, decommission surplus nodes, wait until pulls work, print the banner, and on a signal stop the children
//! in order.

pub(crate) mod args;
mod first_node;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Cause, Ended, GRACE_DEFAULT, Phase, Shutdown};

use crate::args::Output;
use crate::commands::page::{self, PageError, PageListener};
use crate::local::banner;
use crate::local::binaries::{Binaries, BinaryError};
use crate::local::child_config::NodeOptions;
use crate::local::cluster::{Cluster, ClusterError, NodeAddresses};
use crate::local::config_files::{ConfigurationError, Configurations, PROXY_NAME};
use crate::local::config_reload::{FollowedFile, Writing};
use crate::local::data_dir::{DataDir, DataDirError, remove_if_there, write_whole};
use crate::local::demo::{Demo, DemoError};
use crate::local::ports::{self, PortError};
use crate::local::readiness::{self, Children, FormedCluster};
use crate::local::ready_file::Ready;
use crate::local::scale_down::Decommission;
use crate::local::settings::{Settings, SettingsError};
use crate::local::share;
use crate::local::size::Size;
use crate::local::supervisor::{self, ChildCommand, Restart, Supervised};
use crate::output::console::{self, Console};
use crate::target::query::RunningCluster;
use args::{PageAddress, UpArguments};

/// Timeout of the shutdown: the children stop in two phases, each with the supervisor's own timeout.
const STOP_GRACE: Duration = Duration::from_secs(60);
/// Default number of replicas of each blob: any two nodes may fail.
const REPLICAS_DEFAULT: u8 = 3;

const ORPHANS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between attempts to write the ready file after a failure.
const READY_FILE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A mistake in the arguments or settings, or a problem of this machine, found before anything starts.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpError {
    #[error("--copies {replicas} needs at least {replicas} nodes, but there are {nodes}")]
    TooManyReplicas { replicas: u8, nodes: u8 },
    #[error("share: {0}")]
    Share(String),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Binaries(#[from] BinaryError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Ports(#[from] PortError),
    #[error(transparent)]
    Page(#[from] PageError),
    #[error(transparent)]
    Demo(#[from] DemoError),
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

/// Everything that is checked and chosen before the first process starts.
struct Prepared {
    data: DataDir,
    binaries: Binaries,
    /// All nodes that start.
    cluster: Cluster,
    /// Number of nodes that stay, counted from the first. The remaining nodes are decommissioned.
    n_staying: usize,
    configurations: Configurations,
    demo: Option<Demo>,
    page_url: Option<String>,
    followed: Option<FollowedFile>,
}

/// Runs the cluster until a signal ends it.
pub(crate) async fn run(arguments: UpArguments) -> Result<Ended, Failure> {
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let data = DataDir::find(arguments.data.clone()).map_err(Failure::bad_start)?;
    let _lock = data.open().map_err(Failure::bad_start)?;
    let (mut prepared, page) = prepare(&arguments, data).await.map_err(Failure::bad_start)?;
    if let Some(page) = page {
        let running = RunningCluster::in_directory(prepared.data.clone()).map_err(Failure::failed)?;
        page.serve(running, shutdown.tasks(Phase::Serve));
    }
    let console = Console::new();
    let mut children = start(&prepared, &arguments, &shutdown, &console).await;
    let forming = form(&mut prepared, &mut children, arguments.force, &shutdown, &console);
    let formed = shutdown.begun_token().run_until_cancelled_owned(forming).await;
    console.clear_spinner();
    let served = match formed {
        Some(Ok(formed)) => serve(prepared, &arguments, formed, children, &shutdown, &console).await,
        Some(Err(failure)) => Err(failure),
        // A signal arrived before the cluster was up.
        None => Ok(()),
    };
    shutdown.begin(Cause::Requested("stopped"));
    console.note("stopping");
    let ended = shutdown.run(STOP_GRACE).await;
    served.map(|()| ended)
}

/// Waits until pulls work. Before that, it decommissions the nodes that are no longer wanted.
async fn form(
    prepared: &mut Prepared,
    children: &mut Children,
    force: bool,
    shutdown: &Shutdown,
    console: &Console,
) -> Result<FormedCluster, Failure> {
    if prepared.n_staying < prepared.cluster.nodes.len() {
        decommission_surplus(prepared, children, force, console).await?;
    } else if prepared.cluster.cluster_id.is_some() {
        // An earlier run may have recorded a different number of nodes.
        prepared
            .size()
            .map_err(Failure::failed)?
            .start(shutdown.tasks(Phase::Work));
    }
    if let Some(followed) = prepared.followed.take() {
        followed.start(shutdown.tasks(Phase::Work), console);
    }
    let formed = readiness::wait(&prepared.cluster, &prepared.data, children, console).await;
    formed.map_err(Failure::failed)
}

async fn decommission_surplus(
    prepared: &mut Prepared,
    children: &mut Children,
    force: bool,
    console: &Console,
) -> Result<(), Failure> {
    let (data, n_nodes) = (&prepared.data, prepared.cluster.nodes.len());
    let formed = readiness::wait_before_decommission(&prepared.cluster, data, children, console).await;
    let formed = formed.map_err(Failure::failed)?;
    let decommission = Decommission {
        cluster: &prepared.cluster,
        children,
        n_staying: prepared.n_staying,
        force,
        console,
    };
    let size = prepared.size().map_err(Failure::failed)?;
    decommission.run(&formed, &size).await.map_err(Failure::failed)?;
    let (names, missing) = (decommission.names(), decommission.missing_replicas().await);
    children.nodes.truncate(prepared.n_staying);
    prepared
        .keep_staying(formed.members.cluster_id)
        .map_err(Failure::failed)?;
    let root = prepared.data.root().display();
    let advice = match missing {
        0 => "Delete these subdirectories if you need the space".to_owned(),
        _ => {
            format!("Keep these subdirectories: {missing} replicas are missing, and their blobs may exist nowhere else")
        }
    };
    console.note(&format!(
        "decommissioned {names}. Their data stays in subdirectories of these names in {root}, and kuik up --nodes \
         {n_nodes} uses it again. {advice}"
    ));
    Ok(())
}

impl Prepared {
    fn size(&self) -> Result<Size, UpError> {
        let n_nodes = u32::try_from(self.n_staying).unwrap_or(u32::MAX);
        let size = Size::new(n_nodes, &self.cluster, &self.data);
        size.map_err(|error| ConfigurationError::from(error).into())
    }

    /// Forgets the decommissioned nodes.
    fn keep_staying(&mut self, cluster_id: String) -> Result<(), UpError> {
        self.cluster.cluster_id = Some(cluster_id);
        self.cluster.remove_surplus(self.n_staying);
        self.cluster.save(&self.data)?;
        self.configurations.keep_nodes(self.n_staying, &self.data)?;
        if let Some(followed) = &mut self.followed {
            followed.configurations = self.configurations.clone();
        }
        Ok(())
    }
}

async fn prepare(arguments: &UpArguments, data: DataDir) -> Result<(Prepared, Option<PageListener>), UpError> {
    if let Some(stale) = &arguments.ready_file {
        remove_if_there(stale)?;
    }
    remove_if_there(&data.refused_file())?;
    let binaries = Binaries::find()?;
    let mut settings = Settings::load(arguments.config.as_deref(), &arguments.upstream)?;
    for warning in &settings.warnings {
        eprintln!("warning: {warning}");
    }
    let before = Cluster::load(&data)?;
    if let Some(before) = &before {
        wait_for_orphans(before, &data).await;
    }
    if let Some(settings) = &settings.share {
        share::check(settings).map_err(UpError::Share)?;
        eprintln!("{}", share::notice(settings));
    }
    let previous = before.as_ref().and_then(|before| u8::try_from(before.nodes.len()).ok());
    let nodes = arguments.nodes.or(previous).unwrap_or(arguments.initial_nodes);
    let replicas = replicas(arguments.copies, nodes, &data)?;
    // Nodes can only be decommissioned from a running cluster, so they are started first.
    let previous_with_data = previous.filter(|_| before.as_ref().is_some_and(|before| before.has_data(&data)));
    let n_started = nodes.max(previous_with_data.unwrap_or(0));
    let mut cluster = ports::plan(
        arguments.listen,
        arguments.ports.clone(),
        n_started.into(),
        before.as_ref(),
    )?;
    if let Some(before) = &before {
        ports::check_moved(before, &cluster, |node| data.node_data(&node.name()).exists())?;
    }
    let is_planned = |address: SocketAddr| ports::is_planned(&cluster, address);
    let page = match arguments.page {
        Some(PageAddress::Off) => None,
        Some(PageAddress::At(address)) => Some(page::listen(Some(address), is_planned, "--page")?),
        None => Some(page::listen(None, is_planned, "--page")?),
    };
    let demo = arguments
        .demo
        .then(|| Demo::plan(&cluster, arguments.ports.clone(), &mut settings))
        .transpose()?;
    if !cluster.has_data(&data) {
        // All data of the old cluster was deleted, so the nodes may bootstrap a new cluster.
        cluster.cluster_id = None;
    }
    let mut of_nodes = settings.with_object_store(arguments.blobs.as_ref())?;
    let initial_quota = initial_quota(arguments.initial_quota, &cluster, &data)?;
    of_nodes.storage.quota_bytes = settings.storage.quota_bytes.or(initial_quota);
    cluster.save(&data)?;
    let options = NodeOptions {
        replicas,
        n_staying: nodes.into(),
        settings: &of_nodes,
    };
    let configurations = Configurations::new(&cluster, &data, &options)?;
    configurations.write(&data)?;
    // A pipe can be read only once.
    let followed = arguments.config.clone().filter(|file| file.is_file());
    let followed = followed.map(|file| FollowedFile {
        file,
        rules: arguments.upstream.clone(),
        demo: demo.as_ref().map(Demo::rule),
        at_start: settings.clone(),
        current: settings,
        configurations: configurations.clone(),
        data: data.clone(),
        writing: Writing::Done,
    });
    let prepared = Prepared {
        page_url: page.as_ref().map(PageListener::url),
        data,
        binaries,
        cluster,
        n_staying: nodes.into(),
        configurations,
        demo,
        followed,
    };
    Ok((prepared, page))
}

/// Returns the number of replicas. It is remembered, since a forgotten flag would fill the disks with more replicas.
fn replicas(requested: Option<u8>, nodes: u8, data: &DataDir) -> Result<u8, UpError> {
    let Some(replicas) = requested else {
        let remembered = daemon::small_file::read_to_string(data.replicas_file()).ok();
        let remembered = remembered.and_then(|text| text.trim().parse().ok());
        return Ok(remembered.unwrap_or(REPLICAS_DEFAULT).clamp(1, nodes));
    };
    if replicas > nodes {
        return Err(UpError::TooManyReplicas { replicas, nodes });
    }
    write_whole(&data.replicas_file(), &format!("{replicas}\n"))?;
    Ok(replicas)
}

/// Returns the quota with which the cluster was created. An older cluster gets none, since it would evict images.
fn initial_quota(requested: Option<u64>, cluster: &Cluster, data: &DataDir) -> Result<Option<u64>, UpError> {
    match requested {
        _ if cluster.has_data(data) => {}
        Some(bytes) => write_whole(&data.quota_file(), &format!("{bytes}\n"))?,
        None => remove_if_there(&data.quota_file())?,
    }
    let remembered = daemon::small_file::read_to_string(data.quota_file()).ok();
    Ok(remembered.and_then(|text| text.trim().parse().ok()))
}

/// Waits for the children of a killed `kuik up`, which exit once they have finished their responses.
async fn wait_for_orphans(before: &Cluster, data: &DataDir) {
    // A node closes its ports before it releases its data.
    let has_locked_data = || before.nodes.iter().any(|node| data.is_node_running(&node.name()));
    let ended = async {
        while has_locked_data() || ports::has_orphans(before) {
            tokio::time::sleep(ORPHANS_POLL_INTERVAL).await;
        }
    };
    // If they do not end, their addresses are reported as in use or replaced, as for any other process.
    let _elapsed = tokio::time::timeout(GRACE_DEFAULT, ended).await;
}

/// Starts all processes. The proxy depends on the nodes, so it starts last and stops first.
async fn start(prepared: &Prepared, arguments: &UpArguments, shutdown: &Shutdown, console: &Console) -> Children {
    let restart = if arguments.no_restart {
        Restart::Never
    } else {
        Restart::Always
    };
    let command = |name: &str, path: &Path| ChildCommand {
        name: name.to_owned(),
        path: path.to_owned(),
        arguments: vec![
            "--config".into(),
            prepared.data.config_file(name).into(),
            "--exit-with-stdin".into(),
        ],
        log: prepared.data.log_file(name),
    };
    let node = |node: &NodeAddresses| {
        let command = command(&node.name(), &prepared.binaries.cache_node);
        supervisor::start(command, restart, shutdown.tasks(Phase::Work), console)
    };
    let nodes = prepared.cluster.nodes.iter().map(node).collect();
    shutdown
        .begun_token()
        .run_until_cancelled(first_node::wait(&prepared.cluster, console))
        .await;
    let proxy = command(PROXY_NAME, &prepared.binaries.proxy);
    let proxy = supervisor::start(proxy, restart, shutdown.tasks(Phase::Serve), console);
    Children { nodes, proxy }
}

/// Prints the banner and keeps the ready file up to date until the cluster stops.
async fn serve(
    mut prepared: Prepared,
    arguments: &UpArguments,
    formed: FormedCluster,
    children: Children,
    shutdown: &Shutdown,
    console: &Console,
) -> Result<(), Failure> {
    prepared.cluster.cluster_id = Some(formed.members.cluster_id.clone());
    prepared.cluster.save(&prepared.data).map_err(Failure::failed)?;
    let demo = match &prepared.demo {
        Some(demo) => Some(
            demo.run(&prepared.binaries, &prepared.data, shutdown, console)
                .await
                .map_err(Failure::failed)?,
        ),
        None => None,
    };
    let mut ready = Ready::new(&prepared.cluster, &prepared.data, &formed.members);
    ready.page = prepared.page_url;
    update_pids(&mut ready, &children);
    let file = arguments.ready_file.as_deref();
    file.map_or(Ok(()), |file| ready.write(file)).map_err(Failure::failed)?;
    for missing in &formed.missing {
        console.note(&format!("pulls work, but part of the cluster is not ready: {missing}"));
    }
    let text = match arguments.output {
        Output::Json => format!("{}\n", ready.to_json()),
        Output::Text | Output::Wide => {
            let mut sources: Vec<_> = arguments.upstream.iter().map(|rule| rule.host.clone()).collect();
            sources.dedup();
            banner::text(&ready, &prepared.data, demo.as_ref(), &sources, &called_as())
        }
    };
    console::print(&text).map_err(Failure::failed)?;
    if formed.lacks_object_store {
        console.note("warning: this cluster keeps blobs in an object store, and cannot serve them without --blobs URL");
    }
    if let Some(url) = arguments.blobs.as_ref().filter(|_| arguments.output != Output::Json) {
        console.note(&format!(
            "pulls do not wait for {}: kuik status shows whether it works",
            url.location()
        ));
    }
    let stopping = shutdown.begun_token();
    let Some(file) = file else {
        stopping.cancelled().await;
        return Ok(());
    };
    let keeping = keep_ready_file(ready, file, children, console);
    stopping.run_until_cancelled(keeping).await;
    // Pulls are about to stop working.
    remove_if_there(file).map_err(Failure::failed)
}

/// Returns the name that this binary was called by, for the commands in the banner.
fn called_as() -> String {
    std::env::args().next().unwrap_or_else(|| "kuik".to_owned())
}

/// Rewrites the ready file whenever a process id changes. Runs until it is dropped. Pulls work without the file, so a
/// failure to write it is only printed, and retried.
async fn keep_ready_file(mut ready: Ready, file: &Path, mut children: Children, console: &Console) {
    let mut is_current = true;
    loop {
        let timeout = if is_current {
            Duration::MAX
        } else {
            READY_FILE_RETRY_INTERVAL
        };
        let _elapsed = tokio::time::timeout(timeout, children.changed()).await;
        let before = ready.clone();
        update_pids(&mut ready, &children);
        if is_current && ready == before {
            continue;
        }
        match ready.write(file) {
            Ok(()) => is_current = true,
            Err(error) if std::mem::take(&mut is_current) => {
                console.note(&format!("ready file not updated, retrying: {}", one_line(&error)));
            }
            Err(_) => {}
        }
    }
}

/// Copies the children's process ids. The id of a process that ended stays until its replacement runs.
fn update_pids(ready: &mut Ready, children: &Children) {
    ready.proxy.pid = children.proxy.pid().or(ready.proxy.pid);
    for (node, child) in ready.nodes.iter_mut().zip(&children.nodes) {
        node.pid = child.pid().or(node.pid);
    }
}

impl Children {
    /// Waits until any child's state changes. Cancel safe.
    async fn changed(&mut self) {
        let children = self.nodes.iter_mut().chain([&mut self.proxy]);
        let changes = children.map(|child| Box::pin(Supervised::changed(child)));
        futures::future::select_all(changes).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_fit_the_nodes_and_are_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::find(Some(directory.path().to_owned())).unwrap();
        let without_flag = || [1, 3, 5].map(|nodes| replicas(None, nodes, &data).unwrap());
        assert_eq!(without_flag(), [1, 3, 3]);
        assert_eq!(replicas(Some(2), 3, &data).unwrap(), 2);
        let error = replicas(Some(4), 3, &data).unwrap_err();
        assert_eq!(without_flag(), [1, 2, 2]);
        assert_eq!(error.to_string(), "--copies 4 needs at least 4 nodes, but there are 3");
    }
}
