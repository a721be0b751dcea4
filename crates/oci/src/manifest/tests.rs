//! Tests parsing and verification of manifests.

use std::assert_matches;

use proptest::prelude::*;

use super::*;

fn raw(json: &str, media_type: &str) -> RawManifest {
    RawManifest::new(Bytes::copy_from_slice(json.as_bytes()), media_type.parse().unwrap()).unwrap()
}

fn descriptor(content: &str) -> String {
    format!(
        r#"{{"mediaType":"application/octet-stream","digest":"{}","size":{}}}"#,
        Digest::sha256(content.as_bytes()),
        content.len()
    )
}

#[test]
fn spacing_and_unknown_fields_stay_unchanged() {
    let json = format!(" {{ \"config\" : {},\n\"x\":[1 ,2] }}\n", descriptor("c"));
    let manifest = raw(&json, MediaType::OCI_MANIFEST);
    assert_eq!(manifest.bytes(), json.as_bytes());
    assert_eq!(manifest.digest(), &Digest::sha256(json.as_bytes()));
    assert_eq!(manifest.parse().unwrap().blobs().count(), 1);
}

#[test]
fn a_manifest_of_any_format_is_one_json_object() {
    for (text, expected) in [
        ("{}", true),
        (" \n{\"a\":[1]}\n", true),
        ("{\"a\":", false),
        ("{} {}", false),
        ("[{}]", false),
        ("\"{}\"", false),
        ("<html>log in</html>", false),
        ("", false),
    ] {
        assert_eq!(raw(text, "text/plain").is_json_object(), expected, "{text}");
    }
}

#[test]
fn the_blobs_of_an_image_are_config_then_layers() {
    let json = format!(
        r#"{{"config":{},"layers":[{},{}]}}"#,
        descriptor("c"),
        descriptor("1"),
        descriptor("2")
    );
    let manifest = raw(&json, MediaType::OCI_MANIFEST).parse().unwrap();
    let sizes: Vec<_> = manifest.blobs().map(|d| d.digest.clone()).collect();
    assert_eq!(
        sizes,
        [Digest::sha256(b"c"), Digest::sha256(b"1"), Digest::sha256(b"2")]
    );
}

#[test]
fn an_index_may_list_layers_and_platforms() {
    let json = format!(
        r#"{{"manifests":[{},{{"mediaType":"{}","digest":"{}","size":1,"platform":{{"architecture":"arm","os":"linux","variant":"v7"}}}}]}}"#,
        descriptor("layer"),
        MediaType::OCI_MANIFEST,
        Digest::sha256(b"m")
    );
    let manifest = raw(&json, MediaType::OCI_INDEX).parse().unwrap();
    assert_eq!(manifest.children().len(), 2);
    assert_eq!(
        manifest.children()[1].platform.as_ref().unwrap().variant.as_deref(),
        Some("v7")
    );
}

