//! `shoal demo` and the conventions of the command line, against one real node.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::lifecycle::on_terminal;
use super::node::{Node, SHOAL, next_port, outcome, run, text, web};

#[test]
fn demo_serves_and_client_commands_follow_the_conventions() {
    let node = Node::start_with("embedded", "address = \"127.0.0.1\"");
    demo_leaves_unrelated_objects_alone(&node);
    let port = next_port().to_string();
    let url = format!("http://127.0.0.1:{port}/");
    // The example of an earlier release has another name for the Deployment that holds the port.
    let example = include_str!("../../examples/hello.yaml").replace("hostPort: 8080", &format!("hostPort: {port}"));
    node.apply(&example.rsplit("---\n").next().unwrap().replace("hello-host-port", "hello-door"));
    node.kubectl(&["label", "deployment/hello-door", "app.kubernetes.io/managed-by=shoal-demo"]);
    let output = node.shoal(&["demo", "--port", &port]);
    assert!(output.contains(&url) && !output.contains("hello-host-port") && !output.contains("deleted"), "{output}");
    node.shoal(&["demo", "--delete"]);

    // As on a host without the package ca-certificates.
    let no_certificates = tempfile::tempdir().unwrap();
    let mut demo = node.command(SHOAL, &["demo", "--port", &port]);
    let output = run(demo.env("SSL_CERT_DIR", no_certificates.path()).env_remove("SSL_CERT_FILE"));
    assert!(output.contains(&url), "{output}");
    let response = run(Command::new("curl").args(["-fsS", "--noproxy", "*", "--max-time", "30", &url]));
    assert_eq!(response.trim(), "hello from Shoal");

    let logs = node.shoal(&["logs", "-l", "app=hello", "--prefix", "--since", "1h30m"]);
    assert_eq!(logs.lines().filter(|line| line.starts_with("[pod/hello-") && line.contains("listening")).count(), 2);
    lists_print_json(&node);
    dry_runs_store_nothing(&node);
    context_selects_the_namespace(&node);
    controllers_are_listed_for_scripts_and_on_request(&node);

    node.shoal(&["demo", "--delete"]);
    assert_eq!(node.kubectl(&["get", "deployments,pods,services", "-o", "name"]), "service/kubernetes\n");
}

#[test]
fn ingress_check_fails_for_a_change_of_behaviour_only_if_strict() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let check = |flags: &[&str]| {
        let output =
            Command::new(SHOAL).args(["ingress", "check", "-f"]).arg(file.path()).args(flags).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    for (name, changes) in [("proxy-buffer-size", false), ("custom-http-errors", true)] {
        let ingress = serde_json::json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": { "name": "a", "annotations": { format!("nginx.ingress.kubernetes.io/{name}"): "404" } },
            "spec": { "defaultBackend": { "service": { "name": "web", "port": { "number": 80 } } } },
        });
        fs::write(file.path(), ingress.to_string()).unwrap();
        let (code, output) = check(&["--strict"]);
        assert_eq!(code, i32::from(changes), "{output}");
        assert_eq!([output.contains(name), output.contains("(changes behaviour)")], [changes; 2], "{output}");
        let (code, output) = check(&["-o", "json"]);
        let report: Value = serde_json::from_str(&output).unwrap();
        assert_eq!((code, report["ignored"].as_u64()), (0, Some(1)), "{output}");
        assert_eq!(report["items"][0]["findings"][0]["changesBehavior"], changes);
    }
}

fn try_shoal(node: &Node, args: &[&str]) -> Result<String, String> {
    node.command(SHOAL, args).output().map_err(|error| error.to_string()).and_then(|output| outcome(&output))
}

