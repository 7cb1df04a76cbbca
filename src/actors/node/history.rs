//! The tasks that record the usage history and resize pods by it.

use std::path::Path;
use std::sync::Arc;

use super::Core;
use crate::agent::history::HistoryRecorder;
use crate::resizer::{self, ClusterHistory};
use crate::supervisor::Child;

/// The recorder, which keeps up to `max_bytes` in `directory`, and the loop of `shoal.dev/resize: auto`.
pub fn children(core: &Core, directory: &Path, max_bytes: u64) -> impl Iterator<Item = Child> + use<> {
    let recorder = HistoryRecorder {
        history: core.history.clone(),
        world: core.registry.world().clone(),
        sampler: core.sampler.clone(),
        objects: Arc::new(core.registry.store().clone()),
    };
    let resizer = resizer::child(&core.autoscalers, Arc::new(ClusterHistory));
    recorder.child(directory, max_bytes).into_iter().chain(resizer)
}
