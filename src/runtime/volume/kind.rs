//! The kinds of volumes that live and end with their pod.

use std::collections::BTreeSet;
use std::path::PathBuf;

use shoal_node::volume::Files as Payload;

/// What a volume is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeKind {
    /// An empty directory on the node's disk.
    Empty,
    /// An empty directory in memory.
    Memory {
        /// Most bytes; the kernel's default (half the memory) where `None`.
        limit_bytes: Option<u64>,
        /// Permission bits of the directory.
        mode: u32,
    },
    /// An empty directory on hugetlbfs.
    HugePages {
        /// The page size and the volume's size in bytes, or why the pod cannot have the volume.
        sizes: Result<(u64, u64), String>,
    },
    /// The file system of an image.
    Image {
        /// The directories of its layers, topmost first.
        layers: Vec<PathBuf>,
    },
    /// A path of the node.
    Host {
        /// Absolute path.
        path: PathBuf,
        /// `hostPath.type`; empty: no check.
        check: String,
    },
    /// Files with given content, in memory.
    Files {
        /// The files.
        files: Payload,
        /// Directories in it that other volumes are mounted on: no runtime could make them.
        mount_points: BTreeSet<String>,
    },
}

impl VolumeKind {
    /// Whether containers may only read it, whatever they ask for.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Files { .. } | Self::Image { .. })
    }
}
