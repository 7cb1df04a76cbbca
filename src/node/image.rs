//! The values about images that the runtime shares with the planners and the API server.

use serde::{Deserialize, Serialize};

/// The label in which a runtime keeps a container's image as the pod spelled it. Earlier releases did not set it.
pub const IMAGE_LABEL: &str = "shoal.dev/image";

/// A reading of a [`TransferCounter`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransferProgress {
    /// Bytes downloaded or read.
    pub done_bytes: u64,
    /// Bytes expected so far.
    pub total_bytes: u64,
}
