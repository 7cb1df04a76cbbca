//! The steps of an image upload to a node, and their paths in the API.

use serde::{Deserialize, Serialize};

use shoal_node::image::TransferProgress;

/// Maximum size of one chunk.
pub const CHUNK_BYTES: usize = 1 << 20;

/// One request of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadStep {
    /// Starts an upload of `size_bytes`.
    Begin { size_bytes: u64 },
    /// Writes the request's body at `offset`, which must not leave a gap.
    Write { id: u64, offset: u64 },
    /// Starts the import if it is not running, and waits a moment for its result.
    Import { id: u64 },
    /// Deletes the upload.
    Discard { id: u64 },
}

/// The response to an [`UploadStep`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "camelCase")]
pub enum UploadState {
    /// The node accepts chunks.
    Receiving { id: u64 },
    /// The node is reading or unpacking the archive.
    Importing { progress: TransferProgress },
    /// The names of the archive's images; the ID of an image without a name.
    Imported { images: Vec<String> },
    /// The upload no longer exists.
    Discarded,
}

impl UploadStep {
    /// The path to POST this step to.
    pub fn path(self, node: &str) -> String {
        let step = match self {
            Self::Begin { size_bytes } => format!("begin/{size_bytes}"),
            Self::Write { id, offset } => format!("{id}/write/{offset}"),
            Self::Import { id } => format!("{id}/import"),
            Self::Discard { id } => format!("{id}/discard"),
        };
        format!("/shoal/v1/members/{node}/image-uploads/{step}")
    }

    /// The inverse of [`Self::path`].
    pub(crate) fn parse(path: &str) -> Option<(&str, Self)> {
        let (node, step) = path.strip_prefix("/shoal/v1/members/")?.split_once("/image-uploads/")?;
        let step = match step.split('/').collect::<Vec<_>>().as_slice() {
            ["begin", size] => Self::Begin { size_bytes: size.parse().ok()? },
            [id, "write", offset] => Self::Write { id: id.parse().ok()?, offset: offset.parse().ok()? },
            [id, "import"] => Self::Import { id: id.parse().ok()? },
            [id, "discard"] => Self::Discard { id: id.parse().ok()? },
            _ => return None,
        };
        Some((node, step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_is_parsed_from_its_path() {
        let steps = [
            UploadStep::Begin { size_bytes: 5 },
            UploadStep::Write { id: 1, offset: 2 },
            UploadStep::Import { id: 3 },
            UploadStep::Discard { id: 4 },
        ];
        for step in steps {
            assert_eq!(UploadStep::parse(&step.path("n1")), Some(("n1", step)));
        }
        assert_eq!(UploadStep::parse("/shoal/v1/members/n1/image-uploads/1/write/-1"), None);
    }
}
