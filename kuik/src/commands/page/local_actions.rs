//! The actions of the page on a cluster of `kuik up`. They do the same as the commands of the same names.

use std::time::Duration;

use admin_commands::{AdminCommand, Images};
use async_trait::async_trait;
use daemon::runtime::one_line;
use oci::ImageReference;
use page::{Actions, Verb};
use proto::reason::Reason;
use proto::report::OnlyCopy;
use reports::ReportError;
use reports::explain::{self, PlatformFilter};
use reports::tags::RuleStore;
use reports::text::now_ms;
use tokio::time::{sleep, timeout};

use crate::args::ClusterArguments;
use crate::commands::warm;
use crate::local::cluster::Cluster;
use crate::local::control::Control;
use crate::local::data_dir::DataDir;
use crate::target::node_command;
use crate::target::query::RunningCluster;
use crate::target::rule_store::LocalRules;

/// How long a warm action waits for the blobs before it leaves them to the background.
const WARM_WAIT: Duration = Duration::from_secs(3);
/// A node reuses the answer of a source registry for this long.
const ANSWER_REUSED_MS: u64 = 1000;
/// How long a check waits for the nodes to record the answer.
const RECORDED_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct LocalActions(pub(super) RunningCluster, pub(super) LocalRules);

#[async_trait]
impl Actions for LocalActions {
    fn rules(&self) -> &dyn RuleStore {
        &self.1
    }

    async fn perform(&self, verb: Verb, image: &ImageReference) -> Result<String, ReportError> {
        let LocalRules(data) = &self.1;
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
        let output = Reason::NotRemoved.remove_from(&output.map_err(ReportError::new)?);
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
                let is_new_loss = after.only_copy.is_some() && before.only_copy.is_none();
                if is_new_loss || after.checked_at_ms >= Some(began_at_ms.saturating_sub(ANSWER_REUSED_MS)) {
                    return Ok::<_, ReportError>(after);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let Ok(after) = timeout(RECORDED_WITHIN, confirmed).await else {
            if let Some(only_copy) = explain().await?.only_copy {
                return Ok(only_in_the_cache(only_copy));
            }
            let cause = explain::source_failure(&self.0, &image.repository).await?;
            let cause = cause.map_or_else(|| "its registry did not confirm it".to_owned(), |failure| failure.cause);
            return Err(ReportError::new(format!(
                "{} could not be checked: {cause}",
                before.image
            )));
        };
        let after = after?;
        let is_held_back = after.history.is_some_and(|history| history.held_back.is_some());
        Ok(match after.only_copy {
            Some(only_copy) if before.only_copy.is_none() => only_in_the_cache(only_copy),
            _ if is_held_back => "has moved to a new image, which is held back".to_owned(),
            _ if after.source_digest.is_some() || after.digest != before.digest => {
                "has moved to a new image, which the cache fetches".to_owned()
            }
            _ => "is up to date".to_owned(),
        })
    }
}

fn only_in_the_cache(only_copy: OnlyCopy) -> String {
    format!("is only in the cache: {}", only_copy.reason.explanation())
}
