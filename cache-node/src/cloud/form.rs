//! Validates the settings that become part of a URL or a header. `object_store` panics on malformed values.

use proto::object_store::Provider;
use url::Url;

use super::variables::{Settings, Variables};
use super::{CloudError, CloudErrorKind};

/// The settings of the object store itself.
const OF_STORE: &[(&str, Form)] = &[
    ("endpoint", Form::Endpoint),
    ("base_url", Form::Endpoint),
    ("region", Form::Name),
    ("account_name", Form::Name),
    ("access_key_id", Form::Word),
    ("token", Form::Word),
    ("sas_token", Form::Signature),
];
/// The settings of the services that issue credentials.
const OF_IDENTITY: &[(&str, Form)] = &[
    ("endpoint_url_sts", Form::Url),
    ("metadata_endpoint", Form::Url),
    ("container_credentials_full_uri", Form::Url),
    ("container_authorization_token_file", Form::TokenFile),
    ("web_identity_token_file", Form::SmallFile),
    ("federated_token_file", Form::SmallFile),
    ("authority_host", Form::Url),
    ("msi_endpoint", Form::Url),
    ("tenant_id", Form::Tenant),
];
/// The variables that `object_store` reads directly when it asks for the credentials of the machine.
const OF_MACHINE: &[(Provider, &str, Form)] = &[
    (Provider::Gcs, "GCE_METADATA_HOST", Form::Host),
    (Provider::Gcs, "GCE_METADATA_ROOT", Form::Host),
    (Provider::Gcs, "GCE_METADATA_IP", Form::Host),
    (Provider::Azure, "IDENTITY_HEADER", Form::Word),
];

#[derive(Clone, Copy)]
enum Form {
    Endpoint,
    Url,
    Host,
    Name,
    Tenant,
    Word,
    Signature,
    TokenFile,
    SmallFile,
}

/// Fails with the name of the first malformed setting, without its value. May read a file.
pub(crate) fn check(settings: &Settings, variables: &Variables) -> Result<(), CloudError> {
    let has_key = settings.contains_key("access_key_id") || settings.contains_key("account_key");
    let used = OF_STORE.iter().chain(OF_IDENTITY.iter().filter(|_| !has_key));
    for (setting, form) in used {
        if let Some(value) = settings.get(setting).filter(|value| !form.fits(value)) {
            let option = match form {
                Form::Endpoint => "the endpoint",
                _ => "the region and the account",
            };
            return Err(form.error(variables.name_of(setting, value).unwrap_or(option)));
        }
    }
    Ok(())
}

/// Does the same for the variables of the metadata service.
pub(crate) fn check_machine(provider: Provider, get: impl Fn(&str) -> Option<String>) -> Result<(), CloudError> {
    let mut own = OF_MACHINE.iter().filter(|(of, _, _)| *of == provider);
    let wrong = own.find(|(_, name, form)| get(name).is_some_and(|value| !form.fits(&value)));
    wrong.map_or(Ok(()), |(_, name, form)| Err(form.error(name)))
}

