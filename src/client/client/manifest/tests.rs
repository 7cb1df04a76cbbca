//! The objects, warnings and errors of manifest files, directories and URLs.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::objects::ParsedFile;
use super::source::{DownloadLimits, download, download_with_curl, expand};
use super::with_definitions;
use shoal_document::pointer::text;

const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n";
const JSON_POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}}"#;

/// One line for each warning and each object, or the error.
fn summary(bytes: impl AsRef<[u8]>) -> String {
    let file = match ParsedFile::parse("f", bytes.as_ref()) {
        Ok(file) => file,
        Err(failure) => return failure.message().to_owned(),
    };
    let objects = file.manifests.iter().map(|manifest| {
        let [kind, name] = ["/kind", "/metadata/name"].map(|pointer| text(&manifest.object, pointer));
        format!("{} {kind}/{name}", manifest.place)
    });
    file.warnings.iter().cloned().chain(objects).collect::<Vec<_>>().join("\n")
}

#[test]
fn objects_have_their_line_in_every_encoding() {
    let stream = format!("# first\n\n{POD}---# second\n{POD}---\nnull\n---\n---\n");
    let expected = "f:3 Pod/a\nf:7 Pod/a";
    assert_eq!(summary(&stream), expected);
    assert_eq!(summary(stream.replace('\n', "\r")), expected);
    let windows = format!("\u{FEFF}{}", stream.replace('\n', "\r\n"));
    assert_eq!(summary(&windows), expected);
    assert_eq!(summary(windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()), expected);
    assert_eq!(summary([b"# gr\xfc\xdfe\n", POD.as_bytes()].concat()), "f:2 Pod/a");
    assert_eq!(summary(format!("{JSON_POD}\n{JSON_POD}{JSON_POD}")), "f:1 Pod/a\nf:2 Pod/a\nf:2 Pod/a");
}

#[test]
fn any_kind_with_items_is_a_list_except_a_named_custom_resource() {
    for (document, expected) in [
        (format!("kind: List\nitems: [{JSON_POD}]"), "f:1 Pod/a"),
        (format!("kind: List\nitems: [{{apiVersion: v1, kind: PodList, items: [{JSON_POD}]}}]"), "f:1 Pod/a"),
        ("kind: RoleList\nitems: [metadata: {name: a}, metadata: {name: b}]".into(), "f:1 Role/a\nf:1 Role/b"),
        ("kind: RoleList\nitems:".into(), ""),
        ("kind: AllowList\nmetadata: {name: a}\nitems: [x]".into(), "f:1 AllowList/a"),
        ("kind: List\nitems: [metadata: {name: a}]".into(), "f:1: items[0]: kind is missing; every object needs it"),
    ] {
        assert_eq!(summary(format!("apiVersion: v1\n{document}")), expected, "{document}");
    }
}

#[test]
fn a_list_can_be_larger_than_a_request() {
    let item = format!("- metadata: {{name: a}}\n  data: {{k: {}}}\n", "x".repeat(900_000));
    let list = format!("apiVersion: v1\nkind: ConfigMapList\nitems:\n{}", item.repeat(4));
    assert_eq!(summary(list), ["f:1 ConfigMap/a"; 4].join("\n"));
}

#[test]
fn ambiguous_content_is_read_with_a_warning_that_names_the_line() {
    for (tail, expected) in [
        (&b"spec:\n  a: 1\n  a: 2\n"[..], "f:6: spec.a is set twice; the last value is used\n"),
        (b"kind: Pod\n", "f:4: kind is set twice; the last value is used. Is a `---` line missing?\n"),
        (b"spec:\n  a: 1\n  <<: {a: 2}\n", "f:6: spec.a replaces a key that precedes `<<`"),
        (b"spec:\n  on: 1\n", "f:5: spec.true is the result of a key that YAML reads as a boolean"),
        (b"spec:\n  a: gr\xfcn\n", "f: line 5: byte 0xFC is not valid UTF-8"),
    ] {
        let summary = summary([POD.as_bytes(), tail].concat());
        assert!(summary.starts_with(expected) && summary.ends_with("f:1 Pod/a"), "{summary}");
    }
}

