//! Parses the `Link` header (RFC 8288) as registries write it.
//!
//! The parser is as tolerant as clients that use the first `<…>` that they see.

use http::header::LINK;
use http::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;

use crate::transport::redirect::next_hop;

/// Returns the address of the page that follows `current`.
pub(super) fn next(headers: &HeaderMap, current: &Uri) -> Option<Uri> {
    let headers: Vec<String> = headers
        .get_all(LINK)
        .iter()
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        .collect();
    let links: Vec<Link<'_>> = headers.iter().flat_map(|header| Links(header)).collect();
    let has_next = |link: &&Link<'_>| link.relation.as_deref().is_some_and(is_next);
    let unnamed = || links.iter().find(|link| link.relation.is_none());
    let link = links.iter().find(has_next).or_else(unnamed)?;
    Some(restore_https(next_hop(current, link.target)?, current))
}

/// Returns true if the link names the next page by the last tag of this one, as the specification requires. Any client
/// can then continue from any tag.
pub(super) fn is_after(next: &Uri, last_tag: &str) -> bool {
    let pairs = next.query().unwrap_or_default().split('&');
    let mut is_last_tag = false;
    for (name, value) in pairs.filter_map(|pair| pair.split_once('=')) {
        match name {
            "last" => is_last_tag = percent_decode_str(value).decode_utf8_lossy() == last_tag,
            "n" => {}
            // This parameter may select the page.
            _ if !value.is_empty() => return false,
            _ => {}
        }
    }
    is_last_tag
}

/// Changes a link from http back to https: a registry behind a proxy that terminates TLS does not know that clients use
/// TLS.
fn restore_https(next: Uri, current: &Uri) -> Uri {
    let is_downgrade = current.scheme_str() == Some("https") && next.scheme_str() == Some("http");
    let port = next.port_u16();
    let is_same = next.host() == current.host() && (matches!(port, None | Some(80)) || port == current.port_u16());
    if !is_downgrade || !is_same {
        return next;
    }
    let mut parts = next.clone().into_parts();
    parts.scheme = current.scheme().cloned();
    parts.authority = current.authority().cloned();
    Uri::from_parts(parts).unwrap_or(next)
}

/// Returns true if `rel`, a list of relations, contains `next`.
fn is_next(relation: &str) -> bool {
    relation
        .split_ascii_whitespace()
        .any(|name| name.eq_ignore_ascii_case("next"))
}

#[derive(Debug)]
struct Link<'a> {
    target: &'a str,
    /// The first `rel`, unquoted.
    relation: Option<String>,
}

/// An iterator over the links of one header. It skips anything that is not a link.
struct Links<'a>(&'a str);

impl<'a> Iterator for Links<'a> {
    type Item = Link<'a>;

    fn next(&mut self) -> Option<Link<'a>> {
        let (_, rest) = self.0.split_once('<')?;
        let (target, mut rest) = rest.split_once('>')?;
        let mut relation = None;
        loop {
            rest = rest.trim_start();
            let Some(parameter) = rest.strip_prefix(';') else { break };
            let (name, value, after) = split_parameter(parameter);
            if name.eq_ignore_ascii_case("rel") && relation.is_none() {
                relation = Some(value);
            }
            rest = after;
        }
        self.0 = rest;
        Some(Link {
            target: target.trim(),
            relation,
        })
    }
}

/// Returns name and value of the first parameter in `text`, and the remaining text.
fn split_parameter(text: &str) -> (&str, String, &str) {
    let end = text.find(['=', ';', ',']).unwrap_or(text.len());
    let (name, rest) = (text[..end].trim(), &text[end..]);
    let Some(value) = rest.strip_prefix('=').map(str::trim_start) else {
        return (name, String::new(), rest);
    };
    match value.strip_prefix('"') {
        Some(quoted) => {
            let (value, rest) = split_quoted(quoted);
            (name, value, rest)
        }
        None => {
            let end = value.find([';', ',']).unwrap_or(value.len());
            (name, value[..end].trim().to_owned(), &value[end..])
        }
    }
}

