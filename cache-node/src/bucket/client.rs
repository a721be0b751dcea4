//! Creates the client of a provider from a URL and credentials.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::multipart::MultipartStore;
use object_store::{ObjectStore, RetryConfig};
use proto::object_store::{Provider, StoreUrl};
use url::Url;

use super::credentials::{self, Settings, Variables};
use super::renewal::KeptCredentials;
use super::transport::Transport;
use super::{BucketError, ErrorKind};

/// A request is repeated this often, within [`RETRIES_WITHIN`]. Callers that can wait for longer retry by themselves.
const RETRIES_MAX: usize = 2;
const RETRIES_WITHIN: Duration = Duration::from_secs(2);

/// The calls that kuik needs of a provider.
pub(super) trait Client: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Client for T {}

/// The builders have the same methods, but no common trait.
macro_rules! build_with {
    ($builder:ty, $settings:expr, $transport:expr) => {{
        let mut builder = <$builder>::new().with_http_connector($transport.clone());
        builder = builder.with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRIES_WITHIN,
            ..RetryConfig::default()
        });
        for (name, value) in $settings {
            builder = builder.with_config(FromStr::from_str(name)?, value);
        }
        let credentials = KeptCredentials::new(Arc::clone(builder.clone().build()?.credentials()));
        Arc::new(builder.with_credentials(Arc::new(credentials)).build()?)
    }};
}

/// Creates a client, without a request. May read files.
pub(super) fn build(
    url: &StoreUrl,
    variables: &Variables,
    transport: &Transport,
) -> Result<Arc<dyn Client>, BucketError> {
    let settings = settings(url, variables)?;
    let build = || -> object_store::Result<Arc<dyn Client>> {
        Ok(match url.provider() {
            Provider::S3 => build_with!(AmazonS3Builder, settings, transport),
            Provider::Gcs => build_with!(GoogleCloudStorageBuilder, settings, transport),
            Provider::Azure => build_with!(MicrosoftAzureBuilder, settings, transport),
        })
    };
    // The error of a parser may quote the key.
    build().map_err(|_| {
        let detail = match url.provider() {
            Provider::S3 => "only one of the two keys is set",
            Provider::Gcs => "the credentials are not the readable JSON key of a service account",
            Provider::Azure => "the account's key is not Base64, or the SAS token is invalid",
        };
        BucketError::new(ErrorKind::Refusing, detail)
    })
}

/// Returns the settings of `object_store`. The options of the URL take precedence over variables.
fn settings(url: &StoreUrl, variables: &Variables) -> Result<Settings, BucketError> {
    let mut settings = variables.settings(url.provider());
    if let Some(names) = credentials::missing(url.provider(), &settings)
        && url.option("credentials").is_none()
    {
        let detail = format!(
            "the credentials are missing or incomplete; set {names}, or add credentials=instance to the URL for those of the machine \
             (with Helm: see registry.persistence in the chart's README)"
        );
        return Err(BucketError::new(ErrorKind::Refusing, detail));
    }
    let (bucket, endpoint) = match url.provider() {
        Provider::S3 => ("bucket", "endpoint"),
        Provider::Gcs => ("bucket", "base_url"),
        Provider::Azure => ("container_name", "endpoint"),
    };
    settings.insert(bucket, url.bucket().to_owned());
    for (option, setting) in [
        ("endpoint", endpoint),
        ("region", "region"),
        ("account", "account_name"),
        ("encryption", "server_side_encryption"),
        ("kms_key_id", "sse_kms_key_id"),
    ] {
        settings.extend(url.option(option).map(|value| (setting, value.to_owned())));
    }
    match url.provider() {
        Provider::S3 => complete_s3(url, &mut settings),
        Provider::Azure if !settings.contains_key("account_name") => {
            let detail =
                "the storage account is unknown; add account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT_NAME";
            return Err(BucketError::new(ErrorKind::Misconfigured, detail));
        }
        Provider::Azure | Provider::Gcs => {}
    }
    check(&settings, settings.get(endpoint))?;
    Ok(settings)
}

fn complete_s3(url: &StoreUrl, settings: &mut Settings) {
    // Several stores with S3's API refuse to delete in bulk.
    settings.insert("disable_bulk_delete", "true".to_owned());
    if settings.contains_key("sse_kms_key_id") {
        settings.insert("server_side_encryption", "aws:kms".to_owned());
    }
    if url.option("style") == Some("virtual") {
        settings.insert("virtual_hosted_style_request", "true".to_owned());
        if let Some(endpoint) = settings.get_mut("endpoint") {
            *endpoint = endpoint.replacen("://", &format!("://{}.", url.bucket()), 1);
        }
    }
}

