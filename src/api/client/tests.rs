//! The client against real TLS servers on loopback.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::request::body::{self, Body};
use crate::server::service::tests::TestApi;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_store::{Expect, Op, Txn};

const NAME: &str = "hook.default.svc";
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(60), max_bytes: 1024 };

/// A certificate and its key, in PEM.
type Pem = (String, String);

struct TestCa {
    own: Pem,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> Self {
        let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let own = (params.self_signed(&key).unwrap().pem(), key.serialize_pem());
        Self { own, issuer: Issuer::new(params, key) }
    }

    fn issue(&self, name: &str) -> Pem {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    fn trusted(&self) -> TlsSettings<'_> {
        TlsSettings { trust: ServerTrust::CaBundle(self.own.0.as_bytes()), key_pair: None }
    }
}

struct TestServer {
    port: u16,
    connections: Arc<AtomicUsize>,
}

impl TestServer {
    /// Serves [`respond`]. With `clients`, it requires a client certificate of that CA.
    async fn start((certificate, key): &Pem, clients: Option<&TestCa>) -> Self {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let verifier = clients.map_or_else(WebPkiClientVerifier::no_client_auth, |ca| {
            let mut roots = rustls::RootCertStore::empty();
            roots.add(der(&ca.own.0)).unwrap();
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build().unwrap()
        });
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![der(certificate)], PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { port: listener.local_addr().unwrap().port(), connections: Arc::default() };
        let connections = Arc::clone(&server.connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::Relaxed);
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(stream), service_fn(respond)));
            }
        });
        server
    }

    fn url(&self) -> Destination {
        Destination::Url(format!("https://127.0.0.1:{}", self.port).parse().unwrap())
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let chunks = futures::stream::repeat_with(|| Ok(Bytes::from_static(&[b'x'; 100])));
    Ok(match request.uri().path() {
        "/silent" => std::future::pending().await,
        "/stalled" => Response::new(body::stream(chunks.take(1).chain(futures::stream::pending()))),
        "/large" => Response::new(body::stream(chunks.take(11))),
        "/redirect" => Response::builder().status(307).header("location", "/").body(body::empty()).unwrap(),
        _ => {
            let head = format!("{} {} ", request.headers()["host"].to_str().unwrap(), request.uri());
            let sent = request.into_body().collect().await.unwrap().to_bytes();
            Response::new(body::full([head.as_bytes(), &sent].concat()))
        }
    })
}

struct Fixture {
    api: TestApi,
    resolver: Arc<EndpointResolver>,
    ca: TestCa,
}

impl Fixture {
    async fn new() -> Self {
        let api = TestApi::start().await;
        let resolver = Arc::new(EndpointResolver::new(api.service.registry.store().clone()));
        Self { api, resolver, ca: TestCa::new() }
    }

    /// Writes directly to the store, because validation rejects loopback endpoints.
    async fn put(&self, resource: ResourceId, name: &str, mut object: Value) {
        let key = ObjectKey::new(resource, "default", name);
        object["metadata"]["name"] = name.into();
        let action = shoal_registry::encode::encode(&key.resource, &object).unwrap().into_action();
        self.api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
    }

    async fn put_slice(&self, name: &str, service: &str, server: &TestServer, is_ready: bool) {
        let slice = json!({
            "metadata": { "labels": { "kubernetes.io/service-name": service } }, "addressType": "IPv4",
            "ports": [{ "name": "https", "port": server.port }],
            "endpoints": [{ "addresses": ["127.0.0.1"], "conditions": { "ready": is_ready } }],
        });
        self.put(id::ENDPOINT_SLICES, name, slice).await;
    }

    async fn expose(&self, server: &TestServer) {
        let ports = json!([{ "name": "quic", "port": 443, "protocol": "UDP" }, { "name": "https", "port": 443 }]);
        self.put(id::SERVICES, "hook", json!({ "spec": { "ports": ports } })).await;
        self.put_slice("first", "hook", server, true).await;
    }

