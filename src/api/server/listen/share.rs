//! Room for connections, and how much of it one address may have: one client that opens them without end must not keep the
//! others out.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;

use crate::filters::shares::{Share, Shares};

/// Bits of an IPv6 address that its owner chooses freely.
const HOST_BITS: u32 = 64;

/// Room for so many connections.
pub type Room = Shares<IpAddr>;

/// A place for a connection from `address`; `None` where that one would leave too little to others. The machine's own are not
/// counted by address.
pub fn place(room: &Arc<Room>, address: IpAddr) -> Option<Share<IpAddr>> {
    let place = room.take(owner(address), 1);
    if place.is_none() {
        tracing::debug!(%address, "dropped a connection: the total or per-address connection limit is reached");
    }
    place
}

/// Whom connections from an address count for; `None` for this machine.
fn owner(address: IpAddr) -> Option<IpAddr> {
    match address.to_canonical() {
        own if own.is_loopback() => None,
        IpAddr::V6(address) => Some(Ipv6Addr::from_bits(address.to_bits() >> HOST_BITS << HOST_BITS).into()),
        v4 @ IpAddr::V4(_) => Some(v4),
    }
}

/// Ends a connection whose client takes nothing of what was sent for this long, whether it is gone or only does not read: what
/// waits for it is kept in memory.
pub fn expect_reader(stream: &TcpStream, within: Duration) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpUserTimeout, &u32::try_from(within.as_millis()).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_client_that_does_not_read_loses_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        expect_reader(&stream, Duration::from_millis(500)).unwrap();
        let endless = async { while stream.write_all(&[0; 65_536]).await.is_ok() {} };
        tokio::time::timeout(Duration::from_secs(30), endless).await.expect("it ends");
        drop(silent);
    }

    #[test]
    fn one_address_leaves_room_for_the_others() {
        let room = Room::new(4);
        let take = |address: &str| place(&room, address.parse().unwrap());
        let greedy: Vec<_> = (0..4).filter_map(|_| take("10.0.0.1")).collect();
        assert_eq!(greedy.len(), 2);
        let other = take("::ffff:10.0.0.2").expect("another address has room");
        let own = take("127.0.0.1").expect("so has this machine");
        assert!(take("10.0.0.3").is_none(), "all places are taken");
        drop((greedy, other, own));
        // Whoever has a network of IPv6 has all its addresses.
        let network: Vec<_> = (1..=4).filter_map(|host| take(&format!("2001:db8::{host}"))).collect();
        assert_eq!(network.len(), 2);
    }
}
