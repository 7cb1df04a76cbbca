//! The proxy between real connections: who is asked, what of a request arrives, and what happens when an endpoint is gone.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Snapshot;
use shoal_plan::net::ingress;
use shoal_plan::net::services::Services;
use shoal_route::table::{MaterialKind, RouteTable};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::sockets::SocketSet;

mod access;
mod bound;
mod dashboard_requests;
mod failover;
mod failures;
mod filters;
mod https;
mod limits;
mod listeners;
mod nginx_defaults;
mod policies;
mod protocols;
mod reach;
mod site;
mod snippets;
mod traffic;
mod wire;

const MAX_BODY: u64 = 1 << 20;

/// Sockets at free ports, which stand for the ports 80 and 443 of the route table.
struct IngressPorts {
    http: TcpListener,
    https: TcpListener,
    http3: std::io::Result<std::net::UdpSocket>,
    http3_lock: Option<std::path::PathBuf>,
}

impl IngressPorts {
    fn bind(http: u16, https: u16) -> std::io::Result<Self> {
        Self::open(&SocketSet::default(), http, https)
    }

    fn open(sockets: &SocketSet, http: u16, https: u16) -> std::io::Result<Self> {
        let (http, https) = (sockets.tcp(http)?, sockets.tcp(https)?);
        Ok(Self { http3: sockets.udp(https.local_addr()?.port()), http, https, http3_lock: None })
    }
}

impl IngressProxy {
    async fn listen(self: Arc<Self>, ports: IngressPorts) {
        let accept = |listener, number| Arc::clone(&self).accept(listener, number, Default::default());
        let http3 = async {
            if let Ok(socket) = ports.http3 {
                Arc::clone(&self).accept_quic(Some(socket), ports.http3_lock, 443).await.unwrap();
            }
        };
        tokio::join!(http3, accept(ports.http, 80), accept(ports.https, 443));
    }
}

fn config(routes: RouteTable) -> IngressConfig {
    IngressConfig { routes, ..IngressConfig::default() }
}

fn put(snapshot: &mut Snapshot, kind: ResourceId, namespace: &str, name: &str, mut body: Value) {
    body["metadata"]["name"] = name.into();
    body["metadata"]["namespace"] = namespace.into();
    let revision = Revision(snapshot.revision().0 + 1);
    snapshot.put(Arc::new(Object::read(ObjectKey::new(kind, namespace, name), revision, body.to_string().into())));
}

fn routes() -> RouteTable {
    let mut snapshot = Snapshot::default();
    put(&mut snapshot, id::INGRESS_CLASSES, "", "own", json!({ "spec": { "controller": ingress::CONTROLLER } }));
    put(&mut snapshot, id::SERVICES, "shop", "web", json!({ "spec": { "ports": [{ "port": 80 }] } }));
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let rules = json!([{ "host": "shop.test", "http": { "paths": paths } }]);
    let spec = json!({ "ingressClassName": "own", "rules": rules, "tls": [{ "secretName": "tls" }] });
    put(&mut snapshot, id::INGRESSES, "shop", "web", json!({ "spec": spec }));
    let paths = json!([{ "path": "/admin", "pathType": "Prefix", "backend": backend }]);
    let spec = json!({ "ingressClassName": "own", "rules": [{ "host": "shop.test", "http": { "paths": paths } }] });
    let metadata = json!({ "annotations": { "nginx.ingress.kubernetes.io/auth-type": "basic" } });
    put(&mut snapshot, id::INGRESSES, "shop", "admin", json!({ "metadata": metadata, "spec": spec }));
    ingress::translate(&snapshot, &snapshot.projection::<Services>()).unwrap()
}

