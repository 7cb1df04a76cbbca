//! Serializable changes of [`Services`], which keep a copy in another process up to date.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Services;
use super::facts::{ServiceFacts, SliceFacts};
use shoal_model::ObjectKey;

/// The current state of one Service or EndpointSlice; `None` if it does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceDelta {
    /// A Service.
    Service(ObjectKey, Option<Arc<ServiceFacts>>),
    /// An EndpointSlice, identified by its Service and its own name.
    Slice(ObjectKey, Arc<str>, Option<Arc<SliceFacts>>),
}

impl Services {
    /// The deltas that turn an empty table into this one.
    pub fn deltas(&self) -> Vec<ServiceDelta> {
        let services = self.services.iter().map(|(key, facts)| ServiceDelta::Service(key.clone(), Some(facts.clone())));
        let slices = self.slices.iter();
        let slices =
            slices.map(|((key, name), facts)| ServiceDelta::Slice(key.clone(), name.clone(), Some(facts.clone())));
        services.chain(slices).collect()
    }

    /// Replaces or removes one entry.
    pub fn apply(&mut self, delta: ServiceDelta) {
        match delta {
            ServiceDelta::Service(key, facts) => self.set_service(key, facts),
            ServiceDelta::Slice(key, name, facts) => self.set_slice((key, name), facts),
        }
    }

    fn set_service(&mut self, key: ObjectKey, facts: Option<Arc<ServiceFacts>>) {
        let previous = self.services.remove(&key);
        for address in previous.iter().flat_map(|previous| &previous.addresses) {
            if self.addresses.get(address) == Some(&key) {
                self.addresses.remove(address);
            }
        }
        for alias in previous.iter().flat_map(|previous| &previous.aliases) {
            self.aliases.remove(&(Arc::clone(alias), key.clone()));
        }
        let Some(facts) = facts else { return };
        for alias in &facts.aliases {
            self.aliases.insert((Arc::clone(alias), key.clone()));
        }
        for address in &facts.addresses {
            self.addresses.insert(*address, key.clone());
        }
        self.services.insert(key, facts);
    }

    fn set_slice(&mut self, entry: (ObjectKey, Arc<str>), facts: Option<Arc<SliceFacts>>) {
        match facts {
            Some(facts) => self.slices.insert(entry, facts),
            None => self.slices.remove(&entry),
        };
    }
}
