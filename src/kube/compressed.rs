//! Large, rarely read text that stays in memory, such as schemas and OpenAPI documents.

use std::io::{self, Read as _};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use parking_lot::Mutex;

/// The fastest level that uses dynamic Huffman codes.
const LEVEL: u32 = 2;

/// Bytes that are held compressed. Concurrent readers share one uncompressed copy, which the last of them frees.
pub struct CompressedBytes {
    deflated: Box<[u8]>,
    length: usize,
    in_use: Mutex<Weak<Vec<u8>>>,
}

struct SharedCopy(Arc<Vec<u8>>);

impl CompressedBytes {
    pub fn new(plain: &[u8]) -> io::Result<Self> {
        let mut deflated = Vec::new();
        DeflateEncoder::new(plain, Compression::new(LEVEL)).read_to_end(&mut deflated)?;
        // A copy, because the allocator does not shrink a block that is at least half full.
        Ok(Self { deflated: deflated.as_slice().into(), length: plain.len(), in_use: Mutex::default() })
    }

    /// Returns the original bytes. Blocks while another thread decompresses them.
    pub fn read(&self) -> io::Result<Bytes> {
        let mut in_use = self.in_use.lock();
        if let Some(plain) = in_use.upgrade() {
            return Ok(Bytes::from_owner(SharedCopy(plain)));
        }
        let mut plain = vec![0; self.length];
        DeflateDecoder::new(&*self.deflated).read_exact(&mut plain)?;
        let plain = Arc::new(plain);
        *in_use = Arc::downgrade(&plain);
        Ok(Bytes::from_owner(SharedCopy(plain)))
    }
}

impl AsRef<[u8]> for SharedCopy {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_bytes_hold_a_plain_copy_only_for_readers() {
        for repeats in [0, 1, 100_000] {
            let plain = r#"{"type":"string"}"#.repeat(repeats);
            let held = CompressedBytes::new(plain.as_bytes()).unwrap();
            assert!(held.deflated.len() < plain.len() / 10 + 64);
            let readers = [held.read().unwrap(), held.read().unwrap()];
            assert_eq!(held.in_use.lock().strong_count(), 2);
            drop(readers);
            assert_eq!(held.in_use.lock().strong_count(), 0);
            assert_eq!(held.read().unwrap(), plain);
        }
    }
}
