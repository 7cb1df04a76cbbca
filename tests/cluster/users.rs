//! People with certificates of their own: `shoal user create`, and what their groups may do. Certificates of kubelets.

use std::io::BufRead as _;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::node::{Node, SHOAL, outcome, run, text};

#[test]
fn a_user_has_a_certificate_of_her_own_and_the_rights_that_her_group_is_given() {
    let node = Node::start("hollow");
    let file = node.kubeconfig().with_file_name("jane.kubeconfig");
    node.shoal(&["user", "create", "jane", "--group", "staff", "--output", text(&file)]);
    let jane = ["--kubeconfig", text(&file)];
    let ask = |args: &[&str]| node.try_kubectl(&[&jane, args].concat());

    let who = ask(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username} {.status.userInfo.groups}"]);
    assert_eq!(who.as_deref(), Ok(r#"jane ["staff","system:authenticated"]"#));
    let refused = ask(&["get", "pods"]).expect_err("nobody gave her rights");
    assert!(refused.contains(r#"User "jane" cannot list resource "pods""#), "{refused}");
    node.kubectl(&["create", "rolebinding", "staff", "--clusterrole=view", "--group=staff"]);
    node.eventually(&[&jane[..], &["auth", "can-i", "list", "pods"]].concat(), |said| said.trim() == "yes");
    ask(&["get", "pods"]).expect("she may read");
    let rules = ask(&["auth", "can-i", "--list"]).expect("she may ask");
    assert!(rules.contains("pods/log") && rules.contains("/version") && !rules.contains("secrets"), "{rules}");
    ask(&["create", "configmap", "one"]).expect_err("she may do no more than that");
    for names in [["system:jane", "staff"], ["jane", "system:masters"]] {
        let made =
            node.command(SHOAL, &["user", "create", names[0], "--group", names[1]]).output().expect("shoal runs");
        let said = String::from_utf8_lossy(&made.stderr);
        assert!(!made.status.success() && said.contains("begin with `system:`"), "{names:?}: {said}");
    }
}

/// Has a request of node `far` approved; its key, and the status that its signer gives it.
fn approved(node: &Node, name: &str, signer: &str, usage: &str, names: &[&str]) -> (String, Value) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let mut params = rcgen::CertificateParams::new(names).expect("names");
    params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:far");
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
    let request = STANDARD.encode(params.serialize_request(&key).and_then(|request| request.pem()).expect("a request"));
    node.apply(&format!(
        "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\nmetadata: {{name: {name}}}\nspec:\n  \
         signerName: kubernetes.io/{signer}\n  usages: [digital signature, {usage}]\n  request: {request}\n"
    ));
    node.kubectl(&["certificate", "approve", name]);
    let status = ["get", "csr", name, "-o", "jsonpath={.status}"];
    let status = node.eventually(&status, |status| status.contains("Failed") || status.contains("\"certificate\""));
    (key.serialize_pem(), serde_json::from_str(&status).expect("JSON"))
}

#[test]
fn the_signers_for_kubelets_sign_and_a_removed_node_loses_the_api() {
    let node = Node::start("hollow");
    let (_, refused) = approved(&node, "nameless", "kubelet-serving", "server auth", &[]);
    assert_eq!(refused["conditions"][1]["reason"], "SignerValidationFailure", "{refused}");
    assert_eq!((refused["conditions"][0]["type"].as_str(), refused.get("certificate")), (Some("Approved"), None));

    let published = ["get", "cm", "-n", "kube-system", "shoal-kubelet-serving-ca", "-o", "jsonpath={.data}"];
    let authority = node.kubectl(&published);
    let (_, serving) = approved(&node, "serving", "kubelet-serving", "server auth", &["far", "10.0.0.9"]);
    assert!(serving["certificate"].is_string(), "{serving}");
    assert!(authority.contains("BEGIN CERTIFICATE") && !authority.contains("KEY"), "{authority}");
    assert_eq!(node.kubectl(&published), authority, "it is made once");

    let (key, client) = approved(&node, "client", "kube-apiserver-client-kubelet", "client auth", &[]);
    let file = node.kubeconfig().with_file_name("far.kubeconfig");
    let mut config: Value =
        serde_json::from_str(&node.kubectl(&["config", "view", "--raw", "-o", "json"])).expect("JSON");
    config["users"][0]["user"] =
        json!({ "client-certificate-data": client["certificate"], "client-key-data": STANDARD.encode(key) });
    std::fs::write(&file, config.to_string()).expect("it is written");
    let ask = |args: &[&str]| node.try_kubectl(&[&["--kubeconfig", text(&file)], args].concat());
    let who = ["auth", "whoami", "-o", "jsonpath={.status.userInfo.username} {.status.userInfo.groups}"];
    assert_eq!(ask(&who).as_deref(), Ok(r#"system:node:far ["system:nodes","system:authenticated"]"#));
    ask(&["get", "secrets", "-n", "kube-system"]).expect_err("it has a node's rights");

    node.apply("apiVersion: v1\nkind: Node\nmetadata: {name: far}\n");
    ask(&["get", "node", "far"]).expect("its own Node");
    node.shoal(&["leave", "far"]);
    let is_refused = (0..300).any(|_| ask(&who).is_err());
    assert!(is_refused, "the certificate outlives its node");
}

/// Runs shoal in the directory above the data directory, with the kubeconfig of that name there.
fn shoal_as(node: &Node, kubeconfig: &str, args: &[&str]) -> Result<String, String> {
    let mut command = node.command(SHOAL, args);
    outcome(&command.current_dir(file(node, ".")).env("KUBECONFIG", kubeconfig).output().expect("shoal runs"))
}

fn file(node: &Node, name: &str) -> std::path::PathBuf {
    node.config().with_file_name(name)
}

fn whoami(node: &Node, kubeconfig: &str) -> Result<String, String> {
    let user = "jsonpath={.status.userInfo.username} {.status.userInfo.groups}";
    node.try_kubectl(&["--kubeconfig", text(&file(node, kubeconfig)), "auth", "whoami", "-o", user])
}

fn wait_for(what: &str, mut is_done: impl FnMut() -> bool) {
    let done = crate::wait::until(&what, Duration::from_mins(1), || is_done().then_some(()).ok_or(()));
    assert!(done.is_ok(), "timed out waiting for {what}");
}

const ADMIN: &str = "node/admin.kubeconfig";

#[test]
fn user_revoke_ends_certificates_and_watches_and_survives_a_restore() {
    let node = Node::start("hollow");
    let admin = |args: &[&str]| shoal_as(&node, ADMIN, args).unwrap();
    admin(&["user", "create", "jane", "--group", "a,b", "--group", "c", "--output", "jane"]);
    admin(&["kubeconfig", "--data", "node", "--name", "alice", "--output", "alice"]);
    admin(&["kubeconfig", "--data", "node", "--output", "unnamed"]);
    assert_eq!(whoami(&node, "jane").unwrap(), r#"jane ["a","b","c","system:authenticated"]"#);
    assert_eq!(whoami(&node, "alice").unwrap(), r#"alice ["system:masters","system:authenticated"]"#);
    admin(&["backup", "before.backup", "--plain"]);

    let alice = file(&node, "alice");
    let mut watch = node.command("kubectl", &["--kubeconfig", text(&alice), "get", "namespaces", "--watch"]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = std::io::BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(lines.next().is_some());
    admin(&["user", "revoke", "alice"]);
    wait_for("the end of the watch", || watch.try_wait().unwrap().is_some());
    watch.wait().unwrap();
    admin(&["restore", "before.backup"]);
    assert!(whoami(&node, "alice").unwrap_err().contains("Unauthorized"));
    assert!(shoal_as(&node, "alice", &["get", "nodes"]).unwrap_err().contains("were revoked"));
    whoami(&node, "jane").unwrap();

    admin(&["user", "revoke", "kubernetes-admin"]);
    whoami(&node, "unnamed").unwrap_err();
    admin(&["user", "revoke", "jane"]);
    admin(&["user", "create", "jane", "--output", "jane2"]);
    whoami(&node, "jane").unwrap_err();
    whoami(&node, "jane2").unwrap();
    let listed: Value = serde_json::from_str(&admin(&["user", "ls", "-o", "json"])).unwrap();
    let rows: Vec<_> =
        listed["items"].as_array().unwrap().iter().map(|one| json!([one["name"], one["revoked"]])).collect();
    assert_eq!(json!(rows), json!([["alice", true], ["jane", true], ["jane", false], ["kubernetes-admin", true]]));
}

#[test]
fn authority_rotation_keeps_old_kubeconfigs_until_the_overlap_is_finished() {
    let mut node = Node::start("hollow");
    std::fs::copy(node.kubeconfig(), file(&node, "old")).unwrap();
    let token = node.shoal(&["token", "create"]);
    let token_id = token.split('.').nth(2).unwrap();
    let printed = shoal_as(&node, "old", &["authority", "rotate"]).unwrap();
    assert!(printed.trim_end().ends_with("new kubeconfig: old.rotated"), "{printed}");
    shoal_as(&node, "old", &["user", "create", "jane", "--output", "jane"]).unwrap();
    node.terminate();
    node.launch();
    assert!(node.shoal(&["authority", "status"]).contains("Overlap ends"));
    assert!(node.shoal(&["token", "list"]).contains(token_id));
    for kubeconfig in ["old", "old.rotated", "jane", ADMIN] {
        whoami(&node, kubeconfig).unwrap();
    }

    shoal_as(&node, "old.rotated", &["authority", "finish"]).unwrap();
    let status = || shoal_as(&node, "old.rotated", &["authority", "status"]);
    wait_for("the end of the rotation", || status().is_ok_and(|status| status.contains("Steady")));
    wait_for("the new API certificate", || whoami(&node, "old.rotated").is_ok());
    whoami(&node, "old").unwrap_err();
    whoami(&node, "jane").unwrap();
    assert!(!node.shoal(&["token", "list"]).contains(token_id));

    let named = |name| node.try_kubectl(&["--tls-server-name", name, "get", "--raw", "/version"]);
    named("a.k8s.example.com").unwrap_err();
    node.shoal(&["config", "set", "api.tls_sans", "*.k8s.example.com,192.0.2.10"]);
    wait_for("the extra names", || named("a.k8s.example.com").is_ok());
    named("192.0.2.10").unwrap();
}

#[test]
fn why_plan_and_trace_work_in_one_namespace_and_hide_the_others() {
    let node = Node::start("hollow");
    for namespace in ["shop", "vault"] {
        node.kubectl(&["create", "namespace", namespace]);
        node.eventually(&["get", "serviceaccount", "default", "-n", namespace], |_| true);
        node.kubectl(&["run", &format!("{namespace}-pod"), "--image=app", "-n", namespace]);
    }
    shoal_as(&node, ADMIN, &["user", "create", "jane", "--output", "jane"]).unwrap();
    assert!(shoal_as(&node, "jane", &["status", "--check-apps"]).unwrap_err().contains("forbidden"));
    node.kubectl(&["create", "rolebinding", "jane", "--clusterrole=edit", "--user=jane", "-n", "shop"]);
    let address = |namespace| {
        node.eventually(&["get", "pods", "-n", namespace, "-o", "jsonpath={..podIP}"], |address| !address.is_empty())
    };
    address("shop");
    let destination = format!("{}:80", address("vault").trim());
    let jane = |args: &[&str]| shoal_as(&node, "jane", &[args, &["-n", "shop"]].concat());

    let why = || jane(&["why", "shop-pod", "--scheduling"]).unwrap();
    let complete = node.shoal(&["why", "shop-pod", "--scheduling", "-n", "shop"]);
    assert!(why().ends_with(complete.split_once("pod/shop-pod is on ").unwrap().1), "{complete}");
    let status = jane(&["status", "--check-apps"]).unwrap();
    assert!(status.contains("Apps      1, no problem found") && status.contains("in namespace shop"), "{status}");
    assert!(jane(&["status", "--check"]).unwrap_err().contains("needs permission"));
    assert!(shoal_as(&node, "jane", &["why", "vault-pod", "-n", "vault"]).unwrap_err().contains("forbidden"));
    let traced = jane(&["net", "trace", "shop-pod", &destination]).unwrap();
    assert!(traced.contains("a pod in another namespace") && !traced.contains("vault"), "{traced}");
    assert!(node.shoal(&["net", "trace", "shop-pod", &destination, "-n", "shop"]).contains("vault/vault-pod"));

    let manifest = file(&node, "web.json");
    let write = |replicas| {
        let create = ["create", "deployment", "web", "--image=app", replicas, "--dry-run=client", "-o", "json"];
        std::fs::write(&manifest, node.kubectl(&create)).unwrap();
    };
    write("--replicas=0");
    run(&mut node.command("kubectl", &["apply", "-n", "shop", "-f", text(&manifest)]));
    assert!(jane(&["plan", "-f", "web.json"]).unwrap().contains("would be unchanged"));
    write("--replicas=2");
    let planned = jane(&["plan", "-f", "web.json"]).unwrap();
    assert!(planned.contains("~ spec.replicas: 0 -> 2") && planned.matches("shop/web-").count() == 2, "{planned}");

    node.kubectl(&["cordon", node.kubectl(&["get", "nodes", "-o", "name"]).trim()]);
    let hidden = why();
    assert!(hidden.contains("were unschedulable") && !hidden.contains("(nodes: "), "{hidden}");
    node.kubectl(&["create", "clusterrole", "node-lister", "--verb=list", "--resource=nodes"]);
    node.kubectl(&["create", "clusterrolebinding", "node-lister", "--clusterrole=node-lister", "--user=jane"]);
    wait_for("the names of the rejected nodes", || why().contains("were unschedulable (nodes: "));
}
