//! Where a client's connection ends: at this node, or at another one that serves the API, which gets its bytes.
//!
//! A connection that another node passes on begins with [`MARK`] and a [`Ticket`], by which this node knows whose it is.
//! What follows is the client's own: TLS ends where the connection is served.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::request::peer::ConnectionOrigin;

/// What a connection begins with that another node passes on; neither TLS nor HTTP begins with a zero.
pub const MARK: [u8; 8] = *b"\0shoal/1";

/// Names a connection that a node has announced. Random, and good once.
pub type Ticket = [u8; 16];

/// Where a connection ends.
pub enum Route {
    /// At this node. Once the token is cancelled it takes no more requests, watches on it end, and the client connects
    /// anew.
    Here(CancellationToken),
    /// At another node, as bytes, until the token is cancelled.
    There(TcpStream, CancellationToken),
    /// Nowhere: nobody that serves the API can be reached.
    Nowhere,
}

/// Decides where connections end, anew for each.
#[async_trait]
pub trait Routes: Send + Sync + 'static {
    /// For a connection that is served here or refused: what ends it, where this node serves.
    fn here(&self) -> Option<CancellationToken>;

    /// Where the connection of `client` ends.
    async fn route(&self, client: &ConnectionOrigin) -> Route;

    /// The client that a ticket was given for; `None` where it is good for nothing, or no more.
    fn redeem(&self, ticket: &Ticket) -> Option<ConnectionOrigin>;

    /// Completes when this node is a voter or standby in a cluster of several nodes.
    async fn until_replica_with_peers(&self) {
        std::future::pending::<()>().await;
    }

    /// Completes when the node that proxies the connection of `client` is shutting down.
    async fn until_proxy_closes(&self, _client: &ConnectionOrigin) {
        std::future::pending::<()>().await;
    }

    /// Whether a client certificate that a handshake accepted belongs to a revoked user.
    fn is_revoked(&self, _certificate: &CertificateDer<'static>) -> bool {
        false
    }

    /// Completes when a client certificate that a handshake accepted is revoked or no longer trusted.
    async fn refused(&self, _certificate: &CertificateDer<'static>) {
        std::future::pending::<()>().await;
    }
}

/// For a node that always serves: every connection ends here, until the token is cancelled.
pub struct Always(pub CancellationToken);

#[async_trait]
impl Routes for Always {
    fn here(&self) -> Option<CancellationToken> {
        Some(self.0.clone())
    }

    async fn route(&self, _: &ConnectionOrigin) -> Route {
        Route::Here(self.0.clone())
    }

    fn redeem(&self, _: &Ticket) -> Option<ConnectionOrigin> {
        None
    }
}

/// Whose connection `stream` is, which came from `address`. Waits for its first byte: clients speak first.
///
/// # Errors
/// Where nothing comes, or a ticket that was not given.
pub async fn client_of(
    stream: &mut TcpStream,
    address: SocketAddr,
    routes: &dyn Routes,
) -> io::Result<ConnectionOrigin> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !MARK.starts_with(&first) {
        return Ok(ConnectionOrigin { address, via: None });
    }
    let (mut mark, mut ticket) = (MARK, Ticket::default());
    stream.read_exact(&mut mark).await?;
    stream.read_exact(&mut ticket).await?;
    let client = if mark == MARK { routes.redeem(&ticket) } else { None };
    client.ok_or_else(|| io::Error::other("the proxied connection has no valid ticket"))
}
