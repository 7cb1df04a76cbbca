//! Configures `wireguard-go` over its Unix socket, with the text protocol of <https://www.wireguard.com/xplatform/>.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use shoal_node::net::wireguard::{DevicePeer, PeerChange, TunnelKey};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::control::{DeviceDump, DeviceUpdate, handshake_time};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer takes about 500 bytes, and `wireguard-go` allows 65,536 peers.
const MAX_RESPONSE_BYTES: u64 = 64 << 20;
/// Each new peer costs a key exchange, and a request must finish within the timeout on a slow machine.
const MAX_CHANGES_PER_REQUEST: usize = 128;

pub async fn read(socket: &Path) -> io::Result<DeviceDump> {
    let response = exchange(socket, "get=1\n\n").await?;
    let mut dump = DeviceDump::default();
    for (name, value) in response.lines().filter_map(|line| line.split_once('=')) {
        // The error omits the value, which may be the private key.
        decode_field(&mut dump, name, value)
            .ok_or_else(|| io::Error::other(format!("invalid {name} in the response")))?;
    }
    Ok(dump)
}

pub async fn write(socket: &Path, update: DeviceUpdate<'_>) -> io::Result<()> {
    let requests: Vec<String> = match update {
        DeviceUpdate::Secret(secret) => vec![format!("private_key={}\n", encode_key(secret))],
        DeviceUpdate::Port(port) => vec![format!("listen_port={port}\n")],
        DeviceUpdate::Peers(changes) => changes.chunks(MAX_CHANGES_PER_REQUEST).map(encode_changes).collect(),
    };
    for fields in requests {
        exchange(socket, &format!("set=1\n{fields}\n")).await?;
    }
    Ok(())
}

async fn exchange(socket: &Path, request: &str) -> io::Result<String> {
    let mut response = String::new();
    let transfer = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.shutdown().await?;
        stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).await
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, transfer).await??;
    let code = response.lines().find_map(|line| line.strip_prefix("errno=")?.parse::<i32>().ok());
    match code {
        Some(0) => Ok(response),
        Some(code) => Err(io::Error::from_raw_os_error(code.saturating_abs())),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn encode_changes(changes: &[PeerChange]) -> String {
    let mut text = String::new();
    for change in changes {
        match change {
            PeerChange::Remove(key) => text += &format!("public_key={}\nremove=true\n", encode_key(key.0)),
            PeerChange::Set(update) => {
                text += &format!("public_key={}\n", encode_key(update.key.0));
                text.extend(update.endpoint.map(|endpoint| format!("endpoint={endpoint}\n")));
                text += &format!("persistent_keepalive_interval={}\n", update.keepalive_seconds);
                if update.replaces_allowed_ips {
                    text += "replace_allowed_ips=true\n";
                }
                text.extend(update.allowed_ips.iter().map(|range| format!("allowed_ip={range}\n")));
            }
        }
    }
    text
}

/// Returns `None` for an invalid value, and ignores unknown fields.
fn decode_field(dump: &mut DeviceDump, name: &str, value: &str) -> Option<()> {
    match name {
        "private_key" => dump.secret = decode_key(value)?,
        "listen_port" => dump.port = value.parse().ok()?,
        "public_key" => dump.peers.push(DevicePeer { key: TunnelKey(decode_key(value)?), ..DevicePeer::default() }),
        "endpoint" => dump.peers.last_mut()?.endpoint = Some(decode_endpoint(value)?),
        "allowed_ip" => dump.peers.last_mut()?.allowed_ips.push(value.parse().ok()?),
        "persistent_keepalive_interval" => dump.peers.last_mut()?.keepalive_seconds = value.parse().ok()?,
        "last_handshake_time_sec" => dump.peers.last_mut()?.last_handshake = handshake_time(value.parse().ok()?),
        "rx_bytes" => dump.peers.last_mut()?.received_bytes = value.parse().ok()?,
        "tx_bytes" => dump.peers.last_mut()?.sent_bytes = value.parse().ok()?,
        _ => {}
    }
    Some(())
}

/// Drops the zone of a link-local address, which Go prints as a name: `[fe80::1%eth0]:7`.
fn decode_endpoint(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let address = host.trim_matches(['[', ']']).split('%').next()?;
    Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?))
}

fn encode_key(key: [u8; 32]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_key(text: &str) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    for (index, byte) in key.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()?;
    }
    (text.len() == 64).then_some(key)
}
