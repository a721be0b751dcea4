//! The usual environment variables of the providers, and files of the same names.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use proto::object_store::Provider;

pub(crate) const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
pub(crate) const GOOGLE_KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// Each variable, and the `object_store` setting that it maps to. If two map to the same setting, the later one wins.
const VARIABLES: &[(Provider, &str, &str)] = &[
    (Provider::S3, "AWS_ACCESS_KEY_ID", "access_key_id"),
    (Provider::S3, "AWS_SECRET_ACCESS_KEY", "secret_access_key"),
    (Provider::S3, "AWS_SESSION_TOKEN", "token"),
    (Provider::S3, "AWS_DEFAULT_REGION", "region"),
    (Provider::S3, "AWS_REGION", "region"),
    (Provider::S3, "AWS_ENDPOINT_URL", "endpoint"),
    (Provider::S3, "AWS_ENDPOINT_URL_S3", "endpoint"),
    (Provider::S3, "AWS_ENDPOINT_URL_STS", "endpoint_url_sts"),
    (Provider::S3, "AWS_EC2_METADATA_SERVICE_ENDPOINT", "metadata_endpoint"),
    (Provider::S3, "AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file"),
    (Provider::S3, "AWS_ROLE_ARN", "role_arn"),
    (Provider::S3, "AWS_ROLE_SESSION_NAME", "role_session_name"),
    (
        Provider::S3,
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "container_credentials_full_uri",
    ),
    (
        Provider::S3,
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "container_authorization_token_file",
    ),
    (Provider::Gcs, GOOGLE_KEY_FILE, "application_credentials"),
    (Provider::Gcs, GOOGLE_KEY, "service_account_key"),
    (Provider::Azure, "AZURE_STORAGE_ACCOUNT", "account_name"),
    (Provider::Azure, "AZURE_STORAGE_ACCOUNT_NAME", "account_name"),
    (Provider::Azure, "AZURE_STORAGE_KEY", "account_key"),
    (Provider::Azure, "AZURE_STORAGE_ACCOUNT_KEY", "account_key"),
    (Provider::Azure, "AZURE_STORAGE_SAS_TOKEN", "sas_token"),
    (Provider::Azure, "AZURE_CLIENT_ID", "client_id"),
    (Provider::Azure, "AZURE_TENANT_ID", "tenant_id"),
    (Provider::Azure, "AZURE_CLIENT_SECRET", "client_secret"),
    (Provider::Azure, "AZURE_FEDERATED_TOKEN_FILE", "federated_token_file"),
    (Provider::Azure, "AZURE_AUTHORITY_HOST", "authority_host"),
    (Provider::Azure, "IDENTITY_ENDPOINT", "msi_endpoint"),
];

/// The prefixes of the Amazon regions whose hosts are not under `amazonaws.com`, and their domains.
const AMAZON_DOMAINS: [(&str, &str); 2] = [("cn-", "amazonaws.com.cn"), ("eusc-", "amazonaws.eu")];

/// The variables that are set. It has no `Debug`, since they are secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Variables {
    by_name: BTreeMap<&'static str, String>,
    /// The content of Google's key file. `object_store` reads it only once, unlike token files, so a new key needs a
    /// new client.
    pub(crate) google_key_file: Option<Result<String, io::ErrorKind>>,
    /// Why a file of the directory cannot be read. Without that file, the node might use another identity.
    pub(crate) unreadable: Option<String>,
}

/// Settings of `object_store`, by name.
pub(crate) type Settings = BTreeMap<&'static str, String>;

