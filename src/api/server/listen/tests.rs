//! Listeners as clients see them: TLS, HTTP versions, client certificates, upgrades.

mod drain;

use std::net::SocketAddr;

use bytes::Buf;
use futures::{SinkExt, StreamExt};
use http::Version;
use http_body_util::Full;
use hyper_util::rt::TokioExecutor;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::route::Ticket;
use super::*;
use crate::server::service::tests::TestApi;
use shoal_mesh::join::Shut;
use shoal_mesh::quic::{Credentials, CredentialsError, Endpoint, PortLimits};
use shoal_mesh::sender::Sender;
use shoal_model::NodeId;
use shoal_world::threads::{NodeRuntime, Stall};

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    fn leaf(&self, user: &str, group: &str) -> (String, String) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, user);
        params.distinguished_name.push(DnType::OrganizationName, group);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    fn server(&self, protocols: &[&[u8]]) -> rustls::ServerConfig {
        let (certificate, key) = self.leaf("server", "servers");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .unwrap();
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())
            .unwrap();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config
    }
}

/// The API's certificates on the mesh's port.
struct Material(std::sync::Arc<Authority>);

impl Credentials for Material {
    fn server(&self, alpn: &[&[u8]]) -> Result<rustls::ServerConfig, CredentialsError> {
        Ok(self.0.server(alpn))
    }

    fn client(&self, _: &[&[u8]]) -> Result<rustls::ClientConfig, CredentialsError> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let builder = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?;
        Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
    }

    fn peer(&self, _: &[CertificateDer<'_>]) -> Result<Sender, String> {
        Err("nobody is a node here".into())
    }

    fn votes(&self) -> bool {
        false
    }
}

struct Running {
    address: SocketAddr,
    authority: Arc<Authority>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
    api: TestApi,
}

async fn start() -> Running {
    start_with(|api| Arc::new(Always(api.service.stop.child_token()))).await
}

async fn start_with(routes: impl FnOnce(&TestApi) -> Arc<dyn Routes>) -> Running {
    let (api, authority) = (TestApi::start().await, Arc::new(Authority::new()));
    let routes = routes(&api);
    let config = ListenConfig { address: ([127, 0, 0, 1], 0).into(), connections: 100 };
    // The TCP port that the kernel chooses may be in use for UDP.
    let mut retries = 0..16;
    let (listeners, port) = loop {
        let listeners = bind(&config, authority.server(TCP_PROTOCOLS)).await.unwrap();
        let port = Endpoint::bind(listeners.address(), Arc::new(Material(authority.clone())), PortLimits::default());
        if port.is_ok() || retries.next().is_none() {
            break (listeners, port.unwrap());
        }
    };
    let (address, stop) = (listeners.address(), CancellationToken::new());
    let listeners = listeners.with_http3(port.http3().unwrap()).with_routes(routes);
    tokio::spawn(async move { port.run(Arc::new(Shut(bytes::Bytes::new()))).await });
    let task = tokio::spawn(listeners.serve(Arc::clone(&api.service), stop.clone()));
    Running { address, authority, stop, task, api }
}

impl Running {
    fn client(&self, as_admin: bool, protocol: &[u8]) -> rustls::ClientConfig {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.pem.as_bytes()).unwrap()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = if as_admin {
            let (certificate, key) = self.authority.leaf("admin", "system:masters");
            let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap()
        } else {
            builder.with_no_client_auth()
        };
        config.alpn_protocols = vec![protocol.to_vec()];
        config
    }

    async fn connect(&self, as_admin: bool, protocol: &[u8]) -> tokio_rustls::client::TlsStream<TcpStream> {
        let connector = tokio_rustls::TlsConnector::from(Arc::new(self.client(as_admin, protocol)));
        let stream = TcpStream::connect(self.address).await.unwrap();
        connector.connect(ServerName::try_from("localhost").unwrap(), stream).await.unwrap()
    }

    async fn get(&self, as_admin: bool, http2: bool, path: &str) -> (u16, Version, bool) {
        let protocol: &[u8] = if http2 { b"h2" } else { b"http/1.1" };
        let io = TokioIo::new(self.connect(as_admin, protocol).await);
        let uri = format!("https://localhost:{}{path}", self.address.port());
        let request = Request::get(uri).body(Full::<bytes::Bytes>::default()).unwrap();
        let response = if http2 {
            let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        } else {
            let (mut send, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        };
        let (code, version) = (response.status().as_u16(), response.version());
        let alternative = response.headers().contains_key(ALT_SVC);
        response.into_body().collect().await.unwrap();
        (code, version, alternative)
    }

    async fn http3(&self, as_admin: bool) -> Http3 {
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(self.client(as_admin, b"h3")).unwrap();
        let mut endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
        let connection = endpoint.connect(self.address, "localhost").unwrap().await.unwrap();
        let (mut driver, send) = h3::client::new(h3_quinn::Connection::new(connection.clone())).await.unwrap();
        tokio::spawn(async move { std::future::poll_fn(|cx| driver.poll_close(cx)).await });
        Http3 { connection, send }
    }

    async fn get_h3(&self, as_admin: bool, path: &str) -> (u16, String) {
        self.http3(as_admin).await.ask("GET", path, "").await
    }
}

