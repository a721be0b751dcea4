//! Sends the planner's questions to the registries in the background, a few at a time, so that a slow registry does not
//! delay GC runs.

use std::collections::HashMap;

use daemon::runtime::one_line;
use proto::report::Verdict;
use retention::{Answer, Question, Topic};
use tokio::task::{Id, JoinError, JoinSet};
use upstream::Work;

use crate::error::PullError;
use crate::pull::source_checks::{AT_ONCE, SourceChecks};

/// The running checks. They end when this is dropped.
pub(super) struct Checks {
    source: SourceChecks,
    tasks: JoinSet<Answer>,
    running: HashMap<Id, (Question, Work)>,
    answers: Vec<(Question, Answer)>,
}

impl Checks {
    pub(super) fn new(source: SourceChecks) -> Self {
        Self {
            source,
            tasks: JoinSet::new(),
            running: HashMap::new(),
            answers: Vec::new(),
        }
    }

    /// Starts a check for each question that is not running yet, as far as the limit allows. The remaining questions
    /// are dropped, because the planner repeats them. `is_waiting` means that an eviction or `kuik gc` waits for the
    /// answers. The checks then do not queue behind slow routine work.
    pub(super) fn start(&mut self, questions: Vec<Question>, is_waiting: bool) {
        for question in questions {
            let source = if is_waiting && question.topic != Topic::Survey {
                self.source.clone()
            } else {
                self.source.as_routine()
            };
            let check = (question.clone(), source.work);
            let n_alike = self.running.values().filter(|(_, work)| *work == source.work).count();
            if n_alike < AT_ONCE && !self.running.values().any(|running| *running == check) {
                let task = self.tasks.spawn(answer(source, question));
                self.running.insert(task.id(), check);
            }
        }
    }

    /// Waits until a check ends. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        match self.tasks.join_next_with_id().await {
            Some(result) => self.note(result),
            None => std::future::pending().await,
        }
    }

    pub(super) fn take_answers(&mut self) -> Vec<(Question, Answer)> {
        while let Some(result) = self.tasks.try_join_next_with_id() {
            self.note(result);
        }
        std::mem::take(&mut self.answers)
    }

    fn note(&mut self, result: Result<(Id, Answer), JoinError>) {
        let (id, answer) = result.unwrap_or_else(|error| (error.id(), Answer::Unknown));
        self.answers
            .extend(self.running.remove(&id).map(|(question, _)| (question, answer)));
    }
}

async fn answer(source: SourceChecks, question: Question) -> Answer {
    if question.topic == Topic::Admission {
        return match source.find_anywhere(&question.image.repository, &question.blobs).await {
            Ok(()) => Answer::Yes,
            Err(PullError::NotFound | PullError::Denied(_)) => Answer::No,
            Err(_) => Answer::Unknown,
        };
    }
    match source.check(question.image).await.map(|check| check.verdict) {
        // A moved tag may be deleted too: a pull would get the new image, so the cached one is only an earlier version.
        Ok(Verdict::Available | Verdict::Moved) => Answer::Yes,
        Ok(Verdict::Gone | Verdict::Refused) => Answer::No,
        Ok(Verdict::NoAnswer) => Answer::Unknown,
        Err(error) => {
            tracing::error!(error = one_line(&error), "cannot read the replicated state");
            Answer::Unknown
        }
    }
}
