//! Converts between the metadata of files and the nodes of restic's trees.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use rustic_core::repofile::{Metadata, Node, NodeType};

use shoal_transfer::{is_portable_attribute, reserve};

/// The name of a volume's directory or image in the root of its snapshot.
pub(crate) const ROOT_NAME: &str = "volume";
/// restic's format has no field for reserved space. It is stored after this prefix as the name of the file's group,
/// which neither restic nor older releases use in a restore.
const RESERVED_PREFIX: &str = "reserved:";
/// The name of an attribute must be stored as UTF-8. In other names, each byte above 127 becomes the private-use
/// character with this offset.
const ESCAPE_OFFSET: u32 = 0xEF00;
/// restic stores Go's `fs.FileMode`. These are setuid, setgid and the sticky bit, in Linux and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// The path of `name` in an open directory. Replacing a parent directory with a symbolic link cannot redirect it.
pub(crate) fn path_in(directory: &File, name: &OsStr) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name)
}

/// Describes the file at `path` without following it. `ctime` and `atime` are set to its `mtime`, so that a tree does
/// not change if the file is only read or copied.
pub(crate) fn describe(path: &Path, name: &OsStr, status: &fs::Metadata) -> io::Result<Node> {
    let kind = status.file_type();
    let (node_type, type_bits) = match () {
        () if kind.is_file() => (NodeType::File, 0),
        () if kind.is_dir() => (NodeType::Dir, 1 << 31),
        () if kind.is_symlink() => (NodeType::from_link(&fs::read_link(path)?), 1 << 27),
        () if kind.is_block_device() => (NodeType::Dev { device: status.rdev() }, 1 << 26),
        () if kind.is_char_device() => (NodeType::Chardev { device: status.rdev() }, 1 << 26 | 1 << 21),
        () if kind.is_fifo() => (NodeType::Fifo, 1 << 25),
        () => (NodeType::Socket, 1 << 24),
    };
    let special: u32 = SPECIAL_BITS.iter().filter(|(linux, _)| status.mode() & linux != 0).map(|(_, go)| go).sum();
    let mtime = Timestamp::new(status.mtime(), status.mtime_nsec() as i32).ok();
    let mut metadata = Metadata {
        mode: Some(status.mode() & 0o777 | special | type_bits),
        mtime,
        atime: mtime,
        ctime: mtime,
        uid: Some(status.uid()),
        gid: Some(status.gid()),
        size: if kind.is_file() { status.len() } else { 0 },
        links: if kind.is_dir() { 0 } else { status.nlink() },
        ..Metadata::default()
    };
    read_xattrs(path, &mut metadata)?;
    Ok(Node::new_node(name, node_type, metadata))
}

/// Sets the reserved space, owner, mode, extended attributes and time of the file at `path`, without following it.
pub(crate) fn apply(path: &Path, node: &Node) -> io::Result<()> {
    if let Some(ranges) = node.meta.group.as_deref().and_then(|text| text.strip_prefix(RESERVED_PREFIX))
        && fs::symlink_metadata(path)?.is_file()
    {
        let file = File::options().write(true).custom_flags(nix::libc::O_NOFOLLOW).open(path)?;
        for (start, end) in ranges.split(',').filter_map(|range| range.split_once('-')) {
            reserve(
                &file,
                start.parse::<u64>().map_err(io::Error::other)?..end.parse::<u64>().map_err(io::Error::other)?,
            )?;
        }
    }
    // The owner precedes the mode: changing it clears setuid and file capabilities.
    lchown(path, node.meta.uid, node.meta.gid)?;
    if let Some(mode) = node.meta.mode.filter(|_| !node.is_symlink()) {
        let special: u32 = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(linux, _)| linux).sum();
        fs::set_permissions(path, Permissions::from_mode(mode & 0o777 | special))?;
    }
    for attribute in &node.meta.extended_attributes {
        let name = decode_name(&attribute.name);
        if is_portable_attribute(&name) {
            xattr::set(path, name, attribute.value.as_deref().unwrap_or_default())?;
        }
    }
    if let Some(mtime) = node.meta.mtime {
        let nanoseconds = mtime.as_nanosecond();
        let time =
            TimeSpec::new(nanoseconds.div_euclid(1_000_000_000) as _, nanoseconds.rem_euclid(1_000_000_000) as _);
        utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?;
    }
    Ok(())
}

fn read_xattrs(path: &Path, metadata: &mut Metadata) -> io::Result<()> {
    let mut names: Vec<_> = match xattr::list(path) {
        Err(error) if error.raw_os_error() == Some(nix::libc::EOPNOTSUPP) => return Ok(()),
        names => names?.filter(|name| is_portable_attribute(name)).collect(),
    };
    names.sort();
    for name in names {
        // rustic does not export the type of an attribute, so it can only be deserialized.
        metadata.extended_attributes.push(serde_json::from_str(r#"{"name": "", "value": null}"#)?);
        if let Some(attribute) = metadata.extended_attributes.last_mut() {
            attribute.value = xattr::get(path, &name)?;
            attribute.name = encode_name(&name);
        }
    }
    Ok(())
}

/// The value for a node's `group`.
pub(crate) fn encode_reserved(ranges: &[Range<u64>]) -> Option<String> {
    let ranges: Vec<_> = ranges.iter().map(|range| format!("{}-{}", range.start, range.end)).collect();
    (!ranges.is_empty()).then(|| format!("{RESERVED_PREFIX}{}", ranges.join(",")))
}

fn encode_name(name: &OsStr) -> String {
    let escape = |byte: &u8| char::from_u32(u32::from(*byte) + if byte.is_ascii() { 0 } else { ESCAPE_OFFSET });
    match name.to_str() {
        Some(text) if decode_name(text) == name => text.to_owned(),
        _ => name.as_bytes().iter().filter_map(escape).collect(),
    }
}

fn decode_name(text: &str) -> OsString {
    let unescape = |character: char| match u32::from(character) {
        code @ 0..128 => Some(code as u8),
        code => u8::try_from(code.checked_sub(ESCAPE_OFFSET)?).ok().filter(|byte| !byte.is_ascii()),
    };
    text.chars().map(unescape).collect::<Option<Vec<u8>>>().map_or_else(|| text.into(), OsString::from_vec)
}
