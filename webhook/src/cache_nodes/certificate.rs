//! Loads the client certificate for the cache nodes, which may not exist yet when the webhook starts.

use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls, TlsFiles};
use node_client::ControlNodes;

/// Interval between checks for the first certificate: a pod may start before the controller has created it.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for the files in the background, passes them to `nodes`, and then reloads them regularly, until `tasks` stop.
pub(super) fn start(files: TlsFiles, nodes: ControlNodes, tasks: &TaskSet) {
    let (stop, reloads) = (tasks.stop_token(), tasks.clone());
    tasks.spawn("client-certificate", async move {
        if let Some(tls) = stop.run_until_cancelled_owned(wait_for(files)).await {
            nodes.set_tls(tls.client_config(Protocol::Http2));
            tls.start_reload(&reloads);
        }
    });
}

async fn wait_for(files: TlsFiles) -> Tls {
    let mut last_error = String::new();
    loop {
        match Tls::load(files.clone()) {
            Ok(tls) => return tls,
            Err(error) => {
                let error = one_line(&error);
                if error != last_error {
                    tracing::warn!(error, "no client certificate for the cache nodes yet");
                }
                last_error = error;
            }
        }
        tokio::time::sleep(FIRST_INTERVAL).await;
    }
}
