//! Frees the compiled schemas of deleted and changed CustomResourceDefinitions.

use std::sync::{Arc, OnceLock};

use shoal_kube::structural::Schema;
use shoal_world::memory::{Sweep, swept};

struct UnusedSchemas;

impl Sweep for UnusedSchemas {
    fn sweep(&self) {
        Schema::free_unused();
    }
}

/// Adds them to the sweep of the caches. The schemas are shared by the process, so only the first call has an effect.
pub(crate) fn sweep_from_now() {
    static SWEPT: OnceLock<Arc<UnusedSchemas>> = OnceLock::new();
    SWEPT.get_or_init(|| swept(UnusedSchemas));
}
