//! The tasks that read the directories in which an administrator puts input for this node.

use super::Core;
use crate::agent::{images, static_pods};
use crate::settings::NodeSettings;
use crate::supervisor::Child;

/// The tasks of the image folder and of the static pod directory.
pub(super) fn children(core: &Core, settings: &NodeSettings) -> [Child; 2] {
    let directory = &settings.agent.static_pods;
    let directory = (!directory.as_os_str().is_empty()).then(|| settings.data.join(directory));
    [
        images::folder::child(&core.images, &settings.data),
        static_pods::source::child(core.static_pods.clone(), directory, &settings.data),
    ]
}
