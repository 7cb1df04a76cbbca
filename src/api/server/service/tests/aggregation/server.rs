//! An extension API server with real TLS on loopback. It accepts only clients of the front-proxy CA.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::request::body::{self, Body};

pub const BASE: &str = "/apis/wardle.example.com/v1";

#[derive(Default)]
pub struct State {
    /// The metadata of the flunders of the namespace `shop`.
    pub flunders: Vec<Value>,
    /// Replaces the discovery document.
    pub discovery: Option<&'static str>,
    /// The number of requests that were left without a response.
    pub hanging: usize,
}

/// Dropping it closes the listener and all connections.
pub struct WardleServer {
    pub port: u16,
    pub ca_pem: String,
    pub state: Arc<Mutex<State>>,
    _listener: JoinSet<()>,
}

impl WardleServer {
    pub async fn start(front_proxy_ca: &str) -> Self {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate =
            rcgen::CertificateParams::new(["wardle.default.svc".to_owned()]).unwrap().self_signed(&key).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(front_proxy_ca.as_bytes()).unwrap()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build().unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let (acceptor, state) = (acceptor.clone(), Arc::clone(&shared));
                connections.spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(move |request| respond(request, Arc::clone(&state)));
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
                });
            }
        });
        Self { port, ca_pem: certificate.pem(), state, _listener: task }
    }
}

async fn respond(mut request: Request<Incoming>, state: Arc<Mutex<State>>) -> Result<Response<Body>, Infallible> {
    let path = request.uri().path().to_owned();
    let response = Response::builder().header("content-type", "application/json");
    let body = match path.strip_prefix(BASE).unwrap_or(&path) {
        "" => body::full(state.lock().discovery.unwrap_or(DISCOVERY)),
        "/openapi/v2" => body::full(OPENAPI_V2),
        "/openapi/v3/apis/wardle.example.com/v1" => body::full(r#"{"openapi":"3.0.0"}"#),
        "/namespaces/shop/flunders" => {
            let flunders = &mut state.lock().flunders;
            if request.method() == Method::DELETE {
                flunders.retain(|metadata| metadata.get("finalizers").is_some());
            }
            let items: Value = flunders.iter().map(|metadata| json!({ "metadata": metadata })).collect();
            body::full(json!({ "items": items }).to_string())
        }
        "/watch/flunders" => {
            let event = futures::stream::iter([Ok(Bytes::from_static(b"{\"type\":\"ADDED\"}\n"))]);
            body::stream(event.chain(futures::stream::pending()))
        }
        "/flunders/hang" => {
            state.lock().hanging += 1;
            std::future::pending().await
        }
        "/flunders/moved" => return Ok(response.status(302).header("location", "/").body(body::empty()).unwrap()),
        "/flunders/a/console" => {
            let upgrade = hyper::upgrade::on(&mut request);
            shoal_world::task::spawn_bounded(async move {
                let (mut input, mut output) = tokio::io::split(TokioIo::new(upgrade.await.ok()?));
                tokio::io::copy(&mut input, &mut output).await.ok()
            });
            let response = response.status(101).header("connection", "upgrade").header("upgrade", "websocket");
            let protocols = &request.headers()["sec-websocket-protocol"];
            return Ok(response.header("sec-websocket-protocol", protocols).body(body::empty()).unwrap());
        }
        _ => body::full(echo(request).await),
    };
    Ok(response.body(body).unwrap())
}

async fn echo(request: Request<Incoming>) -> String {
    let (head, sent) = request.into_parts();
    let mut headers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in &head.headers {
        headers.entry(name.as_str()).or_default().push(value.to_str().unwrap());
    }
    let sent = String::from_utf8(sent.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    json!({ "request": format!("{} {} {sent}", head.method, head.uri), "headers": headers }).to_string()
}

const DISCOVERY: &str = r#"{"kind": "APIResourceList", "groupVersion": "wardle.example.com/v1", "resources": [
    {"name": "flunders/status", "namespaced": true, "kind": "Flunder", "verbs": ["get"]},
    {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder", "shortNames": ["fl"],
     "verbs": ["delete", "deletecollection", "list"]}]}"#;

const OPENAPI_V2: &str = r##"{
    "paths": {
        "/apis/wardle.example.com/v1/flunders": {
            "parameters": [{"$ref": "#/parameters/limit"}],
            "get": {"responses": {"200": {"schema": {"$ref": "#/definitions/Flunder"}}}}},
        "/apis/other/v1/things": {"get": {"responses": {"200": {"schema": {"$ref": "#/definitions/Thing"}}}}}},
    "parameters": {"limit": {"name": "limit", "in": "query", "type": "integer"}},
    "definitions": {
        "Flunder": {"type": "object", "properties": {"pod": {"$ref": "#/definitions/io.k8s.api.core.v1.Pod"}}},
        "io.k8s.api.core.v1.Pod": {"type": "string"},
        "Thing": {"type": "object"}}}"##;
