//! HTTP/3: requests of QUIC connections that another part has accepted, to the same service.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::Stream;
use h3::server::{RequestResolver, RequestStream};
use h3_quinn::{Connection, RecvStream};
use http_body_util::BodyExt;
use quinn::VarInt;
use rustls::pki_types::CertificateDer;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::certificate::ConnectedClient;
use super::limits::{DRAIN_TIMEOUT, HEAD_TIMEOUT, MAX_HEAD_BYTES};
use super::route::Routes;
use super::share::{self, Room};
use crate::dashboard;
use crate::request::body::{self, Body};
use crate::request::peer::ConnectionOrigin;
use crate::server::service::Service;
use shoal_world::http3::{LimitedConnection, LimitedStream};

/// HTTP/3's codes for an end in order, for more than can be served, and for requests that were not looked at (RFC 9114,
/// 8.1).
const NO_ERROR: VarInt = VarInt::from_u32(0x100);
const EXCESSIVE_LOAD: VarInt = VarInt::from_u32(0x107);
const REQUEST_REJECTED: VarInt = VarInt::from_u32(0x10b);

/// Serves the connections that come out of `incoming` until the process stops; none where this node does not serve.
pub async fn serve(
    mut incoming: mpsc::Receiver<quinn::Connection>,
    service: Arc<Service>,
    routes: Arc<dyn Routes>,
    room: Arc<Room>,
    tasks: TaskTracker,
) {
    loop {
        let quic = tokio::select! {
            () = service.stop.cancelled() => break,
            quic = incoming.recv() => match quic {
                Some(quic) => quic,
                None => break,
            },
        };
        let Some(until) = routes.here() else {
            quic.close(REQUEST_REJECTED, b"this node proxies only TCP, not QUIC");
            continue;
        };
        let Some(place) = share::place(&room, quic.remote_address().ip()) else {
            quic.close(EXCESSIVE_LOAD, b"");
            continue;
        };
        let until = until.child_token();
        let origin = ConnectionOrigin { address: quic.remote_address(), via: None };
        let clock = Arc::clone(&service.registry.world().clock);
        let closing = service.drain.closing();
        let client =
            ConnectedClient::new(shown(&quic).first(), origin, until.clone(), closing, Arc::clone(&routes), clock);
        let service = Arc::clone(&service);
        tasks.spawn(async move {
            tokio::select! {
                // A certificate that has ended must be noticed before the next request is accepted.
                biased;
                () = Arc::clone(&client).closed() => {}
                () = connection(quic.clone(), client, service, until) => {}
            }
            quic.close(NO_ERROR, b"");
            drop(place);
        });
    }
}

/// Serves one connection until `until`; its requests live no longer than it does.
async fn connection(
    quic: quinn::Connection,
    client: Arc<ConnectedClient>,
    service: Arc<Service>,
    until: CancellationToken,
) {
    // A watch that has nothing to send would not notice that its client is gone.
    let _ends_streams = until.clone().drop_guard();
    let mut builder = h3::server::builder();
    builder.max_field_section_size(u64::from(MAX_HEAD_BYTES));
    let Ok(mut connection) = builder.build::<_, Bytes>(LimitedConnection(Connection::new(quic))).await else { return };
    let requests = TaskTracker::new();
    let closing = service.drain.closing();
    loop {
        let resolver = tokio::select! {
            () = until.cancelled() => break,
            () = closing.cancelled() => break,
            accepted = connection.accept() => match accepted {
                Ok(Some(resolver)) => resolver,
                Ok(None) => break,
                Err(_) => return,
            },
        };
        let (service, client) = (Arc::clone(&service), Arc::clone(&client));
        requests.spawn(async move {
            let _in_flight = service.drain.track_stream();
            if let Err(error) = exchange(resolver, &service, &client).await {
                tracing::debug!(%error, "an HTTP/3 request ended early");
            }
        });
    }
    requests.close();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, requests.wait()).await;
}

/// The certificates that the client has shown, its own first.
fn shown(quic: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let chain = quic.peer_identity().and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

async fn exchange(
    resolver: RequestResolver<LimitedConnection<Connection>, Bytes>,
    service: &Arc<Service>,
    client: &ConnectedClient,
) -> Result<(), h3::error::StreamError> {
    let Ok(resolved) = tokio::time::timeout(HEAD_TIMEOUT, resolver.resolve_request()).await else {
        tracing::debug!("timed out reading the head of an HTTP/3 request");
        return Ok(());
    };
    let (head, stream) = resolved?;
    let (mut send, receive) = stream.split();
    let request = head.map(|()| incoming(receive));
    let response = if dashboard::is_dashboard_path(request.uri().path()) {
        dashboard::serve(service, request, client.peer()).await
    } else {
        service.call(request, client.peer()).await
    };
    let (parts, mut body) = response.into_parts();
    send.send_response(http::Response::from_parts(parts, ())).await?;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            // An answer that breaks off must not look whole.
            send.stop_stream(h3::error::Code::H3_INTERNAL_ERROR);
            return Ok(());
        };
        if let Ok(data) = frame.into_data() {
            send.send_data(data).await?;
        }
    }
    send.finish().await
}

fn incoming(receive: RequestStream<LimitedStream<RecvStream>, Bytes>) -> Body {
    body::stream(chunks(receive))
}

fn chunks(receive: RequestStream<LimitedStream<RecvStream>, Bytes>) -> impl Stream<Item = io::Result<Bytes>> + Send {
    futures::stream::try_unfold(receive, |mut receive| async move {
        match receive.recv_data().await {
            Ok(Some(mut data)) => Ok(Some((data.copy_to_bytes(data.remaining()), receive))),
            Ok(None) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    })
}
