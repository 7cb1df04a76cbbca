//! `/ui/stream`: one WebSocket that carries the responses to many GET requests, such as watches and logs.
//!
//! Each stream has its own credit, so a log that the page reads slowly does not delay a watch. One task serves the
//! socket and all its streams, and they end with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::{FuturesUnordered, SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use http::header::{ACCEPT, AUTHORIZATION, HOST, HeaderValue, USER_AGENT};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Limited};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::tungstenite::Message;

use super::forward::{check_target, parse_target};
use super::login::{Login, set_user_agent};
use super::origin::check_origin;
use crate::handlers::streaming::websocket::{self, Coding, Socket, Subprotocol};
use crate::request::body::{self, Body};
use crate::request::peer::Peer;
use crate::server::service::Service;
use shoal_kube::status::{Reason, Status};

/// The credit with which a stream starts, and the most that it can have, in bytes.
pub const WINDOW_BYTES: usize = 1 << 20;
/// Open streams on one socket.
pub const MAX_STREAMS: usize = 256;
/// The maximum size of a message from the client. A stream retains its `open` message until it ends.
pub const MAX_CONTROL_BYTES: usize = 16 << 10;
/// The maximum payload of a data frame.
const FRAME_BYTES: usize = 64 << 10;
/// Messages that wait for the socket.
const QUEUED_MESSAGES: usize = 16;
const MAX_ERROR_BYTES: usize = 64 << 10;
/// The client takes a silent socket for a dead node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const NO_SUBPROTOCOL: Subprotocol = Subprotocol { name: "", coding: Coding::Binary };

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum ClientMessage {
    Open { id: u32, path: String, accept: Option<String> },
    Close { id: u32 },
    Credit { id: u32, bytes: usize },
}

struct OpenStream {
    credit: Arc<Semaphore>,
    abort: AbortHandle,
}

/// The state that the streams of a socket share.
struct Multiplexer {
    service: Arc<Service>,
    login: Login,
    /// The headers of every request.
    headers: HeaderMap,
    peer: Peer,
    output: mpsc::Sender<Message>,
}

/// Accepts the WebSocket.
pub async fn serve(service: &Arc<Service>, mut request: Request<Body>, peer: &Peer) -> Result<Response<Body>, Status> {
    check_origin(request.method(), request.headers())?;
    let login = Login::of(request.headers(), peer)?;
    login.apply(service, request.headers_mut()).await?;
    set_user_agent(request.headers_mut());
    let headers = inherited_headers(request.headers());
    let peer = login.monitor(service, &headers, peer);
    let mut incoming = service.identify(request, &peer).await?;
    let accepted = websocket::accept(&mut incoming, &[NO_SUBPROTOCOL])
        .and_then(|accepted| Ok((accepted, service.open_streams().hold(&incoming)?)));
    incoming.audit.set_result(101, &accepted);
    let ((handshake, response), hold) = accepted?;

    let (output, queue) = mpsc::channel(QUEUED_MESSAGES);
    let heartbeat = json!({ "type": "heartbeat", "node": service.node_name.get() }).to_string();
    let multiplexer = Multiplexer { service: Arc::clone(service), login, headers, peer, output };
    hold.run(async move {
        let Some(socket) = handshake.open_with_limit(MAX_CONTROL_BYTES).await else { return };
        let (sink, source) = socket.split();
        tokio::select! {
            () = multiplexer.dispatch(source) => {}
            _ = write_messages(sink, queue, Message::text(heartbeat)) => {}
        }
    });
    Ok(response)
}

