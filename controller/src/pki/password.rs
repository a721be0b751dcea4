//! Adds a random password to the Secret of the web page's login, if it has none.
//!
//! The chart creates the Secret. It generates no password, because every rendering would have another one.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use ring::rand::{SecureRandom, SystemRandom};

use super::keeper::{KeeperError, PASS_INTERVAL, RETRY_INTERVAL, api_error};
use crate::kubernetes::FIELD_MANAGER;

const KEY: &str = "password";
/// Gives 32 characters, as in kube-image-keeper v1.
const RANDOM_BYTES: usize = 24;

/// Keeps a password in the Secret `name`, forever. An existing password is never changed.
pub(crate) async fn keep(secrets: Api<Secret>, name: String) {
    loop {
        let wait = match complete(&secrets, &name).await {
            Ok(()) => PASS_INTERVAL,
            Err(error) => {
                let error = daemon::runtime::one_line(&error);
                tracing::warn!(error, "password of the web page not written, retrying");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(wait).await;
    }
}

async fn complete(secrets: &Api<Secret>, name: &str) -> Result<(), KeeperError> {
    let failed = |source| api_error(name, source);
    let options = PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };
    let mut secret = secrets.get(name).await.map_err(failed)?;
    let data = secret.data.get_or_insert_default();
    if data.get(KEY).is_none_or(|password| password.0.is_empty()) {
        let password = random_password().ok_or_else(|| KeeperError::Random(name.to_owned()))?;
        data.insert(KEY.to_owned(), ByteString(password.into_bytes()));
        secret = secrets.replace(name, &options, &secret).await.map_err(failed)?;
        tracing::info!(secret = name, "password of the web page written");
    }
    if disown(&mut secret) {
        secrets.replace(name, &options, &secret).await.map_err(failed)?;
    }
    Ok(())
}

fn random_password() -> Option<String> {
    let mut bytes = [0; RANDOM_BYTES];
    SystemRandom::new().fill(&mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode(bytes))
}

/// Gives up the ownership of the password, and returns whether that changed the Secret. Otherwise a server-side apply,
/// as that of Helm 4, would fail with a conflict once the values have a password.
fn disown(secret: &mut Secret) -> bool {
    let managers = secret.managed_fields_mut();
    let n_before = managers.len();
    managers.retain(|entry| entry.manager.as_deref() != Some(FIELD_MANAGER));
    // The API server ignores an empty list.
    (1..n_before).contains(&managers.len())
}
