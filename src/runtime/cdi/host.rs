//! Completes device nodes from those of the host.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::sys::stat::{major, minor};

use super::edits::DeviceNode;
use shoal_model::SharedSort as _;
use shoal_node::devices::HostDevice;

/// The mode of a node that the host does not have, as in runc.
const DEFAULT_MODE: u32 = 0o666;
/// The entries of a directory of devices that are examined.
const MAX_DIRECTORY_ENTRIES: usize = 4_096;

/// Fills in the type, numbers and mode. A node with a type and numbers need not exist on the host.
pub(crate) fn complete(node: &DeviceNode) -> Result<DeviceNode, String> {
    let mut node = node.clone();
    if node.kind == "u" {
        "c".clone_into(&mut node.kind);
    }
    let is_described = !node.kind.is_empty() && (node.major != 0 || node.kind == "p");
    let host = inspect(node.source());
    let host_mode = host.as_ref().ok().and_then(|host| host.file_mode);
    // Some generators include the bits of the file type.
    node.file_mode = Some(node.file_mode.or(host_mode).unwrap_or(DEFAULT_MODE) & 0o777);
    if is_described {
        return Ok(node);
    }
    let host = host?;
    if !node.kind.is_empty() && node.kind != host.kind {
        return Err(format!("host device {} has type {}, not {}", node.source().display(), host.kind, node.kind));
    }
    node.kind = host.kind;
    if node.major == 0 {
        (node.major, node.minor) = (host.major, host.minor);
    }
    Ok(node)
}

/// The nodes for a device of a device plugin. As in containerd, a directory stands for all devices below it.
pub(crate) fn nodes_of(device: &HostDevice) -> Result<Vec<DeviceNode>, String> {
    let place = |host: DeviceNode, path| DeviceNode { path, permissions: device.permissions.clone(), ..host };
    let root = if device.container_path.as_os_str().is_empty() { &device.host_path } else { &device.container_path };
    let mut nodes = Vec::new();
    if device.host_path.is_dir() {
        let mut directories = vec![(device.host_path.clone(), root.clone())];
        let mut budget = MAX_DIRECTORY_ENTRIES;
        while let Some((directory, inside)) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(budget) {
                budget -= 1;
                let path = inside.join(entry.file_name());
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push((entry.path(), path));
                } else if let Ok(host) = inspect(&entry.path()) {
                    nodes.push(place(host, path));
                }
            }
        }
        nodes.shared_sort_by(|left, right| left.path.cmp(&right.path));
    } else {
        nodes.push(place(inspect(&device.host_path)?, root.clone()));
    }
    nodes.iter().try_for_each(DeviceNode::validate)?;
    Ok(nodes)
}

/// Describes the node at `path`, following links.
fn inspect(path: &Path) -> Result<DeviceNode, String> {
    let failed = |cause: &dyn std::fmt::Display| format!("failed to stat host device {}: {cause}", path.display());
    let found = fs::metadata(path).map_err(|error| failed(&error))?;
    Ok(DeviceNode {
        host_path: path.to_owned(),
        kind: kind(&found).ok_or_else(|| failed(&"not a device node"))?.to_owned(),
        major: major(found.rdev()) as u32,
        minor: minor(found.rdev()) as u32,
        file_mode: Some(found.mode() & 0o777),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        ..DeviceNode::default()
    })
}

fn kind(found: &Metadata) -> Option<&'static str> {
    let kind = found.file_type();
    let kinds = [(kind.is_char_device(), "c"), (kind.is_block_device(), "b"), (kind.is_fifo(), "p")];
    kinds.into_iter().find_map(|(is_it, name)| is_it.then_some(name))
}
