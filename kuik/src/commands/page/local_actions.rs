//! The actions of the page on a cluster of `kuik up`. They do the same as the commands of the same names.

use std::time::Duration;

use admin_commands::{AdminCommand, Images};
use async_trait::async_trait;
use daemon::runtime::one_line;
use oci::ImageReference;
use page::{Actions, Verb};
use reports::ReportError;
use reports::explain::{self, PlatformFilter};
use reports::text::now_ms;
use tokio::time::{sleep, timeout};

use crate::args::ClusterArguments;
use crate::commands::warm;
use crate::local::cluster::Cluster;
use crate::local::control::Control;
use crate::local::data_dir::DataDir;
use crate::target::node_command;
use crate::target::query::RunningCluster;

/// How long a warm action waits for the blobs before it leaves them to the background.
const WARM_WAIT: Duration = Duration::from_secs(3);
/// A node reuses the answer of a source registry for this long.
const ANSWER_REUSED_MS: u64 = 1000;
/// How long a check waits for the nodes to record the answer.
const RECORDED_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct LocalActions(pub(super) RunningCluster);

#[async_trait]
impl Actions for LocalActions {
    async fn perform(&self, verb: Verb, image: &ImageReference) -> Result<String, ReportError> {
        let local = self
            .0
            .local()
            .ok_or_else(|| ReportError::new("the cluster is not on this machine"));
        let (_, data) = local?;
        let images = Images {
            images: vec![image.clone()],
            target: ClusterArguments {
                data: Some(data.root().to_owned()),
                ..ClusterArguments::default()
            },
        };
        let command = match verb {
            Verb::Warm => return self.warm(image).await,
            Verb::Check => return self.check(data, image).await,
            Verb::Pin => AdminCommand::Pin(images),
            Verb::Unpin => AdminCommand::Unpin(images),
            Verb::Remove => AdminCommand::Remove(images),
        };
        let output = node_command::output_of(&self.0, command.target(), &command.command_line()).await;
        let output = output.map_err(ReportError::new)?;
        Ok(output.trim_start_matches(&image.canonical()).trim().to_owned())
    }
}

impl LocalActions {
    async fn warm(&self, image: &ImageReference) -> Result<String, ReportError> {
        let failed = |error| ReportError::new(format!("{} is not cached: {}", image.canonical(), one_line(&error)));
        let exact = warm::request_image(&self.0, image).await.map_err(failed)?;
        match timeout(WARM_WAIT, warm::wait_for_blobs(&self.0, image, &exact)).await {
            Ok(waited) => waited.map(|()| "is cached".to_owned()).map_err(failed),
            Err(_elapsed) => Ok("is being fetched".to_owned()),
        }
    }

    async fn check(&self, data: &DataDir, image: &ImageReference) -> Result<String, ReportError> {
        let explain = || explain::explain(&self.0, None, image.clone(), &PlatformFilter::Pulled);
        let (before, began_at_ms) = (explain().await?, now_ms());
        let cluster = Cluster::load_existing(data).map_err(ReportError::new)?;
        let refreshed = Control::new(&cluster, data)
            .map_err(ReportError::new)?
            .refresh(image)
            .await;
        refreshed.map_err(|status| ReportError::new(status.message()))?;
        // The nodes report the time of the registry's answer, for a moved tag only once they have recorded it.
        let confirmed = async {
            loop {
                let after = explain().await?;
                if after.checked_at_ms >= Some(began_at_ms.saturating_sub(ANSWER_REUSED_MS)) {
                    return Ok::<_, ReportError>(after);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let Ok(after) = timeout(RECORDED_WITHIN, confirmed).await else {
            let cause = explain::source_failure(&self.0, &image.repository).await?;
            let cause = cause.map_or_else(|| "its registry did not confirm it".to_owned(), |failure| failure.cause);
            return Err(ReportError::new(format!(
                "{} could not be checked: {cause}",
                before.image
            )));
        };
        let after = after?;
        Ok(match after.source_digest.is_some() || after.digest != before.digest {
            true => "has moved to a new image, which the cache fetches".to_owned(),
            false => "is up to date".to_owned(),
        })
    }
}
