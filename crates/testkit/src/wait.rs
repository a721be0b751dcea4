//! Waits for a condition instead of a fixed time.

use std::future::Future;
use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The interval at which a condition is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `check` until it returns a value, and returns that value.
///
/// # Panics
/// Panics if the deadline passes first, and names `what` it waited for.
pub async fn eventually<T, F, L>(deadline: Duration, what: &str, mut check: L) -> T
where
    L: FnMut() -> F,
    F: Future<Output = Option<T>>,
{
    let checking = async {
        loop {
            if let Some(value) = check().await {
                return value;
            }
            sleep(CHECK_INTERVAL).await;
        }
    };
    match timeout(deadline, checking).await {
        Ok(value) => value,
        Err(_) => panic!("not within {deadline:?}: {what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn eventually_returns_the_value_of_the_condition() {
        let mut checks = 0;
        let value = eventually(Duration::from_secs(1), "three checks", || {
            checks += 1;
            let value = (checks == 3).then_some(checks);
            async move { value }
        });
        assert_eq!(value.await, 3);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "not within 1s: the impossible")]
    async fn eventually_names_the_condition_on_timeout() {
        eventually(Duration::from_secs(1), "the impossible", || async { None::<()> }).await;
    }
}
