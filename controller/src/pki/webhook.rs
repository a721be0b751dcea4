//! Writes the CA bundle into the webhook configurations, so that the API server trusts the webhook.

use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use crate::config::Install;

/// A separate field manager, so that applying the chart never conflicts with the bundle.
const FIELD_MANAGER: &str = "kuik-controller-ca-bundle";

/// Writes `bundle` into every webhook that calls our Service, unless it is already there. Returns whether it wrote.
pub(crate) async fn write_bundle(client: &Client, install: &Install, bundle: &str) -> Result<bool, kube::Error> {
    let mut has_written = false;
    for name in install.webhook_configurations() {
        has_written |= write_into(&name, client, install, bundle).await?;
    }
    Ok(has_written)
}

async fn write_into(name: &str, client: &Client, install: &Install, bundle: &str) -> Result<bool, kube::Error> {
    let api: Api<MutatingWebhookConfiguration> = Api::all(client.clone());
    let Some(found) = api.get_opt(name).await? else {
        return Ok(false);
    };
    let own = outdated(&found, install, bundle);
    if own.all_current {
        return Ok(false);
    }
    let bundle = ByteString(bundle.as_bytes().to_vec());
    let webhooks: Vec<_> = own
        .names
        .iter()
        .map(|name| json!({"name": name, "clientConfig": {"caBundle": bundle}}))
        .collect();
    let patch = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": name},
        "webhooks": webhooks,
    });
    api.patch(name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(patch))
        .await?;
    Ok(true)
}

struct OwnWebhooks {
    names: Vec<String>,
    all_current: bool,
}

fn outdated(found: &MutatingWebhookConfiguration, install: &Install, bundle: &str) -> OwnWebhooks {
    let service = install.name("webhook");
    let webhooks = found.webhooks.iter().flatten().filter(|webhook| {
        let target = webhook.client_config.service.as_ref();
        target.is_some_and(|target| target.name == service && target.namespace == install.namespace)
    });
    let (mut names, mut all_current) = (Vec::new(), true);
    for webhook in webhooks {
        names.push(webhook.name.clone());
        let stored = webhook.client_config.ca_bundle.as_ref();
        all_current &= stored.is_some_and(|stored| stored.0 == bundle.as_bytes());
    }
    OwnWebhooks { names, all_current }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration() -> MutatingWebhookConfiguration {
        let webhook = |name: &str, service: &str| {
            json!({"name": name, "admissionReviewVersions": ["v1"], "sideEffects": "None",
                "clientConfig": {"service": {"name": service, "namespace": "kuik"}, "caBundle": "YQ=="}})
        };
        let document = json!({"metadata": {"name": "f-mutating-webhook"},
            "webhooks": [webhook("mpod.kb.io", "f-webhook"), webhook("other", "other")]});
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn only_webhooks_that_call_our_service_are_touched() {
        let install = Install {
            namespace: "kuik".to_owned(),
            proxy_namespace: "kuik".to_owned(),
            fullname: "f".to_owned(),
            cluster_domain: "c".to_owned(),
        };
        let own = outdated(&configuration(), &install, "b");
        assert_eq!((own.names, own.all_current), (vec!["mpod.kb.io".to_owned()], false));
        assert!(outdated(&configuration(), &install, "a").all_current);
    }
}
