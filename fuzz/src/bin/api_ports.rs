//! Raw bytes on the API's ports and the kubelet port, responses to the API's own requests, and restore batches.
#![no_main]

#[path = "api_ports/backends.rs"]
mod backends;
#[path = "api_ports/clients.rs"]
mod clients;
#[path = "api_ports/fixture.rs"]
mod fixture;
#[path = "api_ports/responses.rs"]
mod responses;
#[path = "api_ports/restore.rs"]
mod restore;
#[path = "api/server.rs"]
mod server;

use std::sync::LazyLock;

use shoal_fuzz::peer::{HTTP3_CONTROL, Peer, http3_get};
use shoal_fuzz::{STACK_BYTES, block_on, sandbox};

use self::fixture::{API_PORT, FIXTURE, KUBELET_PORT};

shoal_fuzz::entry_points!(stack: STACK_BYTES, setup: setup(), [
    |bytes| drop(block_on(Peer::at(API_PORT).tcp(bytes))) => clients::tcp_seeds(),
    |bytes| drop(clients::http1(Peer::at(API_PORT), bytes)) => clients::HTTP1,
    |bytes| drop(block_on(Peer::at(API_PORT).tls("a", b"h2", bytes))) => clients::http2_seeds(),
    |bytes| drop(block_on(Peer::at(API_PORT).http3("a", HTTP3_CONTROL, bytes))) => clients::http3_seeds(),
    |bytes| drop(block_on(Peer::at(API_PORT).http3("a", bytes, &http3_get("a", "/livez")))) => [HTTP3_CONTROL],
    |bytes| drop(block_on(Peer::at(API_PORT).udp(bytes))) => clients::datagram_seeds(),
    |bytes| drop(block_on(Peer::at(KUBELET_PORT).tcp(bytes))) => clients::tcp_seeds(),
    |bytes| drop(clients::http1(Peer::at(KUBELET_PORT), bytes)) => [clients::KUBELET],
    |bytes| drop(clients::http1(FIXTURE.admin(KUBELET_PORT), bytes)) => [clients::KUBELET],
    |bytes| drop(clients::websocket(FIXTURE.admin(API_PORT), bytes)) => clients::websocket_seeds(),
    |bytes| drop(responses::proxy(bytes)) => responses::PAGES,
    |bytes| drop(responses::usage(bytes)) => [responses::USAGE],
    |bytes| drop(responses::history(bytes)) => [responses::HISTORY],
    |bytes| drop(responses::deleted_logs(bytes)) => [responses::DELETED_PODS],
    |bytes| drop(responses::audit(bytes)) => responses::PAGES,
    |bytes| drop(responses::sweep(bytes)) => responses::SWEEPS,
    |bytes| drop(restore::apply(None, bytes)) => [restore::seed()],
    |bytes| drop(restore::apply(Some("a"), bytes)) => [restore::seed()],
]);

fn setup() {
    sandbox::enter();
    LazyLock::force(&FIXTURE);
    clients::check_seeds();
    responses::check_seeds();
    restore::check_seed();
}
