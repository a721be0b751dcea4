//! Lists the referrers of a manifest as the source has them. While the source is unavailable, serves its last answer.

use std::sync::Arc;
use std::time::Duration;

use daemon::task::TaskSet;
use distribution::{Notes, ReferrersAnswer, Source, Warning};
use meta::{Lookup, LookupAnswer, PutLookup};
use oci::{Digest, ImageIndex, Repository};
use tokio::time::timeout;

use crate::error::PullError;
use crate::pull::freshness::wait_max;
use crate::pull::lookups::Lookups;
use crate::request::RequestScope;
use crate::sources::Sources;
use crate::sources::coalesce::Coalescer;
use crate::sources::health::Query;

/// Maximum number of shared requests in flight.
const REQUESTS_MAX: usize = 10_000;
/// How long the source gets to say whether it still has the subject of a list that has become empty.
const SUBJECT_TIMEOUT: Duration = Duration::from_secs(3);

/// `None` if the source does not list referrers.
type ReferrersResult = Result<Option<ReferrersAnswer>, PullError>;

/// A request for the referrers of `subject`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ReferrersRequest {
    pub repository: Repository,
    pub subject: Digest,
    pub artifact_type: Option<String>,
    /// The last referrer of the previous page.
    pub last: Option<Digest>,
}

/// Lists referrers.
pub(crate) struct Referrers {
    sources: Arc<Sources>,
    lookups: Lookups,
    requests: Coalescer<ReferrersRequest, ReferrersResult>,
}

impl Referrers {
    pub(crate) fn new(sources: Arc<Sources>, lookups: Lookups, tasks: TaskSet) -> Self {
        Self {
            sources,
            lookups,
            requests: Coalescer::new("referrers list", tasks, REQUESTS_MAX),
        }
    }

    /// Returns one page of referrers.
    ///
    /// # Errors
    /// The source's error, if no earlier answer is cached.
    pub(crate) async fn list(&self, request: ReferrersRequest, scope: RequestScope) -> ReferrersResult {
        let Some(cached) = cached(&self.lookups, &request)? else {
            scope.allow_miss()?;
            return self.fetch(request).await;
        };
        let query = Query::Referrers(request.subject.clone());
        if let Some(wait_max) = wait_max(self.sources.health(&request.repository, &query))
            && let Ok(Ok(answer)) = timeout(wait_max, self.fetch(request)).await
            && (answer.is_some() || cached == LookupAnswer::NotFound)
        {
            return Ok(answer);
        }
        Ok(stale(cached))
    }

    /// Asks the source and records its answer, even if that comes too late for this client.
    async fn fetch(&self, request: ReferrersRequest) -> ReferrersResult {
        let fetch = fetch_and_record(Arc::clone(&self.sources), self.lookups.clone(), request.clone());
        let result = self.requests.get(request, fetch, |_| Duration::ZERO).await;
        result.unwrap_or_else(|| Err(PullError::unavailable("the request for referrers was stopped")))
    }
}

impl ReferrersRequest {
    fn lookup(&self) -> Lookup {
        Lookup::Referrers(self.artifact_type.clone().unwrap_or_default())
    }
}

/// Returns the last answer. The list of all referrers also answers a request for one type: the client filters it.
fn cached(lookups: &Lookups, request: &ReferrersRequest) -> Result<Option<LookupAnswer>, PullError> {
    if request.last.is_some() {
        return Ok(None);
    }
    let read = |lookup| lookups.last_answer(&request.repository, &request.subject, &lookup);
    match read(request.lookup())? {
        None => read(Lookup::Referrers(String::new())),
        cached => Ok(cached),
    }
}

async fn fetch_and_record(sources: Arc<Sources>, lookups: Lookups, request: ReferrersRequest) -> ReferrersResult {
    let (artifact_type, last) = (request.artifact_type.as_deref(), request.last.as_ref());
    let page = sources
        .referrers(&request.repository, &request.subject, artifact_type, last)
        .await?;
    // A registry that has lost the image responds with an empty list, or with 404 like a registry that does not list
    // referrers. The cached list is kept in both cases, and is served with the cache's only copy.
    let cached = cached(&lookups, &request)?;
    let has_become_empty = page.as_ref().is_some_and(|page| is_empty(page.index.bytes()))
        && matches!(&cached, Some(LookupAnswer::Referrers { index, .. }) if !is_empty(index));
    let mut may_be_lost = page.is_none() && cached.is_some();
    if has_become_empty {
        let subject = sources.head_digest(&request.repository, &request.subject, SUBJECT_TIMEOUT);
        match subject.await {
            Err(PullError::NotFound) => return Ok(None),
            answer => may_be_lost = answer.is_err(),
        }
    }
    if last.is_none() && !may_be_lost {
        let answer = match &page {
            None => Some(LookupAnswer::NotFound),
            Some(page) => page.more_after.is_none().then(|| LookupAnswer::Referrers {
                index: page.index.bytes().to_vec(),
                filtered: page.filtered,
            }),
        };
        lookups.record(PutLookup {
            lookup: request.lookup(),
            repository: request.repository,
            manifest: request.subject,
            answer,
        });
    }
    Ok(page.map(|page| ReferrersAnswer {
        index: page.index.bytes().clone(),
        filtered: page.filtered,
        more_after: page.more_after,
        notes: Notes::from_source(Source::Upstream),
    }))
}

fn is_empty(index: &[u8]) -> bool {
    serde_json::from_slice::<ImageIndex>(index).is_ok_and(|index| index.manifests.is_empty())
}

fn stale(cached: LookupAnswer) -> Option<ReferrersAnswer> {
    let LookupAnswer::Referrers { index, filtered } = cached else {
        return None;
    };
    Some(ReferrersAnswer {
        index: index.into(),
        filtered,
        more_after: None,
        notes: Notes {
            warning: Some(Warning::Stale),
            ..Notes::from_source(Source::Local)
        },
    })
}
