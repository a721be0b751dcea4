//! Handles a request to a fake registry: records it, checks credentials, redirects or answers it, and applies faults.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use distribution::{Body, Client, Routes};
use futures::{FutureExt, StreamExt};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use oci::{Digest, Endpoint, ErrorCode, ErrorDocument};
use tokio::time::sleep;

use super::Shared;
use super::auth::base_url;
use super::connections::Reset;
use super::fault::{Fault, PlannedFault, Stage};
use super::flow::{Effect, Flow, RateLimit};
use super::paging;
use super::requests::{CONTENT_PATH, Route, Seen};

/// Answers the requests of one connection.
pub(super) struct FakeRoutes {
    pub(super) shared: Arc<Shared>,
    pub(super) reset: Arc<Reset>,
    pub(super) address: SocketAddr,
    pub(super) content_address: Option<SocketAddr>,
    pub(super) is_content: bool,
}

impl Routes for FakeRoutes {
    fn claims(&self, _head: &Parts) -> bool {
        true
    }

    async fn handle(&self, head: Parts, _body: Incoming, client: Client) -> Response<Body> {
        let request = Seen::new(&head);
        self.shared.requests.add(request.clone());
        let (refusal, counts) = self
            .shared
            .counts()
            .count(&request, self.shared.authenticator.allows(&request));
        let mut response = match refusal {
            Some(status) => error_response(status),
            None => self.answer_with_faults(head, &request, client).await,
        };
        set(response.headers_mut(), &counts);
        response
    }
}

impl FakeRoutes {
    async fn answer_with_faults(&self, mut head: Parts, request: &Seen, client: Client) -> Response<Body> {
        let planned = self.shared.faults.pick(request);
        if let Some(error) = self.before_headers(planned.as_deref(), request).await {
            return error;
        }
        if planned
            .as_ref()
            .is_some_and(|planned| planned.fault == Fault::IgnoreRange)
        {
            head.headers.remove(http::header::RANGE);
        }
        let response = self.answer(head, request, client).await;
        self.distort(response, planned, request)
    }

    /// Applies a fault that happens before the response headers. Returns the response if the fault replaces it.
    async fn before_headers(&self, planned: Option<&PlannedFault>, request: &Seen) -> Option<Response<Body>> {
        let planned = planned?;
        match &planned.fault {
            Fault::Hang(Stage::Headers) => planned.lifted.cancelled().await,
            Fault::Pause(Stage::Headers, time) => {
                let _connection = Arc::clone(&self.shared.counts().downloads);
                sleep(*time).await;
            }
            Fault::Reset(Stage::Headers) => {
                self.reset.reset();
                std::future::pending().await
            }
            Fault::Status(status) => return Some(error_response(*status)),
            Fault::StatusWith(status, headers) => {
                let mut response = error_response(*status);
                set(response.headers_mut(), headers);
                return Some(response);
            }
            Fault::Challenge => return Some(self.challenge(request)),
            _ => (),
        }
        None
    }

    async fn answer(&self, mut head: Parts, request: &Seen, client: Client) -> Response<Body> {
        if request.route == Route::Token {
            return match self.shared.authenticator.issue(request) {
                Some(token) => json_response(StatusCode::OK, token),
                None => error_response(401),
            };
        }
        if self.is_content {
            return match content_path(&self.shared, request) {
                Some(path) => {
                    head.uri = path.parse().expect("an endpoint's path is a target");
                    self.shared.protocol.answer(&head, client).await
                }
                None => error_response(400),
            };
        }
        if !self.shared.authenticator.allows(request) {
            return self.challenge(request);
        }
        if let (Route::Blob(digest), Some(address)) = (&request.route, self.content_address) {
            return redirect(digest, address);
        }
        if self.shared.token_pages && request.route == Route::Tags {
            if !paging::read(&mut head) {
                return error_response(405);
            }
            let mut response = self.shared.protocol.answer(&head, client).await;
            paging::write(&mut response);
            return response;
        }
        self.shared.protocol.answer(&head, client).await
    }

    fn challenge(&self, request: &Seen) -> Response<Body> {
        let base_url = base_url(self.shared.tls.is_some(), self.address);
        let challenge = self.shared.authenticator.challenge(&base_url, request);
        let mut response = error_response(401);
        let value = HeaderValue::from_str(&challenge).expect("a challenge is a header value");
        response.headers_mut().insert(WWW_AUTHENTICATE, value);
        response
    }

