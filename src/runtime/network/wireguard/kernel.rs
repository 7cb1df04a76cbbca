//! Configures the kernel's WireGuard over generic netlink, as `linux/wireguard.h` describes.
//!
//! The kernel handles a request in the sender's system call, with a key exchange for each new peer. These functions
//! therefore run on their own thread.

use std::io::{self, Read as _};
use std::time::Duration;

use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as RangeAttribute, WireguardAttribute,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags,
};
use nix::libc;
use rtnetlink::packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use shoal_model::Cidr;
use shoal_node::net::wireguard::{DevicePeer, PeerChange, TunnelKey};
use socket2::{Domain, Protocol, Socket, Type};

use super::control::{DeviceDump, DeviceUpdate, handshake_time};
use crate::netns;
use crate::volume::persistent::unless_missing;

const FAMILY: &str = "wireguard";
/// All peers of a message are in one attribute, whose length has 16 bits.
const MAX_PEER_BYTES: usize = 32 << 10;
/// A range takes up to 40 bytes.
const MAX_RANGES_PER_ENTRY: usize = 256;
/// The kernel sends a dump in datagrams of at most 32 KiB.
const RECEIVE_BYTES: usize = 64 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the kernel has WireGuard. The lookup makes it load the module.
pub async fn is_available() -> io::Result<bool> {
    with_socket(|socket| Ok(unless_missing(resolve_family(socket, FAMILY))?.is_some())).await
}

pub async fn read(device: &str) -> io::Result<DeviceDump> {
    let attributes = vec![WireguardAttribute::IfName(device.to_owned())];
    let mut request = GenlMessage::from_payload(WireguardMessage { cmd: WireguardCmd::GetDevice, attributes });
    with_socket(move |socket| {
        request.set_resolved_family_id(resolve_family(socket, FAMILY)?);
        let parts = exchange(socket, request, NLM_F_DUMP)?;
        Ok(decode(parts.into_iter().flat_map(|part| part.payload.attributes).collect()))
    })
    .await
}

pub async fn write(device: &str, update: DeviceUpdate<'_>) -> io::Result<()> {
    let name = WireguardAttribute::IfName(device.to_owned());
    let parts = match update {
        DeviceUpdate::Secret(secret) => vec![WireguardAttribute::PrivateKey(secret)],
        DeviceUpdate::Port(port) => vec![WireguardAttribute::ListenPort(port)],
        DeviceUpdate::Peers(changes) => encode_changes(changes),
    };
    with_socket(move |socket| {
        let family = resolve_family(socket, FAMILY)?;
        for part in parts {
            let attributes = vec![name.clone(), part];
            let mut request = GenlMessage::from_payload(WireguardMessage { cmd: WireguardCmd::SetDevice, attributes });
            request.set_resolved_family_id(family);
            exchange(socket, request, NLM_F_ACK)?;
        }
        Ok(())
    })
    .await
}

async fn with_socket<T: Send + 'static>(job: impl FnOnce(&Socket) -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(Protocol::from(libc::NETLINK_GENERIC)))?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    netns::in_thread(move || Ok(job(&socket))).await.map_err(io::Error::other)?
}

/// The result is not cached, because a reloaded module gets another ID.
fn resolve_family(socket: &Socket, name: &str) -> io::Result<u16> {
    let request = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![GenlCtrlAttrs::FamilyName(name.to_owned())] };
    let responses = exchange(socket, GenlMessage::from_payload(request), NLM_F_ACK)?;
    let id = responses.iter().flat_map(|response| &response.payload.nlas).find_map(|attribute| match attribute {
        GenlCtrlAttrs::FamilyId(id) => Some(*id),
        _ => None,
    });
    id.ok_or_else(|| io::Error::other("the kernel returned a netlink family without an ID"))
}

/// Sends a request, and collects the responses up to the acknowledgement or the end of the dump.
fn exchange<T>(mut socket: &Socket, request: T, flags: u16) -> io::Result<Vec<T>>
where
    T: NetlinkSerializable + NetlinkDeserializable,
{
    let mut request = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
    request.header.flags = NLM_F_REQUEST | flags;
    request.finalize();
    let mut buffer = vec![0; request.buffer_len()];
    request.serialize(&mut buffer);
    socket.send(&buffer)?;
    buffer.resize(RECEIVE_BYTES, 0);
    let mut responses = Vec::new();
    loop {
        let length = socket.read(&mut buffer)?;
        let mut rest = buffer.get(..length).unwrap_or_default();
        while !rest.is_empty() {
            let message =
                NetlinkMessage::<T>::deserialize(rest).map_err(|error| io::Error::other(error.to_string()))?;
            if message.header.flags & NLM_F_DUMP_INTR != 0 {
                return Err(io::Error::other("another program changed the device while it was read"));
            }
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
            let code = match message.payload {
                NetlinkPayload::InnerMessage(response) => {
                    responses.push(response);
                    continue;
                }
                NetlinkPayload::Error(error) => error.raw_code(),
                NetlinkPayload::Done(done) => done.code,
                _ => -libc::EPROTO,
            };
            return if code < 0 { Err(io::Error::from_raw_os_error(code.saturating_neg())) } else { Ok(responses) };
        }
    }
}

