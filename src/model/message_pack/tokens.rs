//! Splits MessagePack into tokens. The format is <https://github.com/msgpack/msgpack/blob/master/spec.md>.

use std::fmt::Display;

use serde::de::{self, Error as _, Expected, Unexpected};

/// The deepest nesting. Messages carry JSON values of at most 128 levels, inside a few levels of their own.
pub(super) const MAX_DEPTH: u16 = 256;

const NIL: u8 = 0xc0;
const MAP_OF_ONE: u8 = 0x81;

/// The bytes are not a value of the requested type.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(Box<str>);

impl de::Error for Error {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

/// A scalar, or the start of an array or map with its number of items.
#[derive(Clone, Copy)]
pub(super) enum WireToken<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(u32),
    Map(u32),
}

pub(super) struct Reader<'de> {
    rest: &'de [u8],
    /// The rest of a byte string that is being read as an array of integers.
    elements: &'de [u8],
    depth: u16,
}

impl<'de> Reader<'de> {
    pub fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, elements: &[], depth: 0 }
    }

    pub fn remaining(&self) -> usize {
        self.rest.len() + self.elements.len()
    }

    pub fn next_token(&mut self) -> Result<WireToken<'de>, Error> {
        if let Some(byte) = self.elements.split_off_first() {
            return Ok(WireToken::Unsigned((*byte).into()));
        }
        let marker = *self.rest.split_off_first().ok_or_else(truncated)?;
        // In each range of markers, the width of the number that follows doubles from one marker to the next.
        Ok(match marker {
            0x00..=0x7f => WireToken::Unsigned(marker.into()),
            0x80..=0x8f => WireToken::Map((marker & 0x0f).into()),
            0x90..=0x9f => WireToken::Array((marker & 0x0f).into()),
            0xa0..=0xbf => self.text((marker & 0x1f).into())?,
            NIL => WireToken::Nil,
            0xc2 | 0xc3 => WireToken::Bool(marker == 0xc3),
            0xc4..=0xc6 => WireToken::Bytes(self.number(1 << (marker - 0xc4)).and_then(|length| self.take(length))?),
            0xca => WireToken::Float(f32::from_bits(self.number(4)? as u32).into()),
            0xcb => WireToken::Float(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => WireToken::Unsigned(self.number(1 << (marker - 0xcc))?),
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                let unused_bits = 64 - 8 * width;
                WireToken::Signed((self.number(width)? << unused_bits).cast_signed() >> unused_bits)
            }
            0xd9..=0xdb => self.number(1 << (marker - 0xd9)).and_then(|length| self.text(length))?,
            0xdc | 0xdd => WireToken::Array(self.number(2 << (marker - 0xdc))? as u32),
            0xde | 0xdf => WireToken::Map(self.number(2 << (marker - 0xde))? as u32),
            0xe0..=0xff => WireToken::Signed(marker.cast_signed().into()),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => return Err(Error::custom("unsupported MessagePack type")),
        })
    }

    /// Also accepts a byte string, so that a field can change between `Bytes` and `Vec<u8>`.
    pub fn array_length(&mut self, expected: &dyn Expected) -> Result<u32, Error> {
        match self.next_token()? {
            WireToken::Array(length) => Ok(length),
            WireToken::Bytes(bytes) => {
                self.elements = bytes;
                Ok(bytes.len() as u32)
            }
            other => Err(mismatch(other, expected)),
        }
    }

    pub fn map_length(&mut self, expected: &dyn Expected) -> Result<u32, Error> {
        match self.next_token()? {
            WireToken::Map(length) => Ok(length),
            other => Err(mismatch(other, expected)),
        }
    }

    pub fn identifier(&mut self, expected: &dyn Expected) -> Result<&'de str, Error> {
        match self.next_token()? {
            WireToken::Text(name) => Ok(name),
            other => Err(mismatch(other, expected)),
        }
    }

    /// `rmp_serde` writes a unit struct as an empty array.
    pub fn unit(&mut self, expected: &dyn Expected) -> Result<(), Error> {
        match self.next_token()? {
            WireToken::Nil | WireToken::Array(0) => Ok(()),
            other => Err(mismatch(other, expected)),
        }
    }

    /// `rmp_serde` writes a 128-bit integer as 16 bytes.
    pub fn wide_integer(&mut self, expected: &dyn Expected) -> Result<i128, Error> {
        match self.next_token()? {
            WireToken::Unsigned(value) => Ok(value.into()),
            WireToken::Signed(value) => Ok(value.into()),
            token @ WireToken::Bytes(bytes) => {
                bytes.try_into().map(i128::from_be_bytes).map_err(|_| mismatch(token, expected))
            }
            other => Err(mismatch(other, expected)),
        }
    }

    /// Consumes the next token if it is nil.
    pub fn take_nil(&mut self) -> bool {
        self.take_marker(NIL)
    }

    /// Consumes the next token if it starts a map of one entry.
    pub fn take_variant_map(&mut self) -> bool {
        self.take_marker(MAP_OF_ONE)
    }

    pub fn descend(&mut self) -> Result<(), Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom(format_args!("the message is nested more than {MAX_DEPTH} levels deep")));
        }
        self.depth += 1;
        Ok(())
    }

    pub fn ascend(&mut self) {
        self.depth -= 1;
    }

    fn take_marker(&mut self, marker: u8) -> bool {
        self.elements.is_empty() && self.rest.first() == Some(&marker) && self.rest.split_off_first().is_some()
    }

    fn take(&mut self, length: u64) -> Result<&'de [u8], Error> {
        self.rest.split_off(..length as usize).ok_or_else(truncated)
    }

    /// Reads a big-endian number of `width` bytes.
    fn number(&mut self, width: u64) -> Result<u64, Error> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn text(&mut self, length: u64) -> Result<WireToken<'de>, Error> {
        str::from_utf8(self.take(length)?).map(WireToken::Text).map_err(Error::custom)
    }
}

fn truncated() -> Error {
    Error::custom("the message is truncated")
}

fn mismatch(token: WireToken<'_>, expected: &dyn Expected) -> Error {
    let found = match token {
        WireToken::Nil => "nil",
        WireToken::Bool(_) => "boolean",
        WireToken::Unsigned(_) | WireToken::Signed(_) | WireToken::Float(_) => "number",
        WireToken::Text(_) => "string",
        WireToken::Bytes(_) => "byte string",
        WireToken::Array(_) => "array",
        WireToken::Map(_) => "map",
    };
    Error::invalid_type(Unexpected::Other(found), expected)
}
