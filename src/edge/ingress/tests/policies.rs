//! Timeouts, retries, affinity and the reuse of connections.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::protocols::echo;
use super::site::{Site, backend, rule, send, server, summary, with_rules};
use shoal_route::path::PathMatch;
use shoal_route::pattern::{Pattern, PatternKind};
use shoal_route::rule::{CookieAffinity, ForwardPolicy, Retry, RouteRule};

const SHORT: Option<Duration> = Some(Duration::from_millis(50));

fn start(policy: ForwardPolicy, endpoints: &[SocketAddr]) -> Site {
    let rule = RouteRule {
        policy: Some(Arc::new(policy)),
        backends: vec![backend(endpoints)],
        ..rule("", vec![], endpoints[0])
    };
    Site::start(with_rules(vec![rule]))
}

async fn read_head(stream: &mut TcpStream) {
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n\r\n") {
        seen.push(stream.read_u8().await.unwrap());
    }
}

#[tokio::test]
async fn timeouts_end_a_silent_request_and_a_stalled_body() {
    shoal_world::test_clock::exclude_stalls();
    let default = ForwardPolicy::default;
    for policy in [
        ForwardPolicy { read_timeout: SHORT, ..default() },
        ForwardPolicy { request_timeout: SHORT, ..default() },
        ForwardPolicy { attempt_timeout: SHORT, ..default() },
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let site = start(policy.clone(), &[listener.local_addr().unwrap()]);
        assert_eq!(site.send("GET /", &[]).await.status(), 504, "{policy:?}");
        drop(listener.accept().await);
        let stall = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_head(&mut stream).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na").await.unwrap();
            stream
        };
        let (outcome, _stream) = tokio::join!(send(TcpStream::connect(site.http).await.unwrap(), "GET /", &[]), stall);
        assert!(outcome.is_err() || outcome.unwrap().status() == 504, "{policy:?}");
    }
}

#[tokio::test]
async fn retries_follow_the_statuses_and_attempts_of_the_rule() {
    for (failures, status, body, expected) in
        [(2, 502, "", (200, 3)), (9, 502, "", (502, 3)), (1, 500, "", (500, 1)), (1, 502, "x", (502, 1))]
    {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let flaky = server(move |_| {
            let has_failed = counted.fetch_add(1, Ordering::Relaxed) < failures;
            async move { Response::builder().status(if has_failed { status } else { 200 }) }
        });
        let retry = Some(Retry { attempts: 2, statuses: vec![502], backoff: Duration::from_millis(1) });
        let site = start(ForwardPolicy { retry, ..ForwardPolicy::default() }, &[flaky.await]);
        let response = site.send("PUT /", &[("x-body", body)]).await;
        assert_eq!((response.status().as_u16(), count.load(Ordering::Relaxed)), expected, "{failures} {status} {body}");
    }
}

#[tokio::test]
async fn affinity_cookie_pins_an_endpoint_on_every_proxy() {
    let mut endpoints = Vec::new();
    for name in ["a", "b", "c"] {
        endpoints.push(server(move |_| async move { Response::builder().header("name", name) }).await);
    }
    let affinity = Some(CookieAffinity { name: "route".into(), attributes: "; Path=/".into() });
    let [first, second] =
        [(); 2].map(|()| start(ForwardPolicy { affinity: affinity.clone(), ..ForwardPolicy::default() }, &endpoints));
    let mut names = BTreeSet::new();
    for _ in 0..3 {
        let response = first.send("GET /", &[("cookie", "route=stale")]).await;
        let cookie = response.headers()["set-cookie"].to_str().unwrap().strip_suffix("; Path=/").unwrap();
        for _ in 0..2 {
            let again = second.send("GET /", &[("cookie", cookie)]).await;
            assert_eq!(summary(&again, &["name", "set-cookie"]), summary(&response, &["name"]) + " -");
        }
        names.insert(summary(&response, &["name"]));
    }
    assert_eq!(names.len(), 3);
}

#[tokio::test]
async fn body_limit_of_a_rule_replaces_the_default() {
    let site = start(ForwardPolicy { max_body: Some(4), ..ForwardPolicy::default() }, &[echo().await]);
    assert_eq!(site.send("POST /", &[("x-body", "1234")]).await.status(), 200);
    assert_eq!(site.send("POST /", &[("x-body", "12345")]).await.status(), 413);
}

#[tokio::test]
async fn connection_is_reused_and_replaced_if_the_endpoint_closes_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = start(ForwardPolicy::default(), &[listener.local_addr().unwrap()]);
    let large = "x".repeat(3 << 20);
    let endpoint = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let chunked = format!("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{large}\r\n0\r\n\r\n", large.len());
        for response in ["204 No Content\r\n\r\n", &chunked, "200 OK\r\nContent-Length: 1\r\n\r\nx"] {
            read_head(&mut stream).await;
            stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
        }
        read_head(&mut stream).await;
        drop(stream);
        let (mut stream, _) = listener.accept().await.unwrap();
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nuntil the end").await.unwrap();
    };
    let client = async {
        for expected in ["", &large, "x", "until the end"] {
            assert!(site.send("GET /", &[]).await.body() == expected, "{expected:.20}");
        }
    };
    tokio::join!(endpoint, client);
}

#[tokio::test]
async fn http2_endpoint_gets_the_host_as_its_authority() {
    let site = start(ForwardPolicy::default(), &[echo().await]);
    let stream = TokioIo::new(TcpStream::connect(site.http).await.unwrap());
    let (mut client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("http://a.test/x").header("content-type", "application/grpc");
    let response = client.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
    assert_eq!(summary(&response.map(|_| Bytes::new()), &["seen-uri", "seen-host"]), "200 http://a.test/x -");
}

#[tokio::test]
async fn upload_continues_after_an_early_response() {
    const SIZE: usize = 900_000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = start(ForwardPolicy::default(), &[listener.local_addr().unwrap()]);
    let mut client = TcpStream::connect(site.http).await.unwrap();
    client
        .write_all(format!("PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: {SIZE}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let (mut endpoint, _) = listener.accept().await.unwrap();
    read_head(&mut endpoint).await;
    endpoint.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    read_head(&mut client).await;
    let (sent, mut received) = (vec![7; SIZE], vec![0; SIZE]);
    tokio::try_join!(client.write_all(&sent), endpoint.read_exact(&mut received)).unwrap();
    assert!(sent == received);
}

#[tokio::test]
async fn original_url_is_forwarded_only_if_the_rule_keeps_it() {
    for (keeps_original_url, expected) in [(false, "200 -"), (true, "200 /a")] {
        let site = start(ForwardPolicy { keeps_original_url, ..ForwardPolicy::default() }, &[echo().await]);
        assert_eq!(summary(&site.send("GET /", &[("x-original-url", "/a")]).await, &["seen-x-original-url"]), expected);
    }
}

#[tokio::test]
async fn costly_expressions_reject_only_the_requests_that_would_run_them() {
    let to = echo().await;
    let path = PathMatch::Regex(Pattern::new("/slow/.*a[ab]{4000}c", PatternKind::StartIgnoringCase).unwrap());
    let site = Site::start(with_rules(vec![RouteRule { path, ..rule("", vec![], to) }, rule("", vec![], to)]));
    for (prefix, length, status) in [("slow", 10, 200), ("slow", 6000, 414), ("fast", 6000, 200)] {
        assert_eq!(site.send(&format!("GET /{prefix}/{}", "a".repeat(length)), &[]).await.status(), status);
    }
}
