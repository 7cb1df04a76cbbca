//! The `clusterTrustBundle` and `podCertificate` sources of projected volumes, with the test as the signer.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};

use super::{Node, node_on};
use crate::runtime_contract::image;

type Authority = CertifiedIssuer<'static, KeyPair>;

const SIGNER: &str = "example.com/pods";
const KEY_TYPES: [&str; 3] = ["ED25519", "ECDSAP256", "RSA3072"];

#[test]
fn projected_certificates_are_issued_updated_and_survive_a_restart() {
    let mut node = node_on(None);
    node.eventually(&["get", "clustertrustbundles", "-o=name"], |names| names.contains("kube-apiserver-serving"));
    let uid = create_pod(&node);
    let [first, second] = [authority(), authority()];

    // The pod waits for the bundle and for each certificate. Deleting a denied request starts another attempt.
    let requests = pending(&node, KEY_TYPES.len());
    respond(&node, &requests[0], &json!({ "conditions": [condition("Denied")] }));
    node.eventually(&["get", "events", "--field-selector=reason=Denied"], |events| events.contains("was denied"));
    node.kubectl(&["delete", "podcertificaterequest", text(&requests[0], "/metadata/name")]);
    let chains: Vec<String> = pending(&node, KEY_TYPES.len()).iter().map(|one| issue(&node, one, &first)).collect();
    assert_eq!(node.kubectl(&["get", "pod", "user", "-o=jsonpath={.status.phase}"]), "Pending");
    publish(&node, "first", &first);
    node.kubectl(&["wait", "--for=condition=Ready", "pod/user", "--timeout=90s"]);

    let read = |node: &Node, path: &str| node.kubectl(&["exec", "user", "--", "cat", &format!("/tls/{path}")]);
    for key_type in KEY_TYPES {
        let bundle = read(&node, key_type);
        let chain = chains.iter().find(|chain| bundle.trim().ends_with(chain.trim())).expect("an issued chain");
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).expect("PEM");
        let key = KeyPair::from_pem(&bundle).expect("the bundle begins with the key");
        assert_eq!(*pem.parse_x509().expect("X.509").public_key().subject_public_key.data, *key.public_key_raw());
    }
    assert_eq!(read(&node, "roots").trim(), first.pem().trim());
    let root = node.kubectl(&["get", "configmap", "kube-root-ca.crt", r"-o=jsonpath={.data.ca\.crt}"]);
    assert_eq!(read(&node, "api").trim(), root.trim());

    // A restarted node requests only the certificate that is due, and updates the volume while it waits.
    let before = KEY_TYPES.map(|key_type| read(&node, key_type));
    node.kill_9();
    make_due(&node, &uid, "tls.2");
    node.launch();
    publish(&node, "second", &second);
    node.eventually(&["exec", "user", "--", "cat", "/tls/roots"], |roots| roots.contains(second.pem().trim()));
    assert_eq!(KEY_TYPES.map(|key_type| read(&node, key_type)), before);
    let chain = issue(&node, &pending(&node, 1)[0], &second);
    node.eventually(&["exec", "user", "--", "cat", "/tls/ED25519"], |bundle| bundle.contains(chain.trim()));

    node.kubectl(&["delete", "pod", "user"]);
    node.eventually(&["get", "podcertificaterequests", "-o=name"], str::is_empty);
}

/// Returns the pod's UID.
fn create_pod(node: &Node) -> String {
    let bundle =
        |signer, path| json!({ "clusterTrustBundle": { "signerName": signer, "labelSelector": {}, "path": path } });
    let mut sources = vec![bundle(SIGNER, "roots"), bundle("kubernetes.io/kube-apiserver-serving", "api")];
    sources.extend(KEY_TYPES.map(|key_type| {
        json!({ "podCertificate": { "signerName": SIGNER, "keyType": key_type, "credentialBundlePath": key_type } })
    }));
    let mounts = json!([{ "name": "tls", "mountPath": "/tls" }]);
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "user" }, "spec": {
        "terminationGracePeriodSeconds": 1,
        "containers": [{ "name": "main", "image": image::NAME, "command": ["sleep", "600"], "volumeMounts": mounts }],
        "volumes": [{ "name": "tls", "projected": { "sources": sources } }],
    } });
    node.apply(&pod.to_string());
    node.kubectl(&["get", "pod", "user", "-o=jsonpath={.metadata.uid}"])
}

/// A signer cannot set a refresh time less than five minutes ahead, so the test changes the node's saved time.
fn make_due(node: &Node, uid: &str, source: &str) {
    let path = node.kubeconfig().with_file_name("pods").join(uid).join("objects/.node").join(source);
    let mut state: Value = serde_json::from_slice(&std::fs::read(&path).expect("the saved state")).expect("JSON");
    state["issued"]["refresh_at"] = 0.into();
    std::fs::write(path, state.to_string()).expect("the state is writable");
}

fn authority() -> Authority {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
        .expect("a CA")
}

fn publish(node: &Node, name: &str, authority: &Authority) {
    let bundle = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": { "name": format!("example.com:pods:{name}") },
        "spec": { "signerName": SIGNER, "trustBundle": authority.pem() },
    });
    node.apply(&bundle.to_string());
}

/// Waits until exactly `count` requests have no response.
fn pending(node: &Node, count: usize) -> Vec<Value> {
    let parse = |list: &str| -> Vec<Value> {
        let list: Value = serde_json::from_str(list).unwrap_or_default();
        list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|one| one["status"]["conditions"].is_null())
            .cloned()
            .collect()
    };
    parse(&node.eventually(&["get", "podcertificaterequests", "-o=json"], |list| parse(list).len() == count))
}

/// Returns the certificate.
fn issue(node: &Node, request: &Value, authority: &Authority) -> String {
    let der = STANDARD.decode(text(request, "/spec/stubPKCS10Request")).expect("base64");
    let mut leaf = CertificateSigningRequestParams::from_der(&der.into()).expect("a signed request");
    let start: Timestamp = text(request, "/metadata/creationTimestamp").parse().expect("a time");
    leaf.params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(start.as_second().unsigned_abs());
    leaf.params.not_after = leaf.params.not_before + Duration::from_hours(1);
    let chain = leaf.signed_by(authority).expect("a certificate").pem();
    let after = |minutes| (start + Duration::from_mins(minutes)).to_string();
    let status = json!({
        "certificateChain": chain, "conditions": [condition("Issued")],
        "notBefore": after(0), "beginRefreshAt": after(30), "notAfter": after(60),
    });
    respond(node, request, &status);
    chain
}

fn respond(node: &Node, request: &Value, status: &Value) {
    let name = format!("podcertificaterequest/{}", text(request, "/metadata/name"));
    node.kubectl(&[
        "patch",
        &name,
        "--subresource=status",
        "--type=merge",
        "-p",
        &json!({ "status": status }).to_string(),
    ]);
}

fn condition(name: &str) -> Value {
    json!({ "type": name, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z" })
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).expect(pointer)
}
