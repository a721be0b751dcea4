//! Stops the first attempt to uninstall while running pods would need a proxy for their next restart.
//!
//! The attempt removes only the webhook, so that recreated pods get their original images while the proxies still run.
//! The next attempt finds no webhook, and so knows that the user has been warned.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Client;

use super::{CleanupError, PODS_DEADLINE, delete_webhooks, in_time, pods, write_event};
use crate::config::Config;
use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::Proxies;

/// Maximum number of pods in the warning.
const NAMED_MAX: usize = 50;

/// Removes the webhook. Returns a warning if the uninstall should stop there.
///
/// # Errors
/// [`CleanupError`] if the webhook configuration still exists.
pub async fn warn_before_cleanup(client: &Client, config: &Config) -> Result<Option<String>, CleanupError> {
    let webhooks = kube::Api::<MutatingWebhookConfiguration>::all(client.clone());
    if !delete_webhooks(&webhooks, &config.install).await? {
        return Ok(None);
    }
    let dependent = in_time(PODS_DEADLINE, pods::needing_proxy(client, &Proxies::of(config))).await;
    let Some(warning) = warning(dependent) else {
        return Ok(None);
    };
    write_event(client, &config.install, &Notice::warning("UninstallStopped", &warning)).await;
    Ok(Some(warning))
}

fn warning(dependent: Result<BTreeSet<String>, CleanupError>) -> Option<String> {
    let pods = match dependent {
        Ok(pods) if pods.is_empty() => return None,
        Ok(pods) => {
            let named: Vec<&str> = pods.iter().take(NAMED_MAX).map(String::as_str).collect();
            let cut = if pods.len() > NAMED_MAX { ", ..." } else { "" };
            format!("Such pods ({}): {}{cut}", pods.len(), named.join(", "))
        }
        Err(error) => format!("The pods could not be listed: {}", daemon::runtime::one_line(&error)),
    };
    Some(format!(
        "The uninstall has stopped: pods with imagePullPolicy Always could not restart without kuik. kuik still runs, but \
         rewrites no new pods. Recreate these pods, then uninstall again; the second attempt does not stop. To keep kuik, \
         run helm rollback with the latest revision in helm history. See docs/guides/uninstall.md. {pods}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_shows_the_warning() {
        let text = warning(Ok(["default/tool-5d8f7c-x2x9k".to_owned()].into())).unwrap();
        testkit::reference::assert_sample("docs/guides/uninstall.md", &reports::text::wrap(&text, 110).join("\n"));
    }

    #[test]
    fn uninstall_stops_unless_no_pod_is_known_to_need_a_proxy() {
        assert_eq!(warning(Ok(BTreeSet::new())), None);
        let many = warning(Ok((0..60).map(|n| format!("n/p-{n:02}")).collect())).unwrap();
        assert!(
            many.contains("(60): n/p-00, ") && many.ends_with("n/p-49, ..."),
            "{many}"
        );
        assert!(warning(Err(CleanupError::Deadline)).unwrap().ends_with("timed out"));
    }
}
