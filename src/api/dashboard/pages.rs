//! The static files of the dashboard. They need no credentials.

use std::collections::BTreeMap;
use std::io::Read as _;

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue,
    LOCATION, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;

use super::bundle::BundleFile;
use crate::codec::answer;
use crate::request::body::{self, Body};
use crate::request::headers::offered;

/// xterm.js and CodeMirror need inline styles.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The names of these files contain a hash of their content.
const ASSETS: &str = "assets/";
const NO_BUNDLE: &str = "This shoal binary was built without the dashboard.\n\n\
    Install a release binary, or run `make web` in the source tree and build again.\n\
    Then restart the voters with that binary.\n";

/// The decompressed files of one bundle, by path, for clients that do not accept gzip.
///
/// All responses share one copy, because an anonymous client can leave any number of them unread.
pub struct PlainFiles(Mutex<BTreeMap<&'static str, Bytes>>);

impl PlainFiles {
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns `None` if the file is damaged.
    fn content(&self, file: &BundleFile) -> Option<Bytes> {
        let mut files = self.0.lock();
        if let Some(content) = files.get(file.path) {
            return Some(content.clone());
        }
        let mut plain = Vec::new();
        GzDecoder::new(file.gzip).read_to_end(&mut plain).ok()?;
        let content = Bytes::from(plain);
        files.insert(file.path, content.clone());
        Some(content)
    }
}

/// Serves a file of `bundle`. A path that names none is a route of the page, and gets `index.html`.
pub fn serve(bundle: &[BundleFile], plain: &PlainFiles, request: &Request<Body>) -> Response<Body> {
    let mut response = select(bundle, plain, request);
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, PAGE_POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, a browser may send `Origin: null` with the page's own writes.
        (REFERRER_POLICY, "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if request.method() == Method::HEAD { body::head(response) } else { response }
}

/// Whether a browser is loading a page. It would show a `Status` as raw JSON.
pub fn is_navigation(request: &Request<Body>) -> bool {
    offered(request.headers(), &ACCEPT).contains(&"text/html")
}

/// A 404 in plain text.
pub fn not_found(text: &'static str) -> Response<Body> {
    message(StatusCode::NOT_FOUND, text)
}

fn select(bundle: &[BundleFile], plain: &PlainFiles, request: &Request<Body>) -> Response<Body> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut response = message(StatusCode::METHOD_NOT_ALLOWED, "Pages support only GET and HEAD.\n");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let Some(path) = request.uri().path().strip_prefix("/ui/") else {
        let mut response = message(StatusCode::FOUND, "");
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("/ui/"));
        return response;
    };
    let find = |path: &str| bundle.iter().find(|file| file.path == path);
    let Some(index) = find("index.html") else { return not_found(NO_BUNDLE) };
    let accepts_gzip = offered(request.headers(), &ACCEPT_ENCODING).contains(&"gzip");
    match find(path) {
        None if path.starts_with(ASSETS) => answer::no_page(),
        file => send(file.unwrap_or(index), plain, accepts_gzip),
    }
}

fn send(file: &BundleFile, plain: &PlainFiles, accepts_gzip: bool) -> Response<Body> {
    let mut response = answer::response(content_type(file.path), file.gzip);
    if accepts_gzip {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    } else {
        let Some(content) = plain.content(file) else {
            return message(StatusCode::INTERNAL_SERVER_ERROR, "The embedded file is damaged.\n");
        };
        *response.body_mut() = body::full(content);
    }
    let caching = if file.path.starts_with(ASSETS) { "public, max-age=31536000, immutable" } else { "no-cache" };
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    response
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("txt") => PLAIN_TEXT,
        _ => "application/octet-stream",
    }
}

fn message(code: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = answer::response(PLAIN_TEXT, text);
    *response.status_mut() = code;
    response
}
