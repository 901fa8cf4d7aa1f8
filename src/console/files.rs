//! The files of the pages. They are compiled in as they are written, so the build needs no tool for them.

use std::sync::LazyLock;

use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use tonic::body::Body;

use super::reply::{self, Refusal};

/// Only the manual has the meanings of settings, so their page reads it.
const MEANINGS: (&str, &str) = ("settings.md", include_str!("../../docs/reference/settings.md"));

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[MEANINGS, $(($name, include_str!(concat!("web/", $name)))),*] };
}

/// Names and contents.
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
    "pages/map.js",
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

/// One tag for all files, because they change together.
static TAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    FILES.iter().for_each(|(_, content)| _ = hasher.update(content.as_bytes()));
    format!("\"{}\"", hasher.finalize())
});

/// `path` is what follows the console's own.
pub fn serve(path: &str, headers: &HeaderMap) -> Result<Response<Body>, Refusal> {
    let name = match path.strip_prefix('/') {
        // All links are relative, so that a proxy may put the console below any path.
        None => return Ok(reply::with(StatusCode::FOUND, &[(header::LOCATION, "webui/")], Body::empty())),
        Some("") => "index.html",
        Some(name) => name,
    };
    let found = FILES.iter().find(|(known, _)| *known == name);
    let (_, content) = found.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "the console has no such file"))?;
    let about = [(header::CONTENT_TYPE, media_type(name)), (header::CACHE_CONTROL, "no-cache")];
    let mut response = match headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag == TAG.as_str()) {
        true => reply::with(StatusCode::NOT_MODIFIED, &about, Body::empty()),
        false => reply::with(StatusCode::OK, &about, Body::new((*content).to_owned())),
    };
    response.headers_mut().extend(HeaderValue::from_str(&TAG).map(|tag| (header::ETAG, tag)));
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