/// Splits a quoted string, whose first quote is already removed, from the text after it.
fn split_quoted(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (value, &text[at + 1..]),
            '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
            _ => value.push(character),
        }
    }
    (value, "")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PAGE: &str = "https://r.example:5000/v2/a/tags/list?n=2";

    fn next_of(links: &[&str]) -> Option<String> {
        let headers = links.iter().map(|link| (LINK, link.parse().unwrap())).collect();
        next(&headers, &PAGE.parse().unwrap()).map(|uri| uri.to_string())
    }

    #[test]
    fn the_next_page_is_found_in_all_forms_of_link_headers() {
        let expected = Some("https://r.example:5000/v2/a/tags/list?last=b&n=2".to_owned());
        let table: [&[&str]; 16] = [
            &[r#"</v2/a/tags/list?last=b&n=2>; rel="next""#],
            &["</v2/a/tags/list?last=b&n=2>;rel=next"],
            &["</v2/a/tags/list?last=b&n=2>; REL = Next"],
            &[r#"</v2/a/tags/list?last=b&n=2>; rel="last next""#],
            &[r#"</v2/a/tags/list?last=b&n=2>; title="a, b; rel=prev"; rel="next""#],
            &[r#"</v2/a/tags/list?last=b&n=2>; title="\"; rel=prev"; rel=next; rel=prev"#],
            &[r#"< /v2/a/tags/list?last=b&n=2 > ; rel="next""#],
            &[r#"<?last=b&n=2>; rel="next""#],
            &[r#"<list?last=b&n=2>; rel="next""#],
            &[r#"<./list?last=b&n=2>; rel="next""#],
            &[r#"<../tags/list?last=b&n=2>; rel="next""#],
            &[r#"<//r.example:5000/v2/a/tags/list?last=b&n=2>; rel="next""#],
            &[r#"<http://r.example/v2/a/tags/list?last=b&n=2>; rel="next""#],
            &[r#"</v2/x,y>; rel="prev", </v2/a/tags/list?last=b&n=2>; rel="next""#],
            &[
                r#"</v2/x>; rel="nextish""#,
                r#"</v2/a/tags/list?last=b&n=2>; rel="next""#,
            ],
            &["</v2/a/tags/list?last=b&n=2>"],
        ];
        for links in table {
            assert_eq!(next_of(links), expected, "{links:?}");
        }
        for links in [&["nonsense"][..], &[r#"</v2/x>; rel="prev""#], &["<"], &["<>"], &[]] {
            assert_eq!(next_of(links), None, "{links:?}");
        }
    }

    #[test]
    fn a_link_to_another_host_stays_unchanged() {
        for target in ["https://other.example/x?cursor=a%2Fb%3D%3D", "http://r.example:5001/x"] {
            let link = format!("<{target}>; rel=next");
            assert_eq!(next_of(&[&link]).as_deref(), Some(target));
        }
    }

    #[test]
    fn a_page_is_named_by_the_last_tag_only_without_other_parameters() {
        let table = [
            ("?last=v1.0&n=2", true),
            ("?n=0&last=v1%2E0&orderby=", true),
            ("?last=v1.0&next_page=abc", false),
            ("?last=10000", false),
            ("?last=", false),
            ("?next_page=v1.0", false),
            ("", false),
        ];
        for (query, expected) in table {
            let uri = format!("http://r/v2/a/tags/list{query}").parse().unwrap();
            assert_eq!(is_after(&uri, "v1.0"), expected, "{query}");
        }
    }

    proptest! {
        #[test]
        fn the_parser_ends_and_does_not_panic_on_any_header(header in "[<>;,=\"\\\\ a-zé]{0,40}") {
            for link in Links(&header).take(100) {
                prop_assert!(!link.target.contains('>'));
            }
        }
    }
}
