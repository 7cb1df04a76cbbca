//! The task that serves the API's listeners.

use std::sync::Arc;
use std::time::Duration;

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_api::server::listen::Listeners;
use shoal_api::server::service::Service;
use shoal_model::Revision;
use shoal_view::ObjectCache;

/// How long the API waits for the object cache, which stays empty while the store is outdated.
const CACHE_TIMEOUT: Duration = Duration::from_secs(3);

/// The API's listeners as a child: bound once, so that a restart of the child can only mean the end.
pub(super) fn serve(listeners: Listeners, service: Arc<Service>, cache: Arc<ObjectCache>) -> Child {
    let listeners = Arc::new(parking_lot::Mutex::new(Some(listeners)));
    Task::essential("api", move || {
        let (listeners, service) = (listeners.lock().take(), service.clone());
        let cache = cache.clone();
        async move {
            let listeners = listeners.ok_or("the API listeners have stopped")?;
            // Clients are waiting in the accept queue. With an empty cache, RBAC would deny their requests.
            if !service.registry.store().is_worker() {
                let _ = tokio::time::timeout(CACHE_TIMEOUT, cache.reached(Revision(1))).await;
            }
            listeners.serve(service.clone(), service.stop.clone()).await;
            Ok(())
        }
    })
}
