//! Tokens for Azure Container Registry: a token of Entra ID, which the registry exchanges for a refresh token.
//!
//! `object_store` can only request tokens for Azure Storage, so both requests are made here.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Request;
use oci::SourceHost;
use proto::object_store::Provider;
use serde_json::Value;

use super::issuer::{Context, Token, encoded, lifetime, misconfigured, no_identity, text, with_body};
use crate::cloud::variables::Settings;
use crate::cloud::{CloudError, form};

/// The audience of the token. Unlike a token for Azure's management API, it is of no use for anything but registries.
const RESOURCE: &str = "https://containerregistry.azure.net";
const AUTHORITY: &str = "https://login.microsoftonline.com";
const INSTANCE_ENDPOINT: &str = "http://169.254.169.254/metadata/identity/oauth2/token";
/// The user name that marks the password as a refresh token.
const USER: &str = "00000000-0000-0000-0000-000000000000";
/// The lifetime of a refresh token that does not state it: a third of the documented three hours.
const LIFETIME_UNKNOWN: Duration = Duration::from_secs(3600);

/// Returns a token for the registry `host`, which is at `server`.
pub(super) async fn token(context: &Context, host: &SourceHost, server: &str) -> Result<Token, CloudError> {
    let mut settings = context.variables.settings(Provider::Azure);
    settings.retain(|name, _| !["account_name", "account_key", "sas_token"].contains(name));
    form::check(&settings, &context.variables)?;
    let entra = entra_token(context, &settings).await?;
    let mut fields = vec![("grant_type", "access_token"), ("service", host.as_str())];
    fields.extend(settings.get("tenant_id").map(|tenant| ("tenant", tenant.as_str())));
    fields.push(("access_token", text(&entra, "access_token")?));
    let response = context.post(&format!("{server}/oauth2/exchange"), &fields).await?;
    let token = text(&response, "refresh_token")?;
    Ok(Token::new(USER, token, lifetime_of(token).unwrap_or(LIFETIME_UNKNOWN)))
}

async fn read_token(file: String) -> std::io::Result<String> {
    tokio::task::spawn_blocking(|| daemon::small_file::read_to_string(file)).await?
}

/// Requests a token with the pod's federated token, with a client secret, or else from the machine.
async fn entra_token(context: &Context, settings: &Settings) -> Result<Value, CloudError> {
    let get = |name| settings.get(name).map(String::as_str);
    let assertion = match get("federated_token_file") {
        Some(file) => Some(read_token(file.to_owned()).await.map_err(|error| {
            misconfigured(format!(
                "AZURE_FEDERATED_TOKEN_FILE names no readable file: {}",
                error.kind()
            ))
        })?),
        None => None,
    };
    let proof = match (&assertion, get("client_secret")) {
        (Some(assertion), _) => vec![
            (
                "client_assertion_type",
                "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
            ),
            ("client_assertion", assertion.trim()),
        ],
        (None, Some(secret)) => vec![("client_secret", secret)],
        (None, None) => return instance_token(context, settings).await,
    };
    let (Some(client), Some(tenant)) = (get("client_id"), get("tenant_id")) else {
        let advice = "set azure.workload.identity/client-id in registry.serviceAccount.annotations";
        return Err(misconfigured(format!(
            "AZURE_CLIENT_ID or AZURE_TENANT_ID is missing; {advice}"
        )));
    };
    let authority = get("authority_host").unwrap_or(AUTHORITY).trim_end_matches('/');
    let scope = format!("{RESOURCE}/.default");
    let mut fields = vec![
        ("grant_type", "client_credentials"),
        ("client_id", client),
        ("scope", &scope),
    ];
    fields.extend(proof);
    context
        .post(&format!("{authority}/{tenant}/oauth2/v2.0/token"), &fields)
        .await
}

async fn instance_token(context: &Context, settings: &Settings) -> Result<Value, CloudError> {
    if !context.may_use_instance {
        return Err(no_identity(
            "set azure.workload.identity/client-id in registry.serviceAccount.annotations and \
             azure.workload.identity/use in registry.podLabels,",
        ));
    }
    let mut query = vec![("api-version", "2018-02-01"), ("resource", RESOURCE)];
    // A machine may have several identities.
    query.extend(settings.get("client_id").map(|client| ("client_id", client.as_str())));
    let endpoint = settings.get("msi_endpoint").map_or(INSTANCE_ENDPOINT, String::as_str);
    let head = Request::get(format!("{endpoint}?{}", encoded(&query))).header("metadata", "true");
    context.send(with_body(head, String::new())?).await
}

/// Returns the lifetime in the claims of a JSON Web Token. The time of issue may be backdated, so this machine's
/// clock can shorten the lifetime, unless that clock is so wrong that the token seems expired.
fn lifetime_of(token: &str) -> Option<Duration> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    let end = claims["exp"].as_f64()?;
    let whole = lifetime(Some(end - claims["iat"].as_f64()?)).ok()?;
    let left = lifetime(Some(end - Duration::from_millis(crate::clock::now_ms()).as_secs_f64()));
    Some(left.map_or(whole, |left| left.min(whole)))
}
