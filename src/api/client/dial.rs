//! TCP connections from the API server to pods and Service endpoints.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};
use tower::Service;

use shoal_node::net::policies::ENDPOINT_MARK;

/// Connects to a pod. If pod traffic is encrypted, the socket's mark selects the tunnel for a `hostNetwork` pod too,
/// whose node may be behind NAT.
pub async fn connect_endpoint(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // This fails without CAP_NET_ADMIN, and such a process has no tunnel.
    let _ = setsockopt(&socket, sockopt::Mark, &ENDPOINT_MARK);
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Uses [`connect_endpoint`] for the endpoints of a Service, and an ordinary socket for a URL or an external name.
#[derive(Clone)]
pub(super) struct TcpDialer {
    ordinary: HttpConnector,
    is_service: bool,
}

impl TcpDialer {
    pub(super) fn new(is_service: bool) -> Self {
        let mut ordinary = HttpConnector::new();
        ordinary.enforce_http(false);
        ordinary.set_nodelay(true);
        Self { ordinary, is_service }
    }
}

impl Service<Uri> for TcpDialer {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.ordinary.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = uri.authority().and_then(|authority| authority.as_str().parse::<SocketAddr>().ok());
        if let Some(address) = address.filter(|_| self.is_service) {
            return Box::pin(async move { Ok(TokioIo::new(connect_endpoint(address).await?)) });
        }
        let connecting = self.ordinary.call(uri);
        Box::pin(async move { Ok(connecting.await?) })
    }
}
