//! Creates the client of a provider from a URL and credentials.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::stream::BoxStream;
use http::response::Parts;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::HttpError;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, RetryConfig};
use proto::object_store::{Provider, StoreUrl};

use super::renewal::KeptCredentials;
use super::{BucketError, ErrorKind, google_key};
use crate::cloud::variables::{self, Settings, Variables};
use crate::cloud::{Transport, error_kind, form, panic};

/// Maximum number of retries of a request, within [`RETRIES_WITHIN`]. Callers that can wait longer do their own
/// retries.
const RETRIES_MAX: usize = 2;
const RETRIES_WITHIN: Duration = Duration::from_secs(2);

/// The calls that kuik needs of a provider.
pub(super) trait Api: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Api for T {}

/// The client of a provider. Its calls do not panic.
#[derive(Clone)]
pub(super) struct Client(Arc<dyn Api>);

impl Client {
    pub(super) async fn call<'a, T, F>(&'a self, call: impl FnOnce(&'a dyn Api) -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        panic::catch(async { call(&*self.0).await }).await
    }

    pub(super) fn list(&self, directory: &Path) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let objects = AssertUnwindSafe(self.0.list(Some(directory))).catch_unwind();
        objects.map(|object| object.map_err(panic::error)?).boxed()
    }
}

/// The builders have the same methods, but no common trait.
macro_rules! build_with {
    ($builder:ty, $settings:expr, $transport:expr) => {{
        let mut builder = <$builder>::new().with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRIES_WITHIN,
            ..RetryConfig::default()
        });
        for (name, value) in $settings {
            builder = builder.with_config(FromStr::from_str(name)?, value);
        }
        let issuer = builder.clone().with_http_connector($transport.clone()).build()?;
        let credentials = Arc::new(KeptCredentials::new(Arc::clone(issuer.credentials())));
        let builder = builder.with_http_connector($transport.with_errors(error_of_store));
        Arc::new(builder.with_credentials(credentials).build()?)
    }};
}

/// Creates a client without sending a request. May read files.
pub(super) fn build(url: &StoreUrl, variables: &Variables, transport: &Transport) -> Result<Client, BucketError> {
    if let Some(reason) = &variables.unreadable {
        return Err(BucketError::new(ErrorKind::Refusing, reason.clone()));
    }
    let settings = settings(url, variables)?;
    let build = || -> object_store::Result<Arc<dyn Api>> {
        Ok(match url.provider() {
            Provider::S3 => build_with!(AmazonS3Builder, settings, transport),
            Provider::Gcs => build_with!(GoogleCloudStorageBuilder, settings, transport),
            Provider::Azure => build_with!(MicrosoftAzureBuilder, settings, transport),
        })
    };
    let built = catch_unwind(AssertUnwindSafe(build)).map_err(panic::error)?;
    // The error of a parser may quote the key.
    built.map(Client).map_err(|_| {
        let detail = match url.provider() {
            Provider::S3 => "only one of the two keys is set",
            Provider::Gcs => "the JSON is not the complete key of a service account",
            Provider::Azure => "the account's key is not Base64, or the SAS token is invalid",
        };
        BucketError::new(ErrorKind::Refusing, detail)
    })
}

fn error_of_store(_host: &str, head: &Parts, body: &str) -> Option<HttpError> {
    let problem = BucketError::of_response(head.status, &head.headers, body, SystemTime::now())?;
    Some(HttpError::new(error_kind(problem.kind.is_temporary()), problem))
}

/// Returns the settings of `object_store`. The options of the URL take precedence over variables.
fn settings(url: &StoreUrl, variables: &Variables) -> Result<Settings, BucketError> {
    let mut settings = variables.settings(url.provider());
    if let Some(names) = variables::missing(url.provider(), &settings) {
        if url.option("credentials").is_none() {
            let detail = format!(
                "the credentials are missing or incomplete; set {names}, or add credentials=instance to the URL for those of \
                 the machine (with Helm: instanceCredentials)"
            );
            return Err(BucketError::new(ErrorKind::Refusing, detail));
        }
        form::check_machine(url.provider(), |name| std::env::var(name).ok())?;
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
        Provider::Gcs => google_key::complete(variables, &mut settings)?,
        Provider::Azure if !settings.contains_key("account_name") => {
            let detail =
                "the storage account is unknown; add account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT_NAME";
            return Err(BucketError::new(ErrorKind::Misconfigured, detail));
        }
        Provider::Azure => {}
    }
    form::check(&settings, variables)?;
    Ok(settings)
}

fn complete_s3(url: &StoreUrl, settings: &mut Settings) {
    // Several S3-compatible object stores refuse bulk deletes.
    settings.insert("disable_bulk_delete", "true".to_owned());
    if settings.contains_key("sse_kms_key_id") {
        settings.insert("server_side_encryption", "aws:kms".to_owned());
    }
    let region = settings.get("region").cloned().unwrap_or_default();
    if let Some(domain) = variables::amazon_domain(&region) {
        for (setting, service) in [("endpoint", "s3"), ("endpoint_url_sts", "sts")] {
            settings
                .entry(setting)
                .or_insert(format!("https://{service}.{region}.{domain}"));
        }
    }
    if url.option("style") == Some("virtual") {
        settings.insert("virtual_hosted_style_request", "true".to_owned());
        if let Some(endpoint) = settings.get_mut("endpoint") {
            *endpoint = endpoint.replacen("://", &format!("://{}.", url.bucket()), 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use upstream::RawUpstreamConfig;

    use super::*;

    fn built(url: &str, values: &[(&str, &str)]) -> Result<(), String> {
        let transport = Transport::new(&RawUpstreamConfig::default().load().unwrap());
        let client = build(&url.parse().unwrap(), &Variables::of(values), &transport);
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
        let key = ("GOOGLE_SERVICE_ACCOUNT_KEY", r#"{"disable_oauth":"hunter2"}"#);
        let error = built("gs://images", &[key]).unwrap_err();
        assert!(error.contains("complete key") && !error.contains("hunter2"), "{error}");
        let error = built(
            "s3://images?credentials=instance&style=virtual&endpoint=http://127.0.0.1:1",
            &[],
        );
        assert!(error.unwrap_err().contains("IP address"));
    }

    #[test]
    fn virtual_host_has_the_name_of_the_bucket() {
        let url = "s3://images?style=virtual&endpoint=https://store.test&credentials=instance";
        let variables = Variables::of(&[("AWS_ENDPOINT_URL", "https://other.test")]);
        let settings = settings(&url.parse().unwrap(), &variables).unwrap();
        assert_eq!(settings["endpoint"], "https://images.store.test");
    }

    #[test]
    fn regions_in_china_have_their_own_domain() {
        let hosts = |options: &str| {
            let url = format!("s3://images?credentials=instance&{options}").parse().unwrap();
            let settings = settings(&url, &Variables::default()).unwrap();
            ["endpoint", "endpoint_url_sts"].map(|name| settings.get(name).cloned().unwrap_or_default())
        };
        let sts = "https://sts.cn-north-1.amazonaws.com.cn";
        assert_eq!(
            hosts("region=cn-north-1"),
            ["https://s3.cn-north-1.amazonaws.com.cn", sts]
        );
        assert_eq!(
            hosts("region=cn-north-1&endpoint=https://store.test"),
            ["https://store.test", sts]
        );
        assert_eq!(hosts("region=eu-west-1"), ["", ""]);
    }
}
