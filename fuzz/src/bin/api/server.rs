//! The API on an empty store, for the targets `api` and `api_ports`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::gateway::NodeGateway;
use shoal_api::server::service::{RequestLimits, Service};
use shoal_fuzz::sandbox;
use shoal_registry::Registry;
use shoal_registry::admission::{self, DefaultToleration, ServiceAddresses};
use shoal_registry::authz::{self, Authorizer};
use shoal_store::{Store, StoreOptions};
use shoal_view::ObjectCache;

/// Creates the store in the sandbox's directory `name`. The cache changes only when the caller relists it.
pub async fn start(name: &str, gateway: Arc<dyn NodeGateway>) -> (Arc<Service>, Arc<ObjectCache>, Arc<dyn Authorizer>) {
    let world = sandbox::world();
    let directory = Path::new(sandbox::SCRATCH).join(name);
    std::fs::create_dir(&directory).expect("the tmpfs is writable");
    let store =
        Store::open(StoreOptions::new(directory.as_path(), "n1"), world.clone()).await.expect("the store opens");
    store.raise_level().await.expect("the store is writable");
    let objects = Arc::<ObjectCache>::default();
    let toleration = DefaultToleration { wait: Duration::from_secs(5) };
    let chain = admission::standard(ServiceAddresses::default(), toleration, objects.clone());
    let registry = Registry::new(store, world, chain, Arc::default());
    let authorizer = authz::standard(objects.clone());
    let service = Service::new(registry, gateway, authorizer.clone(), objects.clone(), &RequestLimits::default());
    (service, objects, authorizer)
}
