//! Forwards the bytes of a TCP connection to a backend.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{IngressProxy, dial, failover};
use shoal_route::backend::{self, RouteBackend};

impl IngressProxy {
    /// Sends `received`, and then copies in both directions until both have ended.
    pub(super) async fn relay(
        &self,
        mut client: impl AsyncRead + AsyncWrite + Unpin,
        received: Vec<u8>,
        backends: Vec<RouteBackend>,
    ) -> Option<()> {
        let backend = backend::choose(&backends, self.next_turn())?;
        let materials = self.config().materials.clone();
        let to = self.destination(backend, &materials).await.ok()?;
        drop(materials);
        let mut stream = match self.connect_any(&to.endpoints).await {
            Some(stream) => stream,
            None => self.connect_any(&to.hold()?.endpoints().await?).await?,
        };
        if let Some(tls) = &to.tls {
            let mut stream = timeout(5 * failover::CONNECT, tls.connect(stream, None)).await.ok()?.ok()?;
            stream.write_all(&received).await.ok()?;
            return copy_bidirectional(&mut client, &mut stream).await.ok().map(drop);
        }
        stream.write_all(&received).await.ok()?;
        copy_bidirectional(&mut client, &mut stream).await.ok().map(drop)
    }

    async fn connect_any(&self, endpoints: &[SocketAddr]) -> Option<TcpStream> {
        let (turn, mut tried) = (self.turn.fetch_add(1, Ordering::Relaxed), Vec::new());
        loop {
            let endpoint = failover::choose(endpoints, turn, &tried)?;
            if let Ok(Ok(stream)) = timeout(failover::CONNECT, dial::tcp(endpoint)).await {
                return Some(stream);
            }
            tried.push(endpoint);
        }
    }
}
