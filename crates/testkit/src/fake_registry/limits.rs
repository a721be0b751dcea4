//! The limits of a fake registry: requests in a time window, concurrent downloads, and a quota of pulls.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use tokio::time::Instant;

use super::requests::{Route, Seen};

/// What a fake registry counts. The default has no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// It answers 429 with a `Retry-After` beyond this many requests in this time.
    pub requests: Option<(usize, Duration)>,
    /// It answers every request with 503 while it sends this many blobs, or pauses this many responses.
    pub downloads: Option<usize>,
    /// It counts each `GET` of a manifest and reports the rest in headers, as Docker Hub does.
    pub pulls: Option<usize>,
    /// The part of `pulls` that other clients have used.
    pub pulls_used: usize,
}

/// The status and the headers that the limits add to a response.
pub(super) type Ruling = (Option<u16>, Vec<(&'static str, String)>);

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) limits: Limits,
    pub(super) n_refusals: usize,
    /// Each blob that is being sent holds a clone.
    pub(super) downloads: Arc<()>,
    pub(super) accepted: VecDeque<Instant>,
    pub(super) n_pulls: usize,
}

impl Counts {
    pub(super) fn count(&mut self, request: &Seen, is_authorized: bool) -> Ruling {
        let ruling = self.rule(request, is_authorized);
        self.n_refusals += usize::from(ruling.0.is_some());
        ruling
    }

    fn rule(&mut self, request: &Seen, is_authorized: bool) -> Ruling {
        if self
            .limits
            .downloads
            .is_some_and(|max| Arc::strong_count(&self.downloads) > max)
        {
            return (Some(503), Vec::new());
        }
        if let Some((max, window)) = self.limits.requests {
            self.accepted.retain(|at| at.elapsed() < window);
            if self.accepted.len() >= max {
                let left = window.saturating_sub(self.accepted[0].elapsed());
                return (Some(429), vec![("retry-after", (left.as_secs() + 1).to_string())]);
            }
            self.accepted.push_back(Instant::now());
        }
        let (Some(max), Route::Manifest(_)) = (self.limits.pulls, &request.route) else {
            return (None, Vec::new());
        };
        let is_pull = request.method == Method::GET && is_authorized;
        let n_allowed = max - self.limits.pulls_used;
        let is_refused = is_pull && self.n_pulls == n_allowed;
        self.n_pulls += usize::from(is_pull && !is_refused);
        let counts = [
            ("ratelimit-limit", max),
            ("ratelimit-remaining", n_allowed - self.n_pulls),
        ];
        let headers = counts.map(|(name, count)| (name, format!("{count};w=21600")));
        (is_refused.then_some(429), headers.to_vec())
    }
}
