//! Input from clients of the listeners, and its seeds.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use shoal_api::client::{ServerTrust, TlsSettings};
use shoal_api::server::listen::route::MARK;
use shoal_fuzz::peer::{HTTP3_CONTROL, Peer, contains, http2_get, http3_get};
use shoal_fuzz::{block_on, numbered};

use crate::fixture::{API_PORT, FIXTURE, KUBELET_PORT};

/// Requests to the API.
pub const HTTP1: [&str; 3] = [
    "GET /livez HTTP/1.1\r\nhost: a\r\n\r\nHEAD https://a/ui/ HTTP/1.0\r\ncookie: a=b\r\n\r\n",
    "POST /apis/authentication.k8s.io/v1/tokenreviews HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n\
     transfer-encoding: chunked\r\n\r\n16;a=b\r\n{\"spec\":{\"token\":\"a\"}}\r\n0\r\na: b\r\n\r\n",
    "PUT /api HTTP/1.1\r\nexpect: 100-continue\r\nupgrade: websocket\r\ncontent-length: 2\r\n\r\n{}",
];
/// A request to the kubelet port.
pub const KUBELET: &str = "GET /stats/%73ummary?a=b HTTP/1.1\r\nhost: a\r\nauthorization: Bearer a.b.c\r\n\r\n";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const REVIEW: &[u8] = br#"{"spec":{"token":"a"}}"#;
/// The path and the subprotocol of each WebSocket.
const SOCKETS: [(&str, &str); 6] = [
    ("/api/v1/namespaces/a/pods/a/exec?command=a&stdin=true&stdout=true&tty=true", "v5.channel.k8s.io"),
    ("/api/v1/namespaces/a/pods/a/attach?stdin=true&stdout=true", "base64.channel.k8s.io"),
    ("/api/v1/namespaces/a/pods/a/portforward?ports=80,81", "v4.channel.k8s.io"),
    ("/api/v1/namespaces/a/pods/a/portforward?ports=80,81", "v4.base64.channel.k8s.io"),
    ("/api/v1/namespaces/a/pods/a/portforward", "SPDY/3.1+portforward.k8s.io"),
    ("/ui/stream", ""),
];

/// Sends `bytes` inside TLS.
pub fn http1(peer: Peer, bytes: &[u8]) -> Vec<u8> {
    block_on(peer.tls("a", b"http/1.1", bytes))
}

/// The first byte selects one of [`SOCKETS`]. The other bytes follow its handshake.
pub fn websocket(peer: Peer, bytes: &[u8]) -> Vec<u8> {
    let Some((first, frames)) = bytes.split_first() else { return Vec::new() };
    let (path, protocol) = SOCKETS[usize::from(*first) % SOCKETS.len()];
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-key: a\r\nsec-websocket-protocol: {protocol}\r\n\r\n"
    );
    http1(peer, &[head.as_bytes(), frames].concat())
}

/// Panics unless each listener accepts valid input.
pub fn check_seeds() {
    let expect = |reply: Vec<u8>, part: &str| {
        assert!(contains(&reply, part.as_bytes()), "no {part:?} in {}", reply.escape_ascii());
    };
    let api = Peer::at(API_PORT).patient();
    expect(block_on(api.tcp(&tcp_seeds()[0])), "\x16\x03\x03");
    expect(http1(api.clone(), HTTP1[1].as_bytes()), "HTTP/1.1 201");
    expect(block_on(api.tls("a", b"h2", &http2_seeds()[1])), "TokenReview");
    expect(block_on(api.http3("a", HTTP3_CONTROL, &http3_seeds()[1])), "TokenReview");
    expect(http1(Peer::at(KUBELET_PORT).patient(), KUBELET.as_bytes()), "HTTP/1.1 401");
    expect(http1(FIXTURE.admin(KUBELET_PORT).patient(), KUBELET.as_bytes()), "HTTP/1.1 200");
    for seed in websocket_seeds() {
        expect(websocket(FIXTURE.admin(API_PORT).patient(), &seed), "HTTP/1.1 101");
    }
}

