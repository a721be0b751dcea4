//! Pages of tags as some registries identify them: by an opaque token instead of the last tag.

use distribution::Body;
use http::header::LINK;
use http::request::Parts;
use http::{HeaderValue, Response};

/// The query parameter of the specification, which names the last tag of the previous page.
const LAST: &str = "last=";
/// The query parameter of this registry, with a token.
const NEXT_PAGE: &str = "next_page=";

/// Replaces the parameter of this registry with that of the specification. Returns false for any other parameter.
pub(super) fn read(head: &mut Parts) -> bool {
    let target = head.uri.to_string();
    let Some((before, rest)) = target.split_once(NEXT_PAGE) else {
        return !target.contains(LAST);
    };
    let (token, after) = rest.split_at(rest.find('&').unwrap_or(rest.len()));
    let tag: String = token
        .split('-')
        .filter_map(|code| code.parse::<u8>().ok())
        .map(char::from)
        .collect();
    match format!("{before}{LAST}{tag}{after}").parse() {
        Ok(uri) if !tag.is_empty() => head.uri = uri,
        _ => return false,
    }
    true
}

/// Replaces the last tag in the link to the next page with a token.
pub(super) fn write(response: &mut Response<Body>) {
    let Some(link) = response.headers().get(LINK).and_then(|link| link.to_str().ok()) else {
        return;
    };
    let (before, rest) = link.split_once(LAST).expect("the link names the last tag");
    let (tag, after) = rest.split_at(rest.find(['&', '>']).expect("a link has an end"));
    let token: Vec<String> = tag.bytes().map(|byte| byte.to_string()).collect();
    let link = format!("{before}{NEXT_PAGE}{}{after}", token.join("-"));
    let link = HeaderValue::from_str(&link).expect("a link is a header value");
    response.headers_mut().insert(LINK, link);
}