/// Returns one list of peers for each message.
fn encode_changes(changes: &[PeerChange]) -> Vec<WireguardAttribute> {
    let mut messages = Vec::new();
    let mut entries = Vec::new();
    let mut bytes = 0;
    for entry in changes.iter().flat_map(encode_change) {
        let length = Emitable::buffer_len(&entry);
        if bytes + length > MAX_PEER_BYTES {
            messages.push(WireguardAttribute::Peers(std::mem::take(&mut entries)));
            bytes = 0;
        }
        bytes += length;
        entries.push(entry);
    }
    messages.push(WireguardAttribute::Peers(entries));
    messages
}

/// A relay's ranges may not fit into one message, so they follow in entries that have only the key besides.
fn encode_change(change: &PeerChange) -> Vec<WireguardPeer> {
    let entry = |key: TunnelKey, attribute| WireguardPeer(vec![PeerAttribute::PublicKey(key.0), attribute]);
    let update = match change {
        PeerChange::Remove(key) => return vec![entry(*key, PeerAttribute::Flags(WireguardPeerFlags::RemoveMe))],
        PeerChange::Set(update) => update,
    };
    let chunks = update.allowed_ips.chunks(MAX_RANGES_PER_ENTRY);
    let mut ranges = chunks.map(|chunk| PeerAttribute::AllowedIps(chunk.iter().copied().map(encode_range).collect()));
    let mut first = entry(update.key, PeerAttribute::PersistentKeepalive(update.keepalive_seconds));
    first.0.extend(update.endpoint.map(PeerAttribute::Endpoint));
    if update.replaces_allowed_ips {
        first.0.push(PeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps));
    }
    first.0.extend(ranges.next());
    std::iter::once(first).chain(ranges.map(|ranges| entry(update.key, ranges))).collect()
}

fn encode_range(range: Cidr) -> WireguardAllowedIp {
    let family = if range.network().is_ipv4() { WireguardAddressFamily::Ipv4 } else { WireguardAddressFamily::Ipv6 };
    WireguardAllowedIp(vec![
        RangeAttribute::Family(family),
        RangeAttribute::IpAddr(range.network()),
        RangeAttribute::Cidr(range.prefix()),
    ])
}

fn decode(attributes: Vec<WireguardAttribute>) -> DeviceDump {
    let mut dump = DeviceDump::default();
    for attribute in attributes {
        match attribute {
            WireguardAttribute::PrivateKey(secret) => dump.secret = secret,
            WireguardAttribute::ListenPort(port) => dump.port = port,
            WireguardAttribute::Peers(entries) => {
                for peer in entries.into_iter().map(decode_peer) {
                    // The kernel repeats a peer's key if its ranges continue in the next message.
                    match dump.peers.last_mut() {
                        Some(last) if last.key == peer.key => last.allowed_ips.extend(peer.allowed_ips),
                        _ => dump.peers.push(peer),
                    }
                }
            }
            _ => {}
        }
    }
    dump
}

fn decode_peer(entry: WireguardPeer) -> DevicePeer {
    let mut peer = DevicePeer::default();
    for attribute in entry.0 {
        match attribute {
            PeerAttribute::PublicKey(key) => peer.key = TunnelKey(key),
            PeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
            PeerAttribute::PersistentKeepalive(seconds) => peer.keepalive_seconds = seconds,
            PeerAttribute::LastHandshake(time) => peer.last_handshake = handshake_time(time.seconds),
            PeerAttribute::RxBytes(bytes) => peer.received_bytes = bytes,
            PeerAttribute::TxBytes(bytes) => peer.sent_bytes = bytes,
            PeerAttribute::AllowedIps(ranges) => peer.allowed_ips.extend(ranges.into_iter().filter_map(decode_range)),
            _ => {}
        }
    }
    peer
}

fn decode_range(range: WireguardAllowedIp) -> Option<Cidr> {
    let mut address = None;
    let mut prefix = None;
    for attribute in range.0 {
        match attribute {
            RangeAttribute::IpAddr(found) => address = Some(found),
            RangeAttribute::Cidr(found) => prefix = Some(found),
            _ => {}
        }
    }
    Cidr::new(address?, prefix?)
}

#[cfg(test)]
mod tests {
    use shoal_node::net::wireguard::PeerUpdate;

    use super::*;

    #[tokio::test]
    async fn generic_netlink_handles_responses_errors_and_dumps() {
        let job = |socket: &Socket| {
            assert_eq!(resolve_family(socket, "nlctrl").unwrap(), 16);
            assert_eq!(resolve_family(socket, "shoal-none").unwrap_err().kind(), io::ErrorKind::NotFound);
            let all = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: Vec::new() };
            exchange(socket, GenlMessage::from_payload(all), NLM_F_DUMP)
        };
        assert!(with_socket(job).await.unwrap().len() > 1);
    }

    #[test]
    fn ranges_of_a_relay_span_messages() {
        let ranges: Vec<Cidr> = (1..3000).map(|node| format!("fd00:{node:x}::/64").parse().unwrap()).collect();
        let endpoint = "192.0.2.1:7".parse().ok();
        let update =
            PeerUpdate { endpoint, replaces_allowed_ips: true, allowed_ips: ranges.clone(), ..PeerUpdate::default() };
        let messages = encode_changes(&[PeerChange::Set(update)]);
        assert!(messages.iter().all(|message| u16::try_from(Emitable::buffer_len(message)).is_ok()));
        assert_eq!(format!("{messages:?}").matches("ReplaceAllowedIps").count(), 1);
        assert_eq!(decode(messages).peers, [DevicePeer { endpoint, allowed_ips: ranges, ..DevicePeer::default() }]);
    }
}
