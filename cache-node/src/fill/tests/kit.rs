//! Scripted sources, and fills into a store in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::reader::FillStream;
use super::*;

/// Timeout for waiting in a test, in paused time.
const DEADLINE: Duration = Duration::from_secs(3600);
/// Size of the pieces that a scripted source sends.
const PIECE_BYTES: usize = 100_000;

/// One step of a scripted source.
#[derive(Clone)]
pub(super) enum Step {
    /// Send up to this offset.
    SendTo(usize),
    Sleep(Duration),
    Fail(PullError),
    Panic,
}

/// The behaviour of a source. It starts again each time the source is opened, without the bytes before the offset.
#[derive(Clone)]
pub(super) struct Script {
    content: Bytes,
    total: Option<u64>,
    open_error: Option<PullError>,
    steps: Vec<Step>,
}

impl Script {
    /// Sends parts of `content`.
    pub(super) fn of(content: &Bytes) -> Self {
        Self {
            content: content.clone(),
            total: Some(content.len() as u64),
            open_error: None,
            steps: Vec::new(),
        }
    }

    /// Fails when opened.
    pub(super) fn refusing(error: PullError) -> Self {
        let mut script = Self::of(&Bytes::new());
        script.open_error = Some(error);
        script
    }

    pub(super) fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    pub(super) fn send(self, to: usize) -> Self {
        self.step(Step::SendTo(to))
    }

    pub(super) fn rest(self) -> Self {
        let to = self.content.len();
        self.send(to)
    }

    pub(super) fn sleep(self, seconds: u64) -> Self {
        self.step(Step::Sleep(Duration::from_secs(seconds)))
    }

    pub(super) fn fail(self) -> Self {
        let why = "reset".to_owned();
        self.step(Step::Fail(PullError::Unavailable { why, after: None }))
    }

    pub(super) fn total(mut self, total: Option<u64>) -> Self {
        self.total = total;
        self
    }

    fn items(&self, offset: u64) -> Vec<(Duration, Result<Bytes, PullError>)> {
        let mut at = offset as usize;
        let mut items = Vec::new();
        let mut pause = Duration::ZERO;
        for step in &self.steps {
            match step {
                Step::Sleep(time) => pause += *time,
                Step::Fail(error) => items.push((std::mem::take(&mut pause), Err(error.clone()))),
                Step::Panic => items.push((Duration::MAX, Ok(Bytes::new()))),
                Step::SendTo(to) => {
                    while at < *to {
                        let end = to.min(&(at + PIECE_BYTES)).to_owned();
                        items.push((std::mem::take(&mut pause), Ok(self.content.slice(at..end))));
                        at = end;
                    }
                }
            }
        }
        if !pause.is_zero() {
            items.push((pause, Ok(Bytes::new())));
        }
        items
    }
}

type Opens = Arc<Mutex<Vec<(String, u64)>>>;

struct ScriptedSource {
    number: u32,
    script: Script,
    opens: Opens,
}

#[async_trait]
impl Source for ScriptedSource {
    fn name(&self) -> SourceName {
        SourceName::Node(self.number)
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        self.opens
            .lock()
            .unwrap()
            .push((format!("source-{}", self.number), offset));
        if let Some(error) = &self.script.open_error {
            return Err(error.clone());
        }
        let items = stream::iter(self.script.items(offset)).then(|(pause, item)| async move {
            assert_ne!(pause, Duration::MAX, "a scripted panic");
            if !pause.is_zero() {
                sleep(pause).await;
            }
            item
        });
        Ok(SourceStream {
            total: self.script.total,
            read_limit: None,
            stream: items.boxed(),
        })
    }
}

/// Returns its sources in order, and records the failures it gets.
struct ScriptedPlan {
    sources: VecDeque<ScriptedSource>,
    failures: Arc<Mutex<Vec<SourceFailure>>>,
}

impl SourcePlan for ScriptedPlan {
    fn next(&mut self, failed: Option<&SourceFailure>) -> Option<Box<dyn Source>> {
        self.failures.lock().unwrap().extend(failed.cloned());
        self.sources
            .pop_front()
            .map(|source| Box::new(source) as Box<dyn Source>)
    }
}

/// A plan without the source registry.
struct ReplicasOnly(Box<dyn SourcePlan>);

impl SourcePlan for ReplicasOnly {
    fn next(&mut self, failed: Option<&SourceFailure>) -> Option<Box<dyn Source>> {
        self.0.next(failed)
    }

    fn has_registry(&self) -> bool {
        false
    }
}

struct CommittedChannel(mpsc::Sender<Filled>);

#[async_trait]
impl CommittedSink for CommittedChannel {
    async fn committed(&self, filled: Filled) {
        self.0.send(filled).await.unwrap();
    }

    fn delivered(&self, _: &oci::Repository, _: &Digest) {}
}

/// Fills into a store in memory.
pub(super) struct Kit {
    pub(super) fills: Fills,
    pub(super) store: MemoryBlobStore,
    pub(super) tasks: TaskSet,
    opens: Opens,
    failures: Arc<Mutex<Vec<SourceFailure>>>,
    committed_blobs: AsyncMutex<mpsc::Receiver<Filled>>,
}

