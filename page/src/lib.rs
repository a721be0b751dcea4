//! The web page of a cluster and its JSON API. `kuik up`, `kuik page` and `kuik-controller page` all [`start`] it.
//!
//! The files in `static/` are part of the program, and need neither a build step nor the internet. The documents of the
//! API come from the crate `reports`; docs/reference/api.md describes them.

mod actions;
mod api;
mod assets;
mod guard;
mod login;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use daemon::http_server;
use daemon::task::TaskSet;
use reports::Cluster;
use reports::monitor::Monitor;
use tokio::net::TcpListener;

pub use actions::{Actions, CachedImageActions, Verb};
pub use guard::Access;
pub use login::Login;

/// Maximum number of connections. An open page keeps up to six.
const CONNECTIONS_MAX: usize = 512;

/// Serves the page of `cluster` on `listener` until `tasks` stop. On Kubernetes, `actions` are [`CachedImageActions`].
pub fn start(listener: TcpListener, cluster: Cluster, actions: Arc<dyn Actions>, access: Access, tasks: &TaskSet) {
    http_server::start(
        "page",
        router(cluster, actions, access, tasks),
        listener,
        CONNECTIONS_MAX,
        tasks,
    );
}

fn router(cluster: Cluster, actions: Arc<dyn Actions>, access: Access, tasks: &TaskSet) -> Router {
    let guard = Arc::new(guard::Guard::new(access, tasks.stop_token()));
    Router::new()
        .nest("/api/v1", api::router(Monitor::start(cluster, tasks), actions))
        .fallback(assets::serve)
        .layer(from_fn_with_state(guard, guard::check))
}

#[cfg(test)]
mod tests;
