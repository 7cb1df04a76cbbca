//! Frames of SPDY/3.1, pure: eight bytes that say what follows, and what follows.

use std::io;

/// Version of the protocol, in every control frame.
const VERSION: u16 = 3;
/// Bit that tells control frames from data.
const CONTROL: u8 = 0x80;
/// Flag of a stream's last frame.
pub const FIN: u8 = 1;
/// Most data of one frame: its length has 24 bits.
const MAX_DATA_BYTES: usize = (1 << 24) - 1;

/// What a frame begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameHead {
    /// Data of a stream.
    Data {
        /// Which.
        stream: u32,
        /// Whether it is the last.
        fin: bool,
        /// Bytes that follow.
        length: usize,
    },
    /// Something about a stream or the connection.
    Control {
        /// One of the constants below, or what is not served.
        kind: u16,
        /// Depends on the kind.
        flags: u8,
        /// Bytes that follow.
        length: usize,
    },
}

/// Opens a stream.
pub const SYN_STREAM: u16 = 1;
/// Accepts one.
pub const SYN_REPLY: u16 = 2;
/// Ends one at once.
pub const RST_STREAM: u16 = 3;
/// Wants the same back.
pub const PING: u16 = 6;
/// No more streams will come.
pub const GOAWAY: u16 = 7;
/// More headers of a stream.
pub const HEADERS: u16 = 8;

/// Reads what a frame begins with.
///
/// # Errors
/// Where it is a control frame of another version.
pub fn head(bytes: [u8; 8]) -> io::Result<FrameHead> {
    let [a, b, c, d, flags, e, f, g] = bytes;
    let length = u32::from_be_bytes([0, e, f, g]) as usize;
    if a & CONTROL == 0 {
        return Ok(FrameHead::Data { stream: u32::from_be_bytes([a, b, c, d]), fin: flags & FIN != 0, length });
    }
    match u16::from_be_bytes([a & !CONTROL, b]) {
        VERSION => Ok(FrameHead::Control { kind: u16::from_be_bytes([c, d]), flags, length }),
        other => Err(io::Error::new(io::ErrorKind::InvalidData, format!("unsupported SPDY version {other}"))),
    }
}

/// The beginning of a frame of data; what does not fit into one is not described.
pub fn data(stream: u32, fin: bool, length: usize) -> [u8; 8] {
    let [a, b, c, d] = stream.to_be_bytes();
    let [_, e, f, g] = length_of(length);
    [a & !CONTROL, b, c, d, u8::from(fin), e, f, g]
}

/// A control frame without flags.
pub fn control(kind: u16, payload: &[&[u8]]) -> Vec<u8> {
    let [a, b] = VERSION.to_be_bytes();
    let [c, d] = kind.to_be_bytes();
    let [_, e, f, g] = length_of(payload.iter().map(|part| part.len()).sum());
    let mut frame = vec![a | CONTROL, b, c, d, 0, e, f, g];
    payload.iter().for_each(|part| frame.extend_from_slice(part));
    frame
}

/// The number at `at` of a payload, without the bit that is reserved.
pub fn number(payload: &[u8], at: usize) -> Option<u32> {
    let bytes = payload.get(at..at.checked_add(4)?)?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?) & 0x7fff_ffff)
}

fn length_of(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes.min(MAX_DATA_BYTES)).unwrap_or_default().to_be_bytes()
}
