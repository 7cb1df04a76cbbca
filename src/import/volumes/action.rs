//! Decides whether a repeated import keeps or replaces the data that a node already has.

/// The state of a volume that has data on its target node.
#[derive(Debug, Clone, Copy)]
pub struct ExistingData {
    /// Whether the target has the source's PersistentVolume. Otherwise the data's origin and age are unknown.
    pub has_object: bool,
    /// Whether a pod or a move uses the data.
    pub is_busy: bool,
    /// Whether the claim's workloads on the source are still stopped by an earlier import.
    pub is_source_stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyAction {
    Copy,
    Keep,
    Overwrite,
}

impl CopyAction {
    /// An error describes the decision that the user must make.
    pub fn choose(existing: Option<ExistingData>, may_overwrite: bool) -> Result<Self, &'static str> {
        match existing {
            None => Ok(Self::Copy),
            Some(data) if may_overwrite && data.is_busy => {
                Err("the volume is in use in Shoal; stop its pods there, or wait for its move, before you overwrite it")
            }
            Some(_) if may_overwrite => Ok(Self::Overwrite),
            Some(data) if !data.has_object => {
                Err("the node has data of this name, for example from an interrupted import; \
                 pass --overwrite-volumes to move that data to the trash")
            }
            Some(data) if data.is_source_stopped => Ok(Self::Keep),
            Some(_) => Err("the source may have run since the volume was imported; pass --overwrite-volumes to \
                 replace the data in Shoal, or --skip for this volume to keep it"),
        }
    }
}
