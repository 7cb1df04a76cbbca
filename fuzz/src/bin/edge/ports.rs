//! The proxy's TLS, QUIC and UDP ports, and a health check node port.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use shoal_edge::health::{HealthPorts, LocalEndpoints};
use shoal_edge::ingress::materials::ObjectData;
use shoal_edge::ingress::{self, IngressConfig, IngressProxy};
use shoal_edge::sockets::{self, SocketSet};
use shoal_fuzz::peer::{HTTP3_CONTROL, Peer, contains, http2_get, http3_get};
use shoal_fuzz::{block_on, numbered, owned, pem, sandbox, split};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_route::backend::{BackendTarget, RouteBackend, ServicePort};
use shoal_route::table::{MaterialKind, PortKey, PortMode, Termination, TlsListener};
use tokio::net::UdpSocket;

use super::{BACKEND_PORT, CLIENT_HELLO, EXCHANGES, HOST, RESPONSE, SEPARATOR, prepare};

/// The health check node port.
pub const HEALTH_PORT: u16 = 30_000;
/// A request to the host that requests a client certificate.
pub const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: c\r\n\r\n";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 7\r\n\r\nbackend";
const UDP_PORT: u16 = 82;
/// Pairs of a server name and an ALPN protocol.
const SESSIONS: [(&str, &str); 5] =
    [("a", "http/1.1"), ("a", "h2"), ("a", "acme-tls/1"), ("terminate", ""), ("passthrough", "")];
/// An Ed25519 key in PKCS #8. It is fixed, so that the certificates of a corpus match it.
const CLIENT_KEY: &[u8] =
    b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20abcdefghijklmnopqrstuvwxyzabcdef";

/// The input is an index into [`SESSIONS`], the plaintext and the backend's response.
pub fn tls(bytes: &[u8]) {
    let Some((index, plaintext)) = prepare(bytes).split_first() else { return };
    let (name, alpn) = SESSIONS[usize::from(*index) % SESSIONS.len()];
    block_on(Peer::at(443).tls(name, alpn.as_bytes(), plaintext));
}

/// Seeds for each of [`SESSIONS`].
pub fn tls_seeds() -> Vec<Vec<u8>> {
    let http2 = [http2_get("a", "/"), OK.to_vec()].join(SEPARATOR);
    let other = owned(["a~~~~b"]);
    numbered(vec![owned(EXCHANGES), vec![http2], other.clone(), other.clone(), other])
}

/// The unencrypted messages of a TLS 1.2 client: ClientHello, ClientKeyExchange and ChangeCipherSpec.
pub fn handshake_seed() -> Vec<u8> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a P-256 key is generated");
    let parts: [&[u8]; 4] =
        [CLIENT_HELLO, b"\x16\x03\x03\0\x46\x10\0\0\x42\x41", key.public_key_raw(), b"\x14\x03\x03\0\x01\x01"];
    parts.concat()
}

/// The input is the certificate that the client presents.
pub fn client_certificate(bytes: &[u8]) {
    let peer = Peer::at(443).with_certificate(prepare(bytes), CLIENT_KEY);
    block_on(peer.tls("c", b"", GET));
}

/// The client's certificate, which is also its CA.
pub fn certificate() -> Vec<u8> {
    let key = rcgen::KeyPair::try_from(CLIENT_KEY).expect("the key is valid");
    let parameters = rcgen::CertificateParams::new(["a".to_owned()]).expect("the name is valid");
    parameters.self_signed(&key).expect("a certificate is issued").der().to_vec()
}

/// The input is the control stream, a request stream and the backend's response.
pub fn http3(bytes: &[u8]) {
    let (control, rest) = split(bytes, SEPARATOR);
    let request = prepare(rest);
    block_on(Peer::at(443).http3("a", control, request));
}

/// A GET, and a POST with `content-length` and a body.
pub fn http3_seeds() -> [Vec<u8>; 2] {
    let post = b"\x01\x0b\0\0\xd4\xd7\xc1\x50\x01a\x54\x011\0\x01a".to_vec();
    [http3_get("a", "/"), post].map(|request| [HTTP3_CONTROL, request.as_slice(), OK].join(SEPARATOR))
}

/// The input is a datagram to the QUIC port.
pub fn quic_packet(bytes: &[u8]) {
    let packet = prepare(bytes);
    block_on(Peer::at(443).udp(packet));
}

