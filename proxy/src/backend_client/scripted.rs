//! A [`BackendClient`] for tests: its backends follow scripts, and it records all requests.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use distribution::{ManifestAnswer, ReferrersAnswer, Source, TagList};
use futures::future::{BoxFuture, pending};
use futures::{FutureExt, Stream, StreamExt, stream};
use oci::{ManifestReference, Repository};
use proto::access::{SourceAuthorization, TierFacts};
use tokio::time::{sleep, timeout};

use super::{
    Backend, BackendClient, BackendFuture, BlobRequest, BlobStat, ManifestRequest, OpenBlob, Ordinal, Part,
    ReferrersRequest, TagsRequest,
};
use crate::failure::Failure;

/// How one backend behaves.
#[derive(Debug, Clone)]
pub(crate) enum Behaviour {
    Fails(Failure),
    Hangs,
    Serves(Script),
    Answers(ManifestAnswer),
    /// Follows the inner behaviour after a delay.
    Thinks(Duration, Box<Self>),
    /// The same, and its pings take as long.
    Busy(Duration, Box<Self>),
}

/// How a backend serves a blob.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) body: Bytes,
    pub(crate) source: Source,
    pub(crate) tells_size: bool,
    pub(crate) ignores_ranges: bool,
    pub(crate) frame_bytes: usize,
    /// After how many bytes an answer breaks off, and how.
    pub(crate) breaks: Option<(usize, Break)>,
    /// Offset of a byte that is sent corrupted.
    pub(crate) flips: Option<usize>,
    /// The cache node to which it redirects, if the request offers that node.
    pub(crate) redirects_to: Option<Ordinal>,
    /// It notices the corruption before the end and cuts the answer short, like a cache node that relays a fill.
    pub(crate) checks: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Break {
    Error,
    /// An error after some time without data.
    ErrorAfter(Duration),
    End,
    Hang,
}

/// The scripts and the recorded requests.
#[derive(Debug, Default)]
pub(crate) struct ScriptedBackends {
    pub(crate) behaviours: Mutex<HashMap<Backend, Behaviour>>,
    pub(crate) requests: Mutex<Vec<(Backend, Part)>>,
    /// Whether links to cache nodes are without TLS.
    pub(crate) plain: bool,
    /// The hosts that cache nodes know; `None` if they cannot answer.
    pub(crate) facts: Mutex<Option<TierFacts>>,
    /// The cache nodes that got a query for known hosts.
    pub(crate) facts_queries: Mutex<Vec<Ordinal>>,
    /// The answer to requests for a delegated token; `None` hangs.
    pub(crate) authorization: Mutex<Option<Result<SourceAuthorization, Failure>>>,
    /// The cache nodes that got a request for a delegated token.
    pub(crate) authorization_queries: Mutex<Vec<Ordinal>>,
}

impl Script {
    pub(crate) fn new(body: &Bytes, source: Source) -> Self {
        let body = body.clone();
        Self {
            body,
            source,
            tells_size: true,
            ignores_ranges: false,
            frame_bytes: 10,
            breaks: None,
            flips: None,
            redirects_to: None,
            checks: false,
        }
    }

    fn open(&self, part: Part) -> OpenBlob {
        let part = if self.ignores_ranges { Part::WHOLE } else { part };
        let length = self.body.len();
        let start = usize::try_from(part.start).unwrap().min(length);
        let end = part.end.map_or(length, |end| usize::try_from(end).unwrap().min(length));
        let mut bytes = self.body.to_vec();
        if let Some(offset) = self.flips {
            bytes[offset] ^= 1;
        }
        let sent = self.breaks.map_or(end, |(after, _)| end.min(start + after));
        let mut frames: Vec<_> = bytes[start..sent]
            .chunks(self.frame_bytes)
            .map(|f| Ok(Bytes::copy_from_slice(f)))
            .collect();
        if self.checks && self.flips.is_some() {
            frames.pop();
            frames.push(Err(Failure::Unreachable));
        }
        let broken = sent < end;
        let breaks = self.breaks.filter(|_| broken).map(|(_, how)| how);
        if breaks == Some(Break::Error) {
            frames.push(Err(Failure::Unreachable));
        }
        let frames = ending_once(frames);
        let frames = match breaks {
            Some(Break::Hang) => frames.chain(stream::pending()).boxed(),
            Some(Break::ErrorAfter(silence)) => {
                let breaking = async move {
                    sleep(silence).await;
                    Err(Failure::Unreachable)
                };
                frames.chain(stream::once(breaking)).boxed()
            }
            _ => frames.boxed(),
        };
        let size = self.tells_size.then_some(length as u64);
        OpenBlob {
            size,
            start: start as u64,
            end: part.end,
            frames,
            source: self.source,
        }
    }
}

/// Returns frames that panic if they are polled after their end, as streams may.
fn ending_once(frames: Vec<Result<Bytes, Failure>>) -> impl Stream<Item = Result<Bytes, Failure>> + Send + 'static {
    stream::unfold(frames.into_iter(), |mut frames| async move {
        Some((frames.next()?, frames))
    })
}