/// A ClientHello, and the start of a connection that another node proxies.
pub fn tcp_seeds() -> [Vec<u8>; 2] {
    let tls = TlsSettings { trust: ServerTrust::Insecure, key_pair: None }.to_config().expect("TLS is configured");
    let name = ServerName::try_from("a").expect("the name is valid");
    let mut client = rustls::ClientConnection::new(Arc::new(tls), name).expect("the handshake starts");
    let mut hello = Vec::new();
    client.write_tls(&mut hello).expect("a vector is writable");
    [hello, [MARK.to_vec(), vec![1; 16]].concat()]
}

/// A GET and a POST.
pub fn http2_seeds() -> [Vec<u8>; 2] {
    let mut post = http2_get("a", REVIEWS);
    let method = post.iter().position(|byte| *byte == 0x82).expect("the request has a method");
    // POST, and END_HEADERS without END_STREAM.
    (post[method], post[method - 5]) = (0x83, 4);
    post.extend_from_slice(&[0, 0, REVIEW.len() as u8, 0, 1, 0, 0, 0, 1]);
    post.extend_from_slice(REVIEW);
    [http2_get("a", "/livez"), post]
}

/// A GET and a POST.
pub fn http3_seeds() -> [Vec<u8>; 2] {
    let mut post = http3_get("a", REVIEWS);
    let method = post.iter().position(|byte| *byte == 0xd1).expect("the request has a method");
    post[method] = 0xd4;
    post.extend_from_slice(&[0, REVIEW.len() as u8]);
    post.extend_from_slice(REVIEW);
    [http3_get("a", "/ui/"), post]
}

/// The headers of an Initial packet, of an unknown version and of a 1-RTT packet, padded to 1,200 bytes.
pub fn datagram_seeds() -> [Vec<u8>; 3] {
    let headers: [&[u8]; 3] = [b"\xc0\0\0\0\x01\x08aaaaaaaa\0\0\x44\x9e", b"\xc0aaaa\x08aaaaaaaa\0", b"\x40aaaaaaaa"];
    headers.map(|header| [header.to_vec(), vec![0; 1200 - header.len()]].concat())
}

/// Frames for each of [`SOCKETS`].
pub fn websocket_seeds() -> Vec<Vec<u8>> {
    // A mask of zeros leaves the payload readable for mutations.
    let frame = |first: u8, data: &[u8]| [vec![first, 0x80 | data.len() as u8, 0, 0, 0, 0], data.to_vec()].concat();
    let sessions = [
        vec![
            frame(0x82, b"\0a"),
            frame(0x82, b"\x04[{\"$serde_json::private::RawValue\":\"[1]\"}]"),
            frame(0x82, b"\x04{\"Width\":80,\"Height\":24}"),
            frame(0x82, b"\xff\0"),
        ],
        vec![frame(0x81, b"0YQ=="), frame(0x81, b"4e30="), frame(0x88, b"\x03\xe8a")],
        vec![frame(0x02, b"\x02a"), frame(0x89, b"a"), frame(0x80, b"b")],
        vec![frame(0x81, b"0YQ==")],
        vec![frame(0x82, b"\x80\x03\0\x06\0\0\0\x04\0\0\0\x01\x80\x03\0\x01\x01\0\0\x0a\0\0\0\x01\0\0\0\0\0\0")],
        vec![
            frame(0x81, br#"{"type":"open","id":1,"path":"/api/v1/pods?watch=1","accept":"application/json"}"#),
            frame(0x81, br#"{"type":"open","id":2,"path":"/version","a":[[1]]}"#),
            frame(0x81, br#"{"type":"credit","id":1,"bytes":1}"#),
            frame(0x81, br#"{"type":"close","id":1}"#),
        ],
    ];
    numbered(sessions.iter().map(|frames| vec![frames.concat()]).collect())
}
