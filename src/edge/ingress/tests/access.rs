//! Path checks and forwarding headers, over HTTP/1.1, HTTP/2 and HTTP/3.

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Version};
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;

use super::protocols::{connect, echo};
use super::*;

const FORGED: &str = "192.0.2.7";
const FORGED_HEADERS: [&str; 12] = [
    "x-real-ip",
    "x_real_ip",
    "x.real.ip",
    "x-forwarded-for",
    "x_forwarded_for",
    "x-forwarded_proto",
    "x-forwarded-scheme",
    "x-forwarded-prefix",
    "x-original-forwarded-for",
    "x-original-url",
    "forwarded",
    "proxy",
];

/// Sends a request with forged headers through a new proxy, and returns the head of the response.
async fn get(version: Version, path: &str) -> Response<()> {
    let endpoint = echo().await;
    let proxy = IngressProxy::new(Arc::new(move |_| [endpoint].into()), MAX_BODY);
    proxy.configure(config(routes()));
    let ports = std::iter::repeat_with(|| IngressPorts::bind(0, 0).unwrap()).find(|all| all.http3.is_ok()).unwrap();
    let local = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let (plain, tls) =
        (local(ports.http.local_addr().unwrap().port()), local(ports.https.local_addr().unwrap().port()));
    tokio::spawn(Arc::clone(&proxy).listen(ports));
    let scheme = if version == Version::HTTP_3 { "https" } else { "http" };
    let head = Request::get(format!("{scheme}://shop.test{path}")).header("x-proxy-id", "kept");
    let head = FORGED_HEADERS.iter().fold(head, |head, name| head.header(*name, FORGED).header(*name, FORGED));
    if version == Version::HTTP_3 {
        let mut client = connect(&proxy, tls).await;
        let mut stream = client.send_request(head.body(()).unwrap()).await.unwrap();
        stream.finish().await.unwrap();
        return stream.recv_response().await.unwrap();
    }
    let head = if version == Version::HTTP_11 { head.header("host", "shop.test") } else { head };
    let (stream, request) = (TokioIo::new(TcpStream::connect(plain).await.unwrap()), head.body(Empty::<Bytes>::new()));
    if version == Version::HTTP_2 {
        let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        return client.send_request(request.unwrap()).await.unwrap().map(drop);
    }
    let (mut client, connection) = http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client.send_request(request.unwrap()).await.unwrap().map(drop)
}

#[tokio::test]
async fn paths_are_checked_and_forwarding_headers_replaced_in_every_http_version() {
    for version in [Version::HTTP_11, Version::HTTP_2, Version::HTTP_3] {
        for (path, status) in
            [("/a/..%2fadmin", 400), ("/a/..;/admin", 400), ("/a/..%5cadmin", 400), ("/%zz", 400), ("//%61dmin/x", 503)]
        {
            assert_eq!(get(version, path).await.status(), status, "{version:?} {path}");
        }
        let response = get(version, "/group%2Fproject//x").await;
        let seen = response.headers();
        assert!(seen.values().all(|value| value != FORGED), "{version:?}: {seen:?}");
        let found = ["seen-path", "seen-x-real-ip", "seen-x-forwarded-for", "seen-x-proxy-id"].map(|name| &seen[name]);
        assert_eq!(found, ["/group%2Fproject//x", "127.0.0.1", "127.0.0.1", "kept"], "{version:?}");
    }
}

#[tokio::test]
async fn forwarding_headers_are_removed_from_trailers() {
    let proxy = start(vec![echo().await]);
    let stream = TokioIo::new(TcpStream::connect(proxy).await.unwrap());
    let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let trailers = ["x-forwarded-prefix", "checksum"].map(|name| (name.parse().unwrap(), FORGED.parse().unwrap()));
    let trailers = std::future::ready(Some(Ok(HeaderMap::from_iter(trailers))));
    let body = http_body_util::Full::new(Bytes::from("x")).with_trailers(trailers);
    let request = Request::post("http://shop.test/").header("content-type", "application/grpc").body(body).unwrap();
    let response = client.send_request(request).await.unwrap();
    assert_eq!(
        ["seen-x-forwarded-prefix", "seen-checksum"].map(|name| response.headers().contains_key(name)),
        [false, true]
    );
}

#[tokio::test]
async fn a_malformed_host_is_rejected() {
    let proxy = start(vec![echo().await]);
    for (host, status) in
        [("shop.test:80", 200), ("[::1]:80", 404), ("shop.test:x", 400), ("a@shop.test", 400), ("shop.test/a", 400)]
    {
        let answer = ask(proxy, &format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {answer}");
    }
}
