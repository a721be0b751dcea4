//! The problems of an object store, by what an operator can do about them.

use std::error::Error;
use std::time::{Duration, SystemTime};

use http::header::DATE;
use http::{HeaderMap, StatusCode};

use crate::cloud::quote::{element, explanation, joined, printable};
use crate::cloud::{CloudError, CloudErrorKind};

/// S3 and Azure refuse requests from a clock that is further off.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(15 * 60);
/// Garage and Backblaze B2 report an exhausted quota as `AccessDenied`, with these words.
const WORDS_OF_QUOTAS: [&str; 2] = ["quota is reached", "storage cap exceeded"];

/// A problem with the object store. Its text has no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("object store {}: {detail}", self.phrase())]
pub struct BucketError {
    pub(crate) kind: ErrorKind,
    detail: String,
    origin: Origin,
}

/// Where a problem appeared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Store,
    /// In a response that does not come from an object store's API.
    Stranger,
    /// In the request for credentials.
    Identity,
}

/// The kind of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// There is no response, or a server error.
    Unreachable,
    /// The object store responds, but a pull would be faster without it.
    Slow,
    Throttling,
    /// Credentials or permissions are missing.
    Refusing,
    /// The clock of this node is wrong.
    Clock,
    /// The bucket, the region or the prefix is wrong.
    Misconfigured,
    Full,
    /// The object store lacks data that it has acknowledged, or returns different bytes.
    Corrupt,
    /// Another cluster holds the lease.
    Foreign,
    /// Anything else.
    Failing,
}

impl ErrorKind {
    /// Every kind, with its name in reports and metrics.
    pub(crate) const ALL: [(Self, &'static str); 10] = [
        (Self::Unreachable, "unreachable"),
        (Self::Slow, "slow"),
        (Self::Throttling, "throttling"),
        (Self::Refusing, "refusing"),
        (Self::Clock, "clock"),
        (Self::Misconfigured, "misconfigured"),
        (Self::Full, "full"),
        (Self::Corrupt, "corrupt"),
        (Self::Foreign, "foreign"),
        (Self::Failing, "failing"),
    ];

    pub(crate) fn name(self) -> &'static str {
        let named = Self::ALL.iter().find(|(kind, _)| *kind == self);
        named.expect("all kinds are listed").1
    }

    fn phrase(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::Slow => "is slow",
            Self::Throttling => "is throttling",
            Self::Refusing => "refuses access",
            Self::Clock => "has another time",
            Self::Misconfigured => "is misconfigured",
            Self::Full => "is full",
            Self::Corrupt => "has lost data",
            Self::Foreign => "is not this cluster's now",
            Self::Failing => "fails",
        }
    }

    /// Whether the same request may succeed in a moment.
    pub(super) fn is_temporary(self) -> bool {
        matches!(self, Self::Unreachable | Self::Throttling)
    }
}

impl BucketError {
    pub(crate) fn new(kind: ErrorKind, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self {
            kind,
            detail,
            origin: Origin::Store,
        }
    }

