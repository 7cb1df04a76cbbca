//! Frees the compiled schemas of deleted and changed CustomResourceDefinitions, and the remains of typed views.

use std::sync::{Arc, OnceLock};

use shoal_kube::structural::Schema;
use shoal_world::memory::{Sweep, swept};

struct UnusedSchemas;

impl Sweep for UnusedSchemas {
    fn sweep(&self) {
        Schema::free_unused();
        shoal_kube::object::free_unused_views();
    }
}

/// Registers the schema cache for the periodic sweep. The cache is process-wide, so only the first call has an effect.
pub(crate) fn sweep_from_now() {
    static SWEPT: OnceLock<Arc<UnusedSchemas>> = OnceLock::new();
    SWEPT.get_or_init(|| swept(UnusedSchemas));
}
