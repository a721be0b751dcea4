//! How a fake registry misbehaves, and on which requests.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Method;
use http::header::RANGE;
use oci::{Digest, ManifestReference, RepositoryName};
use tokio_util::sync::CancellationToken;

use super::requests::{Route, Seen};

/// A filter for requests. A request has to match every condition.
#[derive(Debug, Clone)]
pub struct On {
    pattern: Pattern,
    method: Option<Method>,
    repository: Option<RepositoryName>,
    only_ranges: bool,
    times: u64,
}

#[derive(Debug, Clone)]
enum Pattern {
    Everything,
    Manifests,
    Blobs,
    One(Route),
    /// A blob, also at the target of a redirect.
    Blob(Digest),
}

impl On {
    fn pattern(pattern: Pattern) -> Self {
        Self {
            pattern,
            method: None,
            repository: None,
            only_ranges: false,
            times: u64::MAX,
        }
    }

    /// Matches every request.
    pub fn everything() -> Self {
        Self::pattern(Pattern::Everything)
    }

    /// Matches requests for manifests.
    pub fn manifests() -> Self {
        Self::pattern(Pattern::Manifests)
    }

    /// Matches requests for the manifest by this tag or digest.
    pub fn manifest(reference: &str) -> Self {
        let reference: ManifestReference = reference.parse().expect("a tag or digest");
        Self::route(Route::Manifest(reference))
    }

    /// Matches requests for blobs, also at the target of a redirect.
    pub fn blobs() -> Self {
        Self::pattern(Pattern::Blobs)
    }

    /// Matches requests for this blob, also at the target of a redirect.
    pub fn blob(digest: &Digest) -> Self {
        Self::pattern(Pattern::Blob(digest.clone()))
    }

    /// Matches requests to the token endpoint.
    pub fn token() -> Self {
        Self::route(Route::Token)
    }

    /// Matches requests for exactly this route.
    pub fn route(route: Route) -> Self {
        Self::pattern(Pattern::One(route))
    }

    /// Restricts the filter to this method.
    pub fn method(mut self, method: Method) -> Self {
        self.method = Some(method);
        self
    }

    /// Restricts the filter to this repository.
    pub fn repository(mut self, repository: &str) -> Self {
        self.repository = Some(repository.parse().expect("a repository name"));
        self
    }

    /// Restricts the filter to requests for a range with an end.
    pub fn ranges(mut self) -> Self {
        self.only_ranges = true;
        self
    }

    /// Restricts a fault to the first `times` matching requests. Has no effect on counts.
    pub fn times(mut self, times: u64) -> Self {
        self.times = times;
        self
    }

    pub(super) fn fits(&self, request: &Seen) -> bool {
        let route = match (&self.pattern, &request.route) {
            (Pattern::Everything, _) => true,
            (Pattern::Manifests, route) => matches!(route, Route::Manifest(_)),
            (Pattern::Blobs, route) => matches!(route, Route::Blob(_) | Route::Content(_)),
            (Pattern::Blob(wanted), Route::Blob(digest) | Route::Content(digest)) => wanted == digest,
            (Pattern::Blob(_), _) => false,
            (Pattern::One(wanted), route) => wanted == route,
        };
        route
            && (!self.only_ranges || request.header(RANGE).is_some_and(|range| !range.ends_with('-')))
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self
                .repository
                .as_ref()
                .is_none_or(|repository| request.repository.as_ref() == Some(repository))
    }
}

/// The position in a response at which a fault happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Before the response headers.
    Headers,
    /// After the headers, before the body.
    FirstByte,
    /// Within the body.
    Body {
        /// The number of body bytes before the fault, counted in this response, which may be a range.
        after_bytes: u64,
    },
}

/// A way in which a fake registry misbehaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Sends nothing more from this position on until the fault is lifted, and then continues.
    Hang(Stage),
    /// Sends nothing from this position on for this duration, and then continues.
    Pause(Stage, Duration),
    /// Resets the connection at this position.
    Reset(Stage),
    /// Closes the connection within the body.
    Truncate {
        /// The number of body bytes that are sent, counted in this response, which may be a range.
        after_bytes: u64,
    },
    /// Sends a wrong `Content-Length`. The body is truncated to it if it is shorter, and ends early if it is longer.
    LieLength {
        /// The difference from the true length, in bytes.
        delta: i64,
    },
    /// Inverts one byte of the body.
    FlipByte {
        /// The offset of the byte in this response, which may be a range.
        at: u64,
    },
    /// Responds with this status and an error document.
    Status(u16),
    /// Responds with this status, an error document and these headers, `("retry-after", "2")` for example.
    StatusWith(u16, Vec<(&'static str, String)>),
    /// Responds with 401 and the challenge of the registry's authentication, or a Basic one if it has none.
    Challenge,
    /// Sends the whole content, whatever range is requested.
    IgnoreRange,
    /// Limits the rate of each response.
    Rate {
        /// More than zero.
        bytes_per_second: u64,
    },
    /// Removes these headers from the response.
    OmitHeaders(Vec<&'static str>),
    /// Adds these headers to the response. They replace headers of the same name.
    SetHeaders(Vec<(&'static str, String)>),
}

#[derive(Debug)]
pub(super) struct PlannedFault {
    on: On,
    pub(super) fault: Fault,
    pub(super) lifted: CancellationToken,
    remaining: AtomicU64,
    hits: AtomicUsize,
}

/// A handle to an active fault. Dropping the handle leaves the fault active.
#[derive(Debug, Clone)]
pub struct FaultHandle(Arc<PlannedFault>);

impl FaultHandle {
    /// Ends the fault. Responses that hang continue.
    pub fn lift(&self) {
        self.0.lifted.cancel();
    }

    /// Returns the number of requests that this fault affected.
    pub fn hits(&self) -> usize {
        self.0.hits.load(Relaxed)
    }
}

#[derive(Debug, Default)]
pub(super) struct FaultPlan {
    planned: Mutex<Vec<Arc<PlannedFault>>>,
}

impl FaultPlan {
    pub(super) fn add(&self, on: On, fault: Fault) -> FaultHandle {
        let remaining = AtomicU64::new(on.times);
        let planned = PlannedFault {
            on,
            fault,
            lifted: CancellationToken::new(),
            remaining,
            hits: AtomicUsize::new(0),
        };
        let planned = Arc::new(planned);
        self.lock().push(Arc::clone(&planned));
        FaultHandle(planned)
    }

    /// Returns the newest active fault that matches this request, and counts the request as affected.
    pub(super) fn pick(&self, request: &Seen) -> Option<Arc<PlannedFault>> {
        let mut all = self.lock();
        all.retain(|planned| !planned.lifted.is_cancelled());
        let newest = all
            .iter()
            .rev()
            .find(|planned| planned.on.fits(request) && planned.remaining.load(Relaxed) > 0)?;
        newest.remaining.fetch_sub(1, Relaxed);
        newest.hits.fetch_add(1, Relaxed);
        Some(Arc::clone(newest))
    }

    pub(super) fn lift_all(&self) {
        self.lock().drain(..).for_each(|planned| planned.lifted.cancel());
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<PlannedFault>>> {
        self.planned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
