//! A client with which tests look at the objects of a store, over plain HTTP.

use anyhow::{Context, Result};
use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, ObjectStore};
use proto::object_store::{Provider, StoreUrl};

/// Returns the variables with the credentials of a provider. The last one is secret.
pub(super) fn variables(provider: Provider) -> &'static [&'static str] {
    match provider {
        Provider::S3 => &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        Provider::Gcs => &["GOOGLE_SERVICE_ACCOUNT_KEY"],
        Provider::Azure => &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
    }
}

/// Creates a client. `keys` are in the order of [`variables`].
pub(super) fn build(url: &StoreUrl, keys: &[(&str, String)]) -> Result<Box<dyn ObjectStore>> {
    let endpoint = url.option("endpoint").context("the store has no endpoint")?;
    Ok(match url.provider() {
        Provider::S3 => {
            let builder = AmazonS3Builder::new()
                .with_http_connector(Plain)
                .with_endpoint(endpoint);
            let builder = builder
                .with_access_key_id(&keys[0].1)
                .with_secret_access_key(&keys[1].1);
            Box::new(
                builder
                    .with_bucket_name(url.bucket())
                    .with_disable_bulk_delete(true)
                    .build()?,
            )
        }
        Provider::Gcs => {
            let builder = GoogleCloudStorageBuilder::new()
                .with_http_connector(Plain)
                .with_base_url(endpoint);
            Box::new(
                builder
                    .with_service_account_key(&keys[0].1)
                    .with_bucket_name(url.bucket())
                    .build()?,
            )
        }
        Provider::Azure => {
            let builder = MicrosoftAzureBuilder::new()
                .with_http_connector(Plain)
                .with_endpoint(endpoint.to_owned());
            let builder = builder.with_account(&keys[0].1).with_access_key(&keys[1].1);
            Box::new(builder.with_container_name(url.bucket()).build()?)
        }
    })
}

/// Opens a connection for each request.
#[derive(Debug)]
struct Plain;

impl HttpConnector for Plain {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Self))
    }
}

#[async_trait]
impl HttpService for Plain {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = Client::builder(TokioExecutor::new())
            .build_http()
            .request(request)
            .await;
        let (head, body) = response
            .map_err(|error| HttpError::new(HttpErrorKind::Request, error))?
            .into_parts();
        let body = body.collect().await;
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}