impl Kit {
    pub(super) fn new() -> Self {
        Self::with_limits(FillLimits::default())
    }

    pub(super) fn with_limits(limits: FillLimits) -> Self {
        let store = MemoryBlobStore::default();
        Self::over(Arc::new(store.clone()), store, limits)
    }

    pub(super) fn over(any_store: Arc<dyn BlobStore>, store: MemoryBlobStore, limits: FillLimits) -> Self {
        let tasks = TaskSet::new(CancellationToken::new(), |_| {});
        let (tx, committed_blobs) = mpsc::channel(16);
        let generations = Arc::new(Generations::new(1, meta::NodeId::new(1), 1));
        let fills = Fills::new(
            any_store,
            generations,
            Arc::new(CommittedChannel(tx)),
            tasks.clone(),
            limits,
        );
        Self {
            fills,
            store,
            tasks,
            opens: Arc::default(),
            failures: Arc::default(),
            committed_blobs: AsyncMutex::new(committed_blobs),
        }
    }

    /// Attaches with a plan that tries the scripts in order and has the blob's length.
    pub(super) fn attach(
        &self,
        content: &Bytes,
        scripts: impl IntoIterator<Item = Script>,
    ) -> Result<FillReader, PullError> {
        self.attach_sized(content, Some(content.len() as u64), scripts)
    }

    pub(super) fn attach_sized(
        &self,
        content: &Bytes,
        size_bytes: Option<u64>,
        scripts: impl IntoIterator<Item = Script>,
    ) -> Result<FillReader, PullError> {
        let plan = self.plan("reg.example/app", size_bytes, scripts);
        self.fills.attach(&Digest::sha256(content), plan)
    }

    pub(super) fn attach_as(
        &self,
        repository: &str,
        content: &Bytes,
        scripts: impl IntoIterator<Item = Script>,
    ) -> Result<FillReader, PullError> {
        let plan = self.plan(repository, Some(content.len() as u64), scripts);
        self.fills.attach(&Digest::sha256(content), plan)
    }

    /// Attaches as a copy between nodes does.
    pub(super) fn attach_copy(&self, content: &Bytes, script: Script) -> Result<FillReader, PullError> {
        let mut plan = self.plan("reg.example/app", Some(content.len() as u64), [script]);
        plan.sources = Box::new(ReplicasOnly(plan.sources));
        self.fills.attach(&Digest::sha256(content), plan)
    }

    fn plan(&self, repository: &str, size_bytes: Option<u64>, scripts: impl IntoIterator<Item = Script>) -> FillPlan {
        FillPlan {
            repository: repository.parse().unwrap(),
            size_bytes,
            sources: self.sources(scripts),
            sharing: crate::fill::Sharing::Shared,
            may_store: true,
        }
    }

    pub(super) fn sources(&self, scripts: impl IntoIterator<Item = Script>) -> Box<dyn SourcePlan> {
        let source = |(n, script): (usize, Script)| ScriptedSource {
            number: n.try_into().unwrap(),
            script,
            opens: Arc::clone(&self.opens),
        };
        Box::new(ScriptedPlan {
            sources: scripts.into_iter().enumerate().map(source).collect(),
            failures: Arc::clone(&self.failures),
        })
    }

    /// Returns the sources opened so far, with the offset.
    pub(super) fn opens(&self) -> Vec<(String, u64)> {
        self.opens.lock().unwrap().clone()
    }

    /// Returns the failures that the plans got.
    pub(super) fn failures(&self) -> Vec<SourceFailure> {
        self.failures.lock().unwrap().clone()
    }

    /// Waits until the next blob is committed.
    pub(super) async fn committed(&self) -> Filled {
        let mut committed_blobs = self.committed_blobs.lock().await;
        timeout(DEADLINE, committed_blobs.recv())
            .await
            .expect("committed in time")
            .unwrap()
    }

    /// Waits until no fill is in flight and no failure is remembered.
    pub(super) async fn settled(&self) {
        let over = async {
            while !self.tasks.is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(DEADLINE, over).await.expect("settled in time");
    }
}

pub(super) async fn read_all(stream: FillStream) -> Result<Vec<u8>, PullError> {
    let (got, error) = read(stream).await;
    error.map_or(Ok(got), Err)
}

/// Reads a stream that must fail. Returns the bytes before the error, and the error.
pub(super) async fn read_until_error(stream: FillStream) -> (Vec<u8>, PullError) {
    let (got, error) = read(stream).await;
    (got, error.expect("the stream must end in an error"))
}

pub(super) async fn read(mut stream: FillStream) -> (Vec<u8>, Option<PullError>) {
    let mut got = Vec::new();
    while let Some(item) = stream.next().await {
        match item {
            Ok(bytes) => got.extend_from_slice(&bytes),
            Err(error) => return (got, Some(error)),
        }
    }
    (got, None)
}
