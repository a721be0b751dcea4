//! Strict manifest types: they require the fields that the specification requires but [`crate::Descriptor`] does not.
//!
//! serde also accepts a struct as a JSON list of its values, so these types must have the same fields in the same order
//! as the lenient types.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::descriptor::null_as_default;
use crate::media_type::MediaType;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Image {
    config: Descriptor,
    #[serde(default, deserialize_with = "null_as_default")]
    layers: Vec<Descriptor>,
    #[serde(default)]
    subject: Option<Descriptor>,
    #[serde(default)]
    artifact_type: Option<IgnoredAny>,
}

#[derive(Deserialize)]
pub(super) struct Index {
    #[serde(default, deserialize_with = "null_as_default")]
    manifests: Vec<Descriptor>,
    #[serde(default)]
    subject: Option<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: MediaType,
    digest: IgnoredAny,
    size: u64,
    #[serde(default)]
    platform: Option<Platform>,
    #[serde(default)]
    urls: Option<IgnoredAny>,
    #[serde(default)]
    annotations: Option<BTreeMap<String, String>>,
    #[serde(default)]
    artifact_type: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Platform {
    architecture: String,
    os: String,
    #[serde(default)]
    variant: Option<IgnoredAny>,
}
