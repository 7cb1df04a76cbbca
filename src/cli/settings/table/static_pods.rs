//! The row for the static pod directory.

use crate::settings::row::{Setting, one};

pub(super) const SETTINGS: &[Setting] = &[one(
    "agent.static_pods",
    "directory",
    "Directory of Pod manifests that this node runs as static pods, even without a quorum. A relative path is below the data directory. Empty: the node runs none.",
    |s, v| {
        s.node.agent.static_pods = v.into();
        Ok(())
    },
)];
