//! Keeps the certificate Secrets and the webhook's CA bundle up to date.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kube::Client;
use proto::access::Role;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::time::Instant;

use super::ca::CaSet;
use super::certificate::{CertificateError, CertificateInfo, CertifiedKey, create_certificate};
use super::component::{Component, components};
use super::plan::{Due, due};
use super::secrets::ManagedSecret;
use super::webhook::write_bundle;
use crate::config::Install;
use crate::metrics;

/// Interval between passes, and so also the time after which a deleted Secret is recreated.
pub(super) const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failed pass, such as one before the proxies' namespace exists.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// All Secrets must have been up to date for this long before the CA changes. That is longer than any component needs
/// to notice a changed Secret, even if the controller was down in between.
const SETTLED: Duration = Duration::from_secs(60 * 60);
const KEY_BYTES: usize = 32;

/// Why certificates could not be updated.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// The API server refused the request or did not respond.
    #[error("cannot read or write secret {name}")]
    Api {
        /// Name of the object.
        name: String,
        /// The API server's error.
        source: Box<kube::Error>,
    },
    /// A certificate could not be created.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The operating system gave no random bytes.
    #[error("no random bytes for the key in secret {0}")]
    Random(String),
}

/// The certificate with which the controller connects to the cache nodes, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// Certificates of the trusted CAs.
    pub ca: String,
    /// The client certificate.
    pub cert: String,
    /// Key of the client certificate.
    pub key: String,
}

struct Pass {
    identity: Identity,
    complete: bool,
}

/// Keeps certificates up to date while this controller is the leader.
pub struct Keeper {
    client: Client,
    install: Install,
    settled_since: Option<Instant>,
    own: Option<(CaSet, CertifiedKey)>,
}

impl Keeper {
    pub fn new(client: Client, install: Install) -> Self {
        Self {
            client,
            install,
            settled_since: None,
            own: None,
        }
    }

