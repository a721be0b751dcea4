//! Docker's schema 1 manifests, its first format. Registries still serve such images, which nobody can rebuild.
//!
//! A signed manifest contains its signatures, and its digest covers the payload without them. Each signature describes
//! how to restore the payload: a number of bytes from the start, then a tail. Source: distribution's
//! `manifest-v2-1.md`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::descriptor::Descriptor;
use crate::digest::Digest;
use crate::media_type::MediaType;

/// The media type of the layers in this format.
const LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

#[derive(Deserialize)]
struct Signature {
    protected: String,
}

/// The part of a signature that describes the covered payload.
#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
struct Protected {
    format_length: usize,
    format_tail: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Image {
    schema_version: u32,
    fs_layers: Vec<Layer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layer {
    blob_sum: Digest,
}

/// Returns the payload that a signed manifest's digest covers. `None` for manifests of other formats, and for a
/// manifest that has unsigned content outside its payload.
pub(crate) fn payload(manifest: &[u8]) -> Option<Vec<u8>> {
    let mut complete: Map<String, Value> = serde_json::from_slice(manifest).ok()?;
    let signatures: Vec<Signature> = serde_json::from_value(complete.remove("signatures")?).ok()?;
    let mut covered = signatures.iter().map(|signature| protected(&signature.protected));
    let first = covered.next()??;
    if covered.any(|other| other.as_ref() != Some(&first)) {
        return None;
    }
    let mut payload = manifest.get(..first.format_length)?.to_vec();
    payload.extend(decoded(&first.format_tail)?);
    let signed: Map<String, Value> = serde_json::from_slice(&payload).ok()?;
    (signed == complete && is_first_version(&signed)).then_some(payload)
}

/// Returns the layers of an image, without their lengths, which the format does not contain. `None` for manifests of
/// other formats.
pub(crate) fn layers(manifest: &[u8]) -> Option<Vec<Descriptor>> {
    let image: Image = serde_json::from_slice(manifest).ok()?;
    let media_type: MediaType = LAYER.parse().ok()?;
    let layer = |layer: Layer| Descriptor::new(media_type.clone(), layer.blob_sum);
    (image.schema_version == 1).then(|| image.fs_layers.into_iter().map(layer).collect())
}

fn is_first_version(manifest: &Map<String, Value>) -> bool {
    manifest.get("schemaVersion").and_then(Value::as_u64) == Some(1)
}

fn protected(encoded: &str) -> Option<Protected> {
    serde_json::from_slice(&decoded(encoded)?).ok()
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD: &str = "{\n   \"schemaVersion\": 1,\n   \"fsLayers\": []\n}";

    /// Returns a manifest with a signature for each of `tails`, and with `more` as further fields.
    fn signed(tails: &[&str], more: &str) -> String {
        let covered = PAYLOAD.len() - 2;
        let signature = |tail: &&str| {
            let tail = URL_SAFE_NO_PAD.encode(tail);
            let protected = format!(r#"{{"formatLength":{covered},"formatTail":"{tail}"}}"#);
            format!(
                r#"{{"signature":"x","protected":"{}"}}"#,
                URL_SAFE_NO_PAD.encode(protected)
            )
        };
        let signatures: Vec<String> = tails.iter().map(signature).collect();
        let (start, signatures) = (&PAYLOAD[..covered], signatures.join(","));
        format!("{start}{more},\n   \"signatures\": [{signatures}]\n}}")
    }

    #[test]
    fn the_payload_is_the_signed_part() {
        assert_eq!(payload(signed(&["\n}"], "").as_bytes()).unwrap(), PAYLOAD.as_bytes());
        assert_eq!(
            payload(signed(&["\n}", "\n}"], "").as_bytes()).unwrap(),
            PAYLOAD.as_bytes()
        );
    }

    #[test]
    fn there_is_no_payload_if_signatures_disagree_or_do_not_cover_everything() {
        let layer = format!(r#",  "fsLayers": [{{"blobSum":"{}"}}]"#, Digest::sha256(b"other"));
        for manifest in [
            signed(&[], ""),
            signed(&["\n}", "}"], ""),
            signed(&["\n}"], &layer),
            signed(&["\n}"], r#","x":1"#),
            signed(&[",\"x\":1}"], ""),
            signed(&["\n}"], "").replace("\"schemaVersion\": 1", "\"schemaVersion\": 2"),
            PAYLOAD.to_owned(),
            "[]".to_owned(),
        ] {
            assert_eq!(payload(manifest.as_bytes()), None, "{manifest}");
        }
    }
}
