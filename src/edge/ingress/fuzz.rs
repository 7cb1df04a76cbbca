//! Access to the proxy's listener, for the fuzz target `edge`.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::IngressProxy;

/// Serves the connections of `listener` as those of the TCP port `number`.
pub async fn accept(proxy: Arc<IngressProxy>, listener: TcpListener, number: u16) {
    Box::pin(proxy.accept(listener, number, CancellationToken::new())).await;
}