    fn client(&self, destination: Destination, tls: TlsSettings<'_>) -> HttpsClient {
        HttpsClient::new(Arc::clone(&self.resolver), destination, tls).unwrap()
    }
}

fn service(port: u16) -> Destination {
    Destination::Service { namespace: "default".into(), name: "hook".into(), port }
}

fn post(path: &str) -> Request<Bytes> {
    Request::post(path).body("review".into()).unwrap()
}

async fn failure(client: &HttpsClient) -> String {
    client.send(post("/"), LIMITS).await.unwrap_err().to_string()
}

#[tokio::test]
async fn client_follows_ready_endpoints_and_reuses_connections() {
    let fixture = Fixture::new().await;
    let first = TestServer::start(&fixture.ca.issue(NAME), None).await;
    let second = TestServer::start(&fixture.ca.issue(NAME), None).await;
    let client = fixture.client(service(443), fixture.ca.trusted());
    assert_eq!(failure(&client).await, r#"service "hook" not found"#);
    fixture.expose(&first).await;
    fixture.put_slice("foreign", "other", &second, true).await;
    for _ in 0..5 {
        let response = client.send(post("/admit?timeout=5s"), LIMITS).await.unwrap();
        assert_eq!(response.body(), "hook.default.svc:443 /admit?timeout=5s review");
    }
    assert_eq!((first.connections(), second.connections()), (1, 0));
    fixture.put_slice("first", "hook", &first, false).await;
    assert_eq!(failure(&client).await, r#"no endpoints available for service "hook""#);
    fixture.put_slice("second", "hook", &second, true).await;
    client.send(post("/"), LIMITS).await.unwrap();
    assert_eq!(second.connections(), 1);
    assert!(failure(&fixture.client(service(80), fixture.ca.trusted())).await.starts_with("no endpoints"));
}

#[tokio::test]
async fn clients_of_a_single_call_reach_every_endpoint() {
    let fixture = Fixture::new().await;
    let first = TestServer::start(&fixture.ca.issue(NAME), None).await;
    let second = TestServer::start(&fixture.ca.issue(NAME), None).await;
    fixture.expose(&first).await;
    fixture.put_slice("second", "hook", &second, true).await;
    for _ in 0..16 {
        fixture.client(service(443), fixture.ca.trusted()).send(post("/"), LIMITS).await.unwrap();
    }
    assert!(first.connections() > 0 && second.connections() > 0);
}

#[tokio::test]
async fn client_verifies_the_ca_and_the_service_name() {
    let fixture = Fixture::new().await;
    let insecure = TlsSettings { trust: ServerTrust::Insecure, key_pair: None };
    for (certificate, error) in [
        (TestCa::new().issue(NAME), Some("invalid peer certificate")),
        (TestCa::new().own, Some("invalid peer certificate")),
        (fixture.ca.issue("127.0.0.1"), Some("not valid for name")),
        (fixture.ca.issue("hook.other.svc"), Some("not valid for name")),
        (fixture.ca.own.clone(), None),
    ] {
        fixture.expose(&TestServer::start(&certificate, None).await).await;
        let outcome = fixture.client(service(443), fixture.ca.trusted()).send(post("/"), LIMITS).await;
        match (outcome, error) {
            (Ok(_), None) => {}
            (Err(ClientError::Connect { cause, .. }), Some(error)) => assert!(cause.contains(error), "{cause}"),
            other => panic!("{other:?}"),
        }
        fixture.client(service(443), insecure).send(post("/"), LIMITS).await.unwrap();
    }
    let system = TlsSettings { trust: ServerTrust::CaBundle(b""), key_pair: None };
    assert!(failure(&fixture.client(service(443), system)).await.contains("invalid peer certificate"));
    let own = TestServer::start(&fixture.ca.own, None).await;
    assert!(failure(&fixture.client(own.url(), fixture.ca.trusted())).await.contains("not valid for name"));
}

#[tokio::test]
async fn client_connects_to_the_external_name_but_verifies_the_service_name() {
    let fixture = Fixture::new().await;
    let server = TestServer::start(&fixture.ca.issue(NAME), None).await;
    fixture.put(id::SERVICES, "hook", json!({ "spec": { "type": "ExternalName", "externalName": "127.0.0.1" } })).await;
    let client = fixture.client(service(server.port), fixture.ca.trusted());
    assert_eq!(client.send(post("/"), LIMITS).await.unwrap().status(), 200);
}

#[tokio::test]
async fn client_limits_time_and_size_and_follows_no_redirect() {
    let fixture = Fixture::new().await;
    let server = TestServer::start(&fixture.ca.issue("127.0.0.1"), None).await;
    let client = fixture.client(server.url(), fixture.ca.trusted());
    let brief = ResponseLimits { timeout: Duration::from_millis(200), ..LIMITS };
    for path in ["/silent", "/stalled"] {
        assert!(matches!(client.send(post(path), brief).await, Err(ClientError::Timeout(_))), "{path}");
    }
    assert!(matches!(client.send(post("/large"), LIMITS).await, Err(ClientError::TooLarge(1024))));
    let exact = ResponseLimits { max_bytes: 1100, ..LIMITS };
    assert_eq!(client.send(post("/large"), exact).await.unwrap().body().len(), 1100);
    assert_eq!(client.send(post("/redirect"), LIMITS).await.unwrap().status(), 307);
}

#[tokio::test]
async fn client_accepts_a_missing_close_notify_only_without_content_length() {
    let fixture = Fixture::new().await;
    let (certificate, key) = fixture.ca.issue("127.0.0.1");
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let client = fixture.client(Destination::Url(url.parse().unwrap()), fixture.ca.trusted());
    for (header, max_bytes, expected) in [("", 2, Some("{}")), ("", 1, None), ("content-length: 3\r\n", 9, None)] {
        let serve = async {
            let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"review") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(format!("HTTP/1.0 200 OK\r\n{header}\r\n{{}}").as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        };
        let (response, ()) = tokio::join!(client.send(post("/"), ResponseLimits { max_bytes, ..LIMITS }), serve);
        assert_eq!(response.ok().map(Response::into_body), expected.map(Bytes::from), "{header} {max_bytes}");
    }
}

#[tokio::test]
async fn client_presents_its_certificate() {
    let fixture = Fixture::new().await;
    let server = TestServer::start(&fixture.ca.issue("127.0.0.1"), Some(&fixture.ca)).await;
    fixture.client(server.url(), fixture.ca.trusted()).send(post("/"), LIMITS).await.unwrap_err();
    let (chain, key) = fixture.ca.issue("front-proxy");
    let key_pair = Some(ClientKeyPair { chain: chain.as_bytes(), key: key.as_bytes() });
    let client = fixture.client(server.url(), TlsSettings { key_pair, ..fixture.ca.trusted() });
    assert_eq!(client.send(post("/"), LIMITS).await.unwrap().status(), 200);
}

#[tokio::test]
async fn client_rejects_invalid_configurations() {
    let fixture = Fixture::new().await;
    let create = |destination, tls| HttpsClient::new(Arc::clone(&fixture.resolver), destination, tls).err();
    for url in ["http://127.0.0.1", "https://jane@127.0.0.1", "/path"] {
        let error = create(Destination::Url(url.parse().unwrap()), fixture.ca.trusted());
        assert!(matches!(error, Some(ClientError::Destination(_))), "{url}");
    }
    let garbage = TlsSettings { trust: ServerTrust::CaBundle(b"\n"), key_pair: None };
    assert!(matches!(create(service(443), garbage), Some(ClientError::Tls(TlsError::CaBundle))));
}
