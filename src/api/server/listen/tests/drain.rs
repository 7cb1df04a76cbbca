//! The graceful shutdown, as clients see it.

use super::*;

const CONFIG_MAP: &str = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"late"}}"#;
const CONFIG_MAPS: &str = "https://localhost/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn drain_serves_the_first_request_of_an_open_connection_and_holds_back_new_ones() {
    shoal_world::test_clock::exclude_stalls();
    let running = start().await;
    let mut stream = running.connect(true, b"http/1.1").await;
    running.api.service.drain.close();
    let connected = tokio::time::timeout(Duration::from_millis(50), TcpStream::connect(running.address)).await;
    assert!(connected.is_err(), "a new connection is neither accepted nor refused: {connected:?}");

    stream.write_all(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("connection: close"), "{response}");
    assert_eq!(running.api.service.drain.until_closed().await, 0);
}

#[tokio::test]
async fn drain_ends_a_watch_and_finishes_a_write_on_the_same_connection() {
    shoal_world::test_clock::exclude_stalls();
    let running = start().await;
    let io = TokioIo::new(running.connect(true, b"h2").await);
    let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let slow_body = crate::request::body::stream(futures::stream::once(async move {
        released.await.unwrap();
        Ok::<_, io::Error>(bytes::Bytes::from_static(CONFIG_MAP.as_bytes()))
    }));
    let write = Request::post(CONFIG_MAPS).header("content-type", "application/json").body(slow_body).unwrap();
    let write = send.send_request(write);
    let watch = Request::get(format!("{CONFIG_MAPS}?watch=1")).body(crate::request::body::empty()).unwrap();
    let watch = send.send_request(watch).await.unwrap();

    running.api.service.drain.close();
    watch.into_body().collect().await.unwrap();
    release.send(()).unwrap();
    assert_eq!(write.await.unwrap().status().as_u16(), 201);
    // The server closes the connection, although the client still has a handle.
    assert!(tokio::time::timeout(Duration::from_mins(1), connection).await.is_ok());
    drop(send);
}