impl ScriptedBackends {
    pub(crate) fn set(&self, backend: Backend, behaviour: Behaviour) {
        self.behaviours.lock().unwrap().insert(backend, behaviour);
    }

    pub(crate) fn requests(&self) -> Vec<(Backend, Part)> {
        self.requests.lock().unwrap().clone()
    }

    fn behaviour_of(&self, backend: Backend, part: Part) -> Behaviour {
        self.requests.lock().unwrap().push((backend, part));
        let behaviours = self.behaviours.lock().unwrap();
        behaviours
            .get(&backend)
            .cloned()
            .unwrap_or(Behaviour::Fails(Failure::Unreachable))
    }

    fn answer<T: Send + 'static>(
        &self,
        from: Backend,
        part: Part,
        make: impl FnOnce(Behaviour) -> Option<T>,
    ) -> BackendFuture<'_, T> {
        let (thinks, behaviour) = match self.behaviour_of(from, part) {
            Behaviour::Thinks(time, then) | Behaviour::Busy(time, then) => (Some(time), *then),
            other => (None, other),
        };
        let result = match behaviour {
            Behaviour::Fails(failure) => Err(failure),
            Behaviour::Hangs => return pending().boxed(),
            other => make(other).ok_or(Failure::CacheMiss),
        };
        async move {
            if let Some(time) = thinks {
                sleep(time).await;
            }
            result
        }
        .boxed()
    }
}

impl BackendClient for ScriptedBackends {
    fn manifest<'a>(&'a self, from: Backend, _request: &'a ManifestRequest) -> BackendFuture<'a, ManifestAnswer> {
        self.answer(from, Part::WHOLE, |behaviour| match behaviour {
            Behaviour::Answers(answer) => Some(answer),
            _ => None,
        })
    }

    fn blob<'a>(&'a self, from: Backend, request: &'a BlobRequest, part: Part) -> BackendFuture<'a, OpenBlob> {
        let answer = self.answer(from, part, |behaviour| match behaviour {
            Behaviour::Serves(script) => Some(match script.redirects_to {
                Some(node) if request.offer.alternatives.contains(&node) => Err(Failure::Redirected(node)),
                _ => Ok(script.open(part)),
            }),
            _ => None,
        });
        answer.map(Result::flatten).boxed()
    }

    fn stat<'a>(&'a self, from: Backend, _request: &'a BlobRequest) -> BackendFuture<'a, BlobStat> {
        self.answer(from, Part::WHOLE, |behaviour| match behaviour {
            Behaviour::Serves(script) => Some(BlobStat {
                size: script.tells_size.then_some(script.body.len() as u64),
                source: script.source,
            }),
            _ => None,
        })
    }

    fn tags<'a>(&'a self, from: Backend, _request: &'a TagsRequest) -> BackendFuture<'a, TagList> {
        self.answer(from, Part::WHOLE, |_| Some(TagList::default()))
    }

    fn referrers<'a>(
        &'a self,
        from: Backend,
        _request: &'a ReferrersRequest,
    ) -> BackendFuture<'a, Option<ReferrersAnswer>> {
        self.answer(from, Part::WHOLE, |_| Some(Some(ReferrersAnswer::none())))
    }

    fn keep<'a>(&'a self, node: Ordinal, _: &'a Repository, _: &'a ManifestReference) -> BackendFuture<'a, ()> {
        self.answer(Backend::Node(node), Part::WHOLE, |behaviour| match behaviour {
            Behaviour::Answers(_) => Some(()),
            _ => None,
        })
    }

    fn trusts(&self, backend: Backend) -> bool {
        !self.plain && backend != Backend::Upstream
    }

    fn facts(&self, node: Ordinal) -> BackendFuture<'_, TierFacts> {
        self.facts_queries.lock().unwrap().push(node);
        let behaviours = self.behaviours.lock().unwrap();
        if let Some(Behaviour::Hangs) = behaviours.get(&Backend::Node(node)) {
            return pending().boxed();
        }
        let facts = self.facts.lock().unwrap().clone();
        async move { facts.ok_or(Failure::Unavailable) }.boxed()
    }

    fn authorization<'a>(
        &'a self,
        node: Ordinal,
        _repository: &'a Repository,
        deadline: Duration,
    ) -> BackendFuture<'a, SourceAuthorization> {
        self.authorization_queries.lock().unwrap().push(node);
        let authorization = self.authorization.lock().unwrap().clone();
        async move {
            match authorization {
                Some(answer) => answer,
                None => timeout(deadline, pending())
                    .await
                    .unwrap_or(Err(Failure::SourceTimedOut)),
            }
        }
        .boxed()
    }

    fn ping(&self, node: Ordinal) -> BoxFuture<'_, bool> {
        let behaviour = self.behaviours.lock().unwrap().get(&Backend::Node(node)).cloned();
        async move {
            match behaviour {
                None | Some(Behaviour::Fails(Failure::Unreachable)) => false,
                Some(Behaviour::Busy(delay, _)) => tokio::time::sleep(delay).map(|()| true).await,
                Some(_) => true,
            }
        }
        .boxed()
    }
}
