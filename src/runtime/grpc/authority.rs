//! Replaces the `:authority` of HTTP/2 requests.
//!
//! gRPC for Go sends the path of the Unix socket as the authority, and the `h2` crate resets such streams as malformed.
//! Nearly all device plugins register that way.
//!
//! The replacement is never longer than the original. The server's HPACK table (RFC 7541) therefore holds every entry
//! that the client's holds, at the same index, and later references stay valid without decoding any header.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: usize = 24;
/// The default `SETTINGS_MAX_FRAME_SIZE`, which the server does not raise.
const MAX_FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
/// A string of one byte, without Huffman coding.
const REPLACEMENT: [u8; 2] = [1, b'x'];

/// Copies a client's side of a connection until it ends or fails.
pub(super) async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        let mut header = [0; 9];
        from.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::other("the HTTP/2 frame is too large"));
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        if kind == HEADERS {
            let start = usize::from(flags & PADDED != 0) + if flags & PRIORITY == 0 { 0 } else { 5 };
            let padding = payload.first().filter(|_| flags & PADDED != 0).map_or(0, |bytes| usize::from(*bytes));
            let block = payload.get(..length.saturating_sub(padding));
            if let Some(value) = block.and_then(|block| find_authority(block, start)) {
                payload.splice(value, REPLACEMENT);
            }
        }
        let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
        to.write_all(&[&[high, middle, low, kind, flags][..], &stream, &payload].concat()).await?;
    }
}

/// The position of the literal value of `:authority`, with its length prefix, in the header block that starts at `at`.
fn find_authority(block: &[u8], mut at: usize) -> Option<std::ops::Range<usize>> {
    loop {
        let (prefix_bits, is_literal) = match *block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(block, &mut at, prefix_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = if index == 0 { string(block, &mut at)? == b":authority" } else { index == AUTHORITY_INDEX };
        let start = at;
        let value = string(block, &mut at)?;
        if is_authority {
            return (!value.is_empty()).then_some(start..at);
        }
    }
}

fn string<'a>(block: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let length = integer(block, at, 7)?;
    let bytes = block.get(*at..*at + length)?;
    *at += length;
    Some(bytes)
}

/// Reads an integer of at most 21 further bits, which is more than a frame can hold.
fn integer(block: &[u8], at: &mut usize, prefix_bits: u8) -> Option<usize> {
    let mut next = || {
        *at += 1;
        block.get(*at - 1).map(|byte| usize::from(*byte))
    };
    let mask = (1 << prefix_bits) - 1;
    let mut value = next()? & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    async fn copied(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let input = [&[b'P'; PREFACE_BYTES][..], &frame(kind, flags, payload)].concat();
        let mut output = Vec::new();
        assert_eq!(copy(&input[..], &mut output).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        output.split_off(PREFACE_BYTES)
    }

    #[tokio::test]
    async fn grpc_authority_is_replaced_in_every_literal_form() {
        let long = [&b"\x41\x7f\x03"[..], &[b'/'; 130], b"\xbe"].concat();
        let cases: [(u8, &[u8], &[u8]); 5] = [
            (4, b"\x83\x86\x45\x02/a\x41\x04/a/b\x5f\x01t", b"\x83\x86\x45\x02/a\x41\x01x\x5f\x01t"),
            (4, b"\x3f\xe1\x1f\x01\x83abc", b"\x3f\xe1\x1f\x01\x01x"),
            (4, b"\x40\x0a:authority\x03%2F", b"\x40\x0a:authority\x01x"),
            (4 | PADDED | PRIORITY, b"\x01\0\0\0\0\x41\x41\x02/a\0", b"\x01\0\0\0\0\x41\x41\x01x\0"),
            (4, &long, b"\x41\x01x\xbe"),
        ];
        for (flags, sent, expected) in cases {
            assert_eq!(copied(HEADERS, flags, sent).await, frame(HEADERS, flags, expected));
        }
    }

    #[tokio::test]
    async fn grpc_frames_without_a_literal_authority_are_unchanged() {
        let cases: [(u8, &[u8]); 4] = [
            (0, b"\x41\x02/a"),
            (HEADERS, b"\x83\xbe"),
            (HEADERS, b"\x41\x09/cut"),
            (HEADERS, b"\xff\xff\xff\xff\xff"),
        ];
        for (kind, payload) in cases {
            assert_eq!(copied(kind, 0, payload).await, frame(kind, 0, payload));
        }
    }
}
