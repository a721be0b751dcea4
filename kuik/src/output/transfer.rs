//! The progress and the results of `save`, `load` and `rescue`.

use std::fmt::Display;
use std::time::Duration;

use daemon::runtime::Failure;
use indicatif::HumanDuration;
use proto::units::size;
use tokio::time::Instant;
use transfer::{Image, Progress};

use super::console::Console;

/// Before this time, the rate says little.
const ESTIMATE_AFTER: Duration = Duration::from_secs(2);
/// The last message names at most this many images.
const NAMED_MAX: usize = 20;

/// The images that have failed. A command continues with the other images.
#[derive(Default)]
pub(crate) struct Failures(Vec<String>);

impl Failures {
    pub(crate) fn add(&mut self, console: &Console, name: impl Display, why: impl Display) {
        console.note(&format!("{name} failed: {why}"));
        self.0.push(name.to_string());
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.0
    }

    /// Returns an error with their list, if there are any.
    pub(crate) fn check(self, verb: &str) -> Result<(), Failure> {
        let (named, further) = self.0.split_at(self.0.len().min(NAMED_MAX));
        match (named.join(", "), further.len()) {
            (named, _) if named.is_empty() => Ok(()),
            (named, 0) => Err(Failure::failed(format!("not {verb}: {named}"))),
            (named, n_further) => Err(Failure::failed(format!("not {verb}: {named} and {n_further} more"))),
        }
    }
}

/// Runs `work` below a bar with its bytes and the time left.
pub(crate) async fn with_bar<T>(
    console: &Console,
    title: &str,
    progress: &Progress,
    work: impl Future<Output = T>,
) -> T {
    let began_at = Instant::now();
    let update = || async {
        let (copied, left) = progress.copied_and_left();
        console.progressing(
            title,
            (copied, copied.saturating_add(left)),
            &detail(copied, left, began_at.elapsed()),
        );
    };
    console.during(work, update).await
}

fn detail(copied: u64, left: u64, elapsed: Duration) -> String {
    let bytes = format!("{} of {}", size(copied), size(copied.saturating_add(left)));
    match Duration::try_from_secs_f64(elapsed.as_secs_f64() * left as f64 / copied as f64) {
        Ok(time) if elapsed >= ESTIMATE_AFTER && left > 0 => format!("{bytes}, {} left", HumanDuration(time)),
        _ => bytes,
    }
}

/// Returns the digest, the size, the platforms and the number of signatures.
pub(crate) fn describe(image: &Image) -> String {
    let mut parts = vec![image.digest().to_string(), size(image.size_bytes())];
    parts.extend(
        image
            .platforms
            .iter()
            .map(|(platform, _)| platform.to_string().escape_debug().to_string()),
    );
    match image.attachments.len() {
        0 => {}
        1 => parts.push("1 attachment".to_owned()),
        number => parts.push(format!("{number} attachments")),
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_from_the_rate_once_there_is_one() {
        let minute = Duration::from_secs(60);
        assert!(detail(1 << 30, 3 << 30, minute).ends_with(", 3 minutes left"));
        assert!(!detail(0, 1 << 30, minute).contains("left"));
    }
}
