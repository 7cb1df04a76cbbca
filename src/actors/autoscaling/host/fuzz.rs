//! A term without a Lease, for the fuzz target `worker`.

use std::sync::Arc;

use super::{AutoscalerHost, HostTerm};

/// A term whose writes are not fenced.
pub fn term(host: &Arc<AutoscalerHost>) -> Arc<HostTerm> {
    Arc::new(HostTerm { host: Arc::clone(host), executor: host.registry.clone() })
}
