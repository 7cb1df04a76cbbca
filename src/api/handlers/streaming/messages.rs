//! Answers that are streams, as messages of a WebSocket: logs and watches, for clients that cannot read a body as it comes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::header::SEC_WEBSOCKET_PROTOCOL;
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt as _;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::sync::CancellationToken;

use super::websocket::{self, Coding, Handshake, Subprotocol, close};
use crate::handlers::streams::OpenStreams;
use crate::request::body::Body;
use crate::request::headers::is_websocket;
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;
use shoal_registry::audit::AuditRecord;

/// Subprotocols of logs.
const LOGS: [Subprotocol; 3] = [
    Subprotocol { name: "", coding: Coding::Binary },
    Subprotocol { name: "binary.k8s.io", coding: Coding::Binary },
    Subprotocol { name: "base64.binary.k8s.io", coding: Coding::Base64 },
];

/// A client's wish to get an answer as messages.
pub struct Messages {
    handshake: Handshake,
    switching: Response<Body>,
    by_line: bool,
    /// When the client's identity is no longer good, or the server stops.
    stop: CancellationToken,
    /// Keeps the audit record open until the last message.
    audit: AuditRecord,
}

impl Messages {
    /// What the client wants: `None` where it is a plain answer. Watches have a message for each event, and no subprotocol.
    pub fn wanted(streams: &OpenStreams, incoming: &mut Incoming, watches: bool) -> Result<Option<Self>, Status> {
        if !is_websocket(&incoming.headers) {
            return Ok(None);
        }
        if watches {
            incoming.headers.remove(SEC_WEBSOCKET_PROTOCOL);
            ignore_protobuf(&mut incoming.headers);
        }
        let (handshake, switching) = websocket::accept(incoming, &LOGS)?;
        let audit = incoming.audit.clone();
        Ok(Some(Self { handshake, switching, by_line: watches, stop: streams.stop_token(incoming), audit }))
    }

    /// Sends the answer's body as messages; a refusal stays as it is.
    pub fn send(self, streams: &OpenStreams, answer: Response<Body>) -> Response<Body> {
        if answer.status() != StatusCode::OK {
            return answer;
        }
        let Self { handshake, switching, by_line, stop, audit } = self;
        let work = deliver(handshake, answer.into_body(), by_line);
        streams.sessions.spawn(async move {
            let _held = audit;
            stop.run_until_cancelled(work).await;
        });
        switching
    }
}

/// Events are messages of text.
fn ignore_protobuf(headers: &mut HeaderMap) {
    headers.insert(http::header::ACCEPT, http::HeaderValue::from_static("application/json"));
}

/// Ends with the body or with the client.
async fn deliver(handshake: Handshake, body: Body, by_line: bool) {
    let coding = handshake.protocol.coding;
    let Some(socket) = handshake.open().await else { return };
    let (mut sink, mut source) = socket.split();
    let gone = async move {
        while let Some(Ok(message)) = source.next().await
            && !message.is_close()
        {}
    };
    let sending = async move {
        let mut chunks = body.into_data_stream();
        while let Some(Ok(chunk)) = chunks.next().await {
            for message in messages(&chunk, coding, by_line) {
                if sink.send(message).await.is_err() {
                    return;
                }
            }
        }
        close(sink).await;
    };
    tokio::select! {
        () = gone => {}
        () = sending => {}
    }
}

fn messages(chunk: &Bytes, coding: Coding, by_line: bool) -> Vec<Message> {
    if by_line {
        let lines = chunk.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        return lines.map(|line| Message::Text(String::from_utf8_lossy(line).into_owned().into())).collect();
    }
    vec![match coding {
        Coding::Binary => Message::Binary(chunk.clone()),
        Coding::Base64 => Message::Text(STANDARD.encode(chunk).into()),
    }]
}
