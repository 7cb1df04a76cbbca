//! Decodes DNS messages in linear time.
//!
//! The library follows any number of compression pointers for each name, so its own cost is quadratic.

use hickory_proto::op::{Header, Message};
use hickory_proto::serialize::binary::BinDecodable as _;

/// The largest query, over UDP and TCP.
pub const MAX_QUERY_BYTES: usize = 4096;
/// The most questions and records in a query. A usual query has one question, and perhaps an OPT and a TSIG record.
const MAX_QUERY_RECORDS: u32 = 16;
/// The most compression pointers in one name of a response: one for each label of the longest name.
const MAX_POINTERS: u8 = 127;

/// Returns `None` if the message is malformed or exceeds a limit.
pub fn decode_query(bytes: &[u8]) -> Option<Message> {
    let counts = Header::from_bytes(bytes).ok()?.counts;
    let sections = [counts.queries, counts.answers, counts.authorities, counts.additionals];
    if bytes.len() > MAX_QUERY_BYTES || sections.into_iter().map(u32::from).sum::<u32>() > MAX_QUERY_RECORDS {
        return None;
    }
    Message::from_vec(bytes).ok()
}

/// As [`decode_query`], but a response may fill 64 KiB with records.
pub fn decode_response(bytes: &[u8]) -> Option<Message> {
    if has_long_pointer_chain(bytes) { None } else { Message::from_vec(bytes).ok() }
}

/// Treats every offset as the start of a name, so that it needs no knowledge of record types (RFC 1035, section 4.1.4).
fn has_long_pointer_chain(bytes: &[u8]) -> bool {
    // The target of the pointer that ends the labels at each offset.
    let mut targets: Vec<Option<u16>> = vec![None; bytes.len()];
    for (offset, &byte) in bytes.iter().enumerate().rev() {
        let target = match byte {
            1..=63 => targets.get(offset + 1 + usize::from(byte)).copied().flatten(),
            0xc0.. => bytes.get(offset + 1).map(|low| u16::from_be_bytes([byte & 0x3f, *low])),
            _ => None,
        };
        if let Some(slot) = targets.get_mut(offset) {
            *slot = target;
        }
    }
    let mut chains: Vec<u8> = Vec::with_capacity(bytes.len());
    for target in targets {
        // The library rejects a pointer that does not lead backwards.
        let pointers = target.and_then(|target| chains.get(usize::from(target))).map_or(0, |chain| chain + 1);
        if pointers > MAX_POINTERS {
            return true;
        }
        chains.push(pointers);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One question and `records` A records. If `is_chained`, each record's name points to that of the previous one.
    fn message(records: u16, is_chained: bool) -> Vec<u8> {
        let mut bytes = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01".to_vec();
        bytes[6..8].copy_from_slice(&records.to_be_bytes());
        let mut target = 12_u16;
        for record in 0..records {
            let offset = bytes.len() as u16;
            bytes.extend((0xc000 | target).to_be_bytes());
            bytes.extend([0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 192, 168]);
            bytes.extend(record.to_be_bytes());
            if is_chained {
                target = offset;
            }
        }
        bytes
    }

    #[test]
    fn dns_query_is_limited_in_records_and_size() {
        assert!(decode_query(&message(15, true)).is_some());
        assert!(decode_query(&message(16, true)).is_none());
        let mut padded = message(0, false);
        padded.resize(4096, 0);
        assert!(decode_query(&padded).is_some());
        padded.push(0);
        assert!(decode_query(&padded).is_none());
    }

    #[test]
    fn dns_response_is_limited_only_in_pointers() {
        assert_eq!(decode_response(&message(4000, false)).unwrap().answers.len(), 4000);
        assert!(decode_response(&message(127, true)).is_some());
        assert!(decode_response(&message(128, true)).is_none());
    }
}
