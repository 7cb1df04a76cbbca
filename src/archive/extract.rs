//! Writes a snapshot's tree to disk, or continues an interrupted extraction of the same tree.
//!
//! The tree is untrusted. Every name must be a single path component that is unique in its directory, and no symbolic
//! link is followed, so nothing is written outside the destination. No other process may write to the destination.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use nix::libc::{O_DIRECTORY, O_NOFOLLOW};
use nix::sys::stat::{Mode, SFlag, mknod};
use rustic_core::repofile::{BlobType, Node, NodeType};
use rustic_core::{BlobId, IndexedFullStatus, Repository, TreeId};

use crate::error::{Error, failed};
use crate::metadata::{self, ROOT_NAME, path_in};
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
    /// A temporary directory with one more name of each file that has several, because the first may be deeper than
    /// `PATH_MAX`. It is inside the destination, since a hard link cannot cross a project quota.
    links: PathBuf,
    /// The trees of the unfinished directories. A forged tree may contain itself.
    ancestors: BTreeSet<TreeId>,
}

/// An unfinished directory.
struct PendingDirectory {
    node: Node,
    tree: TreeId,
    children: std::vec::IntoIter<Node>,
}

/// Writes the volume in `tree` to `destination`: into a directory, or as an image file. A missing one is created.
pub(crate) fn extract(
    repository: &Repository<IndexedFullStatus>,
    tree: TreeId,
    destination: &Path,
    meter: &ByteMeter,
) -> Result<(), Error> {
    let root = repository.node_from_path(tree, Path::new(ROOT_NAME))?;
    let links = destination.join(format!(".links-{}", tree.to_hex().as_str()));
    let mut extraction = Extraction { repository, meter, links, ancestors: BTreeSet::new() };
    if root.is_dir() && !destination.try_exists()? {
        DirBuilder::new().mode(0o700).create(destination)?;
    }
    match (&root.node_type, destination.is_dir()) {
        (NodeType::Dir, true) => extraction.write_tree(&root, destination)?,
        (NodeType::File, false) => extraction.write_file(&root, destination, false)?,
        _ => return Err(Error::Damaged("the snapshot and the volume are not both directories or both images".into())),
    }
    Ok(metadata::apply(destination, &root)?)
}

impl Extraction<'_> {
    /// Holds one descriptor and does not recurse, because containers choose the depth.
    fn write_tree(&mut self, root: &Node, destination: &Path) -> Result<(), Error> {
        self.remove_links()?;
        let mut directory = open_directory(destination)?;
        let mut shown = destination.to_owned();
        let mut pending = vec![self.enter(root.clone(), destination)?];
        while let Some(current) = pending.last_mut() {
            if let Some(child) = current.children.next() {
                let path = path_in(&directory, &child.name());
                shown.push(child.name());
                self.write_entry(&child, &path).map_err(|error| in_file(&shown, error))?;
                if child.is_dir() {
                    pending.push(self.enter(child, &path)?);
                    directory = open_directory(&path)?;
                    continue;
                }
            } else if let Some(finished) = pending.pop().filter(|_| !pending.is_empty()) {
                self.ancestors.remove(&finished.tree);
                directory = open_directory(&path_in(&directory, "..".as_ref()))?;
                // After the content, so that a default ACL is not inherited and the time stays.
                let path = path_in(&directory, &finished.node.name());
                metadata::apply(&path, &finished.node).map_err(|error| in_file(&shown, error.into()))?;
            }
            shown.pop();
        }
        Ok(self.remove_links()?)
    }

    fn enter(&mut self, node: Node, path: &Path) -> Result<PendingDirectory, Error> {
        let tree = node.subtree.filter(|tree| self.ancestors.insert(*tree));
        let tree = tree.ok_or_else(|| Error::Damaged("a directory has no content or contains itself".into()))?;
        let children = self.repository.get_tree(&tree)?.nodes;
        let mut names = BTreeSet::new();
        for child in &children {
            let name = child.name();
            let bytes = name.as_bytes();
            let is_malformed = matches!(bytes, b"" | b"." | b"..") || bytes.contains(&b'/') || bytes.contains(&0);
            if is_malformed || self.links.file_name() == Some(&*name) || !names.insert(name.into_owned()) {
                return Err(Error::Damaged(format!("the snapshot has the invalid file name {:?}", child.name)));
            }
        }
        // An earlier attempt may have set a default ACL, which new entries would inherit. Most directories have none.
        let _ = xattr::remove(path, "system.posix_acl_default");
        Ok(PendingDirectory { node, tree, children: children.into_iter() })
    }

    fn remove_links(&self) -> io::Result<()> {
        if self.links.try_exists()? { fs::remove_dir_all(&self.links) } else { Ok(()) }
    }

    /// Completes any entry but a directory, which it only creates.
    fn write_entry(&self, node: &Node, path: &Path) -> Result<(), Error> {
        (self.meter)(0)?;
        let existing = fs::symlink_metadata(path).ok();
        if node.is_dir() {
            return if existing.is_some_and(|status| status.is_dir()) { Ok(()) } else { self.create(node, path) };
        }
        let has_links = node.meta.links > 1 && node.meta.inode != 0;
        let link = has_links.then(|| self.links.join(format!("{}-{}", node.meta.device_id, node.meta.inode)));
        let written = link.as_ref().filter(|link| fs::symlink_metadata(link).is_ok());
        if existing.is_some_and(|status| written.is_some() || !status.is_file() || !node.is_file()) {
            fs::remove_file(path)?;
        }
        // This node's metadata is not applied: a forged one may describe a file where the first was a symbolic link.
        if let Some(written) = written {
            return Ok(match fs::hard_link(written, path) {
                Err(error) if error.kind() == io::ErrorKind::TooManyLinks => fs::rename(written, path),
                linked => linked,
            }?);
        }
        self.create(node, path)?;
        if let Some(link) = link {
            fs::create_dir_all(&self.links)?;
            fs::hard_link(path, link)?;
        }
        Ok(metadata::apply(path, node)?)
    }

    fn create(&self, node: &Node, path: &Path) -> Result<(), Error> {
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
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.mode(0o600).custom_flags(O_NOFOLLOW).open(path)?;
        let existing_bytes = file.metadata()?.len();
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
                // A power cut can lose any write of an earlier attempt, so only the hash shows what is there.
                let mut existing = vec![0; existing_bytes.saturating_sub(at).min(length.into()) as usize];
                file.read_exact_at(&mut existing, at)?;
                let is_blank = existing.iter().all(|byte| *byte == 0);
                if is_blank || !id.blob_matches_reader(length.into(), &mut existing.as_slice()) {
                    let chunk = self.repository.get_blob_cached(&BlobId::from(**id), BlobType::Data)?;
                    if chunk.len() != length as usize {
                        return Err(Error::Damaged("a chunk's length differs from that in the index".into()));
                    }
                    if is_sparse && is_blank {
                        write_sparse(&file, &chunk, at)?;
                    } else {
                        file.write_all_at(&chunk, at)?;
                    }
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

fn open_directory(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(O_DIRECTORY | O_NOFOLLOW).open(path)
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
