//! The static files of the page.

use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use crate::api::ApiError;

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../static/", $name)))),*]
    };
}

/// Each file's path and content.
pub(crate) const FILES: &[(&str, &str)] = files![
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
    "outage.js",
    "parts.js",
    "period.js",
    "views/history.js",
    "views/image.js",
    "views/images.js",
    "views/nodes.js",
    "views/overview.js",
    "views/prefetches.js",
    "views/removals.js",
    "views/sources.js",
];

/// Serves the file that a request names.
pub(crate) async fn serve(method: Method, uri: Uri) -> Response {
    let path = match uri.path().trim_start_matches('/') {
        "" => "index.html",
        path => path,
    };
    match FILES.iter().find(|(name, _)| *name == path) {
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
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}
