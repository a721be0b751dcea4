//! The admin endpoint of a process: `/livez`, `/readyz`, `/metrics`, and JSON documents that a component adds.
//!
//! It uses plain HTTP, and is meant for the pod network or loopback. It responds until the very end of the shutdown, so
//! that the last state of a process is visible. It reads no request bodies and changes nothing.

use std::collections::HashMap;
use std::future::Future;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use serde::Serialize;
use tokio::net::TcpListener;

use crate::http_server;
use crate::readiness::Readiness;
use crate::task::TaskSet;
use crate::telemetry::Metrics;

/// Maximum number of connections. A prober or scraper needs one; a leak must not exhaust the memory of the process.
const CONNECTIONS_MAX: usize = 64;

/// The error of a JSON document of the admin endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The query is invalid, for the reason in the text. Returned as 400.
    #[error("{0}")]
    BadRequest(String),
    /// The requested object does not exist. Returned as 404.
    #[error("{0}")]
    NotFound(String),
    /// The document is unavailable; a later retry may succeed. Returned as 503.
    #[error("{0}")]
    Unavailable(String),
}

/// The query parameters of a request for a JSON document.
#[derive(Clone, Debug, Default)]
pub struct Parameters(HashMap<String, String>);

impl Parameters {
    /// Returns the value of `name`, if the request has it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the value of `name`.
    ///
    /// # Errors
    /// [`AdminError::BadRequest`] if the request does not have it.
    pub fn require(&self, name: &str) -> Result<&str, AdminError> {
        let missing = || AdminError::BadRequest(format!("parameter {name} is missing"));
        self.get(name).ok_or_else(missing)
    }
}

/// An admin endpoint that does not listen yet.
pub struct Admin {
    router: Router,
}

impl Admin {
    /// Creates an endpoint with `/livez`, `/readyz` (200 "ready", or 503 with one reason per line) and `/metrics`.
    pub fn new(readiness: Readiness, metrics: Metrics) -> Self {
        let router = Router::new()
            .route("/livez", get(async || "alive\n"))
            .route("/readyz", get(readyz).with_state(readiness))
            .route("/metrics", get(render_metrics).with_state(metrics));
        Self { router }
    }

    /// Adds a JSON document at `path` ("/status"), created for each GET from its query parameters. Errors are returned
    /// as `{"error": "..."}`.
    #[must_use]
    pub fn json<T, F, A>(self, path: &'static str, document: F) -> Self
    where
        T: Serialize,
        F: Fn(Parameters) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = Result<T, AdminError>> + Send,
    {
        let handler = async move |Query(query): Query<HashMap<String, String>>| {
            let result = document(Parameters(query)).await;
            result.map(|document| Json(document).into_response())
        };
        Self {
            router: self.router.route(path, get(handler)),
        }
    }

    /// Serves on `listener` until `tasks` stop; if the listener's task ends early, the process ends too.
    pub fn start(self, listener: TcpListener, tasks: &TaskSet) {
        http_server::start("admin", self.router, listener, CONNECTIONS_MAX, tasks);
    }
}

async fn readyz(State(readiness): State<Readiness>) -> (StatusCode, String) {
    let reasons = readiness.unready_reasons();
    if reasons.is_empty() {
        return (StatusCode::OK, "ready\n".to_owned());
    }
    (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n")
}

async fn render_metrics(State(metrics): State<Metrics>) -> impl IntoResponse {
    const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, TEXT_FORMAT)], metrics.render())
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let status = match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        let document = HashMap::from([("error", self.to_string())]);
        (status, Json(document)).into_response()
    }
}

#[cfg(test)]
mod tests;