/// `object_store` panics when it signs a request to an invalid URL, or with an invalid header.
fn check(settings: &Settings, endpoint: Option<&String>) -> Result<(), BucketError> {
    let is_url = |text: &String| {
        let url = Url::parse(text).ok().filter(|_| text.parse::<http::Uri>().is_ok());
        url.is_some_and(|url| matches!(url.scheme(), "http" | "https") && !text.contains('@'))
    };
    let has_only =
        |name, is_allowed: fn(char) -> bool| settings.get(name).is_none_or(|text| text.chars().all(is_allowed));
    let is_name = |name| has_only(name, |c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    let is_one_word = |name| has_only(name, |c| c.is_ascii_graphic());
    let detail = if !endpoint.is_none_or(is_url) {
        "the endpoint must be http://HOST:PORT or https://HOST; with style=virtual, HOST cannot be an IP address"
    } else if !["region", "account_name"].into_iter().all(is_name) {
        "the region and the account may only have letters, digits and dashes"
    } else if !["access_key_id", "token", "sas_token"].into_iter().all(is_one_word) {
        "the id of the key and the token must be one word each, without line breaks"
    } else {
        return Ok(());
    };
    Err(BucketError::new(ErrorKind::Misconfigured, detail))
}

#[cfg(test)]
mod tests {
    use upstream::RawUpstreamConfig;

    use super::*;

    fn variables(values: &[(&str, &str)]) -> Variables {
        let value = |name: &str| values.iter().find(|(known, _)| *known == name);
        Variables::from_source(|name| value(name).map(|(_, value)| (*value).to_owned()))
    }

    fn built(url: &str, values: &[(&str, &str)]) -> Result<(), String> {
        let transport = Transport::new(&RawUpstreamConfig::default().load().unwrap());
        let client = build(&url.parse().unwrap(), &variables(values), &transport);
        client.map(drop).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn credentials_of_the_machine_are_used_only_on_request() {
        for url in ["s3://images?", "gs://images?", "az://images?account=corp&"] {
            assert!(
                built(url, &[])
                    .unwrap_err()
                    .contains("credentials are missing or incomplete"),
                "{url}"
            );
            built(&format!("{url}credentials=instance"), &[]).unwrap();
        }
    }

    #[tokio::test]
    async fn every_variable_and_option_is_a_setting() {
        let all = Variables::from_source(|name| {
            Some(
                if name.contains("URL") {
                    "https://store.test"
                } else {
                    "word"
                }
                .to_owned(),
            )
        });
        let transport = Transport::new(&RawUpstreamConfig::default().load().unwrap());
        let url = "s3://images?style=virtual&encryption=AES256&kms_key_id=key&region=eu";
        build(&url.parse().unwrap(), &all, &transport).map(drop).unwrap();
        for name in all.settings(Provider::Gcs).into_keys() {
            name.parse::<object_store::gcp::GoogleConfigKey>().unwrap();
        }
        for name in all.settings(Provider::Azure).into_keys() {
            name.parse::<object_store::azure::AzureConfigKey>().unwrap();
        }
    }

    #[tokio::test]
    async fn invalid_keys_and_endpoints_are_named_but_not_quoted() {
        let error = built("gs://images", &[("GOOGLE_SERVICE_ACCOUNT_KEY", "\"hunter2\"")]).unwrap_err();
        assert!(error.contains("JSON key") && !error.contains("hunter2"), "{error}");
        for endpoint in [
            "store.test",
            "http://store.test:port",
            "http://hunter2@store.test",
            "http://10.0.0.256",
        ] {
            let error = built("s3://images?credentials=instance", &[("AWS_ENDPOINT_URL", endpoint)]).unwrap_err();
            assert!(error.contains("the endpoint must be"), "{error}");
        }
        let error = built(
            "s3://images?credentials=instance&style=virtual&endpoint=http://127.0.0.1:1",
            &[],
        );
        assert!(error.unwrap_err().contains("IP address"));
        for name in ["AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"] {
            let error = built("s3://images?credentials=instance", &[(name, "hunter2\nhunter2")]).unwrap_err();
            assert!(error.contains("misconfigured") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn virtual_host_has_the_name_of_the_bucket() {
        let url = "s3://images?style=virtual&endpoint=https://store.test&credentials=instance";
        let variables = variables(&[("AWS_ENDPOINT_URL", "https://other.test")]);
        let settings = settings(&url.parse().unwrap(), &variables).unwrap();
        assert_eq!(settings["endpoint"], "https://images.store.test");
    }
}