/// An endpoint that answers each connection with all that it was sent before the client fell silent for a moment.
async fn endpoint() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut seen = Vec::new();
                let mut chunk = [0; 4096];
                let pause = std::time::Duration::from_millis(200);
                while let Ok(Ok(length @ 1..)) = tokio::time::timeout(pause, stream.read(&mut chunk)).await {
                    seen.extend(&chunk[..length]);
                }
                let upgrades = String::from_utf8_lossy(&seen).contains("Upgrade: echo");
                if upgrades {
                    let head = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n";
                    stream.write_all(head.as_bytes()).await.unwrap();
                    let length = stream.read(&mut chunk).await.unwrap();
                    stream.write_all(&chunk[..length]).await.unwrap();
                    return;
                }
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nKeep-Alive: 5\r\n\r\n", seen.len());
                stream.write_all(&[head.as_bytes(), &seen].concat()).await.unwrap();
            });
        }
    });
    address
}

fn start(endpoints: Vec<SocketAddr>) -> SocketAddr {
    let proxy = IngressProxy::new(Arc::new(move |_| endpoints.as_slice().into()), MAX_BODY);
    proxy.configure(config(routes()));
    let ports = IngressPorts::bind(0, 0).unwrap();
    let port = ports.http.local_addr().unwrap().port();
    tokio::spawn(proxy.listen(ports));
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Sends a request as it is, and gives all that comes back before the connection ends.
async fn ask(proxy: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn a_request_arrives_whole_and_says_who_has_asked() {
    shoal_world::test_clock::exclude_stalls();
    // A bound socket that does not listen refuses connections, and no other test can take its port.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dead = reserved.local_addr().unwrap();
    let proxy = start(vec![dead, endpoint().await]);
    let head =
        "Host: shop.test:80\r\nConnection: close, X-Mine\r\nX-Mine: 1\r\nX-Forwarded-For: 1.2.3.4\r\nX-Other: 2\r\n";
    // One of two endpoints is dead, and every other request begins with it.
    for _ in 0..4 {
        let answer = ask(proxy, &format!("POST /a?b=c HTTP/1.1\r\n{head}Content-Length: 5\r\n\r\nhello")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        let (outer, inner) = answer.split_once("\r\n\r\n").unwrap();
        assert!(!outer.to_lowercase().contains("keep-alive:"), "{outer}");
        let inner = inner.to_lowercase();
        assert!(inner.starts_with("post /a?b=c http/1.1\r\n") && inner.ends_with("\r\n\r\nhello"), "{inner}");
        for line in ["host: shop.test:80", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http", "x-other: 2"] {
            assert!(inner.contains(&format!("{line}\r\n")), "{line} in {inner}");
        }
        assert!(!inner.contains("x-mine") && !inner.contains("1.2.3.4"), "{inner}");
    }
    let other = ask(proxy, "GET / HTTP/1.1\r\nHost: other.test\r\nConnection: close\r\n\r\n").await;
    assert!(other.starts_with("HTTP/1.1 404 "), "{other}");
    let smuggled = "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 3\r\nTransfer-Encoding: x\r\n\r\nabc";
    assert!(ask(proxy, smuggled).await.starts_with("HTTP/1.1 400 "));
    let nobody = start(vec![dead]);
    let answer = ask(nobody, "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
}

#[tokio::test]
async fn an_upgraded_connection_carries_bytes_both_ways() {
    shoal_world::test_clock::exclude_stalls();
    let proxy = start(vec![endpoint().await]);
    let mut stream = BufReader::new(TcpStream::connect(proxy).await.unwrap());
    let head = "GET /ws HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    assert!(line.starts_with("HTTP/1.1 101 "), "{line}");
    while line != "\r\n" {
        line.clear();
        stream.read_line(&mut line).await.unwrap();
    }
    stream.write_all(b"there and back").await.unwrap();
    let mut back = [0; 14];
    stream.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"there and back");
}

#[test]
fn a_secret_that_is_no_certificate_says_why() {
    let one = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let two = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let (chain, key) = (one.cert.pem(), one.signing_key.serialize_pem());
    assert!(certified(chain.as_bytes(), key.as_bytes()).is_ok());
    let why = |chain: &str, key: &str| certified(chain.as_bytes(), key.as_bytes()).unwrap_err().to_string();
    assert!(why("", &key).starts_with("no PEM certificate or private key"));
    assert!(why(&chain, "x").starts_with("no PEM certificate or private key"));
    assert!(why(&chain, &two.signing_key.serialize_pem()).starts_with("the private key is invalid or does not match"));
}
