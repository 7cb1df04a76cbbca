//! Connections that are upgraded to carry exec, attach and port-forward: WebSocket, or SPDY for older clients.

pub mod messages;
pub mod spdy;
mod switch;
pub mod websocket;

use http::Response;
use http::header::{HeaderName, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;

use self::switch::{refused, switching};
use self::websocket::{Handshake, Subprotocol};
use crate::request::body::Body;
use crate::request::headers::{header, offered};
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};

/// Header in which clients of SPDY offer protocols, and the server names the one it took.
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// What a connection becomes.
pub enum Upgrade {
    /// A WebSocket.
    WebSocket(Handshake),
    /// SPDY/3.1, with the protocol that both know.
    Spdy(OnUpgrade, &'static str),
}

/// Agrees on what the client's connection becomes: a protocol that it offers and that is served here.
pub fn upgrade(
    incoming: &mut Incoming,
    web_sockets: &[Subprotocol],
    spdy: &[&'static str],
) -> Result<(Upgrade, Response<Body>), Status> {
    let asked = header(&incoming.headers, &UPGRADE).to_ascii_lowercase();
    if asked != "spdy/3.1" {
        let (handshake, response) = websocket::accept(incoming, web_sockets)?;
        return Ok((Upgrade::WebSocket(handshake), response));
    }
    let offered = offered(&incoming.headers, &STREAM_PROTOCOL);
    let protocol = offered.iter().find_map(|offer| spdy.iter().find(|known| *known == offer)).copied();
    let protocol = protocol.ok_or_else(|| {
        let why = format!("unable to upgrade: client supports {offered:?}, server accepts {spdy:?}");
        Status::new(Reason::Forbidden, why)
    })?;
    let upgrade = incoming.upgrade.take().ok_or_else(|| refused("the connection cannot be upgraded"))?;
    let mut response = switching("SPDY/3.1");
    response.headers_mut().insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    Ok((Upgrade::Spdy(upgrade, protocol), response))
}