#[test]
fn null_lists_are_empty_lists() {
    let json = format!(r#"{{"config":{},"layers":null}}"#, descriptor("c"));
    assert_eq!(raw(&json, MediaType::OCI_MANIFEST).parse().unwrap().blobs().count(), 1);
    assert!(
        raw(r#"{"manifests":null}"#, MediaType::OCI_INDEX)
            .parse()
            .unwrap()
            .children()
            .is_empty()
    );
}

#[test]
fn the_format_of_an_unknown_type_is_detected_by_its_fields() {
    let unknown = "application/vnd.example+json";
    assert_matches!(raw(r#"{"manifests":[]}"#, unknown).parse().unwrap(), Manifest::Index(_));
    let image = format!(r#"{{"config":{}}}"#, descriptor("c"));
    assert_matches!(raw(&image, unknown).parse().unwrap(), Manifest::Image(_));
}

#[test]
fn strict_parsing_accepts_the_same_as_in_the_first_release() {
    let (digest, signed) = (Digest::sha256(b"c"), MediaType::DOCKER_SIGNED);
    let unknown = "application/vnd.example+json";
    let full = descriptor("c");
    let sized = format!(r#"{{"mediaType":"a/b","digest":"{digest}","size":0}}"#);
    let without_size = format!(r#"{{"mediaType":"a/b","digest":"{digest}"}}"#);
    let null_size = format!(r#"{{"mediaType":"a/b","digest":"{digest}","size":null}}"#);
    let without_type = format!(r#"{{"digest":"{digest}","size":1}}"#);
    let typed = |media_type: &str| format!(r#"{{"mediaType":{media_type},"digest":"{digest}","size":1}}"#);
    let vague = format!(r#"{{"mediaType":"a/b","digest":"{digest}","size":1,"platform":{{"os":"linux"}}}}"#);
    let null_architecture = vague.replace("linux\"", "linux\",\"architecture\":null");
    let null_text = full.replacen('{', r#"{"annotations":{"a":null},"#, 1);
    let listed = format!(r#"["a/b","{digest}",1]"#);
    let layers = format!(r#""fsLayers":[{{"blobSum":"{digest}"}}]"#);
    for (json, media_type, is_strict) in [
        (format!(r#"{{"config":{full}}}"#), MediaType::OCI_MANIFEST, true),
        (format!(r#"{{"config":{sized}}}"#), MediaType::OCI_MANIFEST, true),
        (format!(r#"{{"config":{listed}}}"#), MediaType::OCI_MANIFEST, true),
        (
            format!(r#"{{"config":{without_size}}}"#),
            MediaType::OCI_MANIFEST,
            false,
        ),
        (
            format!(r#"{{"config":{full},"layers":[{null_size}]}}"#),
            MediaType::OCI_MANIFEST,
            false,
        ),
        (format!(r#"{{"manifests":[{vague}]}}"#), MediaType::OCI_INDEX, false),
        (
            format!(r#"{{"manifests":[{null_architecture}]}}"#),
            MediaType::OCI_INDEX,
            false,
        ),
        (format!(r#"{{"config":{null_text}}}"#), MediaType::OCI_MANIFEST, false),
        (
            format!(r#"{{"config":{without_type}}}"#),
            MediaType::OCI_MANIFEST,
            false,
        ),
        (
            format!(r#"{{"config":{full},"layers":[{}]}}"#, typed("null")),
            MediaType::OCI_MANIFEST,
            false,
        ),
        (
            format!(r#"{{"config":{full},"subject":{}}}"#, typed(r#""""#)),
            MediaType::OCI_MANIFEST,
            false,
        ),
        (
            format!(r#"{{"manifests":[{}]}}"#, typed(r#""tar""#)),
            MediaType::OCI_INDEX,
            false,
        ),
        (format!(r#"{{"schemaVersion":1,{layers}}}"#), signed, false),
        // This is still an image, because it has a config.
        (
            format!(r#"{{"schemaVersion":1,"config":{full},{layers}}}"#),
            unknown,
            true,
        ),
    ] {
        let manifest = raw(&json, media_type);
        let lenient = manifest.parse().unwrap();
        match manifest.parse_strictly() {
            Ok(strict) => assert!(is_strict && strict == lenient, "{json}"),
            Err(error) => assert!(!is_strict, "{json}: {error}"),
        }
    }
}

#[test]
fn index_entries_without_a_type_are_manifests() {
    let layer = format!(r#"{{"mediaType":"a/b","digest":"{}","size":1}}"#, Digest::sha256(b"l"));
    let json = format!(r#"{{"manifests":[{{"digest":"{}"}},{layer}]}}"#, Digest::sha256(b"m"));
    let manifest = raw(&json, MediaType::OCI_INDEX).parse().unwrap();
    let types: Vec<_> = manifest
        .children()
        .iter()
        .map(|entry| entry.media_type.as_str())
        .collect();
    assert_eq!(types, [MediaType::OCI_MANIFEST, "a/b"]);
}

#[test]
fn foreign_layers_may_be_missing() {
    let json = format!(
        r#"{{"config":{},"layers":[{{"mediaType":"application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","digest":"{}","size":1,"urls":["https://a.example/x"]}}]}}"#,
        descriptor("c"),
        Digest::sha256(b"f")
    );
    let manifest = raw(&json, MediaType::DOCKER_MANIFEST).parse().unwrap();
    assert_eq!(manifest.blobs().filter(|d| d.may_be_absent()).count(), 1);
}

#[test]
fn a_wrong_digest_and_too_large_manifests_are_rejected() {
    let media_type: MediaType = MediaType::OCI_MANIFEST.parse().unwrap();
    let wrong = RawManifest::verified(Bytes::from_static(b"{}"), media_type.clone(), &Digest::sha256(b"x"));
    assert_matches!(wrong, Err(ManifestError::Mismatch(_)));
    let huge = RawManifest::new(Bytes::from(vec![b' '; MANIFEST_SIZE_BYTES_MAX + 1]), media_type);
    assert_matches!(huge, Err(ManifestError::TooLarge { .. }));
}

proptest! {
    #[test]
    fn the_parser_does_not_panic_on_any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        for kind in MediaType::MANIFESTS {
            let _ = RawManifest::new(bytes.clone().into(), kind.parse().unwrap()).unwrap().parse();
        }
    }
}
