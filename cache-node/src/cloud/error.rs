//! The problems of a request to a cloud's service.

use std::error::Error;

use http::StatusCode;
use object_store::client::{HttpError, HttpErrorKind};

use super::quote::{code, explanation, joined, printable};

/// Number of consecutive bytes that identify a part of a secret. Services shorten the tokens that they quote.
const PART_BYTES: usize = 12;

/// A problem with a service, or with the settings for it. Its text has no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct CloudError {
    pub(crate) kind: CloudErrorKind,
    detail: String,
}

/// The kind of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloudErrorKind {
    /// There is no response, or a server error.
    Unreachable,
    Throttling,
    /// The service issues no credentials.
    Refusing,
    /// A setting is missing or malformed.
    Misconfigured,
}

impl CloudError {
    pub(crate) fn new(kind: CloudErrorKind, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { kind, detail }
    }

    /// Returns the problem that an error response from a credentials service indicates.
    pub(super) fn of_identity_response(host: &str, status: StatusCode, body: &str) -> Self {
        let code = code(body);
        let kind = match (status.as_u16(), code.as_str()) {
            (429, _) | (_, "Throttling" | "ThrottlingException") => CloudErrorKind::Throttling,
            (408 | 500.., _) => CloudErrorKind::Unreachable,
            _ => CloudErrorKind::Refusing,
        };
        let advice = match status {
            StatusCode::NOT_FOUND => "; check that the pod or the machine has a role",
            _ => "",
        };
        let quote = printable(&joined([&*status.to_string(), &code, &explanation(body)]));
        Self::new(kind, format!("{host} responds with {quote}{advice}"))
    }

    /// Returns the problem of a request that could not be built. It leaves out the value, which may be a key.
    pub(super) fn invalid_request() -> Self {
        let detail = "a setting or a token cannot be part of a request; check them for spaces and line ends";
        Self::new(CloudErrorKind::Misconfigured, detail)
    }

    /// Returns the problem that one cause of an error stands for, if that cause is a known one.
    pub(crate) fn of_cause(cause: &(dyn Error + 'static)) -> Option<Self> {
        match cause.downcast_ref::<HttpError>() {
            Some(error) => (error.kind() == HttpErrorKind::InvalidRequest).then(Self::invalid_request),
            None => cause.downcast_ref::<Self>().cloned(),
        }
    }

    /// Returns the problem behind an error of `object_store` or of a request.
    pub(crate) fn behind(error: &(dyn Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |error| (**error).source());
        causes().find_map(Self::of_cause).unwrap_or_else(|| {
            // The outer errors have the URL, which may contain a token.
            let innermost = causes().last().map(ToString::to_string).unwrap_or_default();
            Self::new(CloudErrorKind::Refusing, printable(&innermost))
        })
    }

    /// Leaves out the words that repeat a part of `secret`.
    pub(crate) fn without(self, secret: &str) -> Self {
        let repeats = |word: &str| {
            let mut parts = word.as_bytes().windows(PART_BYTES.min(secret.len()).max(1));
            parts.any(|part| secret.as_bytes().windows(part.len()).any(|own| own == part))
        };
        let words = self
            .detail
            .split(' ')
            .map(|word| if repeats(word) { "…" } else { word });
        Self::new(self.kind, words.collect::<Vec<_>>().join(" "))
    }

    /// Whether the same request may succeed in a moment.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.kind, CloudErrorKind::Unreachable | CloudErrorKind::Throttling)
    }
}

impl From<CloudError> for object_store::Error {
    fn from(problem: CloudError) -> Self {
        let (store, source) = ("kuik", Box::new(problem));
        Self::Generic { store, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_secret_is_left_out() {
        let body = r#"{"errors": [{"code": "UNAUTHORIZED", "message": "token 'hunter2-hunter2-hu...' has expired"}]}"#;
        let error = CloudError::of_identity_response("reg.test", StatusCode::UNAUTHORIZED, body);
        assert_eq!(
            error.without("hunter2-hunter2-hunter2").to_string(),
            "reg.test responds with 401 Unauthorized: UNAUTHORIZED: token … has expired"
        );
    }
}
