//! Access to the self-check, for the fuzz target `worker`.

use std::net::SocketAddr;

use shoal_plan::net::acme::stored::Order;

/// Whether the proxy at `address` responds to the challenges of `order`.
pub async fn probe_proxy(address: SocketAddr, order: &Order) -> bool {
    Box::pin(super::probe_node(String::new(), address, order)).await.is_some()
}