    fn phrase(&self) -> &'static str {
        match self.origin {
            Origin::Identity => "was not asked, since no credentials were issued",
            Origin::Store | Origin::Stranger => self.kind.phrase(),
        }
    }

    /// Whether the object store itself has refused access.
    pub(super) fn is_denied(&self) -> bool {
        self.kind == ErrorKind::Refusing && self.origin != Origin::Identity
    }

    /// Adds the usual cause of responses that make no sense.
    pub(super) fn with_endpoint_advice(mut self) -> Self {
        if self.kind == ErrorKind::Failing && self.origin == Origin::Stranger {
            self.detail += "; check that the endpoint is that of the object store's API, without the bucket";
        }
        self
    }

    /// Returns the same problem as the reason why there are no credentials.
    pub(super) fn of_credentials(mut self) -> Self {
        if self.kind == ErrorKind::Failing {
            self.kind = ErrorKind::Refusing;
        }
        Self {
            origin: Origin::Identity,
            ..self
        }
    }

    /// Returns the problem that an error response indicates. `None` for a normal answer, such as "no such object".
    pub(super) fn of_response(status: StatusCode, headers: &HeaderMap, body: &str, now: SystemTime) -> Option<Self> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let code = element(body, "Code").or(header("x-ms-error-code")).unwrap_or_default();
        let theirs = header(DATE.as_str()).and_then(|date| httpdate::parse_http_date(date).ok());
        let skew = theirs.map(|theirs| now.duration_since(theirs).unwrap_or_else(|ahead| ahead.duration()));
        let skew = skew.unwrap_or_default();
        let explanation = explanation(body);
        let is_full = status == StatusCode::INSUFFICIENT_STORAGE
            || matches!(
                code,
                "QuotaExceeded" | "InsufficientStorage" | "XMinioAdminBucketQuotaExceeded"
            )
            || WORDS_OF_QUOTAS.iter().any(|words| explanation.contains(words));
        let (kind, advice) = match (status.as_u16(), code) {
            (400..=403, _) if skew > CLOCK_SKEW_MAX || code == "RequestTimeTooSkewed" => {
                let minutes = skew.as_secs() / 60;
                let detail = format!("the clock of this machine differs by {minutes} minutes; synchronize it");
                return Some(Self::new(ErrorKind::Clock, detail));
            }
            _ if is_full => (ErrorKind::Full, "; raise its quota, or remove images"),
            (429, _) | (_, "SlowDown" | "ServerBusy" | "TooManyRequests") => (ErrorKind::Throttling, ""),
            (_, "InvalidObjectState" | "BlobArchived") => {
                (ErrorKind::Corrupt, "; let no lifecycle rule archive objects")
            }
            (_, "NoSuchBucket" | "ContainerNotFound" | "InvalidBucketName") => {
                (ErrorKind::Misconfigured, "; create the bucket, or correct its name")
            }
            (300..=303 | 307 | 308, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                (ErrorKind::Misconfigured, "; check the region and the endpoint")
            }
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AuthenticationFailed" | "ExpiredToken") => {
                (ErrorKind::Refusing, "; check the keys")
            }
            (401 | 403, _) => (ErrorKind::Refusing, "; check the credentials and their rights"),
            (408 | 500 | 502.., _) | (_, "RequestTimeout" | "InternalError") => (ErrorKind::Unreachable, ""),
            (404, _) => return None,
            _ => (ErrorKind::Failing, ""),
        };
        let (origin, name) = match code {
            "" => (Origin::Stranger, status.to_string()),
            code => (Origin::Store, code.to_owned()),
        };
        let region = header("x-amz-bucket-region").unwrap_or_default();
        let detail = printable(&joined([&*name, &explanation, region])) + advice;
        Some(Self { kind, detail, origin })
    }
}

