//! Entra ID, Azure's instance metadata service, and the exchange at a registry.

use proto::cloud::Cloud;
use serde_json::json;

use super::server::{Answer, Request, json};
use super::{State, pod_tokens, registry_host};

/// The tenant of the identity.
pub const TENANT_ID: &str = "11111111-1111-1111-1111-111111111111";
/// The identity that trusts the service account.
pub const CLIENT_ID: &str = "22222222-2222-2222-2222-222222222222";
/// The identity's password as a service principal.
pub const CLIENT_SECRET: &str = "Zq7canaryXv9Kw+client&secret";
/// The audience of a pod's token for Workload ID.
pub const ENTRA_AUDIENCE: &str = "api://AzureADTokenExchange";
pub(super) const INSTANCE_PATH: &str = "/metadata/identity/oauth2/token";
/// The purpose of a registry's refresh token.
pub(super) const REFRESH_TOKEN: &str = "ACR refresh token";

/// The audience that registries accept. An access token's purpose is its audience.
const REGISTRIES: &str = "https://containerregistry.azure.net";

pub(super) fn answer(state: &mut State, request: &Request) -> Option<Answer> {
    match (request.head.method.as_str(), request.path()) {
        ("POST", path) if path == format!("/{TENANT_ID}/oauth2/v2.0/token") => Some(client_token(state, request)),
        ("GET", INSTANCE_PATH) => Some(instance_token(state, request)),
        _ => None,
    }
}

fn client_token(state: &mut State, request: &Request) -> Answer {
    let has_assertion = request.field("client_assertion_type")
        == "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        && state.trusts(&request.field("client_assertion"), ENTRA_AUDIENCE);
    let is_allowed = request.field("grant_type") == "client_credentials"
        && request.field("client_id") == CLIENT_ID
        && (has_assertion || request.field("client_secret") == CLIENT_SECRET);
    if !is_allowed {
        return refusal("AADSTS700213: No matching federated identity record found.\r\nTrace ID: 1");
    }
    match request.field("scope").strip_suffix("/.default") {
        Some(audience) => access_token(state, audience),
        None => refusal("AADSTS1002012: The scope must end in /.default."),
    }
}

fn instance_token(state: &mut State, request: &Request) -> Answer {
    let is_known = ["", CLIENT_ID].contains(&request.field("client_id").as_str());
    if request.header("metadata") == "true" && request.field("api-version").as_str() >= "2018-02-01" && is_known {
        access_token(state, &request.field("resource"))
    } else {
        refusal("Required metadata header or identity not found")
    }
}

fn access_token(state: &mut State, audience: &str) -> Answer {
    let (token, seconds) = (state.ledger.issue(audience), state.ledger.lifetime.as_secs());
    json(
        200,
        &json!({"access_token": token, "expires_in": seconds, "token_type": "Bearer"}),
    )
}

fn refusal(description: &str) -> Answer {
    json(
        400,
        &json!({"error": "invalid_request", "error_description": description}),
    )
}

/// Exchanges an access token for the registry's refresh token.
pub(super) fn exchange(state: &mut State, request: &Request) -> Answer {
    let is_allowed = request.field("grant_type") == "access_token"
        && request.field("service") == registry_host(Cloud::Azure)
        && ["", TENANT_ID].contains(&request.field("tenant").as_str())
        && state.ledger.purpose(&request.field("access_token")) == Some(REGISTRIES);
    if !is_allowed {
        return json(
            401,
            &json!({"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}),
        );
    }
    let now = jiff::Timestamp::now().as_second().unsigned_abs();
    let claims = pod_tokens::unsigned(&json!({"iat": now, "exp": now + state.ledger.lifetime.as_secs()}));
    let token = state.ledger.issue_after(&format!("{claims}."), REFRESH_TOKEN);
    json(200, &json!({"refresh_token": token}))
}
