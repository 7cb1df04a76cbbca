//! People with certificates of their own: `shoal user create`, and what their groups may do. Certificates of kubelets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::node::{Node, SHOAL, text};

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
    let key = rcgen::KeyPair::generate().expect("a key");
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
