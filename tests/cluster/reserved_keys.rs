//! A key that a JSON library reserves is ordinary text, for clients without credentials and in stored objects.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;

use super::node::{Node, run};

const KEY: &str = "$serde_json::private::RawValue";

/// JSON in which each string under [`KEY`] holds the next document, 120 levels deep. A reader that parses those strings
/// overflows its stack.
fn nested_documents() -> String {
    (0..60).fold("1".to_owned(), |inner, _| {
        let escaped = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{}{{"{KEY}":"{escaped}"}}"#, "[".repeat(120))
    })
}

#[test]
fn reserved_json_key_without_credentials_is_rejected() {
    let node = Node::start("hollow");
    let status = |path: &str, flag: &str, value: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sk", "--noproxy", "*", "--http1.1", "-m", "60", "-o", "/dev/null", "-w", "%{http_code}"]);
        run(curl.args([flag, value, &format!("https://127.0.0.1:{}{path}", node.port)]))
    };
    let token = format!("Authorization: Bearer e30.{}.e30", URL_SAFE_NO_PAD.encode(nested_documents()));
    assert_eq!(status("/api", "-H", &token), "401");
    let login = status("/ui/auth/session", "--data-binary", &nested_documents());
    assert!(login.starts_with('4'), "{login}");
    assert_eq!(node.kubectl(&["get", "--raw", "/livez"]), "ok");
}

#[test]
fn reserved_json_key_in_a_deployment_stays_text() {
    let node = Node::start("hollow");
    let text = nested_documents();
    let volume = json!({ "name": "v", "csi": { "driver": "d.example.com", "volumeAttributes": { KEY: text } } });
    let spec = json!({ "containers": [{ "name": "c", "image": "none" }], "volumes": [volume] });
    let template = json!({ "metadata": { "labels": { "app": "d" } }, "spec": spec });
    let deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": "d" },
        "spec": { "selector": { "matchLabels": { "app": "d" } }, "template": template },
    });
    node.apply(&deployment.to_string());
    let attributes = "-o=jsonpath={.items[0].spec.volumes[0].csi.volumeAttributes}";
    let of_pod = node.eventually(&["get", "pods", attributes], |found| !found.is_empty());
    assert_eq!(of_pod, json!({ KEY: text }).to_string());
}
