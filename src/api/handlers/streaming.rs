//! Connections that are upgraded to carry exec, attach and port-forward: WebSocket, or SPDY for older clients.

pub mod messages;
pub mod spdy;
pub mod websocket;

use http::header::{CONNECTION, HeaderName, HeaderValue, UPGRADE};
use http::{HeaderMap, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use tokio_util::sync::CancellationToken;

use self::websocket::{Handshake, Subprotocol};
use crate::filters::shares::Share;
use crate::metrics::GaugeGuard;
use crate::request::body::{self, Body};
use crate::server::service::{Incoming, Service, header};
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

/// What a header's values list, in their order.
pub fn offered<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|offer| !offer.is_empty()).collect()
}

/// The answer that ends HTTP on a connection.
fn switching(to: &'static str) -> Response<Body> {
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(to));
    response
}

fn refused(why: &str) -> Status {
    Status::bad_request(format!("Upgrade request required: {why}"))
}

/// A client's right to one more stream, taken before anything is started for it.
pub struct StreamHold {
    share: Share<std::sync::Arc<str>>,
    counted: GaugeGuard,
    stop: CancellationToken,
}

impl StreamHold {
    /// Takes it, where the client has not too many.
    pub fn take(service: &Service, incoming: &Incoming) -> Result<Self, Status> {
        let share = service.hold_stream(&incoming.caller)?;
        Ok(Self { share, counted: service.metrics.hold_stream(), stop: service.stop_of(&incoming.peer) })
    }

    /// Runs `work` after the answer, until it ends, the server stops or the client's identity is no longer good.
    pub fn run(self, service: &Service, work: impl Future<Output = ()> + Send + 'static) {
        let Self { share, counted, stop } = self;
        service.sessions.spawn(async move {
            let _while_it_lasts = (share, counted);
            tokio::select! {
                () = stop.cancelled() => {}
                () = work => {}
            }
        });
    }
}
