//! Moves local volumes to another node.
//!
//! The volume controller and the two nodes share no memory. They exchange a record and two reports through the
//! annotations of each PersistentVolume, and each node keeps a marker on its disk.
//!
//! - `record`: these formats.
//! - `coordinator`: the controller's next step.
//! - `node`: a node's next step, and whether a pod may mount the volume.
//!
//! A volume always has a complete copy, because the source deletes its data only after the target has installed the
//! copy, and the target never deletes installed data. It has at most one writer, because the source seals it before
//! the last pass, and lifts the seal only after the quorum has confirmed the end of the move.

pub mod coordinator;
pub mod node;
pub mod record;
#[cfg(test)]
mod tests;