/// An Initial packet of 1,200 bytes with a valid header. Its payload does not decrypt.
pub fn quic_packet_seed() -> Vec<u8> {
    let mut packet = b"\xc0\0\0\0\x01\x08abcdefgh\0\0\x44\x9e".to_vec();
    packet.resize(1200, 0);
    packet
}

/// The input is a datagram and the backend's reply.
pub fn udp(bytes: &[u8]) {
    let datagram = prepare(bytes);
    // Each source port is a flow, which keeps a socket until it is idle.
    block_on(Peer::at(UDP_PORT).udp_from(5000 + (bytes.len() % 64) as u16, datagram));
}

/// Adds the client CA, the UDP port and the listeners of [`SESSIONS`].
pub fn configure(config: &mut IngressConfig) {
    let bundle = ObjectData::from([("ca.crt".to_owned(), Bytes::from(pem("CERTIFICATE", &certificate())))]);
    config.materials.insert((ObjectKey::new(id::SECRETS, "a", "a"), MaterialKind::CaBundle), bundle.into());
    config.routes.challenges.tls_alpn.insert("a".to_owned(), "proof".to_owned());
    let service = ServicePort { service: ObjectKey::new(id::SERVICES, "a", "a"), port: "a".into(), is_h2c: false };
    let backends = vec![RouteBackend::new(BackendTarget::Service(service), Arc::default())];
    let https = config.routes.ports.get_mut(&PortKey { is_udp: false, number: 443, address: None });
    let Some(PortMode::Tls(listeners)) = https else { panic!("port 443 does not serve TLS") };
    listeners.0.insert("terminate".to_owned(), TlsListener::Terminate(Termination::default(), backends.clone()));
    listeners.0.insert("passthrough".to_owned(), TlsListener::Passthrough(backends.clone()));
    config.routes.ports.insert(PortKey { is_udp: true, number: UDP_PORT, address: None }, PortMode::Stream(backends));
}

/// Starts the UDP ports of `proxy`, their backend and the health check node port.
pub async fn start(proxy: Arc<IngressProxy>) {
    let bind = |port| sockets::datagrams(port).expect("the port is free");
    let quic = ingress::fuzz::accept_quic(Arc::clone(&proxy), bind(443), 443);
    let relay = ingress::fuzz::relay_datagrams(proxy, bind(UDP_PORT), UDP_PORT);
    tokio::spawn(async move {
        let result = tokio::select! { result = quic => result, result = relay => result };
        panic!("a UDP port of the proxy stopped: {result:?}");
    });
    let backend = UdpSocket::bind(SocketAddr::from((HOST, BACKEND_PORT))).await.expect("the port is free");
    tokio::spawn(async move {
        while let Ok((_, client)) = backend.recv_from(&mut [0u8; 1]).await {
            let response = RESPONSE.lock().expect("a panic aborts").clone();
            let _ = backend.send_to(&response, client).await;
        }
    });
    // The set keeps the port open, so a client can connect before the server's task has run.
    let listeners = SocketSet::default();
    drop(listeners.tcp(HEALTH_PORT).expect("the port is free"));
    let health = Box::leak(Box::new(HealthPorts::new(listeners, sandbox::world())));
    health.set(&BTreeMap::from([(HEALTH_PORT, LocalEndpoints { namespace: "a".into(), name: "a".into(), count: 1 })]));
}

/// Panics unless each port serves valid input.
pub async fn check() {
    *RESPONSE.lock().expect("a panic aborts") = OK.to_vec();
    let https = Peer::at(443).patient();
    let valid = https.clone().with_certificate(&certificate(), CLIENT_KEY);
    let replies = [
        ("HTTP/2", https.tls("a", b"h2", &http2_get("a", "/")).await, "backend"),
        ("HTTP/3", https.http3("a", HTTP3_CONTROL, &http3_get("a", "/")).await, "backend"),
        ("HTTP/1.1 with a client certificate", valid.tls("c", b"", GET).await, "200 OK"),
        ("UDP", Peer::at(UDP_PORT).patient().udp(b"a").await, "backend"),
        ("the health check", Peer::at(HEALTH_PORT).patient().tcp(GET).await, "200 OK"),
    ];
    for (name, reply, expected) in replies {
        assert!(contains(&reply, expected.as_bytes()), "{name} failed: {}", reply.escape_ascii());
    }
    let reply = https.with_certificate(b"a", CLIENT_KEY).tls("c", b"", GET).await;
    assert!(reply.is_empty(), "a malformed client certificate was accepted");
}
