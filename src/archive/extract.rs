//! Writes a snapshot's tree to disk.
//!
//! The tree is untrusted. Every name must be a single path component and every entry is created exclusively, so nothing
//! is written through a symbolic link or outside the destination.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use nix::libc::{O_DIRECTORY, O_NOFOLLOW, PATH_MAX};
use nix::sys::stat::{Mode, SFlag, mknod};
use rustic_core::repofile::{BlobType, Node, NodeType};
use rustic_core::{BlobId, IndexedFullStatus, Repository, TreeId};

use crate::error::{Error, failed};
use crate::metadata::{self, MAX_DEPTH, ROOT_NAME, path_in};
use crate::source::ByteMeter;

/// Blocks of zeros of this size become holes.
const ZEROS: [u8; 16 * 1024] = [0; 16 * 1024];
/// The chunks that are sorted at a time.
const BATCH_CHUNKS: usize = 16 << 10;
/// The nonce and the MAC of a chunk.
const ENCRYPTION_OVERHEAD_BYTES: u32 = 32;

struct Extraction<'a> {
    repository: &'a Repository<IndexedFullStatus>,
    meter: &'a ByteMeter,
    /// The first path of each file that has several names.
    links: BTreeMap<(u64, u64), PathBuf>,
}

/// Writes the volume in `tree` to `destination`: into an empty directory, or as an image file that does not exist yet.
pub(crate) fn extract(
    repository: &Repository<IndexedFullStatus>,
    tree: TreeId,
    destination: &Path,
    meter: &ByteMeter,
) -> Result<(), Error> {
    let root = repository.node_from_path(tree, Path::new(ROOT_NAME))?;
    let mut extraction = Extraction { repository, meter, links: BTreeMap::new() };
    match (&root.node_type, destination.is_dir()) {
        (NodeType::Dir, true) => extraction.fill_directory(&root, destination, destination, 1)?,
        (NodeType::File, false) => extraction.write_file(&root, destination, false)?,
        _ => return Err(Error::Damaged("the snapshot and the volume are not both directories or both images".into())),
    }
    Ok(metadata::apply(destination, &root)?)
}

impl Extraction<'_> {
    /// `path` reaches the directory through its parent's descriptor; `full_path` may be too long for system calls.
    fn fill_directory(&mut self, node: &Node, path: &Path, full_path: &Path, depth: usize) -> Result<(), Error> {
        let tree = node.subtree.filter(|_| depth <= MAX_DEPTH);
        let tree = tree.ok_or_else(|| Error::Damaged("a directory has no content or is nested too deeply".into()))?;
        let directory = OpenOptions::new().read(true).custom_flags(O_DIRECTORY | O_NOFOLLOW).open(path)?;
        for child in self.repository.get_tree(&tree)?.nodes {
            let name = child.name();
            let bytes = name.as_bytes();
            if matches!(bytes, b"" | b"." | b"..") || bytes.contains(&b'/') || bytes.contains(&0) {
                return Err(Error::Damaged(format!("the snapshot has the invalid file name {:?}", child.name)));
            }
            let path = path_in(&directory, &name);
            let full_path = full_path.join(&name);
            self.create(&child, &path, &full_path).map_err(|error| in_file(&full_path, error))?;
            if child.is_dir() {
                self.fill_directory(&child, &path, &full_path, depth + 1)?;
            }
            // After the content, so that a default ACL is not inherited and the time stays.
            metadata::apply(&path, &child).map_err(|error| in_file(&full_path, error.into()))?;
        }
        Ok(())
    }

    fn create(&mut self, node: &Node, path: &Path, full_path: &Path) -> Result<(), Error> {
        (self.meter)(0)?;
        if node.is_file() && node.meta.links > 1 && node.meta.inode != 0 {
            let identity = (node.meta.device_id, node.meta.inode);
            if let Some(first) = self.links.get(&identity) {
                return Ok(fs::hard_link(first, path)?);
            }
            if full_path.as_os_str().len() < PATH_MAX as usize {
                self.links.insert(identity, full_path.to_owned());
            }
        }
        let special = |kind, device| mknod(path, kind, Mode::empty(), device).map_err(io::Error::from);
        Ok(match node.node_type {
            NodeType::File => return self.write_file(node, path, true),
            NodeType::Dir => DirBuilder::new().mode(0o700).create(path),
            NodeType::Symlink { .. } => symlink(node.node_type.to_link(), path),
            NodeType::Dev { device } => special(SFlag::S_IFBLK, device),
            NodeType::Chardev { device } => special(SFlag::S_IFCHR, device),
            NodeType::Fifo => special(SFlag::S_IFIFO, 0),
            NodeType::Socket => special(SFlag::S_IFSOCK, 0),
        }?)
    }

    fn write_file(&self, node: &Node, path: &Path, is_sparse: bool) -> Result<(), Error> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let mut offset = 0;
        for batch in node.content.as_deref().unwrap_or_default().chunks(BATCH_CHUNKS) {
            // Neighbouring chunks are in the packs of many backups. In this order, each pack is read once.
            let mut reads = Vec::new();
            for id in batch {
                let entry = self.repository.get_index_entry(id)?;
                if entry.location.length < ENCRYPTION_OVERHEAD_BYTES {
                    return Err(Error::Damaged("the index lists a truncated chunk".into()));
                }
                let length = entry.data_length();
                reads.push((entry.pack, entry.location.offset, offset, length, id));
                offset += u64::from(length);
            }
            reads.sort_unstable();
            for (.., at, length, id) in reads {
                let chunk = self.repository.get_blob_cached(&BlobId::from(**id), BlobType::Data)?;
                if chunk.len() != length as usize {
                    return Err(Error::Damaged("a chunk's length differs from that in the index".into()));
                }
                if is_sparse {
                    write_sparse(&file, &chunk, at)?;
                } else {
                    file.write_all_at(&chunk, at)?;
                }
                (self.meter)(length.into())?;
            }
        }
        if offset != node.meta.size {
            return Err(Error::Damaged(format!("the content has {offset} bytes instead of {}", node.meta.size)));
        }
        Ok(file.set_len(offset)?)
    }
}

fn write_sparse(file: &File, chunk: &[u8], mut offset: u64) -> io::Result<()> {
    if !chunk.chunks(ZEROS.len()).any(|block| block == ZEROS) {
        return file.write_all_at(chunk, offset);
    }
    for block in chunk.chunks(ZEROS.len()) {
        if block != ZEROS {
            file.write_all_at(block, offset)?;
        }
        offset += block.len() as u64;
    }
    Ok(())
}

fn in_file(path: &Path, error: Error) -> Error {
    match error {
        Error::Io(error) => Error::Io(failed(format_args!("restore {}", path.display()), &error)),
        other => Error::Damaged(format!("failed to restore {}: {other}", path.display())),
    }
}
