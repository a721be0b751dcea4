//! A small server of plain HTTP, for admin ports and the web page: few connections, each with a timeout.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::task::TaskSet;

/// Timeout for receiving a request, after which the connection is closed. It also applies to idle connections.
const REQUEST_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`. The usual cause, missing file descriptors, is temporary, and an immediate retry would
/// only waste CPU time.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The address of the client, which every request has as an extension.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub SocketAddr);

/// Serves `router` on `listener` until `tasks` stop; if the listener's task ends early, the process ends too.
pub fn start(name: &'static str, router: Router, listener: TcpListener, connections_max: usize, tasks: &TaskSet) {
    let connections = tasks.clone();
    tasks.spawn_critical(name, async move {
        let stop = connections.stop_token();
        stop.run_until_cancelled_owned(accept(listener, router, connections_max, connections))
            .await;
    });
}

async fn accept(listener: TcpListener, router: Router, connections_max: usize, tasks: TaskSet) -> Infallible {
    let slots = Arc::new(Semaphore::new(connections_max));
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        match listener.accept().await {
            Ok((stream, client)) => {
                let serving = serve(stream, client, router.clone(), tasks.clone());
                tasks.spawn_request(async move {
                    let _slot = slot;
                    serving.await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, client: SocketAddr, router: Router, tasks: TaskSet) {
    let stop = tasks.stop_token();
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ClientAddress(client));
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let served = tokio::select! {
        served = connection.as_mut() => served,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "connection ended");
    }
}
