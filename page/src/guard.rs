//! Decides which requests are served, and sets the headers that keep other sites and foreign scripts out.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use daemon::http_server::ClientAddress;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::ApiError;
use crate::login::{Attempt, Attempts, Login, Verdict};

/// The headers of every response. The last directive of the policy makes the browser refuse any text as HTML.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];
/// A browser lets another site send this header only after a preflight request, which the page never grants.
const ACTION_HEADER: &str = "x-kuik";

/// Who may use the page.
pub enum Access {
    /// Everybody who can reach its loopback address. The request must name a loopback host, so that no site can read
    /// the page by pointing its own name at this machine.
    ThisMachine,
    /// Everybody with the login that the function returns for each request; nobody while it returns `None`. The request
    /// may name any host, so no list of hosts is needed: a browser sends a login only to the host it was entered for.
    Login(Box<dyn Fn() -> Option<Login> + Send + Sync>),
}

pub(crate) struct Guard {
    access: Access,
    attempts: Mutex<Attempts>,
    stop: CancellationToken,
}

impl Guard {
    pub(crate) fn new(access: Access, stop: CancellationToken) -> Self {
        let attempts = Mutex::new(Attempts::new());
        Self { access, attempts, stop }
    }

    /// Returns the cookie for a client that has logged in.
    fn admit(&self, request: &Request) -> Result<Option<String>, ApiError> {
        let forbidden = |reason| Err(ApiError::new(StatusCode::FORBIDDEN, reason));
        let headers = request.headers();
        // Another site may link to the page, but not to its API.
        let is_from_other_site = !matches!(text(headers, "sec-fetch-site"), None | Some("same-origin" | "none"));
        if is_from_other_site && request.uri().path().starts_with("/api/") {
            return forbidden("requests from other sites are refused");
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) && !headers.contains_key(ACTION_HEADER) {
            return forbidden("actions need the header X-Kuik: 1");
        }
        match &self.access {
            Access::ThisMachine if text(headers, "host").is_some_and(is_loopback) => Ok(None),
            Access::ThisMachine => forbidden("this page has no login, so open it as localhost or 127.0.0.1"),
            Access::Login(current) => self.check_login(current(), request).map(Some),
        }
    }

    fn check_login(&self, login: Option<Login>, request: &Request) -> Result<String, ApiError> {
        let no_password = || {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the page has no password yet: see its log",
            )
        };
        let login = login
            .filter(|login| !login.password.is_empty())
            .ok_or_else(no_password)?;
        let attempt = Attempt {
            authorization: text(request.headers(), "authorization"),
            cookies: text(request.headers(), "cookie").unwrap_or_default(),
            client: request.extensions().get::<ClientAddress>().map(|client| client.0.ip()),
        };
        let mut attempts = self.attempts.lock().unwrap_or_else(PoisonError::into_inner);
        match attempts.check(&login, attempt, Instant::now()) {
            Verdict::Right => Ok(format!("{}; Path=/; HttpOnly; SameSite=Strict", attempts.mark(&login))),
            Verdict::Wrong => Err(ApiError::new(
                StatusCode::UNAUTHORIZED,
                "the user name or the password is wrong",
            )),
            Verdict::Missing => Err(ApiError::new(StatusCode::UNAUTHORIZED, "the page needs a login")),
            Verdict::TooMany => Err(ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many wrong passwords: try again in a minute",
            )),
        }
    }
}

/// The middleware of all requests. A request ends when the server stops, so that a slow action does not delay that.
pub(crate) async fn check(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let stopping = || ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "the page is stopping");
    let mut response = match guard.admit(&request) {
        Ok(cookie) => {
            let served = guard.stop.run_until_cancelled(next.run(request)).await;
            let cookie = cookie.map(|cookie| [(header::SET_COOKIE, cookie)]);
            (cookie, served.ok_or_else(stopping)).into_response()
        }
        Err(refusal) => refusal.into_response(),
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"kuik\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    let headers = HEADERS.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}

fn text<'headers>(headers: &'headers HeaderMap, name: &str) -> Option<&'headers str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether the value of a `Host` header names this machine. Any port is accepted, as through an SSH tunnel.
fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}