impl Variables {
    /// Reads each variable from its file in `directory`, or from the environment if there is no such file. Blocks.
    pub(crate) fn read(directory: Option<&Path>) -> Self {
        let mut unreadable = None;
        let variables = Self::from_source(|name| {
            match directory.map(|directory| daemon::small_file::read_to_string(directory.join(name))) {
                Some(Ok(text)) => Some(text),
                Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                    unreadable = Some(format!("the file {name} in credentials_dir cannot be read: {error}"));
                    None
                }
                _ => std::env::var(name).ok(),
            }
        });
        Self {
            unreadable,
            ..variables
        }
    }

    pub(crate) fn from_source(mut get: impl FnMut(&str) -> Option<String>) -> Self {
        let values = VARIABLES
            .iter()
            .filter_map(|(_, name, _)| Some((*name, trimmed(&get(name)?))));
        let by_name: BTreeMap<_, _> = values.filter(|(_, value)| !value.is_empty()).collect();
        let key = by_name.get(GOOGLE_KEY_FILE).map(daemon::small_file::read_to_string);
        Self {
            google_key_file: key.map(|key| key.map(|key| trimmed(&key)).map_err(|error| error.kind())),
            by_name,
            unreadable: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn of(values: &[(&str, &str)]) -> Self {
        let value = |name: &str| values.iter().find(|(known, _)| *known == name);
        Self::from_source(|name| value(name).map(|(_, value)| (*value).to_owned()))
    }

    /// Returns the settings for a provider.
    pub(crate) fn settings(&self, provider: Provider) -> Settings {
        let own = VARIABLES.iter().filter(|(of, _, _)| *of == provider);
        own.filter_map(|(_, name, setting)| Some((*setting, self.by_name.get(name)?.clone())))
            .collect()
    }

    /// Returns the variable from which a setting has this value.
    pub(crate) fn name_of(&self, setting: &str, value: &str) -> Option<&'static str> {
        let mut names = VARIABLES
            .iter()
            .filter(|(_, _, of)| *of == setting)
            .map(|(_, name, _)| *name);
        names.rfind(|name| self.by_name.get(name).is_some_and(|own| own == value))
    }
}

/// Returns the domain of Amazon's services in `region`, if it is not `amazonaws.com`.
pub(crate) fn amazon_domain(region: &str) -> Option<&'static str> {
    let known = AMAZON_DOMAINS.iter().find(|(start, _)| region.starts_with(start));
    known.map(|(_, domain)| *domain)
}

/// Editors add a line end, some also a byte order mark.
fn trimmed(text: &str) -> String {
    text.trim_start_matches('\u{feff}').trim().to_owned()
}

/// Returns what to set if `settings` have no credentials. `object_store` would then ask the metadata service of the machine.
pub(crate) fn missing(provider: Provider, settings: &Settings) -> Option<&'static str> {
    let (complete, advice): (&[&[&str]], _) = match provider {
        Provider::S3 => (
            &[
                &["access_key_id", "secret_access_key"],
                &["web_identity_token_file", "role_arn"],
                &["container_credentials_full_uri", "container_authorization_token_file"],
            ],
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (with Helm: the keys accessKey and secretKey of s3ExistingSecret)",
        ),
        Provider::Gcs => (
            &[&["application_credentials"], &["service_account_key"]],
            "GOOGLE_APPLICATION_CREDENTIALS (with Helm: the key credentials.json of gcsExistingSecret)",
        ),
        Provider::Azure => (
            &[
                &["account_key"],
                &["sas_token"],
                &["client_id", "tenant_id", "client_secret"],
                &["client_id", "tenant_id", "federated_token_file"],
            ],
            "AZURE_STORAGE_ACCOUNT_KEY (with Helm: the key accountkey of azureExistingSecret), or all of AZURE_CLIENT_ID, \
             AZURE_TENANT_ID and AZURE_CLIENT_SECRET",
        ),
    };
    let are_set = |names: &&[&str]| names.iter().all(|name| settings.contains_key(name));
    (!complete.iter().any(are_set)).then_some(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("AZURE_STORAGE_ACCOUNT_KEY"), "\u{feff}key\r\n").unwrap();
        let settings = Variables::read(Some(directory.path())).settings(Provider::Azure);
        assert_eq!(settings["account_key"], "key");
    }

    #[test]
    fn oversized_file_does_not_count_as_absent() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Variables::read(Some(directory.path())).unreadable, None);
        let file = std::fs::File::create(directory.path().join("AWS_ACCESS_KEY_ID")).unwrap();
        file.set_len(8 << 30).unwrap();
        let reason = Variables::read(Some(directory.path())).unreadable.unwrap();
        assert!(
            reason.contains("AWS_ACCESS_KEY_ID") && reason.contains("4 MiB"),
            "{reason}"
        );
    }

    #[test]
    fn half_of_a_credential_is_none() {
        let with = |names: &[&str]| {
            let variables = Variables::from_source(|name| names.contains(&name).then(|| "value".to_owned()));
            missing(Provider::S3, &variables.settings(Provider::S3))
        };
        assert!(with(&["AWS_ROLE_ARN", "AWS_REGION"]).is_some());
        assert_eq!(with(&["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"]), None);
    }

    #[test]
    fn replaced_key_file_is_a_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [old, same, new] = ["old", "old", "new"].map(|key| {
            std::fs::write(&file, key).unwrap();
            Variables::of(&[(GOOGLE_KEY_FILE, file.path().to_str().unwrap())])
        });
        assert!(old == same && old != new);
    }
}