    /// Updates certificates forever, and sends the controller's own certificate to `identities` whenever it changes.
    pub async fn run(mut self, identities: tokio::sync::watch::Sender<Option<Identity>>) {
        loop {
            let wait = match self.pass(Timestamp::now()).await {
                Ok(pass) => {
                    identities.send_if_modified(|stored| {
                        let changed = stored.as_ref() != Some(&pass.identity);
                        *stored = Some(pass.identity);
                        changed
                    });
                    if pass.complete { PASS_INTERVAL } else { RETRY_INTERVAL }
                }
                Err(error) => {
                    warn(&error);
                    RETRY_INTERVAL
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Keeps only the key that encrypts credentials, forever, for installs whose certificates are provided by others.
    pub async fn run_for_sealing_key(self) {
        loop {
            let wait = match self.write_sealing_key().await {
                Ok(_) => PASS_INTERVAL,
                Err(error) => {
                    warn(&error);
                    RETRY_INTERVAL
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Updates everything once. If one component fails, for example because its namespace does not exist yet, the
    /// others are still updated.
    ///
    /// # Errors
    /// [`KeeperError`] if there is no CA. Secrets written until then stay, and the next pass continues from them.
    async fn pass(&mut self, now: Timestamp) -> Result<Pass, KeeperError> {
        let ca_set = self.ca_set(now).await?;
        let mut results = vec![self.write_sealing_key().await];
        for component in components(&self.install) {
            results.push(self.write_certificate(&component, &ca_set, now).await);
        }
        results.push(self.write_bundle(&ca_set).await);
        results.iter().filter_map(|result| result.as_ref().err()).for_each(warn);
        if results.iter().all(|result| matches!(result, Ok(false))) {
            self.settled_since.get_or_insert_with(Instant::now);
        } else {
            self.settled_since = None;
        }
        Ok(Pass {
            identity: self.identity(&ca_set, now)?,
            complete: results.iter().all(Result::is_ok),
        })
    }

    async fn write_bundle(&self, ca_set: &CaSet) -> Result<bool, KeeperError> {
        let result = write_bundle(&self.client, &self.install, &ca_set.bundle()).await;
        result.map_err(|source| api_error(&self.install.name("mutating-webhook"), source))
    }

    async fn ca_set(&self, now: Timestamp) -> Result<CaSet, KeeperError> {
        let name = self.install.name("ca");
        let secret = self.read_secret(&self.install.namespace, &name).await?;
        let Some(current) = secret.ca_set() else {
            let created = CaSet::make(now)?;
            secret
                .write_ca_set(&created)
                .await
                .map_err(|source| api_error(&name, source))?;
            tracing::info!(secret = name, "certificate authority created");
            return Ok(created);
        };
        let is_settled = self.settled_since.is_some_and(|since| since.elapsed() >= SETTLED);
        let is_expired = CertificateInfo::read(&current.active.cert).is_none_or(|active| now >= active.end);
        let rotated = if is_settled || is_expired {
            current.step(now)?
        } else {
            None
        };
        match rotated {
            None => Ok(current),
            Some(rotated) => {
                secret
                    .write_ca_set(&rotated)
                    .await
                    .map_err(|source| api_error(&name, source))?;
                tracing::info!(secret = name, "certificate authority rotation advanced");
                Ok(rotated)
            }
        }
    }

    async fn write_certificate(
        &self,
        component: &Component,
        ca_set: &CaSet,
        now: Timestamp,
    ) -> Result<bool, KeeperError> {
        let secret = self.read_secret(&component.namespace, &component.secret).await?;
        let stored = secret.stored();
        metrics::certificate_end(
            &component.secret,
            stored
                .as_ref()
                .and_then(|stored| CertificateInfo::read(&stored.cert))
                .map(|info| info.end),
        );
        let pair = match (due(component, stored.as_ref(), ca_set, now), secret.leaf()) {
            (Due::Nothing, _) => return Ok(false),
            (Due::Bundle, Some(pair)) => pair,
            (Due::Bundle, None) | (Due::Certificate, _) => {
                create_certificate(&component.secret, &component.names, &ca_set.active, now)?
            }
        };
        let result = secret.write_leaf(ca_set.bundle(), pair).await;
        result.map_err(|source| api_error(&component.secret, source))?;
        tracing::info!(
            secret = component.secret,
            namespace = component.namespace,
            "certificate written"
        );
        Ok(true)
    }

    /// Creates the key that encrypts credentials, if there is none. An existing key is never changed.
    async fn write_sealing_key(&self) -> Result<bool, KeeperError> {
        let name = self.install.name("kek");
        let secret = self.read_secret(&self.install.namespace, &name).await?;
        if !secret.is_absent() {
            return Ok(false);
        }
        let mut key = [0; KEY_BYTES];
        let result = SystemRandom::new().fill(&mut key);
        result.map_err(|_unspecified| KeeperError::Random(name.clone()))?;
        // The id is the time of creation, so that this key is never tried on credentials that an earlier install
        // encrypted.
        let id = format!("k{}", Timestamp::now().as_second());
        let data = vec![("active", id.clone()), (id.as_str(), STANDARD.encode(key))];
        secret
            .write_opaque(data)
            .await
            .map_err(|source| api_error(&name, source))?;
        Ok(true)
    }

    fn identity(&mut self, ca_set: &CaSet, now: Timestamp) -> Result<Identity, KeeperError> {
        let usable = |pair: &CertifiedKey| CertificateInfo::read(&pair.cert).is_some_and(|info| now < info.renew_at());
        let stored = self
            .own
            .take()
            .filter(|(from, pair)| from.active == ca_set.active && usable(pair));
        let pair = match stored {
            Some((_, pair)) => pair,
            None => {
                let names = [Role::Controller.dns_name().to_owned()];
                create_certificate(&self.install.name("controllers"), &names, &ca_set.active, now)?
            }
        };
        self.own = Some((ca_set.clone(), pair.clone()));
        Ok(Identity {
            ca: ca_set.bundle(),
            cert: pair.cert,
            key: pair.key,
        })
    }

    async fn read_secret(&self, namespace: &str, name: &str) -> Result<ManagedSecret, KeeperError> {
        let secret = ManagedSecret::read(&self.client, namespace, name).await;
        secret.map_err(|source| api_error(name, source))
    }
}

pub(super) fn api_error(name: &str, source: kube::Error) -> KeeperError {
    KeeperError::Api {
        name: name.to_owned(),
        source: Box::new(source),
    }
}

fn warn(error: &KeeperError) {
    let error = daemon::runtime::one_line(error);
    tracing::warn!(error, "certificate update failed, retrying");
}