impl Multiplexer {
    /// Runs the streams until the client closes the socket or violates the protocol. It never waits for the socket to
    /// accept a message, because a stream that is not polled would keep its fairness seat.
    async fn dispatch(&self, mut source: SplitStream<Socket>) {
        let mut open = BTreeMap::<u32, OpenStream>::new();
        let mut running = FuturesUnordered::new();
        loop {
            let text = tokio::select! {
                Some(result) = running.next() => {
                    if let Ok(id) = result {
                        open.remove(&id);
                    }
                    continue;
                }
                message = source.next() => match message {
                    Some(Ok(Message::Text(text))) => text,
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    _ => return,
                },
            };
            let Ok(message) = serde_json::from_str(&text) else { return };
            match message {
                ClientMessage::Open { id, .. } if open.contains_key(&id) => return,
                ClientMessage::Open { id, .. } if open.len() >= MAX_STREAMS => {
                    let message = format!("the connection already has {MAX_STREAMS} open streams");
                    if self.output.try_send(failure(id, &Status::new(Reason::TooManyRequests, message))).is_err() {
                        return;
                    }
                }
                ClientMessage::Open { id, path, accept } => {
                    let credit = Arc::new(Semaphore::new(WINDOW_BYTES));
                    let (stream, abort) = abortable(self.run_stream(id, path, accept, Arc::clone(&credit)));
                    open.insert(id, OpenStream { credit, abort });
                    running.push(stream);
                }
                ClientMessage::Close { id } => {
                    if let Some(stream) = open.remove(&id) {
                        stream.abort.abort();
                    }
                }
                ClientMessage::Credit { id, bytes } => {
                    if let Some(OpenStream { credit, .. }) = open.get(&id) {
                        credit.add_permits(bytes.min(WINDOW_BYTES.saturating_sub(credit.available_permits())));
                    }
                }
            }
        }
    }

    /// Sends all messages of one stream, and returns its ID.
    fn run_stream(&self, id: u32, path: String, accept: Option<String>, credit: Arc<Semaphore>) -> BoxFuture<'_, u32> {
        Box::pin(async move {
            let last = match self.request(&path, accept).await {
                Ok(response) if response.status().is_success() => self.relay(id, response.into_body(), &credit).await,
                Ok(response) => {
                    let code = response.status().as_u16();
                    let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await;
                    error(id, code, &String::from_utf8_lossy(&body.unwrap_or_default().to_bytes()))
                }
                Err(status) => failure(id, &status),
            };
            self.send(last).await;
            id
        })
    }

    async fn request(&self, path: &str, accept: Option<String>) -> Result<Response<Body>, Status> {
        let mut request = Request::new(body::empty());
        *request.uri_mut() = parse_target(path)?;
        request.headers_mut().clone_from(&self.headers);
        if let Some(accept) = accept {
            let accept =
                HeaderValue::from_bytes(accept.as_bytes()).map_err(|_| Status::bad_request("accept is malformed"))?;
            request.headers_mut().insert(ACCEPT, accept);
        }
        check_target(&request)?;
        self.login.apply(&self.service, request.headers_mut()).await?;
        Ok(Box::pin(self.service.call(request, &self.peer)).await)
    }

    /// Sends a body as its credit allows, and returns the stream's last message.
    async fn relay(&self, id: u32, body: Body, credit: &Semaphore) -> Message {
        self.send(control("opened", id)).await;
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(cause) => return failure(id, &Status::internal(format!("the response was interrupted: {cause}"))),
            };
            for piece in chunk.chunks(FRAME_BYTES) {
                // The semaphore is never closed.
                if let Ok(permits) = credit.acquire_many(piece.len() as u32).await {
                    permits.forget();
                }
                self.send(Message::Binary(Bytes::from([id.to_be_bytes().as_slice(), piece].concat()))).await;
            }
        }
        control("end", id)
    }

    async fn send(&self, message: Message) {
        // If the writer has ended, the task is about to drop every stream.
        let _ = self.output.send(message).await;
    }
}

/// Writes the queued messages and the heartbeats until the socket fails.
async fn write_messages(
    mut sink: SplitSink<Socket, Message>,
    mut queue: mpsc::Receiver<Message>,
    heartbeat: Message,
) -> Option<()> {
    let mut heartbeats = tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            message = queue.recv() => message?,
            _ = heartbeats.tick() => heartbeat.clone(),
        };
        sink.feed(message).await.ok()?;
        if queue.is_empty() {
            sink.flush().await.ok()?;
        }
    }
}

/// The headers of the handshake that authentication and the audit log read.
fn inherited_headers(handshake: &HeaderMap) -> HeaderMap {
    let inherited = handshake.iter().filter(|(name, _)| {
        [AUTHORIZATION, HOST, USER_AGENT].contains(name)
            || matches!(name.as_str(), "x-forwarded-for" | "x-real-ip")
            || name.as_str().starts_with("impersonate-")
    });
    inherited.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn control(kind: &str, id: u32) -> Message {
    Message::text(json!({ "type": kind, "id": id }).to_string())
}

fn failure(id: u32, status: &Status) -> Message {
    error(id, status.code, &status.to_value().to_string())
}

fn error(id: u32, code: u16, body: &str) -> Message {
    Message::text(json!({ "type": "error", "id": id, "code": code, "body": body }).to_string())
}
