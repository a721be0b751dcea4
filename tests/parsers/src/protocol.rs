//! The parsers for what clients and registries send.

use bytes::Bytes;
use oci::{
    ContentRange, Digest, Endpoint, ImagePattern, ImageReference, MediaType, RangeHeader, RangeList, RawManifest,
    Repository, RepositoryName, ResolvedRange, SourceHost, Tag, TagPattern, rewritten,
};

use crate::{Target, parsed, texts};

pub(crate) const NAMES: Target = Target {
    name: "names",
    check: |bytes| names(&String::from_utf8_lossy(bytes)),
    examples: || {
        texts(&[
            "nginx",
            "Team/app",
            "DIGEST",
            "[::1]:5000/a/b:1.2",
            "reg.example:443/team__a/app-1:v1_2@DIGEST",
            "localhost:7439/reg.example-5000/a:1",
            "ghcr.example/team/*:1.*",
            "/v2/a/b/manifests/DIGEST?ns=reg.example%3A5000",
            "/v2/a/blobs/uploads/a%3Fb%2541",
            "/v2/a/tags/list?n=10&last=v1",
            "/v2/a/referrers/DIGEST?artifactType=application%2Fx",
        ])
    },
};

pub(crate) const RANGES: Target = Target {
    name: "ranges",
    check: |bytes| ranges(&String::from_utf8_lossy(bytes)),
    examples: || {
        texts(&[
            "bytes=0-99",
            "bytes=-5",
            "bytes=18446744073709551615-, 1-2,5-",
            "bytes 0-9/10",
            "bytes */7",
        ])
    },
};

pub(crate) const MANIFESTS: Target = Target {
    name: "manifests",
    check: manifests,
    examples: || {
        texts(&[
            r#"{"schemaVersion":2,"config":{"mediaType":"a/b","digest":"DIGEST","size":2},"layers":[{"mediaType":"a/c",
                "digest":"DIGEST","size":9,"urls":["https://a.test"],"annotations":{"a":"b"}}],
                "subject":{"mediaType":"a/b","digest":"DIGEST","size":1},"artifactType":"a/d"}"#,
            r#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{"mediaType":"a/b",
                "digest":"DIGEST","size":7,"platform":{"os":"linux","architecture":"arm","variant":"v7"}}]}"#,
            r#"{"schemaVersion":1,"fsLayers":[{"blobSum":"DIGEST"}],
                "signatures":[{"protected":"eyJmb3JtYXRMZW5ndGgiOjE4LCJmb3JtYXRUYWlsIjoiZlEifQ"}]}"#,
        ])
    },
};

pub(crate) const CHALLENGES: Target = Target {
    name: "challenges",
    check: |bytes| upstream::fuzzing::challenges(&String::from_utf8_lossy(bytes)),
    examples: || {
        texts(&[
            r#"Bearer realm="https://auth.test/token",service="reg.test",scope="repository:a/b:pull,push""#,
            r#"Negotiate abc==, Basic realm="a \"b\" \\", charset=UTF-8"#,
        ])
    },
};

fn names(text: &str) {
    parsed::<Digest>(text);
    parsed::<Tag>(text);
    parsed::<SourceHost>(text);
    parsed::<MediaType>(text);
    parsed::<Repository>(text);
    if let Some(name) = parsed::<RepositoryName>(text) {
        for is_known in [false, true] {
            Repository::from_path(&name, None, |_| is_known).ok();
        }
    }
    if let Ok(image) = text.parse::<ImageReference>() {
        assert_eq!(
            image.canonical().parse::<ImageReference>().unwrap().canonical(),
            image.canonical()
        );
    }
    if let Ok(image) = rewritten::rewrite(text, 7439) {
        assert!(!rewritten::originals(rewritten::strip(&image).unwrap()).is_empty());
    }
    let (repository, tag) = ("reg.example/team/app".parse().unwrap(), "v1.2".parse().unwrap());
    text.parse::<ImagePattern>()
        .map(|pattern| pattern.matches(&repository, &tag))
        .ok();
    text.parse::<TagPattern>().map(|pattern| pattern.matches(&tag)).ok();
    // Percent-encoding may make a longer target exceed the parser's limit.
    if let Some((endpoint, _)) = endpoint(text).filter(|(endpoint, _)| endpoint.path().len() <= 4096) {
        assert_eq!(self::endpoint(&endpoint.path()).unwrap().0, endpoint);
    }
}

fn endpoint(text: &str) -> Option<(Endpoint, Option<SourceHost>)> {
    let (path, query) = text
        .split_once('?')
        .map_or((text, None), |(path, query)| (path, Some(query)));
    Endpoint::parse(path, query).ok()
}

fn ranges(text: &str) {
    parsed::<ContentRange>(text);
    for size_bytes in [0, 1, 100, u64::MAX] {
        let mut ranges = RangeList::parse(text).map_or_else(Vec::new, |list| list.resolve(size_bytes));
        if let Ok(ResolvedRange::Partial(range)) = RangeHeader::parse(text).map(|range| range.resolve(size_bytes)) {
            ranges.push(range);
        }
        for range in ranges {
            assert!(
                range.len_bytes() > 0 && range.end_exclusive() <= size_bytes,
                "{range:?} of {size_bytes}"
            );
        }
    }
}

fn manifests(bytes: &[u8]) {
    for media_type in MediaType::MANIFESTS
        .into_iter()
        .chain([MediaType::DOCKER_SIGNED, MediaType::OCTET_STREAM])
    {
        let Ok(raw) = RawManifest::new(Bytes::copy_from_slice(bytes), media_type.parse().unwrap()) else {
            continue;
        };
        assert_eq!(raw.bytes(), bytes);
        RawManifest::verified(raw.bytes().clone(), raw.media_type().clone(), raw.digest()).unwrap();
        let is_strict = raw.parse_strictly().is_ok();
        assert!(raw.parse().is_ok() || !is_strict);
    }
}
