//! In mirror mode, asks the proxies whether the container runtimes of their nodes pull through them.

use std::net::SocketAddr;
use std::time::Duration;

use futures::{StreamExt, stream};
use jiff::Timestamp;
use proto::mirror::REPORT_PATH;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::state::{Change, MirrorSurvey};

/// With a timeout of two seconds, a round over 5,000 nodes behind a firewall takes about five minutes.
const REQUESTS_MAX: usize = 32;
/// The pause after a round grows with the cluster, to at most 50 requests a second on average.
const PAUSE_PER_PROXY: Duration = Duration::from_millis(20);
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// Sends a summary of each round to the state, until that has gone. `proxies` has the admin ports once they are known.
pub(crate) async fn keep_asking(proxies: watch::Receiver<Option<Vec<SocketAddr>>>, changes: mpsc::Sender<Change>) {
    let mut survey = MirrorSurvey::default();
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let Some(addresses) = proxies.borrow().clone() else {
            continue;
        };
        pause = PAUSE_MIN.max(PAUSE_PER_PROXY * u32::try_from(addresses.len()).unwrap_or(u32::MAX));
        let ask = |address| async move { (address, reports::client::ask(address, REPORT_PATH).await.ok()) };
        let answers = stream::iter(addresses)
            .map(ask)
            .buffer_unordered(REQUESTS_MAX)
            .collect()
            .await;
        let mirrors = survey.summarize(answers, Timestamp::now());
        if changes.send(Change::Mirrors(mirrors)).await.is_err() {
            return;
        }
    }
}