#[test]
fn errors_name_the_file_the_line_and_the_cause() {
    for (text, expected) in [
        ("services: {web: {image: a}}", "f:1: this is a Compose file; run it with `shoal compose up`"),
        ("kind: Pod\n", "f:1: apiVersion is missing"),
        ("apiVersion: v1\nkind: Pod\n", "f:1: metadata.name is missing"),
        ("apiVersion: v1\nkind: Pod\nmetadata: {name: 010}", "f:1: metadata.name must be a string, but is read as 8"),
        (&format!("{POD}---\na: b\n c: d\n"), "f: line 6 column 3: mapping values are not allowed"),
        ("a:\n\tb: c\n", "f: line 2 column 1: found a tab character"),
        ("a: {{ .Values.a }}\n", "f: line 1 column 5: a key is a mapping or a list; render"),
        ("{\"a\": 1\n\"b\": 2}", "f: line 2 column 1: invalid JSON: expected `,` or `}`"),
        (&format!("[{JSON_POD}]"), "f:1: expected an object, found a list"),
        ("kind: Kustomization\nresources: [a]\n", "f:1: this is a kustomization; shoal does not run Kustomize"),
    ] {
        assert!(summary(text).starts_with(expected), "{text}: {}", summary(text));
    }
    for (text, advice) in [
        ("```yaml\na: b\n```", "remove the Markdown code fence"),
        ("a:\u{A0}b\nc: d", "line 1 has a no-break space (U+00A0) in place of a space"),
        ("// note\n{\n\"a\": 1}", "line 1 is not a comment in YAML or JSON"),
        ("<!DOCTYPE html>\n<style>a: b</style>", "this is an HTML page, use the URL of the raw file"),
    ] {
        assert!(summary(text).ends_with(advice), "{text}: {}", summary(text));
    }
    let flux = "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nmetadata: {name: a}\n";
    assert_eq!(summary(flux), "f:1 Kustomization/a");
}

#[test]
fn a_custom_resource_is_ordered_after_its_definition() {
    let widget = "apiVersion: a.example/v1\nkind: Widget\nmetadata: {name: w}\n";
    let definition = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: d}\n\
        spec: {group: a.example, names: {kind: Widget}, versions: [{name: v1, served: true}]}\n";
    let file = ParsedFile::parse("f", [widget, definition, widget, POD].join("---\n").as_bytes()).unwrap();
    let ordered: Vec<_> = with_definitions(&file.manifests)
        .into_iter()
        .map(|(manifest, definition)| (manifest.place.as_str(), definition.map(|found| found.place.as_str())))
        .collect();
    assert_eq!(ordered, [("f:5", None), ("f:10", Some("f:5")), ("f:14", None), ("f:1", Some("f:5"))]);
}

#[test]
fn directories_are_read_in_lexical_order_and_recursively_on_request() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("b.yaml")).unwrap();
    for file in ["c.json", "a.yml", "b.yaml/d.yaml", "README.md"] {
        std::fs::write(root.path().join(file), POD).unwrap();
    }
    std::os::unix::fs::symlink(root.path(), root.path().join("loop")).unwrap();
    let prefix = format!("{}/", root.path().display());
    let names = |argument: &str, recursive| -> Vec<String> {
        let sources = expand(&[argument.into()], recursive).unwrap();
        sources.iter().map(|source| source.to_string().replace(&prefix, "")).collect()
    };
    assert_eq!(names(&prefix, false), ["a.yml", "c.json"]);
    assert_eq!(names(&prefix, true), ["a.yml", "b.yaml/d.yaml", "c.json"]);
    assert_eq!(names(&format!("{prefix}c.json,-"), false), ["c.json", "standard input"]);
    assert_eq!(names("https://user:secret@a.example/a,b.yaml?token=secret", false), ["https://a.example/a,b.yaml"]);
}

#[tokio::test]
async fn downloads_are_limited_in_size_time_and_redirects() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let long = Duration::from_secs(60);
    let limits = DownloadLimits { max_bytes: 4, idle_timeout: long, total_timeout: long };
    let impatient = DownloadLimits { total_timeout: Duration::from_millis(100), ..limits };
    for (response, limits, expected) in [
        ("200 OK\r\ncontent-length: 4\r\n\r\na: 1", limits, "a: 1"),
        ("200 OK\r\n\r\na: 12", limits, "the response is larger than"),
        ("200 OK\r\ncontent-length: 4\r\n\r\na", impatient, "the download timed out"),
        ("404 Not Found\r\ncontent-length: 0\r\n\r\n", limits, "the server returned 404 Not Found"),
        ("302 Found\r\nlocation: /\r\nconnection: close\r\ncontent-length: 0\r\n\r\n", limits, "too many redirects"),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap()).parse().unwrap();
        let serve = async {
            let mut connections = Vec::new();
            while connections.len() < 100 {
                let (mut connection, _) = listener.accept().await.unwrap();
                assert_ne!(connection.read(&mut [0; 1024]).await.unwrap(), 0);
                connection.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
                connections.push(connection);
            }
        };
        let (outcome, with_curl) = tokio::select! {
            () = serve => panic!("the client does not stop"),
            result = async { (download(&url, limits).await, download_with_curl(&url, limits).await) } => result,
        };
        assert_eq!(with_curl.as_ref().ok(), outcome.as_ref().ok(), "{response}: {with_curl:?}");
        let outcome =
            outcome.map_or_else(|failure| failure.message().to_owned(), |bytes| String::from_utf8(bytes).unwrap());
        assert!(outcome.contains(expected), "{response}: {outcome}");
    }
}
