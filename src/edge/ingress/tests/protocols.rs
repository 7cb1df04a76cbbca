//! HTTP/3 and gRPC through the proxy.

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;

use super::*;

/// An endpoint that sends back the body, each header as `seen-NAME`, and a trailer.
pub async fn echo() -> SocketAddr {
    async fn answer(
        request: Request<Incoming>,
    ) -> hyper::Result<Response<impl hyper::body::Body<Data = Bytes, Error = std::convert::Infallible>>> {
        let mut answer = Response::builder().header("seen-version", format!("{:?}", request.version()));
        let (head, body) = request.into_parts();
        let body = body.collect().await?;
        answer = answer.header("seen-path", head.uri.path()).header("seen-uri", head.uri.to_string());
        for (name, value) in head.headers.iter().chain(body.trailers().into_iter().flatten()) {
            answer = answer.header(format!("seen-{name}"), value);
        }
        let body = body.to_bytes();
        answer = answer.header("seen-size", body.len());
        let body = Full::new(if head.method == http::Method::HEAD { Bytes::new() } else { body });
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        Ok(answer.body(body.with_trailers(std::future::ready(Some(Ok(trailers))))).unwrap())
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = Builder::new(TokioExecutor::new());
            tokio::spawn(
                server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(answer)).into_owned(),
            );
        }
    });
    address
}

/// Gives the proxy a new certificate, and connects as a client who trusts only that one.
pub async fn connect(proxy: &IngressProxy, at: SocketAddr) -> h3::client::SendRequest<h3_quinn::OpenStreams, Bytes> {
    let made = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let data =
        [("tls.crt".into(), made.cert.pem().into()), ("tls.key".into(), made.signing_key.serialize_pem().into())];
    let materials =
        [((ObjectKey::new(id::SECRETS, "shop", "tls"), MaterialKind::Certificate), Arc::new(data.into()))].into();
    proxy.configure(IngressConfig { materials, ..config(routes()) });
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[expect(deprecated, reason = "the process has a default provider")]
    let mut tls = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client(SocketAddr::new(at.ip(), 0)).unwrap();
    let quic = endpoint.connect_with(config, at, "shop.test").unwrap().await.unwrap();
    let (mut driver, client) = h3::client::new(h3_quinn::Connection::new(quic)).await.unwrap();
    tokio::spawn(async move { driver.wait_idle().await });
    client
}

#[tokio::test]
async fn http3_carries_bodies_and_trailers_over_a_change_of_the_certificate() {
    let endpoint = echo().await;
    let proxy = IngressProxy::new(Arc::new(move |_| [endpoint].into()), MAX_BODY);
    let ports = std::iter::repeat_with(|| IngressPorts::bind(0, 0).unwrap()).find(|all| all.http3.is_ok()).unwrap();
    let at = SocketAddr::from(([127, 0, 0, 1], ports.https.local_addr().unwrap().port()));
    tokio::spawn(Arc::clone(&proxy).listen(ports));
    let (old, new) = (connect(&proxy, at).await, connect(&proxy, at).await);
    for (mut client, method, kind, size, behind) in [
        (old.clone(), "GET", "text/plain", 0, "HTTP/1.1"),
        (old, "POST", "text/plain", 300_000, "HTTP/1.1"),
        (new, "POST", "application/grpc", 5, "HTTP/2.0"),
    ] {
        let head = Request::builder().method(method).uri("https://shop.test/a").header("content-type", kind);
        let head = head.header("cookie", "a=1").header("cookie", "b=2").body(()).unwrap();
        let mut stream = client.send_request(head).await.unwrap();
        stream.send_data(vec![7; size].into()).await.unwrap();
        stream.finish().await.unwrap();
        let answer = stream.recv_response().await.unwrap();
        let seen =
            ["seen-version", "seen-cookie", "seen-x-forwarded-for", "alt-svc"].map(|name| &answer.headers()[name]);
        assert_eq!(seen, [behind, "a=1; b=2", "127.0.0.1", &format!("h3=\":{}\"; ma=3600", at.port())]);
        let mut received = 0;
        while let Some(data) = stream.recv_data().await.unwrap() {
            received += data.remaining();
        }
        assert_eq!((received, stream.recv_trailers().await.unwrap().is_some()), (size, behind == "HTTP/2.0"));
    }
}

#[tokio::test]
async fn http3_requests_finish_in_a_handover_and_the_successor_takes_the_socket() {
    shoal_world::test_clock::exclude_stalls();
    let (endpoint, run) = (echo().await, tempfile::tempdir().unwrap());
    // A port that was free a moment ago may be taken. The set keeps the sockets from here on.
    let reserve = |_| {
        let port = IngressPorts::bind(0, 0).unwrap().https.local_addr().unwrap().port();
        let sockets = crate::sockets::SocketSet::default();
        IngressPorts::open(&sockets, 0, port).ok()?.http3.ok()?;
        Some((sockets, SocketAddr::from(([127, 0, 0, 1], port))))
    };
    let (sockets, at) = (0..100).find_map(reserve).unwrap();
    let start = || {
        let proxy = IngressProxy::new(Arc::new(move |_| [endpoint].into()), MAX_BODY);
        let http3_lock = Some(run.path().join("lock"));
        let ports = IngressPorts { http3_lock, ..IngressPorts::open(&sockets, 0, at.port()).unwrap() };
        tokio::spawn(proxy.drain.track(Arc::clone(&proxy).listen(ports)));
        proxy
    };
    let head = || Request::post("https://shop.test/").body(()).unwrap();
    let old = start();
    let mut client = connect(&old, at).await;
    let mut upload = client.send_request(head()).await.unwrap();
    while old.counts() == [0; 3] {
        tokio::task::yield_now().await;
    }
    let new = start();
    let finish_upload = async move {
        upload.send_data(vec![7; 100_000].into()).await.unwrap();
        upload.finish().await.unwrap();
        assert_eq!(upload.recv_response().await.unwrap().status(), 200);
        let mut received = 0;
        while let Some(data) = upload.recv_data().await.unwrap() {
            received += data.remaining();
        }
        assert_eq!(received, 100_000);
        drop(client);
    };
    // Only the successor has the certificate that the second client trusts.
    let ((), (), mut client) = tokio::join!(biased; old.drain.run(), finish_upload, connect(&new, at));
    let mut request = client.send_request(head()).await.unwrap();
    request.finish().await.unwrap();
    assert_eq!(request.recv_response().await.unwrap().status(), 200);
    assert_eq!((old.counts(), new.counts()), ([1, 0, 0], [1, 0, 0]));
}
