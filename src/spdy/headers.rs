//! Header blocks of SPDY/3.1: names and values, compressed with zlib over the whole connection from a known dictionary.

use std::collections::BTreeMap;
use std::io;
use std::sync::LazyLock;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

/// Bound on a block's bytes when they are no longer compressed.
const MAX_BYTES: usize = 16 << 10;
/// Bytes that a block without headers may take.
const EMPTY_BYTES: usize = 64;

/// What the dictionary begins with, each word behind its length. Source: section 2.6.10.1 of the SPDY/3 draft.
const WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding content-language \
    content-length content-location content-md5 content-range content-type date etag expect expires from host \
    if-match if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
    proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
    user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie \
    keep-alive origin";
/// What it ends with.
const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505203 \
    Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden404 \
    Not Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept \
    Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,\
    application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,\
    sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

pub static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = Vec::new();
    for word in WORDS.split(' ').map(|word| word.replace('_', " ")) {
        bytes.extend(u32::try_from(word.len()).unwrap_or_default().to_be_bytes());
        bytes.extend(word.bytes());
    }
    bytes.extend(TEXT.bytes());
    bytes
});

/// Headers of a stream, their names in lower case.
pub type Headers = BTreeMap<String, String>;

/// Reads the blocks of one side, in their order.
pub struct HeaderDecoder(Decompress);

impl Default for HeaderDecoder {
    fn default() -> Self {
        Self::new()
    }
}

impl HeaderDecoder {
    /// For a new connection.
    pub fn new() -> Self {
        Self(Decompress::new(true))
    }

    /// Reads a block.
    ///
    /// # Errors
    /// Where it cannot be read or is over its bound; the blocks after it can then not be read either.
    pub fn read(&mut self, block: &[u8]) -> io::Result<Headers> {
        let mut plain = Vec::with_capacity(MAX_BYTES);
        let mut at = 0;
        while let Some(rest) = block.get(at..).filter(|rest| !rest.is_empty()) {
            let before = self.0.total_in();
            let result = self.0.decompress_vec(rest, &mut plain, FlushDecompress::Sync);
            let taken = usize::try_from(self.0.total_in() - before).unwrap_or_default();
            at += taken;
            match result {
                Ok(Status::Ok) if taken > 0 && plain.len() < MAX_BYTES => {}
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(&DICTIONARY).map_err(io::Error::other)?;
                }
                Err(error) => return Err(io::Error::other(error)),
                Ok(_) => return Err(damaged()),
            }
        }
        parse(&plain).ok_or_else(damaged)
    }
}

/// Writes the blocks of this side.
pub struct HeaderEncoder(Compress);

impl HeaderEncoder {
    /// For a new connection.
    ///
    /// # Errors
    /// Where the dictionary is refused.
    pub fn new() -> io::Result<Self> {
        let mut compress = Compress::new(Compression::fast(), true);
        compress.set_dictionary(&DICTIONARY).map_err(io::Error::other)?;
        Ok(Self(compress))
    }

    /// A block without headers.
    ///
    /// # Errors
    /// Where it cannot be compressed.
    pub fn empty(&mut self) -> io::Result<Vec<u8>> {
        self.encode(&[])
    }

    /// Compresses a block of names and values.
    pub fn encode(&mut self, headers: &[(&str, &str)]) -> io::Result<Vec<u8>> {
        let mut plain = (headers.len() as u32).to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|&(name, value)| [name, value]) {
            plain.extend((text.len() as u32).to_be_bytes());
            plain.extend(text.bytes());
        }
        // `compress_vec` does not grow its output.
        let mut block = Vec::with_capacity(EMPTY_BYTES + 2 * plain.len());
        self.0.compress_vec(&plain, &mut block, FlushCompress::Sync).map_err(io::Error::other)?;
        Ok(block)
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the headers are invalid or exceed 16 KiB")
}

fn parse(plain: &[u8]) -> Option<Headers> {
    let (count, mut rest) = length(plain)?;
    let mut headers = Headers::new();
    for _ in 0..count {
        let (name, after) = text(rest)?;
        let (value, after) = text(after)?;
        headers.insert(name.to_ascii_lowercase(), value);
        rest = after;
    }
    rest.is_empty().then_some(headers)
}

fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    Some((u32::from_be_bytes(*length) as usize, rest))
}

fn text(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (length, rest) = length(bytes)?;
    let (text, rest) = rest.split_at_checked(length)?;
    Some((std::str::from_utf8(text).ok()?.to_owned(), rest))
}
