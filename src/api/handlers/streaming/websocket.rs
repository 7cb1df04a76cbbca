//! WebSocket connections: the handshake, messages that begin with their channel, and bytes in messages without channels.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use http::Response;
use http::header::{HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::switch::{refused, switching};
use crate::request::body::Body;
use crate::request::headers::{header, is_websocket, offered};
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;

/// Bound on a message from the client, in bytes.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Bytes of a tunnel that may wait for their reader, each way.
const TUNNEL_BYTES: usize = 64 << 10;

/// A client's connection.
pub type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// How a message is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coding {
    /// The channel's number in a byte, and the data.
    Binary,
    /// Text: the channel's number as a digit, and the data in base64.
    Base64,
}

/// A subprotocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subprotocol {
    /// As clients ask for it; empty: what a client gets that asks for none.
    pub name: &'static str,
    /// How its messages are written.
    pub coding: Coding,
}

/// What was agreed on, before the connection is there.
pub struct Handshake {
    /// The subprotocol.
    pub protocol: Subprotocol,
    upgrade: OnUpgrade,
}

/// Agrees on the first subprotocol that the client offers and `known` has.
pub fn accept(incoming: &mut Incoming, known: &[Subprotocol]) -> Result<(Handshake, Response<Body>), Status> {
    if !is_websocket(&incoming.headers) {
        return Err(refused("only WebSocket and SPDY/3.1 are supported"));
    }
    let offers = offered(&incoming.headers, &SEC_WEBSOCKET_PROTOCOL);
    let offers = if offers.is_empty() { vec![""] } else { offers };
    let protocol = offers.iter().find_map(|offer| known.iter().find(|known| known.name == *offer)).copied();
    let protocol = protocol.ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|known| known.name).filter(|name| !name.is_empty()).collect();
        refused(&format!("the supported protocols are {}", names.join(", ")))
    })?;
    let key = header(&incoming.headers, &SEC_WEBSOCKET_KEY);
    if key.is_empty() {
        return Err(refused("Sec-WebSocket-Key is missing"));
    }
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
    let accept = accept.map_err(|_| refused("Sec-WebSocket-Key is malformed"))?;
    let upgrade = incoming.upgrade.take().ok_or_else(|| refused("the connection cannot be upgraded"))?;
    let mut response = switching("websocket");
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
    if !protocol.name.is_empty() {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol.name));
    }
    Ok((Handshake { protocol, upgrade }, response))
}

impl Handshake {
    /// The connection, once the answer has gone out; `None` where the client went first.
    pub async fn open(self) -> Option<Socket> {
        self.open_with_limit(MAX_MESSAGE_BYTES).await
    }

    /// Like [`Self::open`]. A message from the client that exceeds `max_bytes` is a read error.
    pub async fn open_with_limit(self, max_bytes: usize) -> Option<Socket> {
        let upgraded = self.upgrade.await.ok()?;
        let config = WebSocketConfig::default().max_message_size(Some(max_bytes)).max_frame_size(Some(max_bytes));
        Some(WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await)
    }
}

/// A message of a channel.
pub fn message(coding: Coding, channel: u8, data: &[u8]) -> Message {
    match coding {
        Coding::Binary => {
            let mut bytes = BytesMut::with_capacity(data.len() + 1);
            bytes.put_u8(channel);
            bytes.put_slice(data);
            Message::Binary(bytes.freeze())
        }
        Coding::Base64 => {
            let digit = char::from(b'0'.saturating_add(channel));
            Message::Text(format!("{digit}{}", STANDARD.encode(data)).into())
        }
    }
}

/// The next message's channel and data; `None` when the client closes, or sends what cannot be read.
pub async fn receive(source: &mut SplitStream<Socket>, coding: Coding) -> Option<(u8, Bytes)> {
    loop {
        let mut data = match source.next().await?.ok()? {
            Message::Binary(data) => data,
            Message::Text(text) => Bytes::from(text),
            Message::Close(_) => return None,
            _ => continue,
        };
        if data.is_empty() {
            continue;
        }
        let first = data.split_to(1).first().copied()?;
        return match coding {
            Coding::Binary => Some((first, data)),
            Coding::Base64 => Some((first.checked_sub(b'0')?, STANDARD.decode(&data).ok()?.into())),
        };
    }
}

/// Closes with the code without which clients take the end for a failure, whatever the streams said.
pub async fn close(mut sink: SplitSink<Socket, Message>) {
    let _ = sink.send(Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }))).await;
    let _ = sink.close().await;
}

/// Serves `work` the bytes of the messages as one stream, and sends what it writes.
pub async fn tunnel<F: Future<Output = ()>>(socket: Socket, work: impl FnOnce(DuplexStream) -> F) {
    let (inner, outer) = tokio::io::duplex(TUNNEL_BYTES);
    let (mut written, mut read) = tokio::io::split(outer);
    let (mut sink, mut source) = socket.split();
    let incoming = async move {
        while let Some(Ok(message)) = source.next().await {
            match message {
                Message::Binary(data) if read.write_all(&data).await.is_err() => return,
                Message::Close(_) => return,
                _ => {}
            }
        }
    };
    let outgoing = async move {
        let mut buffer = vec![0; TUNNEL_BYTES];
        while let Ok(count @ 1..) = written.read(&mut buffer).await {
            let data = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
            if sink.send(Message::Binary(data)).await.is_err() {
                return;
            }
        }
        close(sink).await;
    };
    tokio::select! {
        () = incoming => {}
        () = outgoing => {}
        () = async {
            work(inner).await;
            std::future::pending::<()>().await;
        } => {}
    }
}
