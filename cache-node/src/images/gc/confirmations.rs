//! Asks registries whether they still have the images that the leader is about to expire or evict.
//!
//! A deletion also takes the earlier versions of a tag, and the image of a tag that has moved. If the registry has lost
//! such a digest, it becomes an only copy under `NAME@DIGEST`, and the tag may go.

use daemon::defect::Defect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meta::{Command, FeatureLevel, NoteOnlyCopy, NoteUsage, OnlyCopyReason, view};
use oci::ImageReference;
use proto::report::Verdict;
use tokio::time::Instant;

use super::answers::{Answer, Answers};
use super::contents::{by_digest, is_worthless, tag_of, was_never_complete};
use crate::pull::source_checks::{AT_ONCE, SourceChecks};
use crate::worker::WorkerError;

/// Something that the leader wants to know from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Question {
    /// Would the deletion of this image lose nothing? An earlier version of a tag has both the tag and its digest.
    Deletion(ImageReference),
    /// Does the registry have this image? The answer only sets or clears the image's mark.
    Survey(ImageReference),
}

impl Question {
    fn image(&self) -> &ImageReference {
        let (Self::Deletion(image) | Self::Survey(image)) = self;
        image
    }
}

/// The checks before a deletion, and their recent answers.
pub(super) struct Confirmations {
    checks: SourceChecks,
    /// Whether deletions need a confirmation at all.
    is_required: bool,
    pub(super) answers: Answers,
}

impl Confirmations {
    pub(super) fn new(checks: SourceChecks, is_required: bool) -> Self {
        Self {
            checks,
            is_required: is_required && !Defect::UncheckedDeletion.is_on(),
            answers: Answers::default(),
        }
    }

    pub(super) fn is_required(&self) -> bool {
        self.is_required
    }

    /// Returns the answer that holds for an image; `None` if its registry has to be asked.
    pub(super) fn answer(&self, image: &ImageReference) -> Option<Answer> {
        if self.is_required {
            self.answers.get(image, Instant::now())
        } else {
            Some(Answer::Confirmed)
        }
    }

    /// Whether an image may be deleted now.
    pub(super) fn may_go(&self, image: &ImageReference) -> bool {
        matches!(self.answer(image), Some(Answer::Confirmed | Answer::Worthless))
    }

    /// Whether an image must stay, by an answer that still holds.
    pub(super) fn must_wait(&self, image: &ImageReference) -> bool {
        matches!(self.answer(image), Some(Answer::Lost | Answer::None))
    }

    /// Asks the questions that have no answer yet, a few at a time. Starts no check after `deadline`.
    ///
    /// # Errors
    /// [`WorkerError`] if the state cannot be read, or a lost version cannot be recorded.
    pub(super) async fn ask(&mut self, questions: Vec<Question>, deadline: Instant) -> Result<(), WorkerError> {
        let checks = self.checks.clone();
        let (mut questions, mut running) = (questions.into_iter(), FuturesUnordered::new());
        loop {
            while running.len() < AT_ONCE
                && Instant::now() < deadline
                && let Some(question) = questions.next()
            {
                if self.answer(question.image()).is_some() {
                    continue;
                }
                if self
                    .answers
                    .is_paused(&question.image().repository.host, Instant::now())
                {
                    self.note(&question, Answer::None);
                } else {
                    running.push(answer(&checks, question));
                }
            }
            let Some((question, answer)) = running.next().await else {
                return Ok(());
            };
            let (host, answer) = (&question.image().repository.host, answer?);
            self.answers.note_host(host, answer != Answer::None, Instant::now());
            self.note(&question, answer);
        }
    }

    fn note(&mut self, question: &Question, answer: Answer) {
        let answer = (!matches!(question, Question::Survey(_))).then_some(answer);
        self.answers.note(question.image(), answer, Instant::now());
    }
}

async fn answer(checks: &SourceChecks, question: Question) -> (Question, Result<Answer, WorkerError>) {
    let answer = match &question {
        Question::Deletion(image) => match (&image.tag, &image.digest) {
            (Some(_), Some(digest)) => answer_for_version(checks, &by_digest(image, digest)).await,
            _ => answer_for_image(checks, image).await,
        },
        Question::Survey(image) => match checks.check(image.clone()).await {
            Ok(check) if check.verdict == Verdict::NoAnswer => Ok(Answer::None),
            check => check.map(|_| Answer::Confirmed).map_err(WorkerError::from),
        },
    };
    (question, answer)
}

async fn answer_for_image(checks: &SourceChecks, image: &ImageReference) -> Result<Answer, WorkerError> {
    let state = checks.metadata.local();
    let Some(served) = view::served_digest(&state, image)? else {
        return Ok(Answer::Worthless);
    };
    if view::usage(&state, image)?.is_none() {
        return Ok(Answer::Worthless);
    }
    let tag = tag_of(&state, image)?.unwrap_or_default();
    let mut versions: Vec<_> = tag.kept_versions().map(|version| version.digest.clone()).collect();
    let is_worthless = is_worthless(&state, image, &served)?;
    drop(state);
    let answer = match checks.check(image.clone()).await?.verdict {
        Verdict::Gone | Verdict::Refused | Verdict::NoAnswer if is_worthless => Answer::Worthless,
        Verdict::NoAnswer => return Ok(Answer::None),
        Verdict::Gone | Verdict::Refused => return Ok(Answer::Lost),
        Verdict::Moved => {
            versions.push(served);
            Answer::Confirmed
        }
        Verdict::Available => Answer::Confirmed,
    };
    for digest in versions {
        if let stays @ (Answer::Lost | Answer::None) = answer_for_version(checks, &by_digest(image, &digest)).await? {
            return Ok(stays);
        }
    }
    Ok(answer)
}

/// Checks a digest that a tag keeps. If its registry has lost it, keeps it as an image of its own.
async fn answer_for_version(checks: &SourceChecks, version: &ImageReference) -> Result<Answer, WorkerError> {
    let state = checks.metadata.local();
    let is_worthless = version.digest.as_ref().map(|digest| was_never_complete(&state, digest));
    if is_worthless.transpose()?.unwrap_or(true) {
        return Ok(Answer::Worthless);
    }
    let (level, is_image) = (view::feature_level(&state)?, view::is_image(&state, version)?);
    drop(state);
    let reason = match checks.check(version.clone()).await?.verdict {
        Verdict::NoAnswer => return Ok(Answer::None),
        Verdict::Available | Verdict::Moved => return Ok(Answer::Confirmed),
        Verdict::Gone => OnlyCopyReason::Gone,
        Verdict::Refused => OnlyCopyReason::Refused,
    };
    if !is_image && level >= FeatureLevel::TAG_RULES {
        tracing::info!(image = %version, "the registry has lost an earlier version of a tag, kept by its digest");
        let (used, released) = (vec![version.clone()], Vec::new());
        let (image, reason) = (version.clone(), Some(reason));
        for command in [
            Command::NoteUsage(NoteUsage { used, released }),
            Command::NoteOnlyCopy(NoteOnlyCopy { image, reason }),
        ] {
            checks.metadata.write(command).await?.accepted()?;
        }
    }
    // The tag no longer matters for a version that is an image of its own.
    let is_safe = view::is_image(&checks.metadata.local(), version)?;
    Ok(if is_safe { Answer::Confirmed } else { Answer::Lost })
}
