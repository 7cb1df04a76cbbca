//! Writes and reads restic's trees one entry at a time, so that a large directory is in memory only in compressed form.
//!
//! Each entry is on its own line of the JSON. Older releases wrote a tree as one line, and could record the content of
//! another file in it. Such a tree is read as empty, so no backup inherits from it.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Cursor, Read as _};

use ring::digest::{Context, SHA256};
use rustic_core::TreeId;
use rustic_core::repofile::{BlobType, Node};

use crate::packs::{PackWriter, compress, id_of};
use shoal_model::json_text;

const FIRST_LINE: &[u8] = b"{\"nodes\":[\n";
/// A tree is compressed in parts of this size.
const PART_BYTES: usize = 1 << 20;
/// Enough for the chunks of a file of 2 TiB.
const MAX_LINE_BYTES: usize = 640 << 20;

/// The entries of one directory. They must be added in the order of their names.
pub(crate) struct TreeWriter {
    hash: Context,
    part: Vec<u8>,
    compressed: Vec<u8>,
    plain_bytes: usize,
    has_entries: bool,
}

/// A directory of the previous backup. It ends at the first error, after which files are read from the disk.
pub(crate) struct TreeReader {
    lines: Box<dyn BufRead>,
    next: Option<Node>,
}

impl TreeWriter {
    pub(crate) fn new() -> Self {
        let hash = Context::new(&SHA256);
        Self { hash, part: FIRST_LINE.to_vec(), compressed: Vec::new(), plain_bytes: 0, has_entries: false }
    }

    pub(crate) fn add(&mut self, node: &Node) -> io::Result<()> {
        if std::mem::replace(&mut self.has_entries, true) {
            self.part.push(b',');
        }
        serde_json::to_writer(&mut self.part, node)?;
        self.part.push(b'\n');
        if self.part.len() < PART_BYTES { Ok(()) } else { self.end_part() }
    }

    pub(crate) fn finish(mut self, packs: &PackWriter) -> io::Result<TreeId> {
        self.part.extend_from_slice(b"]}\n");
        self.end_part()?;
        let hash = self.hash.finish();
        let id = id_of(&hash);
        if !packs.has(BlobType::Tree, &id) {
            packs.add(BlobType::Tree, &hash, self.compressed, self.plain_bytes)?;
        }
        Ok(id.into())
    }

    fn end_part(&mut self) -> io::Result<()> {
        self.hash.update(&self.part);
        self.plain_bytes += self.part.len();
        self.compressed.extend(compress(&self.part)?);
        self.part.clear();
        Ok(())
    }
}

impl TreeReader {
    pub(crate) fn open(packs: &PackWriter, id: Option<TreeId>) -> Option<Self> {
        let (compressed, length) = packs.read_tree(&id?.into_inner())?;
        // A decoder for each level of a deep tree would take more memory than the small directories themselves.
        let mut lines: Box<dyn BufRead> = if length as usize <= PART_BYTES {
            Box::new(Cursor::new(zstd::bulk::decompress(&compressed, length as usize).ok()?))
        } else {
            Box::new(BufReader::new(zstd::Decoder::with_buffer(Cursor::new(compressed)).ok()?.take(length.into())))
        };
        let mut first = [0_u8; FIRST_LINE.len()];
        lines.read_exact(&mut first).ok()?;
        (first == FIRST_LINE).then(|| Self { next: read_node(&mut lines), lines })
    }

    /// Names must be requested in ascending order.
    pub(crate) fn find(&mut self, name: &OsStr) -> Option<Node> {
        loop {
            let node = self.next.take_if(|node| &*node.name() <= name)?;
            self.next = read_node(&mut self.lines);
            if &*node.name() == name {
                return Some(node);
            }
        }
    }
}

fn read_node(lines: impl BufRead) -> Option<Node> {
    let mut line = Vec::new();
    lines.take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line).ok()?;
    json_text::read_with_limit(line.strip_prefix(b",").unwrap_or(&line), MAX_LINE_BYTES / 64).ok()
}
