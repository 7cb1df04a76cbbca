//! People with certificates of their own: `shoal user create`, and what their groups may do.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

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
    certificates_of_nodes_are_not_to_be_had(&node);
}

fn certificates_of_nodes_are_not_to_be_had(node: &Node) {
    let key = rcgen::KeyPair::generate().expect("a key");
    let request = rcgen::CertificateParams::default().serialize_request(&key).and_then(|request| request.pem());
    let request = STANDARD.encode(request.expect("a request"));
    node.apply(&format!(
        "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\nmetadata: {{name: node}}\nspec:\n  \
         signerName: kubernetes.io/kubelet-serving\n  usages: [server auth]\n  request: {request}\n"
    ));
    node.kubectl(&["certificate", "approve", "node"]);
    let status = ["get", "csr", "node", "-o", "jsonpath={.status}"];
    let status = node.eventually(&status, |status| status.contains("signs nothing here"));
    assert!(status.contains("Failed") && !status.contains("\"certificate\""), "{status}");
}
