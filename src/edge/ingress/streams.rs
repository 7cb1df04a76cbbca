//! Forwards the bytes of a TCP connection to a backend.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::failures::FailedAttempt;
use super::{IngressProxy, dial, failover, splice};
use shoal_node::net::Protocol;
use shoal_route::backend::{self, RouteBackend};
use shoal_route::failure::BackendFault;

impl IngressProxy {
    /// Sends `received`, and then copies in both directions until both have ended.
    pub(super) async fn relay(
        &self,
        mut client: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        received: Vec<u8>,
        backends: Vec<RouteBackend>,
    ) -> Option<()> {
        let backend = backend::choose(&backends, self.next_turn())?;
        let materials = self.config().materials.clone();
        let mut to = self.destination(backend, &materials, Protocol::Tcp).await.ok()?;
        drop(materials);
        let counted = (!to.may_sleep()).then_some(backend);
        let (mut stream, endpoint) = match self.connect_any(&to.endpoints, counted).await {
            Some(connected) => connected,
            None => {
                let awake = to.hold()?.endpoints().await?;
                to.set_endpoints(awake.into());
                self.connect_any(&to.endpoints, counted).await?
            }
        };
        if let Some(tls) = &to.tls {
            let handshake = timeout(5 * failover::CONNECT, tls.connect(stream, None));
            let mut stream = match handshake.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(stream) => stream,
                Err(error) => {
                    self.failing.count_failure(backend, FailedAttempt::new(BackendFault::Handshake, endpoint, &error));
                    return None;
                }
            };
            self.failing.count_success(backend);
            stream.write_all(&received).await.ok()?;
            return copy_bidirectional(&mut client, &mut stream).await.ok().map(drop);
        }
        self.failing.count_success(backend);
        stream.write_all(&received).await.ok()?;
        if let Some(plain) = (&mut client as &mut (dyn Any + Send)).downcast_mut::<TcpStream>() {
            return splice::join(plain, &mut stream).await.ok();
        }
        copy_bidirectional(&mut client, &mut stream).await.ok().map(drop)
    }

    /// Failed attempts count against `backend`.
    async fn connect_any(
        &self,
        endpoints: &[SocketAddr],
        backend: Option<&RouteBackend>,
    ) -> Option<(TcpStream, SocketAddr)> {
        let (turn, mut tried) = (self.turn.fetch_add(1, Ordering::Relaxed), Vec::new());
        loop {
            let endpoint = failover::choose(endpoints, turn, &tried)?;
            let error = match timeout(failover::CONNECT, dial::tcp(endpoint)).await {
                Ok(Ok(stream)) => return Some((stream, endpoint)),
                Ok(Err(error)) => error,
                Err(late) => late.into(),
            };
            if let Some(backend) = backend {
                self.failing.count_failure(backend, FailedAttempt::of_connection(endpoint, &error));
            }
            tried.push(endpoint);
        }
    }
}
