//! Gzip for a streaming list, which is a watch that begins with all objects.
//!
//! The body is one gzip member (RFC 1952). Each chunk is deflated alone and ends with a sync flush, so the client can read
//! it at once and an idle watch holds no compressor.

use std::io;

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use futures::{Stream, StreamExt as _};
use http_body_util::BodyExt as _;

use crate::request::body::Body;
use shoal_world::pool;

/// Deflate, with no name, time or operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Empty stored blocks (RFC 1951, section 3.2.4).
const SYNC_BLOCK: [u8; 5] = [0, 0, 0, 0xff, 0xff];
const FINAL_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];
/// A smaller chunk is stored. It is usually one change, which each of its watchers would otherwise compress again.
const MIN_BYTES: u16 = 16 << 10;
/// A chunk of ordinary objects is smaller, and is not worth the CPU pool.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// Marks the response of a streaming list.
#[derive(Clone)]
pub struct StreamingList;

/// Compresses `body` without delaying any chunk.
pub(super) fn gzip(body: Body) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let blocks = futures::stream::try_unfold(Some((body.into_data_stream(), Crc::new())), |state| async move {
        let Some((mut chunks, mut crc)) = state else { return io::Result::Ok(None) };
        let Some(chunk) = chunks.next().await.transpose()? else {
            let trailer = [FINAL_BLOCK.as_slice(), &crc.sum().to_le_bytes(), &crc.amount().to_le_bytes()].concat();
            return Ok(Some((Bytes::from(trailer), None)));
        };
        crc.update(&chunk);
        let size = if chunk.len() > MAX_INLINE_BYTES { chunk.len() } else { 0 };
        let block = pool::run(size, async { deflate(&chunk) }).await?;
        Ok(Some((Bytes::from(block), Some((chunks, crc)))))
    });
    futures::stream::iter([Ok(Bytes::from_static(&HEADER))]).chain(blocks)
}

fn deflate(chunk: &[u8]) -> io::Result<Vec<u8>> {
    if let Some(length) = u16::try_from(chunk.len()).ok().filter(|length| *length < MIN_BYTES) {
        // Go's decoder holds back a stored block until it reads an empty one.
        let parts: [&[u8]; 5] = [&[0], &length.to_le_bytes(), &(!length).to_le_bytes(), chunk, &SYNC_BLOCK];
        return Ok(parts.concat());
    }
    // A flush is complete only if it leaves room in the output. `DeflateEncoder::flush` does not check that.
    let mut deflater = Compress::new(Compression::fast(), false);
    let mut output = Vec::new();
    loop {
        output.reserve(chunk.len() + chunk.len() / 8 + 64);
        let read = usize::try_from(deflater.total_in()).map_err(io::Error::other)?;
        deflater.compress_vec(chunk.get(read..).unwrap_or_default(), &mut output, FlushCompress::Sync)?;
        if output.len() < output.capacity() {
            return Ok(output);
        }
    }
}
