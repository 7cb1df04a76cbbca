//! `/ui/stream` and terminals.

use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::browser::{Browser, CORE, ClientSocket, SESSION, skip_two_seconds, start_api};
use crate::dashboard::stream::{MAX_CONTROL_BYTES, MAX_STREAMS, WINDOW_BYTES};
use crate::server::service::tests::{config_map, pod};

async fn send(socket: &mut ClientSocket, message: Value) {
    socket.send(Message::text(message.to_string())).await.unwrap();
}

async fn open(socket: &mut ClientSocket, id: usize, path: &str) {
    send(socket, json!({ "type": "open", "id": id, "path": path })).await;
}

/// Returns `None` when the socket has closed.
async fn receive(socket: &mut ClientSocket) -> Option<Message> {
    tokio::time::timeout(Duration::from_mins(1), socket.next()).await.unwrap()?.ok()
}

/// Returns the next message that is not a heartbeat. A data frame has the type `data`.
async fn next(socket: &mut ClientSocket) -> Value {
    loop {
        let message: Value = match receive(socket).await.unwrap() {
            Message::Binary(frame) => {
                let (id, data) = frame.split_first_chunk().unwrap();
                json!({ "type": "data", "id": u32::from_be_bytes(*id), "text": String::from_utf8_lossy(data) })
            }
            text => serde_json::from_str(text.to_text().unwrap()).unwrap(),
        };
        if message["type"] != "heartbeat" {
            return message;
        }
    }
}

/// Fails if the socket outlives several heartbeats.
async fn expect_close(socket: &mut ClientSocket) {
    for _ in 0..10 {
        if receive(socket).await.is_none() {
            return;
        }
    }
    panic!("the socket is still open");
}

#[tokio::test]
async fn dashboard_stream_carries_watches_and_errors() {
    let api = start_api().await;
    api.service.node_name.get_or_init(|| "n1".to_owned());
    let mut socket = Browser::log_in(&api).await.connect("/ui/stream").await.unwrap();
    open(&mut socket, 1, &format!("{CORE}/configmaps?watch=1")).await;
    assert_eq!(next(&mut socket).await, json!({ "type": "opened", "id": 1 }));
    api.ok("POST", &format!("{CORE}/configmaps"), config_map("a", "1")).await;
    let event = next(&mut socket).await;
    assert!(event["id"] == 1 && event["text"].as_str().unwrap().contains("ADDED"), "{event}");
    send(&mut socket, json!({ "type": "close", "id": 1 })).await;
    for (path, code) in [
        (format!("{CORE}/secrets?watch=1"), 403),
        (format!("{CORE}/pods/a/proxy/"), 403),
        (format!("{CORE}/pods/a/log"), 404),
        ("https://other.example/version".to_owned(), 400),
    ] {
        open(&mut socket, 2, &path).await;
        let error = next(&mut socket).await;
        let status: Value = serde_json::from_str(error["body"].as_str().unwrap()).unwrap();
        assert_eq!(json!([error["type"], error["code"], status["code"]]), json!(["error", code, code]), "{path}");
    }
    api.ok("POST", &format!("{CORE}/configmaps"), config_map("b", "1")).await;
    skip_two_seconds().await;
    let heartbeat = json!({ "type": "heartbeat", "node": "n1" });
    assert_eq!(receive(&mut socket).await, Some(Message::text(heartbeat.to_string())));
    send(&mut socket, json!({ "type": "unknown" })).await;
    expect_close(&mut socket).await;
}

