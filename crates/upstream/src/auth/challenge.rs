//! Parses `WWW-Authenticate`, in which a registry says how to authenticate.
//!
//! Parses RFC 9110 section 11.6.1 as registries really write it: several challenges in one header or several headers,
//! quoted strings with commas and escapes, parameters in any order. The parser never fails and never panics: it skips
//! invalid parts, so that one malformed challenge does not hide a valid one beside it.

use std::fmt;

use http::HeaderMap;
use http::header::WWW_AUTHENTICATE;

/// Maximum number of challenges read from one response.
const CHALLENGES_MAX: usize = 16;

/// One challenge: a scheme and its parameters, names in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Challenge {
    scheme: String,
    parameters: Vec<(String, String)>,
}

impl Challenge {
    /// Returns true if the challenge has this scheme, ignoring case.
    pub(crate) fn is(&self, scheme: &str) -> bool {
        self.scheme.eq_ignore_ascii_case(scheme)
    }

    /// Returns the value of a parameter, unless it is empty.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let value = self
            .parameters
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str());
        value.filter(|value| !value.is_empty())
    }
}

/// Parses all challenges of a response.
pub(crate) fn challenges(headers: &HeaderMap) -> Vec<Challenge> {
    let values = headers.get_all(WWW_AUTHENTICATE).iter();
    let mut challenges: Vec<_> = values
        .flat_map(|value| parse(&String::from_utf8_lossy(value.as_bytes())))
        .collect();
    challenges.truncate(CHALLENGES_MAX);
    challenges
}

/// Parses the challenges of one header value.
pub(crate) fn parse(value: &str) -> Vec<Challenge> {
    let mut scanner = Scanner { rest: value };
    let mut challenges: Vec<Challenge> = Vec::new();
    while challenges.len() <= CHALLENGES_MAX {
        scanner.skip(|c| c.is_ascii_whitespace() || c == ',');
        let word = scanner.take(is_token);
        if word.is_empty() {
            if !scanner.drop_one() {
                break;
            }
            continue;
        }
        match scanner.parameter_value() {
            Some(value) => {
                if let Some(challenge) = challenges.last_mut() {
                    challenge.parameters.push((word.to_ascii_lowercase(), value));
                }
            }
            None => challenges.push(Challenge {
                scheme: word.to_owned(),
                parameters: Vec::new(),
            }),
        }
    }
    challenges.truncate(CHALLENGES_MAX);
    challenges
}

struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn skip(&mut self, is: impl Fn(char) -> bool) {
        self.rest = self.rest.trim_start_matches(is);
    }

    fn take(&mut self, is: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !is(c)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    fn drop_one(&mut self) -> bool {
        let mut chars = self.rest.chars();
        let dropped = chars.next().is_some();
        self.rest = chars.as_str();
        dropped
    }

    /// Returns the value after a `=`; `None` if the word before was a scheme. A scheme's token68 (`Negotiate abc==`) is
    /// parsed as a meaningless parameter.
    fn parameter_value(&mut self) -> Option<String> {
        let after = self.rest.trim_start().strip_prefix('=')?;
        self.rest = after.trim_start();
        match self.rest.strip_prefix('"') {
            Some(quoted) => {
                self.rest = quoted;
                Some(self.quoted())
            }
            None => Some(self.take(|c| c != ',' && !c.is_ascii_whitespace()).to_owned()),
        }
    }

    fn quoted(&mut self) -> String {
        let mut value = String::new();
        let mut chars = self.rest.chars();
        while let Some(c) = chars.next() {
            match c {
                '"' => break,
                '\\' => value.extend(chars.next()),
                c => value.push(c),
            }
        }
        self.rest = chars.as_str();
        value
    }
}

fn is_token(c: char) -> bool {
    c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c)
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.scheme)?;
        for (index, (name, value)) in self.parameters.iter().enumerate() {
            let separator = if index == 0 { " " } else { "," };
            write!(
                f,
                "{separator}{name}=\"{}\"",
                value.replace('\\', "\\\\").replace('"', "\\\"")
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_challenge_of_docker_hub_is_parsed() {
        let header = concat!(
            r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io","#,
            r#"scope="repository:a/b:pull,push",error="insufficient_scope""#
        );
        let found = parse(header);
        assert_eq!(found.len(), 1);
        assert!(found[0].is("bearer"));
        assert_eq!(found[0].parameter("realm"), Some("https://auth.docker.io/token"));
        assert_eq!(found[0].parameter("scope"), Some("repository:a/b:pull,push"));
        assert_eq!(found[0].parameter("error"), Some("insufficient_scope"));
    }

    #[test]
    fn several_challenges_in_one_header_are_parsed() {
        let found = parse(r#"Basic realm="a, b", Bearer realm=https://r/t , service="s\"q", Negotiate"#);
        let schemes: Vec<_> = found.iter().map(|c| c.scheme.as_str()).collect();
        assert_eq!(schemes, ["Basic", "Bearer", "Negotiate"]);
        assert_eq!(found[0].parameter("realm"), Some("a, b"));
        assert_eq!(found[1].parameter("realm"), Some("https://r/t"));
        assert_eq!(found[1].parameter("service"), Some("s\"q"));
    }

    #[test]
    fn a_malformed_challenge_does_not_hide_a_valid_one() {
        let found = parse(r#"Negotiate abc==, ;;; Bearer Realm="https://r/t" service=s"#);
        let bearer = found.iter().find(|c| c.is("bearer")).unwrap();
        assert_eq!(bearer.parameter("realm"), Some("https://r/t"));
        assert_eq!(bearer.parameter("service"), Some("s"));
    }

    fn challenge() -> impl Strategy<Value = Challenge> {
        let parameter = ("[a-z_][a-z0-9_]{0,8}", "[ -~äé]{0,24}");
        ("[A-Za-z][A-Za-z0-9-]{0,10}", proptest::collection::vec(parameter, 1..5))
            .prop_map(|(scheme, parameters)| Challenge { scheme, parameters })
    }

    proptest! {
        #[test]
        fn the_parser_does_not_panic_on_any_text(text in "\\PC{0,200}") {
            prop_assert!(parse(&text).len() <= CHALLENGES_MAX);
        }

        #[test]
        fn displayed_challenges_are_parsed_back(list in proptest::collection::vec(challenge(), 1..5)) {
            let text = list.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            prop_assert_eq!(parse(&text), list);
        }
    }
}
