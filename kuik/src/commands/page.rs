//! `kuik page`: serves the web page of a running cluster on this machine. `kuik up` serves the page in the same way.

mod local_actions;
mod read_only;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use clap::Args;
use daemon::listener;
use daemon::runtime::Failure;
use daemon::shutdown::{Ended, GRACE_DEFAULT, Phase, Shutdown};
use daemon::task::TaskSet;
use page::{Access, Actions, CachedImageActions};
use reports::repositories::Repositories;
use tokio::net::TcpListener;

use crate::args::{self, ClusterArguments};
use crate::output::console;
use crate::target::kubectl::Kubectl;
use crate::target::query::{Origin, RunningCluster};
use crate::target::rule_store::LocalRules;
use local_actions::LocalActions;

/// The port of the page while it is free, so that a bookmark keeps working.
const PORT_DEFAULT: u16 = 7450;

#[derive(Debug, Args)]
pub(crate) struct PageArguments {
    /// Loopback address to serve on; port 0 picks a free one [default: 127.0.0.1:7450, or a free port if that is taken]
    #[arg(long, value_name = "ADDRESS", value_parser = loopback_address)]
    listen: Option<SocketAddr>,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// The page cannot listen on its address.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve the page on {address} ({reason}): choose another address with {flag}")]
pub(crate) struct PageError {
    address: SocketAddr,
    reason: io::Error,
    flag: &'static str,
}

/// The open port of the page.
pub(crate) struct PageListener {
    listener: TcpListener,
    address: SocketAddr,
}

pub(crate) async fn run(arguments: PageArguments) -> Result<Ended, Failure> {
    let listener = listen(arguments.listen, |_| false, "--listen").map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    let following = RunningCluster::follow(&arguments.cluster, shutdown.tasks(Phase::Work));
    let running = following.await.map_err(Failure::failed)?;
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let line = format!("the page is at {}; Ctrl-C stops it\n", listener.url());
    listener.serve(running, shutdown.tasks(Phase::Serve));
    console::print(&line).map_err(Failure::failed)?;
    Ok(shutdown.run(GRACE_DEFAULT).await)
}

/// Parses the address of the page.
pub(crate) fn loopback_address(text: &str) -> Result<SocketAddr, String> {
    let address = args::address(text, &format!("127.0.0.1:{PORT_DEFAULT}"))?;
    let advice =
        "the page has no login here, so it needs a loopback address; to reach it from another machine, use ssh -L";
    address
        .ip()
        .is_loopback()
        .then_some(address)
        .ok_or_else(|| advice.to_owned())
}

/// Opens the `requested` address, or else the default. `is_taken` says which addresses other processes are about to
/// open, and `flag` is the flag for the address.
pub(crate) fn listen(
    requested: Option<SocketAddr>,
    is_taken: impl Fn(SocketAddr) -> bool,
    flag: &'static str,
) -> Result<PageListener, PageError> {
    let open = |address| {
        let opened = if is_taken(address) {
            Err(io::ErrorKind::AddrInUse.into())
        } else {
            listener::open(address).and_then(|listener| Ok((listener.local_addr()?, listener)))
        };
        let (address, listener) = opened.map_err(|reason| PageError { address, reason, flag })?;
        Ok(PageListener { listener, address })
    };
    match requested {
        Some(address) => open(address),
        None => open((Ipv4Addr::LOCALHOST, PORT_DEFAULT).into()).or_else(|_| open((Ipv4Addr::LOCALHOST, 0).into())),
    }
}

impl PageListener {
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Serves the page in `tasks`.
    pub(crate) fn serve(self, running: RunningCluster, tasks: &TaskSet) {
        let actions: Arc<dyn Actions> = match running.origin() {
            Origin::Machine(nodes) => Arc::new(LocalActions(running.clone(), LocalRules(nodes.data.clone()))),
            Origin::AdminPorts => Arc::new(read_only::ReadOnly),
            Origin::Kubernetes(nodes) => {
                let api = || Arc::new(Kubectl::new(&nodes.arguments));
                Arc::new(CachedImageActions(api(), Repositories(api())))
            }
        };
        page::start(self.listener, (*running).clone(), actions, Access::ThisMachine, tasks);
    }
}