impl Form {
    fn fits(self, text: &str) -> bool {
        let has_only = |signs: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c));
        match self {
            Self::Endpoint | Self::Url => {
                let url = Url::parse(text).ok().filter(|_| text.parse::<http::Uri>().is_ok());
                url.is_some_and(|url| matches!(url.scheme(), "http" | "https"))
                    && text.contains("://")
                    && !text.contains('@')
            }
            Self::Host => !text.contains('/') && Self::Url.fits(&format!("http://{text}")),
            Self::Name => has_only("-_"),
            Self::Tenant => has_only("-_."),
            Self::Word => text.chars().all(|c| c.is_ascii_graphic()),
            Self::Signature => {
                let has_more = ["://", "SharedAccessSignature=", "AccountKey="].map(|part| text.contains(part));
                Self::Word.fits(text) && !has_more.contains(&true)
            }
            // The request for credentials reports a file that cannot be read.
            Self::TokenFile | Self::SmallFile => match daemon::small_file::read_to_string(text) {
                Ok(token) => matches!(self, Self::SmallFile) || !token.contains(char::is_control),
                Err(error) => error.kind() != std::io::ErrorKind::FileTooLarge,
            },
        }
    }

    fn error(self, subject: &str) -> CloudError {
        let expected = match self {
            Self::Endpoint => "be http://HOST:PORT or https://HOST; with style=virtual, HOST cannot be an IP address",
            Self::Url => "be a URL that begins with https:// or http://, without spaces or a user",
            Self::Host => "be HOST or HOST:PORT",
            Self::Name => "have only letters, digits and dashes",
            Self::Tenant => "be the id or the domain of the tenant, not its name",
            Self::Word => "be one word, without line breaks",
            Self::Signature => "be only the token (sv=...&sig=...) in one word, not a URL or a connection string",
            Self::TokenFile => "name a file with only the token, without a line end",
            Self::SmallFile => "name a file with only the token, of at most 4 MiB",
        };
        CloudError::new(CloudErrorKind::Misconfigured, format!("{subject} must {expected}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(provider: Provider, values: &[(&str, &str)]) -> Result<(), String> {
        let variables = Variables::of(values);
        check(&variables.settings(provider), &variables).map_err(|error| error.to_string())
    }

    #[test]
    fn mistyped_variable_is_named_but_not_quoted() {
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&token, "hunter2\n").unwrap();
        let (s3, azure, token) = (Provider::S3, Provider::Azure, token.path().to_str().unwrap());
        for (provider, name, value) in [
            (s3, "AWS_ENDPOINT_URL", "store.test"),
            (s3, "AWS_ENDPOINT_URL", "http://store.test:port"),
            (s3, "AWS_ENDPOINT_URL", "http://hunter2@store.test"),
            (s3, "AWS_ENDPOINT_URL_S3", "http://10.0.0.256"),
            (s3, "AWS_REGION", "hunter2\nhunter2"),
            (s3, "AWS_ACCESS_KEY_ID", "hunter2\nhunter2"),
            (s3, "AWS_SESSION_TOKEN", "hunter2\nhunter2"),
            (s3, "AWS_ENDPOINT_URL_STS", "sts.test"),
            (s3, "AWS_ENDPOINT_URL_STS", "https:sts.test"),
            (s3, "AWS_EC2_METADATA_SERVICE_ENDPOINT", "metadata.test:80"),
            (s3, "AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent.test/a b"),
            (s3, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            (azure, "AZURE_AUTHORITY_HOST", "login.test"),
            (azure, "IDENTITY_ENDPOINT", "/token"),
            (azure, "AZURE_TENANT_ID", "Default Directory"),
            (
                azure,
                "AZURE_STORAGE_SAS_TOKEN",
                "https://store.test/images?sp=r&sig=hunter2",
            ),
            (
                azure,
                "AZURE_STORAGE_SAS_TOKEN",
                "SharedAccessSignature=sv=1&sig=hunter2",
            ),
        ] {
            let error = checked(provider, &[(name, value)]).unwrap_err();
            assert!(
                error.contains(&format!("{name} must")) && !error.contains("hunter2"),
                "{error}"
            );
        }
        let error = check_machine(Provider::Gcs, |_| Some("http://metadata.test".to_owned())).unwrap_err();
        assert!(error.to_string().contains("GCE_METADATA_HOST must"), "{error}");
    }

    #[test]
    fn usual_and_unused_values_pass() {
        let azure = [
            ("AZURE_AUTHORITY_HOST", "https://login.test/"),
            ("AZURE_TENANT_ID", "corp.test"),
            (
                "AZURE_STORAGE_SAS_TOKEN",
                "?sv=2022-11-02&se=2030-01-01T00:00:00Z&sig=a%2Fb%3D",
            ),
        ];
        checked(Provider::Azure, &azure).unwrap();
        checked(
            Provider::S3,
            &[("AWS_ACCESS_KEY_ID", "key"), ("AWS_ENDPOINT_URL_STS", "sts.test")],
        )
        .unwrap();
        check_machine(Provider::Gcs, |_| Some("metadata.test:8080".to_owned())).unwrap();
    }
}
