//! What the shared port serves, and to whom: its registries, accounts and certificate (ADR 49).

mod certificate;

use std::collections::BTreeSet;
use std::sync::Arc;

use daemon::reload::{Current, Reloader};
use daemon::task::TaskSet;
use daemon::tls::serving::CertificateFiles;
use distribution::RegistryError;
use http::HeaderValue;
use oci::mirror_path::from_crio_path;
use oci::{Repository, RepositoryName, SourceHost};
use proto::share::ShareSettings;
use rustls::ServerConfig;

use super::accounts::{AccountFiles, Accounts};
use crate::error::PullError;
use certificate::Certificate;

pub(crate) struct Share {
    pub settings: ShareSettings,
    hosts: BTreeSet<SourceHost>,
    accounts: Option<Current<Accounts>>,
    certificate: Option<Certificate>,
}

impl Share {
    /// Reloads the files until `tasks` stop. Pods need none of them, so a missing file does not stop the node.
    pub(crate) fn start(settings: ShareSettings, tasks: &TaskSet) -> Arc<Self> {
        let accounts = settings.accounts_dir.clone().map(AccountFiles);
        let certificate = settings.cert.clone().zip(settings.key.clone());
        Arc::new(Self {
            hosts: settings.hosts().collect(),
            accounts: accounts.map(|files| Reloader::new(files).start(None, tasks)),
            certificate: certificate.map(|(cert, key)| Certificate::start(CertificateFiles { cert, key }, tasks)),
            settings,
        })
    }

    pub(crate) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.certificate.as_ref().map(Certificate::server_config)
    }

    /// Returns the account of a request; `None` for an anonymous client, if the port admits those.
    pub(crate) fn authenticate(&self, authorization: Option<&HeaderValue>) -> Result<Option<String>, RegistryError> {
        let account = authorization.and_then(|header| self.accounts()?.of(header));
        // Docker may send its login for Docker Hub to a mirror.
        if account.is_some() || self.settings.anonymous {
            return Ok(account);
        }
        let why = match authorization {
            Some(_) => "the account is unknown to this cache, or its token is wrong",
            None => "log in to this cache with an account and its token",
        };
        Err(RegistryError::Unauthorized { why: why.to_owned() })
    }

    /// Returns the repository that a request names, if its registry is shared. The result depends on no state.
    pub(crate) fn repository(&self, name: &RepositoryName, ns: Option<&SourceHost>) -> Result<Repository, PullError> {
        let repository = match (ns, from_crio_path(name)) {
            (None, Some(repository)) => repository,
            _ => Repository::from_path(name, ns, |host| self.hosts.contains(host)).map_err(PullError::Name)?,
        };
        if self.hosts.contains(&repository.host) {
            return Ok(repository);
        }
        Err(PullError::Denied(format!(
            "this cache does not share {}: its administrator can add that to share.registries",
            repository.host
        )))
    }

    /// Returns the problems with the files, for the status.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = self
            .accounts()
            .map(|accounts| accounts.problems.clone())
            .unwrap_or_default();
        problems.extend(self.certificate.iter().flat_map(Certificate::problems));
        problems
            .iter()
            .map(|problem| format!("shared port: {problem}"))
            .collect()
    }

    fn accounts(&self) -> Option<Arc<Accounts>> {
        self.accounts.as_ref()?.borrow().clone()
    }
}