struct Http3 {
    connection: quinn::Connection,
    send: h3::client::SendRequest<h3_quinn::OpenStreams, bytes::Bytes>,
}

type Http3Stream = h3::client::RequestStream<h3_quinn::BidiStream<bytes::Bytes>, bytes::Bytes>;

impl Http3 {
    async fn open(&mut self, method: &str, path: &str, body: &str) -> (u16, Http3Stream) {
        let request = Request::builder().method(method).uri(format!("https://localhost{path}"));
        let request = request.header("content-type", "application/json").body(()).unwrap();
        let mut stream = self.send.send_request(request).await.unwrap();
        if !body.is_empty() {
            stream.send_data(body.to_owned().into()).await.unwrap();
        }
        stream.finish().await.unwrap();
        (stream.recv_response().await.unwrap().status().as_u16(), stream)
    }

    async fn ask(&mut self, method: &str, path: &str, body: &str) -> (u16, String) {
        let (code, mut stream) = self.open(method, path, body).await;
        let mut text = Vec::new();
        while let Some(mut data) = stream.recv_data().await.unwrap() {
            text.extend_from_slice(&data.copy_to_bytes(data.remaining()));
        }
        (code, String::from_utf8(text).unwrap())
    }
}

#[tokio::test]
async fn http3_carries_writes_and_watches_and_a_watch_ends_with_its_connection() {
    let running = start().await;
    let (mut client, maps) = (running.http3(true).await, "/api/v1/namespaces/default/configmaps");
    let (_, mut watch) = client.open("GET", &format!("{maps}?watch=1"), "").await;
    assert_eq!(client.ask("POST", maps, r#"{"metadata":{"name":"a"}}"#).await.0, 201);
    assert!(watch.recv_data().await.unwrap().unwrap().chunk().starts_with(br#"{"type":"ADDED""#));
    assert_eq!(client.ask("POST", maps, &" ".repeat(4 << 20)).await.0, 413);

    let streams = async |count: u8| {
        let metrics = running.api.send("GET", "/metrics", serde_json::Value::Null).await.text;
        metrics.contains(&format!("apiserver_longrunning_requests {count}\n"))
    };
    assert!(streams(1).await);
    client.connection.close(0u8.into(), b"");
    let ended = async {
        while !streams(0).await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(2), ended).await.expect("the watch gives its place back");
}

#[tokio::test]
async fn every_http_version_is_served_and_certificates_say_who_asks() {
    let running = start().await;
    for (as_admin, http2, path, code) in [
        (true, false, "/api/v1/pods", 200),
        (true, true, "/api/v1/pods", 200),
        (false, false, "/api/v1/pods", 401),
        (false, true, "/version", 200),
    ] {
        let version = if http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        assert_eq!(running.get(as_admin, http2, path).await, (code, version, true), "{path}");
    }
    let (code, text) = running.get_h3(true, "/api/v1/namespaces").await;
    assert_eq!(code, 200);
    assert!(text.contains("NamespaceList"), "{text}");
    assert_eq!(running.get_h3(false, "/api/v1/namespaces").await.0, 401);
    running.stop.cancel();
    running.task.await.unwrap();
}

#[tokio::test]
async fn what_is_not_http_or_too_large_does_not_hurt() {
    let running = start().await;
    let mut plain = TcpStream::connect(running.address).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer).await;
    let mut long = running.connect(true, b"http/1.1").await;
    let head = format!("GET /version HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(1 << 20));
    let _ = long.write_all(head.as_bytes()).await;
    let mut answer = vec![0; 64];
    let read = long.read(&mut answer).await.unwrap_or(0);
    let answer = String::from_utf8_lossy(&answer[..read]).into_owned();
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 431"), "{answer}");
    assert_eq!(running.get(false, true, "/healthz").await.0, 200);
}

#[tokio::test]
async fn exec_carries_bytes_both_ways_and_ends_with_the_exit_code() {
    let running = start().await;
    let mut pod = crate::server::service::tests::pod("p");
    pod["spec"]["nodeName"] = "n1".into();
    running.api.ok("POST", "/api/v1/namespaces/default/pods", pod).await;
    let open = async |protocols: &str, query: &str| {
        let url = format!("wss://localhost/api/v1/namespaces/default/pods/p/exec?command=sh&stdout=true&{query}");
        let mut request = url.into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", protocols.parse().unwrap());
        let stream = running.connect(true, b"http/1.1").await;
        let (socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        assert_eq!(response.headers()["sec-websocket-protocol"].to_str().ok(), protocols.split(',').next());
        socket
    };
    let mut socket = open("v5.channel.k8s.io, v4.channel.k8s.io", "stdin=true&stderr=true").await;
    for message in [&b"\0hello"[..], &b"\xff\0"[..]] {
        socket.send(Message::Binary(message.to_vec().into())).await.unwrap();
    }
    let (mut said, mut end) = (Vec::new(), serde_json::Value::Null);
    while let Some(Ok(message)) = socket.next().await {
        let Message::Binary(data) = message else { continue };
        match data.split_first() {
            Some((1, text)) => said.extend_from_slice(text),
            Some((3, status)) => end = serde_json::from_slice(status).unwrap(),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(said, b"hello");
    assert_eq!(end["details"]["causes"][0], serde_json::json!({ "reason": "ExitCode", "message": "3" }));

    let (binary, text) = (|data: &'static [u8]| Message::Binary(data.into()), |data: &str| Message::Text(data.into()));
    for (protocol, sent, greeting, echo) in [
        ("v4.channel.k8s.io", binary(b"\0hi"), binary(b"\x01"), binary(b"\x01hi")),
        ("channel.k8s.io", binary(b"\0hi"), binary(b"\x01"), binary(b"\x01hi")),
        ("v4.base64.channel.k8s.io", text("0aGk="), text("1"), text("1aGk=")),
        ("base64.channel.k8s.io", text("0aGk="), text("1"), text("1aGk=")),
    ] {
        let mut socket = open(protocol, "stdin=true").await;
        socket.send(sent).await.unwrap();
        let heard: Vec<Message> = socket.take(2).map(Result::unwrap).collect().await;
        assert_eq!(heard, [greeting, echo], "{protocol}");
    }
}

#[tokio::test]
async fn logs_and_watches_come_as_messages_where_a_client_asks_for_a_websocket() {
    let running = start().await;
    let mut pod = crate::server::service::tests::pod("p");
    pod["spec"]["nodeName"] = "n1".into();
    running.api.ok("POST", "/api/v1/namespaces/default/pods", pod).await;
    let connect = async |path: &str, protocol: &str| {
        let mut request =
            format!("wss://localhost/api/v1/namespaces/default/pods{path}").into_client_request().unwrap();
        if !protocol.is_empty() {
            request.headers_mut().insert("sec-websocket-protocol", protocol.parse().unwrap());
        }
        tokio_tungstenite::client_async(request, running.connect(true, b"http/1.1").await).await
    };
    let (mut log, _) = connect("/p/log?tailLines=5", "base64.binary.k8s.io").await.unwrap();
    let Some(Ok(Message::Text(text))) = log.next().await else { panic!("a message of text") };
    let line = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, text.as_bytes()).unwrap();
    assert!(line.ends_with(b" on n1: Some(5)\n"), "{line:?}");
    assert!(matches!(log.next().await, Some(Ok(Message::Close(_)))));
    let (mut log, _) = connect("/p/log?tailLines=5", "binary.k8s.io").await.unwrap();
    assert_eq!(log.next().await.unwrap().unwrap(), Message::Binary(line.into()));

    let (mut watch, _) = connect("?watch=true", "").await.unwrap();
    let mut event = async || match watch.next().await {
        Some(Ok(Message::Text(text))) => serde_json::from_str::<serde_json::Value>(&text).unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!(event().await["object"]["metadata"]["name"], "p");
    running.api.ok("POST", "/api/v1/namespaces/default/pods", crate::server::service::tests::pod("q")).await;
    let added = event().await;
    assert_eq!((&added["type"], &added["object"]["metadata"]["name"]), (&"ADDED".into(), &"q".into()));
    connect("/missing/log", "").await.expect_err("there is no such pod");
}

const TICKET: Ticket = [7; 16];

/// Serves what comes with the ticket, and what comes directly.
struct Serving(CancellationToken);

#[async_trait::async_trait]
impl Routes for Serving {
    async fn until_replica_with_peers(&self) {}

    fn here(&self) -> Option<CancellationToken> {
        Some(self.0.clone())
    }

    async fn route(&self, _: &ConnectionOrigin) -> Route {
        Route::Here(self.0.clone())
    }

    fn redeem(&self, ticket: &Ticket) -> Option<ConnectionOrigin> {
        (*ticket == TICKET)
            .then(|| ConnectionOrigin { address: ([192, 0, 2, 1], 1).into(), via: Some(NodeId("other".into())) })
    }
}

#[test]
fn replica_with_peers_serves_new_clients_while_its_general_threads_are_blocked() {
    NodeRuntime::new().unwrap().block_on(async {
        let running = start_with(|api| Arc::new(Serving(api.service.stop.child_token()))).await;
        assert_eq!(running.get(true, false, "/api/v1/pods").await.0, 200);
        let _stall = Stall::begin();
        let client_threads = Threads::Consensus.enter(tokio::runtime::Handle::current);
        let _entered = client_threads.enter();
        for http2 in [false, true] {
            let response = tokio::time::timeout(Duration::from_mins(1), running.get(true, http2, "/api/v1/pods"));
            assert_eq!(response.await.unwrap().0, 200);
        }
    });
}

/// A single node that gets a peer when the token is cancelled.
struct Growing(CancellationToken);

#[async_trait::async_trait]
impl Routes for Growing {
    async fn until_replica_with_peers(&self) {
        self.0.cancelled().await;
    }

    fn here(&self) -> Option<CancellationToken> {
        None
    }

    async fn route(&self, _: &ConnectionOrigin) -> Route {
        Route::Here(CancellationToken::new())
    }

    fn redeem(&self, _: &Ticket) -> Option<ConnectionOrigin> {
        None
    }
}

#[tokio::test]
async fn http2_connection_from_before_the_first_peer_closes_after_its_next_response() {
    let has_peer = CancellationToken::new();
    let running = start_with(|_| Arc::new(Growing(has_peer.clone()))).await;
    let io = TokioIo::new(running.connect(true, b"h2").await);
    let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    has_peer.cancel();
    assert_eq!(running.get(true, true, "/api/v1/pods").await.0, 200);
    let list = Request::get("https://localhost/api/v1/pods").body(Full::<bytes::Bytes>::default()).unwrap();
    let list = send.send_request(list).await.unwrap();
    assert_eq!(list.status().as_u16(), 200);
    list.into_body().collect().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_mins(1), connection).await.is_ok());
    drop(send);
}

/// Serves nothing itself.
struct Passing(SocketAddr);

#[async_trait::async_trait]
impl Routes for Passing {
    fn here(&self) -> Option<CancellationToken> {
        None
    }

    async fn route(&self, _: &ConnectionOrigin) -> Route {
        let mut stream = TcpStream::connect(self.0).await.unwrap();
        stream.write_all(&[&route::MARK[..], &TICKET].concat()).await.unwrap();
        Route::There(stream, CancellationToken::new())
    }

    fn redeem(&self, _: &Ticket) -> Option<ConnectionOrigin> {
        None
    }
}

#[tokio::test]
async fn a_node_that_does_not_serve_passes_tls_on_and_refuses_http3() {
    let serving = start_with(|api| Arc::new(Serving(api.service.stop.child_token()))).await;
    let at = serving.address;
    let passing = start_with(|_| Arc::new(Passing(at))).await;
    let mut endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(passing.client(true, b"h3")).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
    let refused = endpoint.connect(passing.address, "localhost").unwrap().await.unwrap().closed().await;
    assert!(refused.to_string().contains("proxies only TCP"), "{refused}");

    // The certificate is that of the node which serves.
    let client = Running { authority: serving.authority.clone(), ..passing };
    for (as_admin, http2, code) in [(true, false, 200), (true, true, 200), (false, true, 401)] {
        let (told, _, alternative) = client.get(as_admin, http2, "/api/v1/pods").await;
        assert_eq!((told, alternative), (code, false), "and nobody is told of HTTP/3");
    }
}

#[tokio::test]
async fn a_connection_that_nobody_announced_is_dropped() {
    let running = start().await;
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    stream.write_all(&[&route::MARK[..], &TICKET].concat()).await.unwrap();
    let mut answer = Vec::new();
    assert_eq!(stream.read_to_end(&mut answer).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn where_a_node_serves_no_longer_watches_end_and_connections_close_in_order() {
    let until = CancellationToken::new();
    let ends = until.clone();
    let running = start_with(move |_| Arc::new(Always(ends))).await;
    let io = TokioIo::new(running.connect(true, b"h2").await);
    let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    let watch = Request::get("https://localhost/api/v1/pods?watch=1").body(Full::<bytes::Bytes>::default()).unwrap();
    let watch = send.send_request(watch).await.unwrap();
    until.cancel();
    watch.into_body().collect().await.unwrap();
    drop(send);
    connection.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_request_with_ambiguous_framing_smuggles_no_second_one() {
    let running = start().await;
    let account = "/api/v1/namespaces/default/serviceaccounts/default";
    let hidden = format!("DELETE {account} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    for framing in [
        "content-length: 0\r\ncontent-length: 99\r\n\r\n",
        "content-length: +0\r\n\r\n",
        "content-length: 0\r\ntransfer-encoding: other\r\n\r\n",
        "transfer-encoding : chunked\r\n\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\nzz\r\n\r\n",
    ] {
        let mut stream = running.connect(true, b"http/1.1").await;
        let request = format!("POST /api/v1/namespaces HTTP/1.1\r\nhost: a\r\n{framing}{hidden}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        assert!(answer.starts_with(b"HTTP/1.1 400"), "{framing}: {}", String::from_utf8_lossy(&answer));
        running.api.get(account).await;
    }
}

#[tokio::test]
async fn a_body_whose_sender_stops_before_its_end_is_not_acted_on() {
    let running = start().await;
    let sent = r#"{"metadata":{"name":"half"}}"#;
    for framing in [
        format!("content-length: {}\r\n\r\n{sent}", sent.len() + 1),
        format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n{sent}\r\n", sent.len()),
    ] {
        let mut stream = running.connect(true, b"http/1.1").await;
        let request =
            format!("POST /api/v1/namespaces HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n{framing}");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 400"), "{}", answer.escape_ascii());
        assert_eq!(running.get(true, true, "/api/v1/namespaces/half").await.0, 404, "{framing}");
    }
}

#[tokio::test]
async fn a_process_that_stops_ends_its_watches_in_order() {
    let running = start().await;
    let io = TokioIo::new(running.connect(true, b"http/1.1").await);
    let (mut send, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    let watch = Request::get("/api/v1/pods?watch=1").body(Full::<bytes::Bytes>::default()).unwrap();
    let watch = send.send_request(watch).await.unwrap();
    running.stop.cancel();
    running.task.await.unwrap();
    watch.into_body().collect().await.expect("the last chunk came");
}

/// Rejects every client certificate once the token is cancelled, as the end of a CA rotation does.
struct Distrusting(CancellationToken);

#[async_trait::async_trait]
impl Routes for Distrusting {
    fn here(&self) -> Option<CancellationToken> {
        Some(CancellationToken::new())
    }

    async fn route(&self, _: &ConnectionOrigin) -> Route {
        Route::Here(CancellationToken::new())
    }

    fn redeem(&self, ticket: &Ticket) -> Option<ConnectionOrigin> {
        Serving(CancellationToken::new()).redeem(ticket)
    }

    async fn refused(&self, _: &CertificateDer<'static>) {
        self.0.cancelled().await;
    }
}

/// Seconds from the origin of the test clock to the expiry of the test certificates, which is rcgen's default.
fn seconds_until_expiry() -> u64 {
    let time = |text| shoal_model::Timestamp::parse(text).unwrap();
    time("4096-01-01T00:00:00Z").since(time("2027-01-01T00:00:00Z")).as_secs()
}

#[tokio::test]
async fn certificate_expiry_is_checked_at_each_request_on_every_transport() {
    let running = start_with(|api| Arc::new(Serving(api.service.stop.child_token()))).await;
    let worker = start_with(|_| Arc::new(Passing(running.address))).await;
    let worker = Running { authority: running.authority.clone(), ..worker };
    let io = TokioIo::new(running.connect(true, b"h2").await);
    let (mut http2, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    let io = TokioIo::new(worker.connect(true, b"http/1.1").await);
    let (mut proxied, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    let mut http3 = running.http3(true).await;
    let request = || Request::get("https://localhost/api/v1/pods").body(Full::<bytes::Bytes>::default()).unwrap();
    for (early_by, code) in [(3600, 200), (0, 401)] {
        running.api.set_time(seconds_until_expiry() - early_by);
        assert_eq!(http2.send_request(request()).await.unwrap().status(), code);
        proxied.ready().await.unwrap();
        let response = proxied.send_request(request()).await.unwrap();
        assert_eq!(response.status(), code);
        response.into_body().collect().await.unwrap();
        assert_eq!(http3.ask("GET", "/api/v1/pods", "").await.0, code);
    }
}

#[tokio::test]
async fn certificate_end_closes_watches_and_exec_sessions() {
    let ends = async |expires: bool| {
        let distrust = CancellationToken::new();
        let running = start_with(|_| Arc::new(Distrusting(distrust.clone()))).await;
        let mut pod = crate::server::service::tests::pod("p");
        pod["spec"]["nodeName"] = "n1".into();
        running.api.ok("POST", "/api/v1/namespaces/default/pods", pod).await;
        running.api.set_time(seconds_until_expiry() - 1);
        let url = "wss://localhost/api/v1/namespaces/default/pods/p/exec?command=sh&stdin=true&stdout=true";
        let mut request = url.into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "v4.channel.k8s.io".parse().unwrap());
        let stream = running.connect(true, b"http/1.1").await;
        let (mut exec, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        let io = TokioIo::new(running.connect(true, b"h2").await);
        let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
        tokio::spawn(connection);
        let watch = Request::get("https://localhost/api/v1/pods?watch=1").body(Full::<bytes::Bytes>::default());
        let watch = send.send_request(watch.unwrap()).await.unwrap();
        let mut http3 = running.http3(true).await;
        let (code, _watch) = http3.open("GET", "/api/v1/pods?watch=1", "").await;
        assert_eq!((watch.status().as_u16(), code), (200, 200));
        if expires {
            running.api.set_time(seconds_until_expiry());
        } else {
            distrust.cancel();
        }
        let _ = watch.into_body().collect().await;
        http3.connection.closed().await;
        while let Some(Ok(_)) = exec.next().await {}
    };
    let both = futures::future::join(ends(true), ends(false));
    tokio::time::timeout(Duration::from_secs(40), both).await.expect("every stream ends");
}

#[tokio::test]
async fn http3_closes_a_connection_that_declares_a_huge_frame() {
    let running = start().await;
    let client = running.http3(false).await;
    let (mut send, _receive) = client.connection.open_bi().await.unwrap();
    send.write_all(b"\x01\xbf\xff\xff\xff").await.unwrap();
    let reason = client.connection.closed().await.to_string();
    assert!(reason.contains("an HTTP/3 frame exceeds the limit of 131072 bytes"), "{reason}");
    assert_eq!(running.get_h3(false, "/version").await.0, 200);
}
