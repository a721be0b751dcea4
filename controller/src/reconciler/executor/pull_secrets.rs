//! Reads pull secrets, and the service accounts that name them, one by one and only when they are tried.
//!
//! Unreadable objects are skipped, as a kubelet does, so that the readable secrets still work. The reader remembers
//! that it skipped an object, because then a missing login proves nothing.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::api::{GetParams, Request};
use kube::{Client, Resource};
use oci::Repository;
use proto::v1::Credential;
use serde::de::DeserializeOwned;

use super::credentials::{Logins, logins};
use super::logged_problems::LoggedProblems;
use crate::state::SecretName;

/// Reads secrets, and remembers the worst problem.
pub(super) struct Reader {
    client: Client,
    logged_problems: LoggedProblems,
    skipped: Skipped,
}

/// The worst reason for which something was skipped.
#[derive(Debug)]
pub(super) enum Skipped {
    Nothing,
    /// The object may not be read, or its name is invalid. Retrying would not help.
    Unreadable,
    /// The API server failed, and may succeed next time.
    Failed(kube::Error),
}

impl Reader {
    /// Creates a reader that does not log problems that are in `logged_problems`.
    pub(super) fn new(client: Client, logged_problems: LoggedProblems) -> Self {
        Self {
            client,
            logged_problems,
            skipped: Skipped::Nothing,
        }
    }

    /// Returns the pull secrets that service accounts of a namespace name.
    ///
    /// # Errors
    /// If the API server cannot be reached.
    pub(super) async fn secrets_of_accounts(
        &mut self,
        namespace: &str,
        accounts: &[String],
    ) -> Result<Vec<SecretName>, kube::Error> {
        let mut secrets = Vec::new();
        for account in accounts {
            let service_account: Option<ServiceAccount> = self.read(namespace, account).await?;
            let references = service_account
                .and_then(|account| account.image_pull_secrets)
                .unwrap_or_default();
            let references = references.iter().filter(|secret| !secret.name.is_empty());
            secrets.extend(references.map(|secret| SecretName::new(namespace, &secret.name)));
        }
        Ok(secrets)
    }

    /// Returns the credentials for a repository from these secrets.
    ///
    /// # Errors
    /// If the API server is unreachable.
    pub(super) async fn credentials(
        &mut self,
        secrets: &[SecretName],
        repository: &Repository,
    ) -> Result<Vec<Credential>, kube::Error> {
        let mut credentials = Vec::new();
        for secret in secrets {
            let object: Option<Secret> = self.read(&secret.namespace, &secret.name).await?;
            let Some(Logins { fitting, problem }) = object.map(|object| logins(&object, repository)) else {
                continue;
            };
            if let Some(why) = problem
                && self.logged_problems.is_new(format!("{secret}: {why}"))
            {
                tracing::warn!(%secret, %why, "pull secret partly or wholly unreadable");
            }
            credentials.extend(fitting.into_iter().map(|login| Credential {
                username: login.username.0,
                password: login.password.0,
                origin: secret.to_string(),
            }));
        }
        Ok(credentials)
    }

    pub(super) fn skipped(self) -> Skipped {
        self.skipped
    }

    async fn read<K>(&mut self, namespace: &str, name: &str) -> Result<Option<K>, kube::Error>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + DeserializeOwned,
    {
        match self.get(namespace, name).await {
            Ok(found) => Ok(Some(found)),
            // If a name leads to a different path, the response has no reason, only the code.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => {
                self.skip(&K::kind(&()), &SecretName::new(namespace, name), error)?;
                Ok(None)
            }
        }
    }

    /// Does not use `kube::Api`, which logs the complete response if it cannot parse it.
    async fn get<K>(&self, namespace: &str, name: &str) -> Result<K, kube::Error>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + DeserializeOwned,
    {
        let path = Request::new(K::url_path(&(), Some(namespace)));
        let request = path.get(name, &GetParams::default());
        let text = self.client.request_text(request.map_err(kube::Error::BuildRequest)?);
        serde_json::from_str(&text.await?).map_err(kube::Error::SerdeError)
    }

    /// Skips an unreadable object. Returns the error if no other object could be read either.
    fn skip(&mut self, kind: &str, name: &SecretName, error: kube::Error) -> Result<(), kube::Error> {
        let why = match &error {
            kube::Error::Api(status) => status.message.clone(),
            kube::Error::BuildRequest(error) => error.to_string(),
            // The error's own text may contain parts of the secret.
            kube::Error::SerdeError(_) | kube::Error::FromUtf8(_) => "malformed response".to_owned(),
            _ => return Err(error),
        };
        if self.logged_problems.is_new(format!("{kind} {name}: {why}")) {
            tracing::warn!(kind, %name, why, "pull secret or service account not readable");
        }
        match (&self.skipped, may_succeed_later(&error)) {
            (_, true) => self.skipped = Skipped::Failed(error),
            (Skipped::Nothing, false) => self.skipped = Skipped::Unreadable,
            (_, false) => {}
        }
        Ok(())
    }
}

