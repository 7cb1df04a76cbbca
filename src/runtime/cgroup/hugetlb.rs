//! The machine's huge page pools, and the hugetlb limits of a pod's cgroup.

use std::fs;
use std::io;
use std::path::Path;

use super::{MOUNT, has_controller, is_v2, write_all};
use shoal_model::CollectTree as _;
use shoal_node::pod::HugePages;

const POOLS: &str = "/sys/kernel/mm/hugepages";

/// The bytes that are reserved for each page size that the kernel supports. Empty if it supports none.
pub fn pools() -> HugePages {
    let pool = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let kibibytes: u64 = name.to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: u64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        let page_bytes = kibibytes.checked_mul(1024)?;
        Some((page_bytes, page_bytes.checked_mul(pages)?))
    };
    fs::read_dir(POOLS).into_iter().flatten().flatten().filter_map(pool).collect_tree()
}

/// A page size as cgroup files, the OCI spec and the CRI spell it: `64KB`, `2MB` or `1GB`.
pub fn size_name(page_bytes: u64) -> String {
    match page_bytes {
        0x4000_0000.. => format!("{}GB", page_bytes >> 30),
        0x10_0000.. => format!("{}MB", page_bytes >> 20),
        _ => format!("{}KB", page_bytes >> 10),
    }
}

/// Limits the cgroup `path`. Page sizes that the kernel lacks are skipped, and so is a machine without the controller.
pub(super) fn set(path: &Path, limits: &HugePages) -> io::Result<()> {
    if limits.is_empty() {
        return Ok(());
    }
    if !has_controller("hugetlb") {
        if limits.values().any(|bytes| *bytes > 0) {
            tracing::warn!(cgroup = %path.display(), "the hugetlb cgroup controller is missing; huge pages are not limited");
        }
        return Ok(());
    }
    let path = path.strip_prefix("/").unwrap_or(path);
    let mount = Path::new(MOUNT);
    let (group, suffix) = if is_v2() {
        let mut parent = mount.to_owned();
        for part in path.components() {
            // If the controller cannot be delegated, the files below do not exist.
            let _ = fs::write(parent.join("cgroup.subtree_control"), "+hugetlb");
            parent.push(part);
        }
        (parent, "max")
    } else {
        (mount.join("hugetlb").join(path), "limit_in_bytes")
    };
    fs::create_dir_all(&group)?;
    for (page_bytes, bytes) in limits {
        let size = size_name(*page_bytes);
        // With a limit on reservations `mmap` fails, so a program can fall back to normal pages instead of getting SIGBUS.
        let faults = format!("hugetlb.{size}.{suffix}");
        let reservations = format!("hugetlb.{size}.rsvd.{suffix}");
        write_all(&group, &[(faults.as_str(), bytes.to_string()), (reservations.as_str(), bytes.to_string())])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn huge_page_sizes_have_the_kernels_names() {
        assert_eq!([64 << 10, 2 << 20, 512 << 20, 1 << 30].map(super::size_name), ["64KB", "2MB", "512MB", "1GB"]);
    }
}