fn demo_leaves_unrelated_objects_alone(node: &Node) {
    node.apply(&web("hello", 0, "mine"));
    let refused = try_shoal(node, &["demo"]);
    assert!(refused.as_ref().is_err_and(|error| error.contains("deployment.apps/hello already exists")), "{refused:?}");
    node.shoal(&["demo", "--delete"]);
    assert_eq!(node.kubectl(&["get", "deployments", "-o", "name"]), "deployment.apps/hello\n");
    node.shoal(&["delete", "deployment/hello", "--timeout", "1m"]);
}

fn lists_print_json(node: &Node) {
    let token = node.data.path().join("token");
    assert_eq!(node.shoal(&["token", "create", "--output", text(&token)]), "");
    assert!(fs::read_to_string(&token).is_ok_and(|token| token.starts_with("shoal1.")));
    let data = node.data.path().join("node");
    for (noun, field) in [("token", "id"), ("image", "sizeBytes"), ("control", "state")] {
        let output = node.shoal(&[noun, "ls", "-o", "json", "--data", text(&data)]);
        let list: Value = serde_json::from_str(&output).unwrap_or_default();
        assert!(list.pointer(&format!("/items/0/{field}")).is_some(), "{noun}: {output}");
    }
}

fn dry_runs_store_nothing(node: &Node) {
    let file = node.data.path().join("dry.yaml");
    let manifests = "{apiVersion: v1, kind: Namespace, metadata: {name: dry}}\n---\n\
                     {apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: dry}}\n";
    assert!(fs::write(&file, manifests).is_ok());
    let output = node.shoal(&["apply", "-f", text(&file), "--dry-run", "--wait"]);
    assert_eq!(output, "namespace/dry created (server dry run)\nconfigmap/a created (dry run)\n");
    assert!(node.try_kubectl(&["get", "namespace", "dry"]).is_err_and(|error| error.contains("NotFound")));
}

/// The context is in a second file of `$KUBECONFIG`, and refers to the cluster and the user of the first.
fn context_selects_the_namespace(node: &Node) {
    let name = |path: &str| node.kubectl(&["config", "view", "-o", &format!("jsonpath={{.{path}[0].name}}")]);
    let (cluster, user) = (name("clusters"), name("users"));
    let extra = node.data.path().join("extra.kubeconfig");
    let context = format!("{{cluster: '{cluster}', user: '{user}', namespace: kube-system}}");
    assert!(fs::write(&extra, format!("contexts: [{{name: system, context: {context}}}]")).is_ok());
    let mut get = node.command(SHOAL, &["get", "serviceaccount/default", "-o", "jsonpath={.metadata.namespace}"]);
    get.env("KUBECONFIG", format!("{}:{}", node.kubeconfig().display(), extra.display()));
    assert_eq!(run(&mut get).trim(), "default");
    assert_eq!(run(get.args(["--context", "system"])).trim(), "kube-system");
}

fn controllers_are_listed_for_scripts_and_on_request(node: &Node) {
    let status = node.shoal(&["status"]);
    assert!(status.contains("controllers running") && status.contains("\ndefault-scheduler "), "{status}");
    let (_, short) = on_terminal(node.command(SHOAL, &["status"]), "");
    assert!(short.contains("controllers running") && !short.contains("default-scheduler"), "{short}");
    assert!(on_terminal(node.command(SHOAL, &["status", "--controllers"]), "").1.contains("default-scheduler"));
    assert!(!node.log().contains("default-scheduler"), "a start logs nothing per controller: {}", node.log());
}

#[test]
fn demo_without_a_node_says_how_to_start_one() {
    let data = tempfile::tempdir().unwrap();
    let output = Command::new(SHOAL).args(["demo", "--timeout", "0", "--data", text(data.path())]).output().unwrap();
    let error = outcome(&output).unwrap_err();
    assert!(error.contains("no node is running") && error.contains("shoal up"), "{error}");
}

#[test]
fn completion_scripts_name_commands_and_flags() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(Command::new(SHOAL).args(["completion", shell]));
        assert!(script.contains("demo") && script.contains("token-file"), "{shell}");
    }
}
