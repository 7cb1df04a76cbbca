//! The size of the disk that holds a node's local volumes. No claim may be larger.

use k8s_openapi::api::core::v1::Node;

use shoal_kube::object::Object;
use shoal_model::Quantity;
use shoal_model::quantity::Family;

/// On a Node whose volumes are not on the disk of its `ephemeral-storage`: the size of their disk in bytes.
pub const DISK_BYTES: &str = "local.shoal.dev/disk-bytes";
/// On a Node: the approximate number of bytes that copies of volumes may take. It only orders the targets of a move,
/// so a value that an older release no longer updates refuses nothing.
pub const SPARE_BYTES: &str = "local.shoal.dev/spare-bytes";
/// A smaller change of the spare space is not published.
const MIN_CHANGE_BYTES: u64 = 256 << 20;

/// Checks that a volume of `size` can be on `node`. A node that reports no disk size accepts any.
///
/// # Errors
/// A message with both sizes.
pub fn check(size: Quantity, node: &Object) -> Result<(), String> {
    match disk_size(node).filter(|disk| size > *disk) {
        None => Ok(()),
        Some(disk) => Err(format!(
            "the requested {} exceed the size of the data disk of node {} ({}Mi)",
            size.format(Family::Binary),
            node.key.name,
            disk.units() >> 20
        )),
    }
}

/// The value of [`SPARE_BYTES`].
pub fn spare_bytes(node: &Object) -> Option<u64> {
    node.meta.annotations.as_ref()?.get(SPARE_BYTES)?.parse().ok()
}

/// The next value of [`SPARE_BYTES`]. It follows only large changes, because every node receives each write of a Node.
pub fn next_spare_bytes(published: Option<u64>, measured: u64) -> u64 {
    published.filter(|known| known.abs_diff(measured) <= (known / 4).max(MIN_CHANGE_BYTES)).unwrap_or(measured)
}

/// The size of the disk; `None` if the node reports none.
pub fn disk_size(node: &Object) -> Option<Quantity> {
    let annotated = node.meta.annotations.as_ref().and_then(|all| Quantity::parse(all.get(DISK_BYTES)?));
    let reported = || {
        let node = node.view::<Node>().ok()?;
        Quantity::parse(&node.status.as_ref()?.capacity.as_ref()?.get("ephemeral-storage")?.0)
    };
    annotated.or_else(reported).filter(|size| size.units() > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_space_is_published_only_after_a_large_change() {
        assert_eq!(next_spare_bytes(None, 5), 5);
        for (published, measured, next) in [(8000, 6500, 8000), (8000, 5000, 5000), (0, 200, 0), (0, 300, 300)] {
            assert_eq!(next_spare_bytes(Some(published << 20), measured << 20), next << 20);
        }
    }
}
