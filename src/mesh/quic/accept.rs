//! What comes in: from the first packet over the handshake to the protocol that was asked for.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quinn::crypto::rustls::HandshakeData;
use quinn::{Connecting, Connection, Incoming};
use rustls::pki_types::CertificateDer;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::admit::HandshakeDecision;
use super::channel::{self, QuicChannel};
use super::counters::PortEvent;
use super::endpoint::EndpointState;
use super::transport::{CLIENT_WINDOW, PEER_WINDOW};
use super::{ALPN_BULK, ALPN_HTTP3, ALPN_JOIN, ALPN_STANDING, HANDSHAKE_TIMEOUT, bulk, code, transport};
use crate::join::{self, JoinDoor};
use crate::sender::Sender;
use crate::version::ALPN_PREFIX;

/// How long one standing exchange may hold its slot.
const STANDING_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes connections until the port ends.
pub async fn run(shared: &Arc<EndpointState>, door: Arc<dyn JoinDoor>) {
    // Bounded by the slots for handshakes, join exchanges and peers.
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            incoming = shared.quinn.accept() => match incoming {
                Some(incoming) => begin(shared, incoming, &door, &mut tasks),
                None => break,
            },
            Some(result) = tasks.join_next() => crate::joined::log_panic(result),
        }
    }
}

/// A slot for a handshake; given back when dropped.
struct Slot {
    shared: Arc<EndpointState>,
    address: IpAddr,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.shared.unfinished.lock().leave(self.address);
    }
}

fn begin(shared: &Arc<EndpointState>, incoming: Incoming, door: &Arc<dyn JoinDoor>, tasks: &mut JoinSet<()>) {
    let address = incoming.remote_address().ip();
    let proved = incoming.remote_address_validated();
    let verdict = shared.unfinished.lock().enter(address, proved);
    match verdict {
        HandshakeDecision::Begin => {}
        HandshakeDecision::Prove => {
            shared.counters.add(PortEvent::HandshakeRetried);
            // Fails only for an address that has proved itself, and this one has not.
            return drop(incoming.retry());
        }
        // An answer would only be more traffic; the peer sends its packet again by itself.
        HandshakeDecision::Shed => {
            shared.counters.add(PortEvent::HandshakeShed);
            return incoming.ignore();
        }
        HandshakeDecision::Crowded => {
            shared.counters.add(PortEvent::HandshakeCrowded);
            return incoming.ignore();
        }
    }
    let slot = Slot { shared: shared.clone(), address };
    let voted = shared.credentials.votes();
    match incoming.accept() {
        Ok(connecting) => drop(tasks.spawn(handshake(shared.clone(), connecting, voted, slot, door.clone()))),
        Err(_) => shared.counters.add(PortEvent::HandshakeFailed),
    }
}

async fn handshake(
    shared: Arc<EndpointState>,
    connecting: Connecting,
    voted: bool,
    slot: Slot,
    door: Arc<dyn JoinDoor>,
) {
    let outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await;
    drop(slot);
    match outcome {
        Ok(Ok(connection)) => dispatch(&shared, connection, voted, &*door).await,
        Ok(Err(error)) => {
            shared.counters.add(PortEvent::HandshakeFailed);
            tracing::debug!(%error, "QUIC handshake failed");
        }
        Err(_) => shared.counters.add(PortEvent::HandshakeTimeout),
    }
}

async fn dispatch(shared: &Arc<EndpointState>, connection: Connection, voted: bool, door: &dyn JoinDoor) {
    let protocol = connection
        .handshake_data()
        .and_then(|found| found.downcast::<HandshakeData>().ok())
        .and_then(|found| found.protocol)
        .unwrap_or_default();
    match protocol.as_slice() {
        ALPN_JOIN => join(shared, &connection, door).await,
        ALPN_STANDING => standing(shared, &connection).await,
        ALPN_HTTP3 => http3(shared, connection),
        mesh if mesh.starts_with(ALPN_PREFIX) => peer(shared, connection, voted).await,
        ALPN_BULK => {
            if let Some((peer, _)) = identify(shared, &connection) {
                bulk::serve(shared, connection, &peer.node).await;
            }
        }
        // TLS has refused what it was not told to take.
        _ => connection.close(code::PROTOCOL, b"unknown protocol"),
    }
}

