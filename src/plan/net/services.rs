//! Services and the endpoints behind them, kept up to date object by object: what the service table, DNS and ingress are made of.
//!
//! Rooms: `facts` what is read of the objects, `table` where a node answers for services,
//! `announce` which node answers for addresses outside of the cluster,
//! `balancer` the decisions of the load balancer controller. [`Services`] itself is in `node::net::services`.

pub mod announce;
pub mod balancer;
pub mod facts;
pub mod table;

use std::sync::Arc;

use self::delta::ServiceDelta;
use crate::Projection;
use crate::net::labels::SERVICE_NAME;
use crate::select;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
pub use shoal_node::net::services::{Reached, Services, delta, topology};

/// The service that an object is, or that its slice belongs to.
pub fn service_key(object: &Object) -> Option<ObjectKey> {
    if object.key.is(id::SERVICES) {
        return Some(object.key.clone());
    }
    let name = select::label(object, SERVICE_NAME).filter(|_| object.key.is(id::ENDPOINT_SLICES))?;
    Some(ObjectKey::new(id::SERVICES, &object.key.namespace, name))
}

/// The current state of the entry that any version of `object` belongs to; `None` for other kinds of objects.
pub fn delta_of(services: &Services, object: &Object) -> Option<ServiceDelta> {
    let key = service_key(object)?;
    if object.key.is(id::SERVICES) {
        let facts = services.get(&key).cloned();
        return Some(ServiceDelta::Service(key, facts));
    }
    let facts = services.slice(&key, &object.key.name).cloned();
    Some(ServiceDelta::Slice(key, Arc::clone(&object.key.name), facts))
}

impl Projection for Services {
    fn put(&mut self, object: &Arc<Object>) {
        let Some(key) = service_key(object) else { return };
        self.apply(if object.key.is(id::SERVICES) {
            ServiceDelta::Service(key, facts::read_service(object).map(Arc::new))
        } else {
            ServiceDelta::Slice(key, Arc::clone(&object.key.name), facts::read_slice(object).map(Arc::new))
        });
    }

    fn remove(&mut self, object: &Arc<Object>) {
        let Some(key) = service_key(object) else { return };
        self.apply(if object.key.is(id::SERVICES) {
            ServiceDelta::Service(key, None)
        } else {
            ServiceDelta::Slice(key, Arc::clone(&object.key.name), None)
        });
    }
}

#[cfg(test)]
mod tests;
