//! Serves the console's static files. They are embedded unprocessed, so the build needs no JavaScript toolchain.

use std::sync::LazyLock;

use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use tonic::body::Body;

use super::reply::{self, HttpError};

/// The settings page takes its descriptions from the manual, which is the only place that has them.
const SETTINGS_DOC: (&str, &str) = ("settings.md", include_str!("../../docs/reference/settings.md"));

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[SETTINGS_DOC, $(($name, include_str!(concat!("web/", $name)))),*] };
}

/// The name and content of each embedded file.
const FILES: &[(&str, &str)] = files![
    "action.js",
    "api.js",
    "chart.js",
    "cluster.js",
    "dom.js",
    "format.js",
    "frame.js",
    "icon.svg",
    "icons.js",
    "index.html",
    "layout.css",
    "live.js",
    "login.js",
    "main.js",
    "pages/access.js",
    "pages/backups.js",
    "pages/calls.js",
    "pages/collection.js",
    "pages/collections.js",
    "pages/events.js",
    "pages/history.js",
    "pages/load.js",
    "pages/map.js",
    "pages/move.js",
    "pages/nodes.js",
    "pages/overview.js",
    "pages/settings.js",
    "pages/snapshots.js",
    "pages/storage.js",
    "pages/tasks.js",
    "route.js",
    "widgets.css",
    "widgets.js",
];

/// All files share one ETag, because they change together.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for (_, content) in FILES {
        hasher.update(content.as_bytes());
    }
    format!("\"{}\"", hasher.finalize())
});

/// Serves a static file. `path` is the request path without the console's prefix.
pub fn serve(path: &str, headers: &HeaderMap) -> Result<Response<Body>, HttpError> {
    let name = match path.strip_prefix('/') {
        // All links are relative, so that a reverse proxy can mount the console under any path.
        None => return Ok(reply::build(StatusCode::FOUND, &[(header::LOCATION, "webui/")], Body::empty())),
        Some("") => "index.html",
        Some(name) => name,
    };
    let file = FILES.iter().find(|(file_name, _)| *file_name == name);
    let (_, content) = file.ok_or_else(|| HttpError::new(StatusCode::NOT_FOUND, "the console has no such file"))?;
    let file_headers = [(header::CONTENT_TYPE, media_type(name)), (header::CACHE_CONTROL, "no-cache")];
    let mut response = if headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag == ETAG.as_str()) {
        reply::build(StatusCode::NOT_MODIFIED, &file_headers, Body::empty())
    } else {
        reply::build(StatusCode::OK, &file_headers, Body::new((*content).to_owned()))
    };
    response.headers_mut().extend(HeaderValue::from_str(&ETAG).map(|tag| (header::ETAG, tag)));
    Ok(response)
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
