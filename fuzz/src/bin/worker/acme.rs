//! Responses of an ACME server, and of the proxies to the self-check.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Response;
use serde_json::{Value, json};
use shoal_actors::fuzz::{call_acme_server, probe_proxy};
use shoal_fuzz::{block_on, pem, sandbox, split};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::net::acme::job::CertificateJob;
use shoal_plan::net::acme::protocol::AcmeRequest;
use shoal_plan::net::acme::stored::{
    CertificateState, Challenge, ChallengeKind, ManagedCertificate, Order, PrivateKeyPem,
};
use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::{Outcome, SEPARATOR};

const HOST: &str = "a.test";
/// Never contacted.
const URL: &str = "https://acme.invalid/a";
const MAX_RESPONSES: usize = 32;
/// A valid response to HTTP-01, and the start of a TLS ServerHello.
pub const PROXY_RESPONSES: [&[u8]; 2] = [
    b"HTTP/1.1 200 OK\r\n\r\na.b",
    b"\x16\x03\x03\0\x2c\x02\0\0\x28\x03\x030123456789abcdef0123456789abcdef\0\xc0\x2b\0\0\0",
];

/// The first part of the input selects the request. Each further part is a status, header lines and a body.
pub async fn server(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    static JOB: LazyLock<CertificateJob> = LazyLock::new(job);
    let (name, mut remaining) = split(bytes, SEPARATOR);
    let request = match name {
        b"place" => AcmeRequest::Place { hosts: order().hosts, is_replacement: false },
        b"accept" => AcmeRequest::Accept(order()),
        b"finalize" => AcmeRequest::Finalize(order()),
        b"renewal" => AcmeRequest::RenewalInfo,
        _ => AcmeRequest::Fetch(order()),
    };
    let responses = std::iter::from_fn(|| {
        let (part, rest) = split(remaining, SEPARATOR);
        remaining = rest;
        response(part)
    });
    let result = call_acme_server(&cluster.host, &JOB, &request, responses.take(MAX_RESPONSES).collect()).await?;
    JOB.react(&request, result.clone(), cluster.leader.world.clock.now());
    result.map(drop).map_err(|failure| failure.message.into())
}

/// Sends the input as a proxy's response to both kinds of challenge.
pub fn self_check(bytes: &[u8]) {
    static LISTENER: LazyLock<TcpListener> =
        LazyLock::new(|| block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free"));
    let address = LISTENER.local_addr().expect("the listener is bound");
    let [is_answered, _] = [ChallengeKind::Http01, ChallengeKind::TlsAlpn01].map(|kind| {
        let challenge = Challenge { host: HOST.into(), token: "a".into(), key_authorization: "a.b".into() };
        let order = Order { kind, challenges: vec![challenge], ..Order::default() };
        let response = bytes.to_vec();
        block_on(async {
            let server = tokio::spawn(async { sandbox::respond(LISTENER.accept().await?.0, response).await });
            let is_answered = probe_proxy(address, &order).await;
            server.abort();
            is_answered
        })
    });
    assert!(is_answered || bytes != PROXY_RESPONSES[0]);
}

/// A body that starts like DER is sent as a certificate in PEM.
fn response(bytes: &[u8]) -> Option<Response<Bytes>> {
    let (head, body) = split(bytes, b"\n\n");
    let mut lines = head.split(|byte| *byte == b'\n').take(100);
    let mut response = Response::builder().status(lines.next()?);
    for (name, value) in lines.map(|line| split(line, b": ")) {
        response = response.header(name, value);
    }
    let body = if body.starts_with(&[0x30]) { pem("CERTIFICATE", body).into_bytes() } else { body.to_vec() };
    response.body(Bytes::from(body)).ok()
}

/// Its Ed25519 key is fixed, so that a certificate in the corpus matches it.
fn order() -> Order {
    let key = b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x200123456789abcdef0123456789abcdef";
    let key = PrivateKeyPem(pem("PRIVATE KEY", key));
    Order { hosts: [HOST.to_owned()].into(), url: Some(URL.into()), key, ..Order::default() }
}

fn certificate() -> rcgen::Certificate {
    let mut parameters = rcgen::CertificateParams::new([HOST.to_owned()]).expect("the name is valid");
    parameters.use_authority_key_identifier_extension = true;
    let key = rcgen::KeyPair::from_pem(&order().key.0).expect("the key is valid");
    parameters.self_signed(&key).expect("the certificate is signed")
}

fn job() -> CertificateJob {
    let secret = ObjectKey::new(id::SECRETS, "a", "a");
    let data = json!({ "tls.crt": STANDARD.encode(certificate().pem()) });
    let object = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "a" }, "data": data });
    let object = Object::read(secret.clone(), Revision(1), object.to_string().into());
    let current = ManagedCertificate {
        digest: "a".into(),
        directory: URL.into(),
        hosts: order().hosts,
        validity: Default::default(),
    };
    CertificateJob {
        secret,
        users: Default::default(),
        hosts: order().hosts,
        directory: URL.into(),
        challenge: Default::default(),
        current: Some((Arc::new(object), Arc::new(current))),
        state: CertificateState { order: Some(order()), ..Default::default() },
        stored_state: None,
    }
}

fn ok(body: Value) -> Vec<u8> {
    format!("200\nreplay-nonce: a\nlocation: {URL}\nretry-after: 1\n\n{body}").into_bytes()
}

fn nonce() -> Vec<u8> {
    ok(Value::Null)
}

fn order_state(status: &str) -> Vec<u8> {
    ok(json!({ "status": status, "authorizations": [URL], "finalize": URL, "certificate": URL, "a": [[1]] }))
}

fn challenge() -> Value {
    json!({ "type": "http-01", "url": URL, "token": "a", "status": "pending" })
}

fn authorization(status: &str) -> Vec<u8> {
    ok(json!({ "identifier": { "type": "dns", "value": HOST }, "status": status, "challenges": [challenge()] }))
}

/// Prepends the responses to the registration of the account.
fn script(request: &str, responses: &[Vec<u8>]) -> Vec<u8> {
    let directory = ok(json!({ "newNonce": URL, "newAccount": URL, "newOrder": URL, "renewalInfo": URL }));
    [request.as_bytes().to_vec(), directory, nonce(), ok(json!({})), responses.join(SEPARATOR)].join(SEPARATOR)
}

/// Seeds of [`server`] that succeed.
pub fn successes() -> Vec<Vec<u8>> {
    let window = json!({ "start": "2026-01-01T00:00:00Z", "end": "2026-01-02T00:00:00Z" });
    vec![
        script("place", &[nonce(), order_state("pending")]),
        script("fetch", &[nonce(), order_state("pending"), authorization("pending")]),
        script("accept", &[nonce(), order_state("pending"), authorization("pending"), ok(challenge())]),
        script("finalize", &[nonce(), order_state("ready"), order_state("processing")]),
        script("fetch", &[nonce(), order_state("valid"), [b"200\n\n".to_vec(), certificate().der().to_vec()].concat()]),
        script("renewal", &[ok(json!({ "suggestedWindow": window }))]),
    ]
}

/// Seeds of [`server`] in which the server reports a failure.
pub fn failures() -> Vec<Vec<u8>> {
    let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "a", "subproblems": [{}] });
    let limited = format!("429\nretry-after: Fri, 20 Nov 2026 00:01:00 GMT\n\n{problem}");
    vec![
        script("place", &[nonce(), limited.into_bytes()]),
        script("fetch", &[nonce(), order_state("invalid"), authorization("invalid")]),
    ]
}
