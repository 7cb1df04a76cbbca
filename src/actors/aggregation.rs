//! The background task for APIServices: availability checks, downloads, and the deletion of aggregated objects.

use std::sync::Arc;

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_api::handlers::aggregation::{NamespaceSweeper, monitor_api_services};
use shoal_api::server::service::Service;
use shoal_view::ObjectCache;

/// `node` is this node's name, or `None` if it runs all controllers without placements. A worker has no such task: it does
/// not serve the API, and restarts to become a replica.
pub fn child(service: &Service, cache: &Arc<ObjectCache>, node: Option<&str>) -> Option<Child> {
    if service.registry.store().is_worker() {
        return None;
    }
    let aggregator = Arc::clone(&service.aggregator);
    let cache = Arc::clone(cache);
    let node = node.map(str::to_owned);
    Some(Task::child("aggregation", move || {
        let (aggregator, cache, node) = (Arc::clone(&aggregator), Arc::clone(&cache), node.clone());
        async move {
            let sweeper = NamespaceSweeper { aggregator: &aggregator, objects: &cache, node: node.as_deref() };
            futures::future::try_join(monitor_api_services(&aggregator), sweeper.run()).await?;
            Ok(())
        }
    }))
}
