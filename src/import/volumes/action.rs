//! Decides whether a repeated import keeps or replaces the data that a node already has.

/// The state of a volume that has data on its target node.
#[derive(Debug, Clone, Copy)]
pub struct ExistingData {
    /// Whether the target has the source's PersistentVolume.
    pub has_object: bool,
    /// Whether an import of this PersistentVolume installed the data, and nothing has changed it since.
    pub is_unchanged_import: bool,
    /// Whether a pod or a move uses the data.
    pub is_busy: bool,
    /// Whether the claim's workloads on the source are still stopped by an earlier import.
    pub is_source_stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyAction {
    Copy,
    Keep,
    /// Replaces the copy of an interrupted import, which may be older than the source.
    Refresh,
    Overwrite,
}

impl CopyAction {
    /// An error describes the decision that the user must make.
    pub fn choose(existing: Option<ExistingData>, may_overwrite: bool) -> Result<Self, &'static str> {
        match existing {
            None => Ok(Self::Copy),
            Some(data) if data.is_unchanged_import && !data.has_object && !data.is_busy => Ok(Self::Refresh),
            Some(data) if may_overwrite && data.is_busy => {
                Err("the volume is in use in Shoal; stop its pods there, or wait for its move, before you overwrite it")
            }
            Some(_) if may_overwrite => Ok(Self::Overwrite),
            Some(data) if !data.has_object => {
                Err("the node has other data of this name; pass --overwrite-volumes to move it to the trash")
            }
            Some(data) if data.is_source_stopped => Ok(Self::Keep),
            Some(_) => Err("the source may have run since the volume was imported; pass --overwrite-volumes to \
                 replace the data in Shoal, or --skip for this volume to keep it"),
        }
    }
}
