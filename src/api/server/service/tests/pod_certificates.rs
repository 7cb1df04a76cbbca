//! Who may attest ClusterTrustBundles, and who may request and sign pod certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

use super::*;
use shoal_runtime::pod_key;

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const SIGNER: &str = "example.com/pods";

async fn send_as(api: &TestApi, identity: &Identity, method: &str, path: &str, sent: &Value) -> TestResponse {
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, content_type);
    let bytes = if sent.is_null() { String::new() } else { sent.to_string() };
    read(api.raw(request.body(body::full(bytes)).unwrap(), Some(identity.clone())).await).await
}

/// Lets `user` write bundles and statuses, and use `verb` on the signers of `example.com`.
async fn grant(api: &TestApi, user: &str, verb: &str) -> Identity {
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let group = ["certificates.k8s.io"];
    let rules = json!([
        { "verbs": ["*"], "apiGroups": group, "resources": ["clustertrustbundles", "podcertificaterequests/status"] },
        { "verbs": [verb], "apiGroups": group, "resources": ["signers"], "resourceNames": ["example.com/*"] },
    ]);
    api.ok("POST", &format!("{rbac}/clusterroles"), json!({ "metadata": { "name": user }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": user }, "subjects": [{ "kind": "User", "name": user }],
        "roleRef": { "kind": "ClusterRole", "name": user },
    });
    api.ok("POST", &format!("{rbac}/clusterrolebindings"), binding).await;
    api.look();
    Identity::new(user, &[])
}

fn assert_rejected(response: &TestResponse, code: u16, reason: &str) {
    assert!(response.code == code && response.text.contains(reason), "expected {code} {reason:?}: {response:?}");
}

/// Creates node `n1` with a pod that mounts a certificate, and returns the node's request for `key`.
async fn request_for(api: &TestApi, key: &pod_key::PodKey) -> Value {
    let node = api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1" } })).await;
    let account = json!({ "metadata": { "name": "app" } });
    let account = api.ok("POST", "/api/v1/namespaces/default/serviceaccounts", account).await;
    let mut user = pod("p");
    let source = json!({ "podCertificate": { "signerName": SIGNER, "keyType": "ED25519", "keyPath": "key" } });
    user["spec"]["volumes"] = json!([{ "name": "v", "projected": { "sources": [source] } }]);
    user["spec"]["nodeName"] = "n1".into();
    user["spec"]["serviceAccountName"] = "app".into();
    let user = api.ok("POST", "/api/v1/namespaces/default/pods", user).await;
    json!({ "metadata": { "name": "r" }, "spec": {
        "signerName": SIGNER, "stubPKCS10Request": key.request,
        "nodeName": "n1", "nodeUID": node["metadata"]["uid"], "podName": "p", "podUID": user["metadata"]["uid"],
        "serviceAccountName": "app", "serviceAccountUID": account["metadata"]["uid"],
    } })
}

#[tokio::test]
async fn trust_bundle_of_a_signer_needs_the_verb_attest() {
    let api = TestApi::start().await;
    // Like the CAs of Kubernetes' conformance tests, it has the serial number 0 and Go's zero time.
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.serial_number = Some(0.into());
    parameters.not_before = date_time_ymd(1, 1, 1);
    parameters.not_after = parameters.not_before;
    let ca = parameters.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem();
    let bundle =
        |name, signer| json!({ "metadata": { "name": name }, "spec": { "signerName": signer, "trustBundle": ca } });
    let attester = grant(&api, "attester", "attest").await;
    let other = grant(&api, "other", "sign").await;

    let signed = bundle("example.com:pods:a", SIGNER);
    assert_rejected(&send_as(&api, &other, "POST", BUNDLES, &signed).await, 403, "not permitted to attest");
    assert_eq!(send_as(&api, &other, "POST", BUNDLES, &bundle("plain", "")).await.code, 201);
    assert_eq!(send_as(&api, &attester, "POST", BUNDLES, &signed).await.code, 201);
    let path = format!("{BUNDLES}/example.com:pods:a");
    for (metadata, code) in [(json!({ "labels": { "a": "b" } }), 403), (json!({ "finalizers": ["a.b/c"] }), 200)] {
        assert_eq!(send_as(&api, &other, "PATCH", &path, &json!({ "metadata": metadata })).await.code, code);
    }
    assert_eq!(send_as(&api, &Identity::node("n1"), "GET", BUNDLES, &Value::Null).await.code, 200);
}

#[tokio::test]
async fn node_requests_certificates_only_for_its_own_pods() {
    let api = TestApi::start().await;
    let request = request_for(&api, &pod_key::generate("ECDSAP384").await.unwrap()).await;
    let node = Identity::node("n1");
    for (field, value, reason) in [
        ("nodeName", "n2", "not the requesting node"),
        ("nodeUID", "x", "UID"),
        ("podName", "x", "does not exist"),
        ("podUID", "x", "UID"),
        ("serviceAccountName", "default", "does not use the ServiceAccount"),
        ("serviceAccountUID", "x", "UID"),
        ("signerName", "example.com/other", "does not mount"),
    ] {
        let mut changed = request.clone();
        changed["spec"][field] = value.into();
        assert_rejected(&send_as(&api, &node, "POST", REQUESTS, &changed).await, 403, reason);
    }
    let mut forged = STANDARD.decode(request["spec"]["stubPKCS10Request"].as_str().unwrap()).unwrap();
    *forged.last_mut().unwrap() ^= 1;
    let mut changed = request.clone();
    changed["spec"]["stubPKCS10Request"] = STANDARD.encode(forged).into();
    assert_rejected(&send_as(&api, &node, "POST", REQUESTS, &changed).await, 422, "invalid signature");
    assert_eq!(send_as(&api, &node, "POST", REQUESTS, &request).await.code, 201);

    api.look();
    for (name, suffix, code) in [
        ("n1", "/r", 200),
        ("n2", "/r", 403),
        ("n1", "", 403),
        ("n1", "?fieldSelector=spec.nodeName%3Dn1", 200),
        ("n1", "/r/status", 403),
    ] {
        let response = send_as(&api, &Identity::node(name), "GET", &format!("{REQUESTS}{suffix}"), &Value::Null).await;
        assert_eq!(response.code, code, "{name} {suffix}");
    }
}

#[tokio::test]
async fn pod_certificate_must_come_from_its_signer_and_match_the_request() {
    let api = TestApi::start().await;
    api.set_time(0);
    let key = pod_key::generate("ED25519").await.unwrap();
    api.ok("POST", REQUESTS, request_for(&api, &key).await).await;
    let key = KeyPair::from_pem(&key.key_pem).unwrap();
    // The times are minutes after the API's present.
    let status = |key: &KeyPair, [start, refresh, end]: [u64; 3]| {
        let mut parameters = CertificateParams::default();
        parameters.not_before = date_time_ymd(2027, 1, 1) + Duration::from_mins(start);
        parameters.not_after = date_time_ymd(2027, 1, 1) + Duration::from_mins(end);
        let time =
            |minutes| (Timestamp::parse("2027-01-01T00:00:00Z").unwrap() + Duration::from_mins(minutes)).rfc3339();
        json!({ "status": {
            "certificateChain": parameters.self_signed(key).unwrap().pem(),
            "notBefore": time(start), "beginRefreshAt": time(refresh), "notAfter": time(end),
            "conditions": [{ "type": "Issued", "status": "True", "reason": "Test", "lastTransitionTime": time(0) }],
        } })
    };
    let signer = grant(&api, "signer", "sign").await;
    let other = grant(&api, "other", "attest").await;
    let path = format!("{REQUESTS}/r/status");
    let mut shifted = status(&key, [0, 30, 60]);
    shifted["status"]["notAfter"] = "2027-01-01T02:00:00Z".into();
    for (identity, body, reason) in [
        (&other, status(&key, [0, 30, 60]), "is not permitted to"),
        (
            &signer,
            status(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), [0, 30, 60]),
            "not issued to the requested public key",
        ),
        (&signer, status(&key, [5, 30, 65]), "within 5 minutes"),
        (&signer, status(&key, [0, 30, 59]), "1 hour"),
        (&signer, status(&key, [0, 30, 1441]), "spec.maxExpirationSeconds (86400)"),
        (&signer, status(&key, [0, 9, 60]), "10 minutes after"),
        (&signer, status(&key, [0, 51, 60]), "10 minutes before"),
        (&signer, shifted, "NotAfter time encoded"),
    ] {
        assert_rejected(&send_as(&api, identity, "PATCH", &path, &body).await, 422, reason);
    }
    assert_eq!(send_as(&api, &signer, "PATCH", &path, &status(&key, [0, 30, 60])).await.code, 200);
    assert_rejected(&send_as(&api, &signer, "PATCH", &path, &status(&key, [0, 31, 60])).await, 422, "immutable");
}