    fn distort(&self, response: Response<Body>, planned: Option<Arc<PlannedFault>>, request: &Seen) -> Response<Body> {
        let (mut head, body) = response.into_parts();
        let mut size = body.size_hint().exact();
        if let Some(Fault::LieLength { delta }) = planned.as_ref().map(|planned| &planned.fault) {
            let announced = head
                .headers
                .get(CONTENT_LENGTH)
                .and_then(|length| length.to_str().ok()?.parse().ok());
            let truth: u64 = announced.or(size).unwrap_or(0);
            let claimed = truth.saturating_add_signed(*delta);
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from(claimed));
            // hyper truncates a body of unknown size at the header's length. A body that ends earlier has to claim that
            // size.
            size = (claimed > truth).then_some(claimed);
        }
        if let Some(Fault::OmitHeaders(names)) = planned.as_ref().map(|planned| &planned.fault) {
            for name in names {
                head.headers.remove(*name);
            }
            // hyper adds the header only if it knows the size.
            size = size.filter(|_| !names.contains(&CONTENT_LENGTH.as_str()));
        }
        if let Some(Fault::SetHeaders(headers)) = planned.as_ref().map(|planned| &planned.fault) {
            set(&mut head.headers, headers);
        }
        if request.method == Method::HEAD {
            return Response::from_parts(head, Body::empty());
        }
        let (sent, download) = match (&request.route, head.status.is_success()) {
            (Route::Blob(digest) | Route::Content(digest), true) => (
                self.shared.requests.sent(digest),
                Arc::clone(&self.shared.counts().downloads),
            ),
            _ => (Arc::<AtomicU64>::default(), Arc::default()),
        };
        let mut flow = Flow {
            source: body.into_data_stream().boxed(),
            effect: Effect::None,
            at: 0,
            rates: vec![self.shared.rate.clone()],
            sent,
            _download: download,
        };
        if let Some(planned) = planned {
            self.apply(&planned, &mut flow);
        }
        Response::from_parts(head, Body::stream(flow.into_stream(), size))
    }

    fn apply(&self, planned: &PlannedFault, flow: &mut Flow) {
        let offset = |stage: Stage| match stage {
            Stage::Body { after_bytes } => after_bytes,
            Stage::Headers | Stage::FirstByte => 0,
        };
        (flow.effect, flow.at) = match planned.fault {
            Fault::Hang(stage @ (Stage::FirstByte | Stage::Body { .. })) => (
                Effect::Wait(planned.lifted.clone().cancelled_owned().boxed()),
                offset(stage),
            ),
            Fault::Pause(stage @ (Stage::FirstByte | Stage::Body { .. }), time) => {
                (Effect::Wait(pause(time).boxed()), offset(stage))
            }
            Fault::Reset(stage) => {
                let reset = Arc::clone(&self.reset);
                (Effect::Reset(Box::new(move || reset.reset())), offset(stage))
            }
            Fault::Truncate { after_bytes } => (Effect::End, after_bytes),
            Fault::FlipByte { at } => (Effect::Flip, at),
            Fault::Rate { bytes_per_second } => {
                flow.rates.push(RateLimit::new(bytes_per_second));
                return;
            }
            _ => return,
        };
    }
}

fn set(headers: &mut HeaderMap, added: &[(&'static str, String)]) {
    for (name, value) in added {
        let value = HeaderValue::from_str(value).expect("a header value");
        headers.insert(HeaderName::from_static(name), value);
    }
}

async fn pause(time: Duration) {
    sleep(time).await;
}

/// Returns the protocol's path of a blob at the target of a redirect; `None` if the client also sent credentials there.
fn content_path(shared: &Shared, request: &Seen) -> Option<String> {
    let Route::Content(digest) = &request.route else {
        return None;
    };
    let name = shared
        .library
        .repository_of_blob(digest)
        .filter(|_| request.header(AUTHORIZATION).is_none())?;
    Some(
        Endpoint::Blob {
            name,
            digest: digest.clone(),
        }
        .path(),
    )
}

fn redirect(digest: &Digest, address: SocketAddr) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    let location = format!("http://{address}{CONTENT_PATH}{digest}?signature=fake");
    response.headers_mut().insert(
        LOCATION,
        HeaderValue::from_str(&location).expect("a URL is a header value"),
    );
    response
}

fn error_response(status: u16) -> Response<Body> {
    let code = match status {
        401 => ErrorCode::Unauthorized,
        403 => ErrorCode::Denied,
        404 => ErrorCode::ManifestUnknown,
        429 => ErrorCode::TooManyRequests,
        _ => ErrorCode::Unknown,
    };
    let status = StatusCode::from_u16(status).expect("a status code");
    json_response(status, ErrorDocument::new(code, "fault injected by a test").to_json())
}

fn json_response(status: StatusCode, json: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(Body::full(json));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
