//! Protobuf by field numbers, so that the tests' driver shares no message with the node.

use prost::encoding::{decode_varint, encode_varint};

/// A message, a string, or a number in decimal digits.
#[derive(Clone, Default)]
pub struct Wire(pub Vec<u8>);

impl Wire {
    pub fn field(&self, number: u64) -> Self {
        self.all(number).pop().unwrap_or_default()
    }

    pub fn text(&self, number: u64) -> String {
        String::from_utf8(self.field(number).0).unwrap()
    }

    /// A value of a map.
    pub fn entry(&self, number: u64, key: &str) -> String {
        self.all(number).iter().find(|entry| entry.text(1) == key).map(|entry| entry.text(2)).unwrap_or_default()
    }

    pub fn all(&self, number: u64) -> Vec<Self> {
        let (mut rest, mut found) = (&self.0[..], Vec::new());
        while let (Ok(key), Ok(value)) = (decode_varint(&mut rest), decode_varint(&mut rest)) {
            let bytes = if key & 7 == 0 {
                value.to_string().into()
            } else {
                rest.split_off(..value as usize).unwrap().to_vec()
            };
            found.extend((key >> 3 == number).then_some(Self(bytes)));
        }
        found
    }
}

pub fn number(field: u8, value: u64) -> Vec<u8> {
    let mut out = vec![field << 3];
    encode_varint(value, &mut out);
    out
}

pub fn bytes(field: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = number(field, value.as_ref().len() as u64);
    out[0] |= 2;
    [&out, value.as_ref()].concat()
}

pub fn entry(field: u8, key: &str, value: &str) -> Vec<u8> {
    bytes(field, [bytes(1, key), bytes(2, value)].concat())
}
