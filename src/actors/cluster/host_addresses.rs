//! Checks that the host still has the addresses with which the node process started.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::sync::OnceLock;

/// Unset in the simulator, whose nodes have no host.
static OWN: OnceLock<Vec<IpAddr>> = OnceLock::new();

/// Records the node's addresses, except those behind NAT, which the host never had.
pub fn record(addresses: &[IpAddr]) {
    OWN.get_or_init(|| addresses.iter().copied().filter(|address| is_local(*address)).collect());
}

/// The recorded addresses that the host no longer has.
pub fn missing() -> Vec<IpAddr> {
    OWN.get().into_iter().flatten().copied().filter(|address| !is_local(*address)).collect()
}

fn is_local(address: IpAddr) -> bool {
    !UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
