//! Tokens for Amazon's Elastic Container Registry: `GetAuthorizationToken`, signed with the keys of the pod's role.

use std::str::FromStr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http::header::CONTENT_TYPE;
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AwsAuthorizer, AwsCredential};
use oci::SourceHost;
use proto::cloud::EcrHost;
use proto::object_store::Provider;

use super::issuer::{Context, Token, lacks, lifetime, misconfigured, no_identity, text, with_body};
use crate::clock::now_ms;
use crate::cloud::variables::{self, Settings};
use crate::cloud::{CloudError, form, panic};

pub(super) async fn token(context: &Context, host: &SourceHost) -> Result<Token, CloudError> {
    let mut settings = context.variables.settings(Provider::S3);
    // That is the address of an object store.
    settings.remove("endpoint");
    form::check(&settings, &context.variables)?;
    let named = EcrHost::parse(host);
    let region = named.map(|named| named.region.to_owned());
    let region = region.or_else(|| settings.get("region").cloned());
    let region = region.ok_or_else(|| misconfigured("the host names no region; set AWS_REGION"))?;
    let url = std::env::var("AWS_ENDPOINT_URL_ECR").unwrap_or_else(|_| api_url(&region, named));
    let keys = keys(context, settings, &region).await?;

    let head = Request::post(url)
        .header(CONTENT_TYPE, "application/x-amz-json-1.1")
        .header(
            "x-amz-target",
            "AmazonEC2ContainerRegistry_V20150921.GetAuthorizationToken",
        );
    let mut request = with_body(head, "{}".to_owned())?;
    let sign = async { AwsAuthorizer::new(&keys, "ecr", &region).try_authorize(&mut request, None) };
    panic::catch(sign).await.map_err(|error| CloudError::behind(&error))?;
    let response = context.send(request).await;
    let response = response.map_err(|error| error.without(keys.token.as_deref().unwrap_or_default()))?;

    let data = &response["authorizationData"][0];
    let login = STANDARD.decode(text(data, "authorizationToken")?).unwrap_or_default();
    let login = String::from_utf8_lossy(&login);
    let (user, password) = login.split_once(':').ok_or_else(|| lacks("user and password"))?;
    let seconds = data["expiresAt"].as_f64().map(|end| end - now_ms() as f64 / 1000.0);
    Ok(Token::new(user, password, lifetime(seconds)?))
}

/// Returns the keys from the environment, or those that IRSA, Pod Identity or the machine issue.
async fn keys(context: &Context, mut settings: Settings, region: &str) -> Result<Arc<AwsCredential>, CloudError> {
    if variables::missing(Provider::S3, &settings).is_some() && !context.may_use_instance {
        return Err(no_identity(
            "set eks.amazonaws.com/role-arn in registry.serviceAccount.annotations or associate a role with their \
             service account,",
        ));
    }
    // The cluster's own region is nearer, and may have a VPC endpoint.
    let own_region = settings.get("region").map_or(region, String::as_str);
    let sts = format!("https://sts.{own_region}.{}", domain(own_region));
    settings.entry("endpoint_url_sts").or_insert(sts);
    let keys = panic::catch(async {
        // `object_store` offers its providers of keys only as a part of a client, which needs the name of a bucket.
        let mut builder = AmazonS3Builder::new().with_bucket_name("unused");
        for (name, value) in settings {
            builder = builder.with_config(FromStr::from_str(name)?, value);
        }
        let once = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let client = builder
            .with_retry(once)
            .with_http_connector(context.transport.clone())
            .build()?;
        client.credentials().get_credential().await
    });
    keys.await.map_err(|error| CloudError::behind(&error))
}

/// Returns the URL of ECR's API, with FIPS and IPv6 if the registry's host has them. The domain follows from the region
/// alone, so that the keys go only to Amazon.
fn api_url(region: &str, host: Option<EcrHost<'_>>) -> String {
    let service = if host.is_some_and(|host| host.is_fips) {
        "ecr-fips"
    } else {
        "ecr"
    };
    if !host.is_some_and(|host| host.is_dual_stack) {
        return format!("https://api.{service}.{region}.{}", domain(region));
    }
    match domain(region) {
        "amazonaws.com" => format!("https://{service}.{region}.api.aws"),
        other => format!(
            "https://{service}.{region}.api.{}",
            other.replace("amazonaws", "amazonwebservices")
        ),
    }
}

fn domain(region: &str) -> &'static str {
    variables::amazon_domain(region).unwrap_or("amazonaws.com")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_has_the_form_of_the_registry_and_always_the_domain_of_amazon() {
        for (registry, expected) in [
            ("dkr.ecr.eu-west-1", "api.ecr.eu-west-1.amazonaws.com"),
            ("dkr.ecr-fips.us-gov-west-1", "api.ecr-fips.us-gov-west-1.amazonaws.com"),
            ("dkr.ecr.cn-north-1", "api.ecr.cn-north-1.amazonaws.com.cn"),
            ("dkr.ecr.eusc-de-east-1", "api.ecr.eusc-de-east-1.amazonaws.eu"),
            ("dkr-ecr.eu-west-1", "ecr.eu-west-1.api.aws"),
            ("dkr-ecr-fips.us-east-1", "ecr-fips.us-east-1.api.aws"),
            ("dkr-ecr.cn-north-1", "ecr.cn-north-1.api.amazonwebservices.com.cn"),
        ] {
            let host = format!("123456789012.{registry}.cloud.test").parse().unwrap();
            let host = EcrHost::parse(&host).unwrap();
            assert_eq!(api_url(host.region, Some(host)), format!("https://{expected}"));
        }
    }
}
