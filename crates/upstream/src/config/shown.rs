//! Removes secrets from URLs, so that messages may quote them.

/// Returns `text` without the secret parts of a URL: user and password, and the query, which may be a signature.
///
/// `…` replaces the removed parts. Also works on text that is not a URL, since error messages quote that too.
pub fn without_secrets(text: &str) -> String {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), text),
    };
    let (user, rest) = match rest.rsplit_once('@') {
        Some((_, rest)) => ("…@", rest),
        None => ("", rest),
    };
    let (shown, has_more) = match rest.find(['?', '#']) {
        Some(end) => (&rest[..end], true),
        None => (rest, false),
    };
    let authority = shown.split('/').next().unwrap_or_default();
    // `user:password` without a host looks like a host with a port.
    let shown = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') && !port.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{host}:…")
        }
        _ => shown.to_owned(),
    };
    format!("{scheme}{user}{shown}{}", if has_more { "?…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_passwords_and_queries_are_removed() {
        let table = [
            ("https://quay.io:443/base", "https://quay.io:443/base"),
            ("quay.io", "quay.io"),
            ("[::1]:5000", "[::1]:5000"),
            ("http://[::1]/", "http://[::1]/"),
            ("http://user:secret@127.0.0.1:5000/", "http://…@127.0.0.1:5000/"),
            ("http://user:se/cr@e?t#@reg.test", "http://…@reg.test"),
            ("user:secret@reg.test", "…@reg.test"),
            ("http://user:secret", "http://user:…"),
            ("http://user:secret/x", "http://user:…"),
            ("https://reg.test/?token=secret", "https://reg.test/?…"),
        ];
        for (text, shown) in table {
            assert_eq!(without_secrets(text), shown);
        }
    }
}
