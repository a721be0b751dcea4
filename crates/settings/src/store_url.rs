//! The URL of an object store. It never contains credentials, so it may be shown.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// Characters that are escaped in a prefix, and in the value of an option.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'&').add(b'?').add(b'#');

/// A kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3, or any object store with its API.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

/// `SCHEME://BUCKET/PREFIX?OPTION=VALUE&...`, with only those options that the provider has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoreUrl {
    provider: Provider,
    bucket: String,
    prefix: String,
    options: BTreeMap<&'static str, String>,
}

/// Why a text is not a [`StoreUrl`]. The message never quotes a value, which might be a secret in the wrong place.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreUrlError {
    /// The scheme is missing or unknown.
    #[error(
        "write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; a server's address goes in ?endpoint="
    )]
    Scheme,
    /// The bucket's name is missing or invalid.
    #[error(
        "the bucket's name may only have letters, digits, dots, dashes and underscores; a server's address goes in \
         ?endpoint=, and keys go in environment variables"
    )]
    Bucket,
    /// The prefix cannot be part of an object's name.
    #[error("the prefix must be UTF-8, without control characters, and without . or .. between slashes")]
    Prefix,
    /// An option is in the prefix.
    #[error("the first option must follow a ?, not a &")]
    Separator,
    /// The provider has no such option.
    #[error("unknown option; there are {}, and keys go in environment variables", .0.options().join(", "))]
    Option(Provider),
    /// An option has an invalid value.
    #[error("option {option} must be {expected}")]
    Value {
        /// Name of the option.
        option: &'static str,
        /// The valid values.
        expected: &'static str,
    },
}

impl Provider {
    const fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }

    const fn options(self) -> &'static [&'static str] {
        match self {
            Self::S3 => &["endpoint", "credentials", "region", "style", "encryption", "kms_key_id"],
            Self::Gcs => &["endpoint", "credentials"],
            Self::Azure => &["endpoint", "credentials", "account"],
        }
    }
}

impl StoreUrl {
    /// Returns the kind of object store.
    pub fn provider(&self) -> Provider {
        self.provider
    }

    /// Returns the name of the bucket or container.
    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    /// Returns the prefix of all objects, without a slash at either end. It may be empty.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the value of an option.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Returns the URL without its options.
    pub fn location(&self) -> String {
        let (scheme, prefix) = (self.provider.scheme(), utf8_percent_encode(&self.prefix, ESCAPED));
        let location = format!("{scheme}://{}/{prefix}", self.bucket);
        location.trim_end_matches('/').to_owned()
    }
}

impl FromStr for StoreUrl {
    type Err = StoreUrlError;

    fn from_str(text: &str) -> Result<Self, StoreUrlError> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(StoreUrlError::Scheme)?;
        let provider = match scheme.to_ascii_lowercase().as_str() {
            "s3" => Provider::S3,
            "gs" | "gcs" => Provider::Gcs,
            "az" | "azure" => Provider::Azure,
            _ => return Err(StoreUrlError::Scheme),
        };
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        if provider
            .options()
            .iter()
            .any(|option| location.contains(&format!("&{option}=")))
        {
            return Err(StoreUrlError::Separator);
        }
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if !is_name(bucket) {
            return Err(StoreUrlError::Bucket);
        }
        let options = query.split('&').filter(|option| !option.is_empty());
        Ok(Self {
            provider,
            bucket: bucket.to_owned(),
            prefix: parse_prefix(prefix).ok_or(StoreUrlError::Prefix)?,
            options: options
                .map(|option| parse_option(provider, option))
                .collect::<Result<_, _>>()?,
        })
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(is_allowed)
}

fn parse_prefix(text: &str) -> Option<String> {
    let text = percent_decode_str(text).decode_utf8().ok()?;
    let parts: Vec<&str> = text.split('/').filter(|part| !part.is_empty()).collect();
    let is_valid = |part: &&str| !matches!(*part, "." | "..") && !part.contains(char::is_control);
    parts.iter().all(is_valid).then(|| parts.join("/"))
}

fn parse_option(provider: Provider, text: &str) -> Result<(&'static str, String), StoreUrlError> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let option = provider.options().iter().copied().find(|option| *option == name);
    let option = option.ok_or(StoreUrlError::Option(provider))?;
    let value = percent_decode_str(value).decode_utf8_lossy();
    let value = value.trim_end_matches('/');
    let is_printable = !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic());
    let (is_valid, expected) = match option {
        "endpoint" => (is_endpoint(value), "http://HOST:PORT or https://HOST, without a user"),
        "credentials" => (value == "instance", "instance, or left out"),
        "style" => (matches!(value, "path" | "virtual"), "path or virtual"),
        "encryption" => (matches!(value, "AES256" | "aws:kms"), "AES256 or aws:kms"),
        "kms_key_id" => (true, "the id or the ARN of a key"),
        _ => (is_name(value), "a name of letters, digits and dashes"),
    };
    if is_printable && is_valid {
        Ok((option, value.to_owned()))
    } else {
        Err(StoreUrlError::Value { option, expected })
    }
}

fn is_endpoint(text: &str) -> bool {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:/[]".contains(c);
    address.is_some_and(|address| !address.starts_with(['/', ':']) && address.chars().all(is_allowed))
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location())?;
        for (index, (name, value)) in self.options.iter().enumerate() {
            let separator = if index == 0 { '?' } else { '&' };
            write!(f, "{separator}{name}={}", utf8_percent_encode(value, ESCAPED))?;
        }
        Ok(())
    }
}

impl TryFrom<String> for StoreUrl {
    type Error = StoreUrlError;

    fn try_from(text: String) -> Result<Self, StoreUrlError> {
        text.parse()
    }
}

impl From<StoreUrl> for String {
    fn from(url: StoreUrl) -> Self {
        url.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn usual_forms_are_read() {
        for (text, expected) in [
            ("s3://images", "s3://images"),
            ("S3://images//a/b/?", "s3://images/a/b"),
            ("gcs://images/a%20b", "gs://images/a%20b"),
            ("azure://images?account=corp", "az://images?account=corp"),
            (
                "s3://images?region=eu-west-1&endpoint=http%3A%2F%2Fstore.test%3A9000%2F",
                "s3://images?endpoint=http://store.test:9000&region=eu-west-1",
            ),
        ] {
            assert_eq!(text.parse::<StoreUrl>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn errors_name_the_way_out_and_no_secret() {
        for (text, expected) in [
            ("https://store.test/hunter2", "?endpoint="),
            ("s3://store.test:9000/images", "?endpoint="),
            ("s3://key:hunter2@images", "environment variables"),
            ("s3://images?secret=hunter2", "there are endpoint, credentials, region"),
            ("s3://images?endpoint=http://key:hunter2@store.test", "without a user"),
            ("s3://images?endpoint=store.test", "http://HOST:PORT"),
            ("gs://images?region=eu", "unknown option"),
            ("s3://images/a/../b", "prefix"),
            ("s3://images/kuik&endpoint=http://store.test", "must follow a ?"),
            ("s3://images&region=eu", "must follow a ?"),
        ] {
            let error = text.parse::<StoreUrl>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn printed_url_is_read_as_the_same(text in "s3://[a-z]{1,3}(/\\PC{0,12})?(\\?(kms_key_id|region)=[!-~]{1,8})?") {
            if let Ok(url) = text.parse::<StoreUrl>() {
                prop_assert_eq!(url.to_string().parse(), Ok(url));
            }
        }
    }
}
