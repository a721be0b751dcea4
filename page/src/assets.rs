//! The static files of the page, and the pages of the manual that it shows.

use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use crate::api::ApiError;

macro_rules! files {
    ($directory:literal: $($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!($directory, $name)))),*]
    };
}

/// Each file's path and content.
pub(crate) const FILES: &[(&str, &str)] = files!["../static/":
    "index.html",
    "style.css",
    "icon.svg",
    "theme.js",
    "app.js",
    "actions.js",
    "api.js",
    "chart.js",
    "clipboard.js",
    "dom.js",
    "format.js",
    "keys.js",
    "markdown.js",
    "outage.js",
    "parts.js",
    "period.js",
    "running_pulls.js",
    "views/history.js",
    "views/image.js",
    "views/images.js",
    "views/manual.js",
    "views/nodes.js",
    "views/overview.js",
    "views/prefetches.js",
    "views/pulls.js",
    "views/removals.js",
    "views/sources.js",
];

/// The path and content of each page of the manual that `static/views/manual.js` shows. The manual has no address that
/// every installation could reach.
pub(crate) const MANUAL: &[(&str, &str)] = files!["../../":
    "docs/guides/page.md",
    "docs/guides/pin-and-remove.md",
    "docs/guides/prefetch.md",
    "docs/guides/scale-and-drain.md",
    "docs/guides/tags.md",
    "docs/reference/glossary.md",
    "docs/reference/retention.md",
    "docs/reference/traffic.md",
    "docs/runbooks/only-copy.md",
    "docs/runbooks/outage.md",
    "docs/runbooks/recall.md",
];

/// Serves the file that a request names.
pub(crate) async fn serve(method: Method, uri: Uri) -> Response {
    let path = match uri.path().trim_start_matches('/') {
        "" => "index.html",
        path => path,
    };
    match FILES.iter().chain(MANUAL).find(|(name, _)| *name == path) {
        Some((name, content)) if method == Method::GET || method == Method::HEAD => {
            ([(header::CONTENT_TYPE, media_type(name))], *content).into_response()
        }
        _ => ApiError::new(
            StatusCode::NOT_FOUND,
            "not found: the page is at /, and its API below /api/v1/",
        )
        .into_response(),
    }
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("md") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}
