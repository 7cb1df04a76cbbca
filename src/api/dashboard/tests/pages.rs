//! The static files.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::{Request, Response};
use http_body_util::BodyExt as _;

use crate::dashboard::bundle::BundleFile;
use crate::dashboard::pages::{PlainFiles, serve};
use crate::request::body::{self, Body};
use crate::server::service::tests::read;

fn file(path: &'static str, content: &str) -> BundleFile {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content.as_bytes()).unwrap();
    BundleFile { path, gzip: encoder.finish().unwrap().leak() }
}

fn request(bundle: &[BundleFile], method: &str, path: &str, encoding: &str) -> Response<Body> {
    let request = Request::builder().method(method).uri(path).header("accept-encoding", encoding);
    serve(bundle, &PlainFiles::empty(), &request.body(body::empty()).unwrap())
}

#[tokio::test]
async fn dashboard_serves_assets_and_the_page_for_other_paths() {
    let bundle = [file("index.html", "page"), file("assets/main-1.js", "script")];
    for (method, path, code, content, header, value) in [
        ("GET", "/ui", 302, "", "location", "/ui/"),
        ("GET", "/ui/", 200, "page", "content-type", "text/html; charset=utf-8"),
        ("GET", "/ui/resources/pods/a.js?tab=logs", 200, "page", "cache-control", "no-cache"),
        ("GET", "/ui/assets/main-1.js", 200, "script", "cache-control", "public, max-age=31536000, immutable"),
        ("HEAD", "/ui/assets/main-1.js", 200, "", "content-type", "text/javascript; charset=utf-8"),
        ("GET", "/ui/assets/main-2.js", 404, "404 page not found\n", "cache-control", "no-cache, private"),
        ("POST", "/ui/", 405, "Pages support only GET and HEAD.\n", "allow", "GET, HEAD"),
    ] {
        let response = read(request(&bundle, method, path, "identity")).await;
        assert_eq!((response.code, &*response.text), (code, content), "{path}");
        assert_eq!(response.headers[header], value, "{path}");
        let policy = response.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self'; "), "{policy}");
        assert!(policy.ends_with("; frame-ancestors 'none'"), "{policy}");
    }
    let compressed = request(&bundle, "GET", "/ui/", "br, gzip");
    assert_eq!(compressed.headers()["content-encoding"], "gzip");
    assert_eq!(http_body::Body::size_hint(compressed.body()).exact(), Some(bundle[0].gzip.len() as u64));
}

#[tokio::test]
async fn dashboard_without_a_bundle_says_how_to_get_one() {
    let response = read(request(&[], "GET", "/ui/", "gzip")).await;
    assert_eq!(response.code, 404);
    assert!(response.text.contains("make web"), "{}", response.text);
}

#[tokio::test]
async fn dashboard_responses_without_gzip_share_one_buffer() {
    let bundle = [file("index.html", "page"), file("assets/main-1.js", "script")];
    let plain = PlainFiles::empty();
    let mut contents = Vec::new();
    for path in ["/ui/", "/ui/nodes", "/ui/assets/main-1.js"] {
        let request = Request::get(path).body(body::empty()).unwrap();
        let mut content = serve(&bundle, &plain, &request).into_body();
        contents.push(content.frame().await.unwrap().unwrap().into_data().unwrap());
    }
    assert_eq!(contents, ["page", "page", "script"]);
    assert_eq!(contents[0].as_ptr(), contents[1].as_ptr());
}