/// The node at the other end, with what it has shown; the connection is closed where it is none.
fn identify(shared: &EndpointState, connection: &Connection) -> Option<(Sender, Vec<CertificateDer<'static>>)> {
    let chain = channel::chain(connection);
    match shared.credentials.peer(&chain) {
        Ok(peer) => Some((peer, chain)),
        Err(reason) => {
            shared.counters.add(PortEvent::PeerUntrusted);
            tracing::debug!(from = %connection.remote_address(), reason, "not a node of this cluster");
            connection.close(code::UNTRUSTED, b"not a node of this cluster");
            None
        }
    }
}

async fn peer(shared: &Arc<EndpointState>, connection: Connection, voted: bool) {
    let Some(identified) = identify(shared, &connection) else { return };
    let busy = || {
        shared.counters.add(PortEvent::PeerShed);
        connection.close(code::BUSY, b"too many connections");
    };
    let Ok(permit) = shared.peers.clone().try_acquire_owned() else { return busy() };
    transport::widen(&connection, PEER_WINDOW);
    let channel = QuicChannel::new(shared, connection.clone(), identified, voted, permit);
    if shared.accepted.try_send(channel).is_err() {
        return busy();
    }
    shared.counters.add(PortEvent::PeerAccepted);
    // Tells the dialling side that it is let in: in TLS 1.3 its handshake ends before this side has read its certificate.
    let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, channel::welcome(&connection)).await;
}

fn http3(shared: &Arc<EndpointState>, connection: Connection) {
    transport::allow_many_streams(&connection);
    // TLS has refused every certificate that the authority has not signed.
    if !channel::chain(&connection).is_empty() {
        transport::widen(&connection, CLIENT_WINDOW);
    }
    match shared.http3.try_send(connection) {
        Ok(()) => shared.counters.add(PortEvent::Http3Accepted),
        Err(refused) => {
            shared.counters.add(PortEvent::Http3Shed);
            refused.into_inner().close(code::HTTP3_BUSY, b"");
        }
    }
}

async fn standing(shared: &EndpointState, connection: &Connection) {
    let network = super::admit::network(connection.remote_address().ip());
    let in_pace = shared.standing_pace.lock().take(Instant::now(), network);
    let door = shared.standing.get().and_then(Weak::upgrade);
    let (true, Some(door), Ok(_permit)) = (in_pace, door, shared.standing_slots.try_acquire()) else {
        return connection.close(code::BUSY, b"");
    };
    let _ = tokio::time::timeout(STANDING_TIMEOUT, join::serve(connection, &*door)).await;
}

async fn join(shared: &Arc<EndpointState>, connection: &Connection, door: &dyn JoinDoor) {
    let from = connection.remote_address();
    let in_pace = shared.join_pace.lock().take(Instant::now(), super::admit::network(from.ip()));
    let permit = shared.joins.try_acquire();
    let (true, Ok(permit)) = (in_pace, permit) else {
        shared.counters.add(PortEvent::JoinShed);
        return connection.close(code::BUSY, b"too many join requests");
    };
    let outcome = join::serve(connection, door).await;
    drop(permit); // before the other side can know that its turn is over
    match outcome {
        Ok(()) => shared.counters.add(PortEvent::JoinAnswered),
        Err(error) => {
            shared.counters.add(PortEvent::JoinFailed);
            tracing::debug!(%from, %error, "a join request exceeded its size or time limit");
            connection.close(code::PROTOCOL, b"size or time limit exceeded");
        }
    }
}
