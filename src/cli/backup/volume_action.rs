//! The decision of a restore about one volume or host path.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum VolumeAction {
    Restore,
    Overwrite,
    Keep,
    Fail,
}
