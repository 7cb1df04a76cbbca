//! Forwards UDP. Each pair of client and destination address is a flow with its own socket to one endpoint.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::quota::OpenConnections;
use super::{IngressProxy, dial, failover};
use shoal_node::net::Protocol;
use shoal_route::backend::{self, RouteBackend};
use shoal_route::table::PortMode;

/// Flows at one port. One client may have half of them.
const MAX_FLOWS: usize = 8192;
/// Datagrams that wait in one flow. Further ones are dropped.
const MAX_QUEUED: usize = 64;
/// Bytes that wait in all flows of one port.
const MAX_QUEUED_BYTES: usize = 16 << 20;
const MAX_DATAGRAM_BYTES: usize = 65_535;
/// A flow ends after this time without a datagram. It is the timeout of Linux for a UDP flow with replies.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The same if the client has sent only one datagram, as for DNS, whose clients use a new port for each query.
const SINGLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long replies are still forwarded after the port has stopped reading.
const LINGER: Duration = Duration::from_secs(2);

/// A client, and the address to which it sends.
type FlowKey = (SocketAddr, IpAddr);
type Queued = (Vec<u8>, tokio::sync::OwnedSemaphorePermit);

impl IngressProxy {
    /// Serves the UDP port `number` until `stop` is cancelled or the proxy drains.
    pub(crate) async fn relay_datagrams(
        self: Arc<Self>,
        socket: std::net::UdpSocket,
        number: u16,
        stop: CancellationToken,
    ) -> io::Result<()> {
        if socket.local_addr()?.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        }
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        let budget = Arc::new(tokio::sync::Semaphore::new(MAX_QUEUED_BYTES));
        let (mut tasks, mut buffer) = (OpenConnections::new(MAX_FLOWS), vec![0; MAX_DATAGRAM_BYTES]);
        let mut flows: BTreeMap<FlowKey, mpsc::Sender<Queued>> = BTreeMap::new();
        loop {
            let next = socket.async_io(Interest::READABLE, || receive(&socket, &mut buffer));
            let Some(Some(received)) = stop.run_until_cancelled(self.drain.unless_started(next)).await else {
                break;
            };
            let Ok((length, key)) = received else {
                continue;
            };
            if flows.get(&key).is_none_or(mpsc::Sender::is_closed) {
                if flows.len() >= 2 * MAX_FLOWS {
                    flows.retain(|_, queue| !queue.is_closed());
                }
                let Some(backend) = self.flow_backend(number, key.1) else {
                    continue;
                };
                let (queue, datagrams) = mpsc::channel(MAX_QUEUED);
                let flow = Arc::clone(&self).flow(Arc::clone(&socket), key, backend, datagrams);
                if tasks.serve(key.0.ip(), async move { flow.await.unwrap_or_default() }) {
                    flows.insert(key, queue);
                }
            }
            if let Some((queue, datagram)) = flows.get(&key).zip(buffer.get(..length))
                && let Ok(permit) = Arc::clone(&budget).try_acquire_many_owned(length as u32)
            {
                let _ = queue.try_send((datagram.to_vec(), permit));
            }
        }
        let _ = timeout(LINGER, tasks.ended()).await;
        Ok(())
    }

    fn flow_backend(&self, number: u16, local: IpAddr) -> Option<RouteBackend> {
        let config = self.config();
        let PortMode::Stream(backends) = config.routes.port(true, number, local)? else {
            return None;
        };
        backend::choose(backends, self.next_turn()).cloned()
    }

    /// Ends when the flow is idle, or its endpoint is gone. The client's next datagram then starts a new flow.
    async fn flow(
        self: Arc<Self>,
        listener: Arc<UdpSocket>,
        key: FlowKey,
        backend: RouteBackend,
        mut datagrams: mpsc::Receiver<Queued>,
    ) -> Option<()> {
        let materials = self.config().materials.clone();
        let to = self.destination(&backend, &materials, Protocol::Udp).await.ok()?;
        drop(materials);
        let endpoint = failover::choose(&to.endpoints, self.turn.fetch_add(1, Ordering::Relaxed), &[])?;
        let socket = dial::udp(endpoint).ok()?;
        let (mut sent, mut active_at) = (0_u64, Instant::now());
        let mut checks = tokio::time::interval_at(active_at + failover::CHECK_EVERY, failover::CHECK_EVERY);
        loop {
            tokio::select! {
                datagram = datagrams.recv() => {
                    socket.send(&datagram?.0).await.ok()?;
                    (sent, active_at) = (sent + 1, Instant::now());
                }
                ready = socket.readable() => {
                    ready.ok()?;
                    let mut reply = Vec::with_capacity(MAX_DATAGRAM_BYTES);
                    match socket.try_recv_buf(&mut reply) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                        outcome => outcome.ok()?,
                    };
                    let _ = listener.async_io(Interest::WRITABLE, || send(&listener, &reply, key)).await;
                    active_at = Instant::now();
                }
                _ = checks.tick() => {
                    let is_replaced = to.is_replaced(endpoint);
                    if is_replaced || active_at.elapsed() >= if sent > 1 { IDLE_TIMEOUT } else { SINGLE_TIMEOUT } {
                        return Some(());
                    }
                }
            }
        }
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, FlowKey)> {
    let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let local = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        ControlMessageOwned::Ipv4PacketInfo(info) => Some(Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)).into()),
        _ => None,
    });
    let client = message.address.and_then(|address| {
        let ipv4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
    });
    Ok((message.bytes, client.zip(local).ok_or(io::ErrorKind::InvalidData)?))
}

/// The reply must come from the address to which the client sent, which need not be the node's first.
fn send(socket: &UdpSocket, reply: &[u8], (client, local): FlowKey) -> io::Result<usize> {
    let (parts, client) = ([IoSlice::new(reply)], SockaddrStorage::from(client));
    let send = |control| sendmsg(socket.as_raw_fd(), &parts, &[control], MsgFlags::empty(), Some(&client));
    let (ipv4, ipv6);
    Ok(match local {
        IpAddr::V4(local) => {
            let source = in_addr { s_addr: u32::from(local).to_be() };
            ipv4 = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: source, ipi_addr: in_addr { s_addr: 0 } };
            send(ControlMessage::Ipv4PacketInfo(&ipv4))?
        }
        IpAddr::V6(local) => {
            ipv6 = in6_pktinfo { ipi6_ifindex: 0, ipi6_addr: in6_addr { s6_addr: local.octets() } };
            send(ControlMessage::Ipv6PacketInfo(&ipv6))?
        }
    })
}
