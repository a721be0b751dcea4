//! Resolves redirects, and decides whether credentials may follow them.
//!
//! Registries often redirect blob requests to a presigned URL of a CDN. Such a request fails if it also has an
//! `Authorization` header, and the other host must not receive our credentials.

use http::Uri;

use crate::address::origin::Origin;

/// Maximum number of redirects, the same as in container runtimes.
pub(crate) const REDIRECTS_MAX: usize = 10;

/// Resolves a `Location` header, or another reference, relative to the URI of its response (RFC 3986 section 5.2).
pub(crate) fn next_hop(current: &Uri, location: &str) -> Option<Uri> {
    let location = escape(location.split('#').next().unwrap_or_default().trim());
    let scheme = current.scheme_str()?;
    let authority = current.authority()?;
    let absolute = if location.contains("://") && !location.starts_with(['/', '?']) {
        location
    } else if let Some(rest) = location.strip_prefix("//") {
        format!("{scheme}://{rest}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.starts_with('?') {
        format!("{scheme}://{authority}{}{location}", current.path())
    } else if location.is_empty() {
        return None;
    } else {
        let directory = current.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        format!(
            "{scheme}://{authority}{}",
            without_dots(&format!("{directory}/{location}"))
        )
    };
    let uri: Uri = absolute.parse().ok()?;
    Origin::of(&uri).map(|_| uri)
}

/// Resolves the `.` and `..` segments of a path, and keeps its query.
fn without_dots(target: &str) -> String {
    let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }
    format!("/{}{query}", segments.join("/"))
}

/// Returns true if the `Authorization` for `from` may be sent to `to`: only to the same host, and never from https to
/// http.
pub(crate) fn keeps_authorization(from: &Uri, to: &Uri) -> bool {
    match (Origin::of(from), Origin::of(to)) {
        (Some(from), Some(to)) if from == to => true,
        (Some(from), Some(to)) => {
            let upgraded = !from.is_https() && to.is_https();
            upgraded && from.host() == to.host() && from.port() == 80 && to.port() == 443
        }
        _ => false,
    }
}

/// Escapes characters that a server failed to escape, and leaves the rest of the signed URI unchanged.
fn escape(location: &str) -> String {
    let mut escaped = String::with_capacity(location.len());
    for byte in location.bytes() {
        if byte.is_ascii_graphic() && !matches!(byte, b'"' | b'<' | b'>' | b'\\' | b'^' | b'`' | b'{' | b'|' | b'}') {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(location: &str) -> Option<String> {
        next_hop(&"https://reg.example:5000/v2/a/blobs/x?y=1".parse().unwrap(), location).map(|uri| uri.to_string())
    }

    #[test]
    fn locations_are_resolved_as_in_browsers() {
        let table = [
            (
                "https://cdn.example/b?sig=a%2Fb",
                Some("https://cdn.example/b?sig=a%2Fb"),
            ),
            ("//cdn.example/b", Some("https://cdn.example/b")),
            ("/v2/b?u=http://x", Some("https://reg.example:5000/v2/b?u=http://x")),
            ("other", Some("https://reg.example:5000/v2/a/blobs/other")),
            ("./other", Some("https://reg.example:5000/v2/a/blobs/other")),
            (
                "../b/other?u=../x",
                Some("https://reg.example:5000/v2/a/b/other?u=../x"),
            ),
            ("?z=2", Some("https://reg.example:5000/v2/a/blobs/x?z=2")),
            ("https://cdn.example/a b#frag", Some("https://cdn.example/a%20b")),
            ("ftp://cdn.example/b", None),
            ("", None),
            ("https://", None),
        ];
        for (location, expected) in table {
            assert_eq!(hop(location).as_deref(), expected, "{location}");
        }
    }

    #[test]
    fn the_authorization_is_sent_only_to_its_own_host() {
        let table = [
            ("https://a.example/x", "https://a.example:443/y", true),
            ("http://a.example/x", "https://a.example/y", true),
            ("https://a.example/x", "http://a.example/y", false),
            ("https://a.example/x", "https://a.example:8443/y", false),
            ("https://a.example/x", "https://b.a.example/y", false),
            ("https://a.example/x", "https://cdn.example/y", false),
        ];
        for (from, to, expected) in table {
            assert_eq!(
                keeps_authorization(&from.parse().unwrap(), &to.parse().unwrap()),
                expected,
                "{from} {to}"
            );
        }
    }
}
