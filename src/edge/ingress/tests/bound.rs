//! Backends that authenticate connections, and the rules of HTTP for a message that crosses the proxy.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::ask;
use super::site::{Site, backend, rule, with_rules};
use shoal_route::rule::RouteRule;

const LIMIT: Duration = Duration::from_secs(20);

enum Browser {
    Http1(http1::SendRequest<Empty<Bytes>>),
    Http2(http2::SendRequest<Empty<Bytes>>),
}

impl Browser {
    async fn connect(site: &Site, is_http2: bool) -> Self {
        let stream = TokioIo::new(TcpStream::connect(site.http).await.unwrap());
        if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            return Self::Http2(sender);
        }
        let (sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Self::Http1(sender)
    }

    /// Returns the status and the body.
    async fn get(&mut self, credentials: Option<&str>) -> String {
        let mut request = Request::get("http://a.test/").header("host", "a.test");
        if let Some(credentials) = credentials {
            request = request.header("authorization", credentials);
        }
        let request = request.body(Empty::new()).unwrap();
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await.unwrap();
                sender.send_request(request).await
            }
            Self::Http2(sender) => sender.send_request(request).await,
        };
        let (head, body) = response.unwrap().into_parts();
        format!("{} {}", head.status.as_str(), String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()))
    }

    async fn log_in(&mut self, user: &str) -> String {
        assert_eq!(self.get(None).await, "401 ");
        assert_eq!(self.get(Some("NTLM hello")).await, "401 ");
        self.get(Some(&format!("ntlm user={user}"))).await
    }
}

/// An endpoint that accepts a user only after `hello` on the same connection, or at once with Negotiate. It reports the
/// user of each connection that closes, and closes one itself after the request for `/quit`.
async fn login_server(closed: mpsc::UnboundedSender<String>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let closed = closed.clone();
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                let (mut line, mut user) = (String::new(), None);
                let (mut is_challenged, mut quits) = (false, false);
                while stream.read_line(&mut line).await.is_ok_and(|length| length > 0) {
                    is_challenged |= line.contains("NTLM hello") || line.contains("Negotiate");
                    quits |= line.contains("/quit");
                    if let Some((_, name)) = line.split_once("user=").filter(|_| is_challenged) {
                        user = Some(name.trim().to_owned());
                    }
                    if std::mem::take(&mut line) == "\r\n" {
                        let response = match &user {
                            Some(user) => format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{user}", user.len()),
                            None => {
                                "HTTP/1.1 401 No\r\nWWW-Authenticate: Basic, NTLM\r\nContent-Length: 0\r\n\r\n".into()
                            }
                        };
                        stream.write_all(response.as_bytes()).await.unwrap();
                        if quits {
                            break;
                        }
                    }
                }
                user.into_iter().for_each(|user| drop(closed.send(user)));
            });
        }
    });
    address
}

#[tokio::test]
async fn bound_connections_serve_only_their_client_and_close_with_it() {
    shoal_world::test_clock::exclude_stalls();
    let (report, mut closed) = mpsc::unbounded_channel();
    let mut endpoints = Vec::new();
    for _ in 0..3 {
        endpoints.push(login_server(report.clone()).await);
    }
    let backends = vec![backend(&endpoints[..2]), backend(&endpoints[2..])];
    let site = Site::start(with_rules(vec![RouteRule { backends, ..rule("", Vec::new(), endpoints[0]) }]));
    for is_http2 in [false, true] {
        let mut ann = Browser::connect(&site, is_http2).await;
        let mut bob = Browser::connect(&site, is_http2).await;
        assert_eq!(ann.log_in("ann").await, "200 ann");
        assert_eq!(bob.get(Some("Negotiate user=bob")).await, "200 bob");
        for _ in 0..6 {
            assert_eq!(Browser::connect(&site, is_http2).await.get(None).await, "401 ");
            assert_eq!([ann.get(None).await, bob.get(None).await], ["200 ann", "200 bob"]);
        }
        for (browser, user) in [(ann, "ann"), (bob, "bob")] {
            drop(browser);
            assert_eq!(timeout(LIMIT, closed.recv()).await.unwrap().unwrap(), user);
        }
    }
    let request = "GET /quit HTTP/1.1\r\nHost: a.test\r\nAuthorization: Negotiate user=eve\r\n\r\n";
    let until_closed = timeout(LIMIT, ask(site.http, request)).await.unwrap();
    assert!(until_closed.ends_with("eve"), "{until_closed}");
}

/// The response of the proxy to `request`, in lower case, if the endpoint sends `response`.
async fn relayed(request: &str, response: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = Site::start(with_rules(vec![rule("", Vec::new(), listener.local_addr().unwrap())]));
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream.write_all(format!("HTTP/1.1 {response}\r\n\r\n").as_bytes()).await.unwrap();
    });
    timeout(LIMIT, ask(site.http, &format!("GET {request}\r\nConnection: close\r\n\r\n"))).await.unwrap().to_lowercase()
}

#[tokio::test]
async fn http_rules_cover_the_host_connection_options_and_upgrades() {
    shoal_world::test_clock::exclude_stalls();
    let plain = "200 OK\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nX-End: 1\r\nContent-Length: 0";
    let offer = "/ HTTP/1.1\r\nHost: a.test\r\nConnection: upgrade\r\nUpgrade: one, WebSocket";
    for (request, response, status) in [
        ("/ HTTP/1.1", plain, "400"),
        ("http://a.test/ HTTP/1.1", plain, "400"),
        ("/ HTTP/1.0", plain, "200"),
        ("/ HTTP/1.1\r\nHost: a.test", plain, "200"),
        (offer, "101 OK\r\nConnection: upgrade, x-hop\r\nUpgrade: websocket\r\nX-Hop: 1\r\nX-End: 1", "101"),
        (offer, "101 OK\r\nConnection: upgrade\r\nUpgrade: other", "502"),
        (offer, "101 OK\r\nConnection: upgrade\r\nUpgrade: websocket, h2c", "502"),
        (offer, "101 OK\r\nConnection: upgrade", "502"),
    ] {
        let answer = relayed(request, response).await;
        assert!(answer.starts_with(&format!("http/1.1 {status} ")), "{request}: {answer}");
        assert_eq!(answer.contains("x-end: 1"), ["200", "101"].contains(&status), "{answer}");
        assert!(!answer.contains("x-hop: 1"), "{answer}");
    }
}
