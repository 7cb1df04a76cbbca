//! Access to the cache of usage reports, for the fuzz target `api_ports`.

use super::UsageCollector;

impl UsageCollector {
    /// Empties the cache, so that the next request decodes a new report.
    pub fn fuzz_clear(&self) {
        self.nodes.lock().clear();
    }
}