/// Whether the same request may succeed later.
fn may_succeed_later(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 401 | 408 | 429 | 500..))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use axum::extract::Path;
    use axum::http::StatusCode;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::{Value, json};

    use super::*;

    /// A fake API server. The name of each object says how the server responds.
    fn reader() -> Reader {
        let named = |name: &str, rest: Value| {
            let mut object = json!({"apiVersion": "v1", "metadata": {"name": name, "namespace": "n"}});
            object
                .as_object_mut()
                .unwrap()
                .extend(rest.as_object().unwrap().clone());
            (StatusCode::OK, Json(object))
        };
        let failed = |code: u16| {
            let status =
                json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": "no", "code": code});
            (StatusCode::from_u16(code).unwrap(), Json(status))
        };
        let secret = async move |Path(name): Path<String>| match name.parse() {
            Ok(code) => failed(code),
            Err(_) if name == "malformed" => {
                let config = k8s_openapi::ByteString(b"\"canary-malformed\"".to_vec());
                named(&name, json!({"kind": "Secret", "data": {".dockerconfigjson": config}}))
            }
            Err(_) if name == "undecodable" => named(&name, json!({"kind": "Secret", "data": "canary-undecodable"})),
            Err(_) => {
                let config = format!("{{\"reg.io\": {{\"username\": \"{name}\", \"password\": \"canary-good\"}}}}");
                let config = k8s_openapi::ByteString(config.into_bytes());
                named(&name, json!({"kind": "Secret", "data": {".dockercfg": config}}))
            }
        };
        let account = async move |Path(name): Path<String>| match name.parse() {
            Ok(code) => failed(code),
            Err(_) => {
                let secrets = json!([{"name": format!("of-{name}")}, {"name": ""}, {}]);
                named(&name, json!({"kind": "ServiceAccount", "imagePullSecrets": secrets}))
            }
        };
        let routes = Router::new()
            .route("/api/v1/namespaces/n/secrets/{name}", get(secret))
            .route("/api/v1/namespaces/n/serviceaccounts/{name}", get(account));
        Reader::new(Client::new(routes, "n"), LoggedProblems::default())
    }

    impl Reader {
        /// Returns another reader of the same executor.
        fn again(&self) -> Self {
            Self::new(self.client.clone(), self.logged_problems.clone())
        }
    }

    async fn users(reader: &mut Reader, secrets: &[&str]) -> Vec<String> {
        let secrets: Vec<SecretName> = secrets.iter().map(|name| SecretName::new("n", name)).collect();
        let repository = Repository::new("reg.io".parse().unwrap(), "app".parse().unwrap());
        let found = reader.credentials(&secrets, &repository).await.unwrap();
        found.into_iter().map(|credential| credential.username).collect()
    }

    #[tokio::test]
    async fn unreadable_secret_does_not_affect_others() {
        let table = [
            ("404", "Nothing"),
            ("403", "Unreadable"),
            ("400", "Unreadable"),
            ("", "Unreadable"),
            ("no/name", "Unreadable"),
            ("undecodable", "Unreadable"),
            ("malformed", "Nothing"),
            ("401", "Failed"),
            ("429", "Failed"),
            ("500", "Failed"),
        ];
        for (bad, expected) in table {
            let mut reader = reader();
            assert_eq!(users(&mut reader, &[bad, "good", bad]).await, ["good"], "{bad:?}");
            let skipped = format!("{:?}", reader.skipped());
            assert!(skipped.starts_with(expected), "{bad:?}: {skipped}");
        }
    }

    #[tokio::test]
    async fn unreadable_objects_are_logged_without_their_content() {
        let log = testkit::Log::start();
        let secrets = ["good", "malformed", "undecodable", "403", "no/name"];
        assert_eq!(users(&mut reader(), &secrets).await, ["good"]);
        let text = log.text();
        for name in &secrets[1..] {
            let line = text.lines().find(|line| line.contains(&format!("n/{name}")));
            assert!(line.is_some_and(|line| line.contains("WARN")), "{name}: {text}");
        }
        assert!(!text.contains("n/good"), "{text}");
        log.assert_hides("canary");
    }

    #[tokio::test]
    async fn problem_of_a_secret_is_logged_once() {
        let log = testkit::Log::start();
        let first = reader();
        for mut reader in [first.again(), first.again(), first] {
            assert_eq!(users(&mut reader, &["malformed", "403", "good"]).await, ["good"]);
            assert_matches!(reader.skipped(), Skipped::Unreadable);
        }
        let text = log.text();
        for name in ["n/malformed", "n/403"] {
            let lines = text.lines().filter(|line| line.contains("WARN") && line.contains(name));
            assert_eq!(lines.count(), 1, "{text}");
        }
    }

    #[tokio::test]
    async fn worst_problem_is_reported() {
        let mut reader = reader();
        assert_eq!(
            users(&mut reader, &["403", "500", "403", "404"]).await,
            Vec::<String>::new()
        );
        assert_matches!(reader.skipped(), Skipped::Failed(_));
    }

    #[tokio::test]
    async fn unreadable_service_account_does_not_affect_others() {
        for bad in ["403", "404", "500", "", "no/name"] {
            let mut reader = reader();
            let accounts = [bad, "default", "builder"].map(str::to_owned);
            let found = reader.secrets_of_accounts("n", &accounts).await.unwrap();
            let names: Vec<&str> = found.iter().map(|secret| secret.name.as_str()).collect();
            assert_eq!(names, ["of-default", "of-builder"], "{bad:?}");
        }
    }

    #[tokio::test]
    async fn api_outage_is_not_reported_as_an_unreadable_secret() {
        let port = {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap().port()
        };
        let away = kube::Config::new(format!("http://127.0.0.1:{port}").parse().unwrap());
        let mut reader = Reader::new(Client::try_from(away).unwrap(), LoggedProblems::default());
        let secrets = [SecretName::new("n", "good")];
        let repository = Repository::new("reg.io".parse().unwrap(), "app".parse().unwrap());
        assert!(reader.credentials(&secrets, &repository).await.is_err());
        assert_matches!(reader.skipped(), Skipped::Nothing);
    }
}
