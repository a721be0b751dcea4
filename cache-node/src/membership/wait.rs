//! Shows in `/readyz` why a node is not ready yet.

use std::pin::pin;

use daemon::readiness::Gate;
use tokio::sync::watch;

/// Waits for `done`. Until then, `gate` is closed with `text`, and with the latest of the `reasons` unless it is empty.
pub(crate) async fn wait<T>(
    gate: &Gate,
    text: &str,
    mut reasons: watch::Receiver<String>,
    done: impl Future<Output = T>,
) -> T {
    let mut done = pin!(done);
    loop {
        let reason = reasons.borrow_and_update().clone();
        gate.close(if reason.is_empty() {
            text.to_owned()
        } else {
            format!("{text}: {reason}")
        });
        tokio::select! {
            biased;
            result = &mut done => return result,
            changed = reasons.changed() => if changed.is_err() {
                return done.await;
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use daemon::readiness::Readiness;
    use daemon::shutdown::Shutdown;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn latest_reason_is_shown_until_the_wait_is_over() {
        let readiness = Readiness::new(&Shutdown::new());
        let gate = readiness.gate("cluster");
        let reasons = watch::Sender::new(String::new());
        let (join, joined) = oneshot::channel();
        let story = async {
            for (reason, shown) in [
                ("", "no cluster"),
                ("node-1 does not respond", "no cluster: node-1 does not respond"),
                ("", "no cluster"),
            ] {
                reasons.send_replace(reason.to_owned());
                let is_shown = async {
                    while readiness.reason("cluster").as_deref() != Some(shown) {
                        tokio::task::yield_now().await;
                    }
                };
                let waited = tokio::time::timeout(Duration::from_secs(10), is_shown).await;
                waited.expect("the reason is shown");
            }
            join.send(7).unwrap();
        };
        let (result, ()) = tokio::join!(wait(&gate, "no cluster", reasons.subscribe(), joined), story);
        assert_eq!(result, Ok(7));
    }
}
