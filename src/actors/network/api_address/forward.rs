//! Accepts TCP connections at the floating address for an API that listens at another address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;

use shoal_api::request::drain::ApiDrain;
use shoal_api::server::listen::ConnectionSender;

/// The pause after a failed `accept`, such as for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Sends connections to `api` while `held` is an address that `listen` does not cover.
///
/// # Errors
/// If the port is in use at the floating address.
pub async fn run(
    mut held: watch::Receiver<Option<IpAddr>>,
    listen: SocketAddr,
    api: &ConnectionSender,
    drain: &ApiDrain,
) -> io::Result<()> {
    // A socket at `[::]` accepts IPv4 too.
    let is_covered = |address: &IpAddr| listen.ip().is_unspecified() && (listen.is_ipv6() || address.is_ipv4());
    loop {
        let address = held.borrow_and_update().filter(|address| !is_covered(address));
        let serving = async {
            match address {
                Some(address) => serve(TcpListener::bind((address, listen.port())).await?, api, drain).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = serving => return result,
            changed = held.changed() => changed.map_err(io::Error::other)?,
        }
    }
}

async fn serve(listener: TcpListener, api: &ConnectionSender, drain: &ApiDrain) -> io::Result<()> {
    let _registration = drain.register_listener(&listener)?;
    loop {
        match listener.accept().await {
            Ok((client, address)) => api.send((client.into_std()?, address)).await.map_err(io::Error::other)?,
            Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
        }
    }
}
