//! The objects of a snapshot, by resource, namespace and name.
//!
//! Controllers look for the objects of a resource in one namespace on every change of a pod, and usually find none.
//! With one map for each part of the key, that costs two short lookups and no allocation.

use std::sync::Arc;

use crate::index::Map;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, ResourceName};

type Names = Map<Arc<str>, Arc<Object>>;

/// No inner map is empty.
#[derive(Default, Clone)]
pub(super) struct ObjectTree(Map<ResourceName, Map<Arc<str>, Names>>);

impl ObjectTree {
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<Object>> {
        self.0.get(&key.resource)?.get(&key.namespace)?.get(&key.name)
    }

    /// Returns the version that `object` replaces.
    pub fn insert(&mut self, object: Arc<Object>) -> Option<Arc<Object>> {
        let key = &object.key;
        let names = self.0.entry(key.resource.clone()).or_default().entry(key.namespace.clone()).or_default();
        names.insert(key.name.clone(), object)
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<Arc<Object>> {
        // A mutable lookup copies shared nodes even if it finds nothing.
        self.get(key)?;
        let namespaces = self.0.get_mut(&key.resource)?;
        let names = namespaces.get_mut(&key.namespace)?;
        let removed = names.remove(&key.name);
        if names.is_empty() {
            namespaces.remove(&key.namespace);
        }
        if namespaces.is_empty() {
            self.0.remove(&key.resource);
        }
        removed
    }

    /// The objects of a resource, in one namespace or in all, in key order.
    pub fn of<'a>(
        &'a self,
        resource: &ResourceName,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        let namespaces = self.0.get(resource);
        let one = namespaces.zip(namespace).and_then(|(namespaces, namespace)| namespaces.get(namespace));
        let all = namespaces.filter(|_| namespace.is_none()).into_iter().flat_map(Map::values);
        one.into_iter().chain(all).flat_map(Map::values)
    }

    /// The objects of all resources in a namespace, in key order.
    pub fn in_namespace(&self, namespace: Arc<str>) -> impl Iterator<Item = &Arc<Object>> {
        self.0.values().filter_map(move |namespaces| namespaces.get(&namespace)).flat_map(Map::values)
    }

    /// Every object, in key order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.0.values().flat_map(Map::values).flat_map(Map::values)
    }
}