impl From<CloudError> for BucketError {
    fn from(error: CloudError) -> Self {
        let kind = match error.kind {
            CloudErrorKind::Unreachable => ErrorKind::Unreachable,
            CloudErrorKind::Throttling => ErrorKind::Throttling,
            CloudErrorKind::Refusing => ErrorKind::Refusing,
            CloudErrorKind::Misconfigured => ErrorKind::Misconfigured,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<object_store::Error> for BucketError {
    fn from(error: object_store::Error) -> Self {
        let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
        let causes: Vec<&(dyn Error + 'static)> = causes.collect();
        if let Some(known) = causes.iter().find_map(|cause| cause.downcast_ref::<Self>()) {
            return known.clone();
        }
        if let Some(known) = causes.iter().find_map(|cause| CloudError::of_cause(*cause)) {
            return known.into();
        }
        // The outer errors have the URL, which may contain a signature.
        let innermost = causes.last().map(ToString::to_string).unwrap_or_default();
        // S3 may report a failure in the body of a response with status 200.
        let in_body = element(&innermost, "Code")
            .and_then(|_| Self::of_response(StatusCode::OK, &HeaderMap::new(), &innermost, SystemTime::UNIX_EPOCH));
        in_body.unwrap_or_else(|| Self {
            origin: Origin::Stranger,
            ..Self::new(ErrorKind::Failing, printable(&innermost))
        })
    }
}

impl From<BucketError> for object_store::Error {
    fn from(problem: BucketError) -> Self {
        let (store, source) = ("kuik", Box::new(problem));
        Self::Generic { store, source }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cloud::quote::CHARS_MAX;

    fn problem(status: u16, body: &str, skew_minutes: u64) -> Option<BucketError> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let theirs = httpdate::fmt_http_date(now + Duration::from_secs(60 * skew_minutes));
        let headers = HeaderMap::from_iter([(DATE, theirs.parse().unwrap())]);
        BucketError::of_response(StatusCode::from_u16(status).unwrap(), &headers, body, now)
    }

    #[test]
    fn responses_are_told_apart() {
        for (status, code, expected) in [
            (404, "NoSuchKey", None),
            (404, "NoSuchBucket", Some(ErrorKind::Misconfigured)),
            (301, "PermanentRedirect", Some(ErrorKind::Misconfigured)),
            (400, "AuthorizationHeaderMalformed", Some(ErrorKind::Misconfigured)),
            (403, "AccessDenied", Some(ErrorKind::Refusing)),
            (400, "ExpiredToken", Some(ErrorKind::Refusing)),
            (403, "QuotaExceeded", Some(ErrorKind::Full)),
            (403, "InvalidObjectState", Some(ErrorKind::Corrupt)),
            (409, "BlobArchived", Some(ErrorKind::Corrupt)),
            (503, "SlowDown", Some(ErrorKind::Throttling)),
            (503, "", Some(ErrorKind::Unreachable)),
            (416, "InvalidRange", Some(ErrorKind::Failing)),
        ] {
            let problem = problem(status, &format!("<Error><Code>{code}</Code></Error>"), 0);
            assert_eq!(problem.map(|problem| problem.kind), expected, "{status} {code}");
        }
    }

    #[test]
    fn wrong_clock_is_named_with_its_difference() {
        let text = problem(403, "", 20).unwrap().to_string();
        assert!(text.contains("clock of this machine differs by 20 minutes"), "{text}");
    }

    #[test]
    fn keys_in_a_response_are_not_quoted() {
        let body = "<Code>SignatureDoesNotMatch</Code><Message>No match.\nhunter2</Message><Key>hunter2</Key>";
        assert_eq!(
            problem(403, body, 0).unwrap().to_string(),
            "object store refuses access: SignatureDoesNotMatch: No match; check the keys"
        );
    }

    #[test]
    fn quota_is_recognized_by_its_message() {
        for (message, expected) in [
            ("Forbidden: Bucket size quota is reached", ErrorKind::Full),
            ("Cannot upload files, storage cap exceeded.", ErrorKind::Full),
            ("Cannot download file, transaction cap exceeded.", ErrorKind::Refusing),
        ] {
            let body = format!("<Code>AccessDenied</Code><Message>{message}</Message>");
            assert_eq!(problem(403, &body, 0).unwrap().kind, expected, "{message}");
        }
    }

    #[test]
    fn endpoint_is_blamed_only_if_the_response_is_not_a_stores() {
        let is_blamed = |problem: BucketError| problem.with_endpoint_advice().detail.contains("endpoint");
        assert!(is_blamed(problem(405, "<html>", 0).unwrap()));
        assert!(!is_blamed(problem(400, "<Code>InvalidRequest</Code>", 0).unwrap()));
        let (store, source) = ("S3", "error response: <Code>InternalError</Code>".into());
        let in_body = BucketError::from(object_store::Error::Generic { store, source });
        assert_eq!(in_body.to_string(), "object store is unreachable: InternalError");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn any_body_gives_one_short_line(status in 300_u16..600, body in "(<Code>|<Message>|</|\n|\\PC){0,400}") {
            let text = problem(status, &body, 0).map(|problem| problem.to_string()).unwrap_or_default();
            prop_assert!(!text.contains('\n') && text.chars().count() < CHARS_MAX + 100);
        }
    }
}
