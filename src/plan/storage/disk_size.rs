//! The size of the disk that holds a node's local volumes. No claim may be larger.

use k8s_openapi::api::core::v1::Node;

use shoal_kube::object::Object;
use shoal_model::Quantity;
use shoal_model::quantity::Family;

/// On a Node whose volumes are not on the disk of its `ephemeral-storage`: the size of their disk in bytes.
pub const DISK_BYTES: &str = "local.shoal.dev/disk-bytes";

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

/// The size of the disk; `None` if the node reports none.
pub fn disk_size(node: &Object) -> Option<Quantity> {
    let annotated = node.meta.annotations.as_ref().and_then(|all| Quantity::parse(all.get(DISK_BYTES)?));
    let reported = || {
        let node = node.view::<Node>().ok()?;
        Quantity::parse(&node.status.as_ref()?.capacity.as_ref()?.get("ephemeral-storage")?.0)
    };
    annotated.or_else(reported).filter(|size| size.units() > 0)
}
