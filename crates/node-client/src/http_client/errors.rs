//! Classifies the failures of requests to a cache node.

use std::sync::Arc;
use std::time::SystemTime;

use http::{Response, StatusCode};
use hyper::body::Incoming;
use proto::node_http::{CAUSE_HEADER, NodeFailure};
use upstream::low_level::{body, retry_after};
use upstream::{Phase, Shown, Target, UpstreamError};

use super::notes::{node_failure, text};

/// Whether the error of a request for a manifest, a blob or a list means that the node is down.
pub fn is_node_down(error: &UpstreamError) -> bool {
    match error {
        UpstreamError::Unavailable { .. } => true,
        UpstreamError::Timeout { phase, .. } => phase.is_before_request(),
        _ => false,
    }
}

/// Whether an attempt to connect got no answer, which also happens on a congested link.
pub(super) fn is_attempt_dropped(error: &UpstreamError) -> bool {
    matches!(
        error,
        UpstreamError::Timeout {
            phase: Phase::Connect,
            ..
        }
    )
}

/// Converts the failure of one connection to a node that is up.
pub(super) fn of_live_node(error: &UpstreamError) -> UpstreamError {
    UpstreamError::Node {
        target: error.target().clone(),
        failure: NodeFailure::Unavailable,
        status: StatusCode::SERVICE_UNAVAILABLE.as_u16(),
        cause: Some(error.explanation().into()),
        after: None,
    }
}

/// Converts an error response of a node.
pub(super) async fn failure(response: Response<Incoming>, target: &Target) -> UpstreamError {
    let (status, headers) = (response.status().as_u16(), response.headers());
    let after = retry_after(headers, SystemTime::now());
    let cause: Option<Arc<str>> = text(headers, CAUSE_HEADER).map(Arc::from);
    let failure = node_failure(response.status(), headers);
    body::discard(response.into_body()).await;
    let target = target.clone();
    match status {
        404 if failure != NodeFailure::LastSeenMissing => UpstreamError::NotFound { target },
        401 | 403 => UpstreamError::Denied {
            target,
            status,
            reason: None,
            shown: Shown::Nothing,
            relayed: cause,
        },
        // A node gives the cause; without one, something in front of it limits the rate.
        429 if cause.is_none() => UpstreamError::RateLimited { target, after },
        404 | 429 | 500..=599 => UpstreamError::Node {
            target,
            failure,
            status,
            cause,
            after,
        },
        other => UpstreamError::protocol(&target, format!("unexpected status {other}")),
    }
}