#[tokio::test]
async fn dashboard_stream_without_credit_delays_no_other() {
    let api = start_api().await;
    for name in ["a", "b"] {
        let large = json!({ "metadata": { "name": name }, "data": { "k": "x".repeat(600_000) } });
        api.ok("POST", &format!("{CORE}/configmaps"), large).await;
    }
    let mut socket = Browser::log_in(&api).await.connect("/ui/stream").await.unwrap();
    open(&mut socket, 1, &format!("{CORE}/configmaps")).await;
    assert_eq!(next(&mut socket).await["type"], "opened");
    let mut list = String::new();
    // A frame is sent only if the credit covers all of it.
    while list.len() <= WINDOW_BYTES - (64 << 10) {
        list.push_str(next(&mut socket).await["text"].as_str().unwrap());
    }
    open(&mut socket, 2, "/version").await;
    for kind in ["opened", "data", "end"] {
        let message = next(&mut socket).await;
        assert_eq!((&message["id"], &message["type"]), (&json!(2), &json!(kind)));
    }
    send(&mut socket, json!({ "type": "credit", "id": 1, "bytes": u64::MAX })).await;
    while let Some(text) = next(&mut socket).await["text"].as_str() {
        list.push_str(text);
    }
    assert_eq!(serde_json::from_str::<Value>(&list).unwrap()["items"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn dashboard_stream_limits_its_open_streams() {
    let api = start_api().await;
    let mut socket = Browser::log_in(&api).await.connect("/ui/stream").await.unwrap();
    let watch = format!("{CORE}/configmaps?watch=1");
    for id in 0..=MAX_STREAMS {
        open(&mut socket, id, &watch).await;
        let code = if id < MAX_STREAMS { Value::Null } else { json!(429) };
        assert_eq!(next(&mut socket).await["code"], code, "{id}");
    }
    send(&mut socket, json!({ "type": "close", "id": 0 })).await;
    open(&mut socket, 1000, &watch).await;
    assert_eq!(next(&mut socket).await["type"], "opened");
}

#[tokio::test]
async fn dashboard_stream_closes_on_an_oversized_message() {
    let api = start_api().await;
    let mut socket = Browser::log_in(&api).await.connect("/ui/stream").await.unwrap();
    let watch = |padding: usize| format!("{CORE}/configmaps?watch=1&padding={}", "x".repeat(padding));
    open(&mut socket, 1, &watch(MAX_CONTROL_BYTES - 200)).await;
    assert_eq!(next(&mut socket).await["id"], 1);
    open(&mut socket, 2, &watch(MAX_CONTROL_BYTES)).await;
    expect_close(&mut socket).await;
}

#[tokio::test]
async fn dashboard_sockets_close_when_the_session_ends() {
    let api = start_api().await;
    let mut scheduled = pod("a");
    scheduled["spec"]["nodeName"] = "n1".into();
    api.ok("POST", &format!("{CORE}/pods"), scheduled).await;
    for cause in ["logout", "token"] {
        let browser = Browser::log_in(&api).await;
        let mut stream = browser.connect("/ui/stream").await.unwrap();
        let exec = format!("/ui/api{CORE}/pods/a/exec?command=cat&stdin=1&stdout=1");
        let mut terminal = browser.connect(&exec).await.unwrap();
        receive(&mut terminal).await.unwrap();
        skip_two_seconds().await;
        terminal.send(Message::binary(b"\0hi".as_slice())).await.unwrap();
        assert_eq!(receive(&mut terminal).await, Some(Message::binary(b"\x01hi".as_slice())));
        if cause == "logout" {
            browser.send("DELETE", SESSION, Value::Null).await;
        } else {
            api.ok("DELETE", &format!("{CORE}/serviceaccounts/default"), Value::Null).await;
        }
        skip_two_seconds().await;
        expect_close(&mut stream).await;
        expect_close(&mut terminal).await;
    }
}

#[tokio::test]
async fn dashboard_leaves_no_task_behind_a_closed_socket() {
    let api = start_api().await;
    let browser = Browser::log_in(&api).await;
    let holders = || std::sync::Arc::strong_count(&api.service);
    let idle = holders();
    let mut socket = browser.connect("/ui/stream").await.unwrap();
    open(&mut socket, 1, &format!("{CORE}/configmaps?watch=1")).await;
    next(&mut socket).await;
    assert!(holders() > idle);
    drop(socket);
    let released = async {
        while holders() > idle {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), released).await.unwrap();
}
