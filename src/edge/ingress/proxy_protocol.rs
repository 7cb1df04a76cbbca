//! Reads the header of the PROXY protocol, version 1 or 2, from the start of a connection.

use std::net::IpAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The length of `PROXY UNKNOWN\r\n`, the shortest header.
const MIN_BYTES: usize = 15;
/// The limit of version 1.
const MAX_LINE_BYTES: usize = 107;
/// The part of a header of version 2 that ends with the length of the rest.
const BINARY_START_BYTES: usize = 16;
/// A limit for version 2, whose extensions are skipped.
const MAX_BINARY_BYTES: usize = 4096;

/// Returns the client's address, which is `peer` for a load balancer's own connection. `None` if the header is invalid.
/// No byte after the header is read.
pub(super) async fn read_client(stream: &mut (impl AsyncRead + Unpin), peer: IpAddr) -> Option<IpAddr> {
    let mut header = vec![0; MIN_BYTES];
    stream.read_exact(&mut header).await.ok()?;
    if header.starts_with(v2::PROTOCOL_PREFIX) {
        header.push(stream.read_u8().await.ok()?);
        let length = usize::from(u16::from_be_bytes(*header.last_chunk()?));
        header.resize(BINARY_START_BYTES + Some(length).filter(|length| *length <= MAX_BINARY_BYTES)?, 0);
        stream.read_exact(header.get_mut(BINARY_START_BYTES..)?).await.ok()?;
        let parsed = v2::Header::try_from(header.as_slice()).ok()?;
        return Some(match (parsed.command, parsed.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => addresses.source_address.into(),
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => addresses.source_address.into(),
            _ => peer,
        });
    }
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < MAX_LINE_BYTES {
        header.push(stream.read_u8().await.ok()?);
    }
    Some(match v1::Header::try_from(header.as_slice()).ok()?.addresses {
        v1::Addresses::Tcp4(addresses) => addresses.source_address.into(),
        v1::Addresses::Tcp6(addresses) => addresses.source_address.into(),
        v1::Addresses::Unknown => peer,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proxy_protocol_names_the_client_and_leaves_the_payload() {
        let binary = |rest: &[u8]| [v2::PROTOCOL_PREFIX, rest].concat();
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 80\r\n".to_vec(), Some("192.0.2.7")),
            (b"PROXY TCP6 2001:db8::7 2001:db8::1 5000 80\r\n".to_vec(), Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Some("127.0.0.1")),
            (
                binary(b"\x21\x11\x00\x0f\xc0\x00\x02\x07\xc0\x00\x02\x01\x13\x88\x00\x50\x04\x00\x00"),
                Some("192.0.2.7"),
            ),
            (binary(b"\x20\x00\x00\x00"), Some("127.0.0.1")),
            (binary(b"\x21\x11\xff\xff"), None),
            (b"PROXY TCP4 nonsense\r\n".to_vec(), None),
            (b"GET / HTTP/1.1\r\n\r\n".to_vec(), None),
        ] {
            let bytes = [&header[..], b"payload"].concat();
            let mut stream = bytes.as_slice();
            let client = read_client(&mut stream, [127, 0, 0, 1].into()).await;
            assert_eq!(client.map(|client| client.to_string()).as_deref(), expected, "{header:?}");
            assert!(client.is_none() || stream == b"payload");
        }
    }
}
