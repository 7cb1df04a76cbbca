//! What is used in each namespace that has a quota, kept up to date with every change. A count must be quick: it is written by
//! compare-and-swap, and every write in the namespace changes the quota.

use std::ops::Bound;
use std::sync::Arc;

use serde_json::Value;

use super::{ScopeFacts, reads_content, usage};
use crate::Projection;
use crate::index::Map;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Quantity, ResourceId};

/// Sums by namespace, by what scopes ask, and by the name that a quota may limit; none is zero. So it is the same whatever
/// the quotas say.
#[derive(Debug, Default, Clone)]
pub struct QuotaUsage(Map<(Arc<str>, Arc<ScopeFacts>, Arc<str>), Quantity>);

impl QuotaUsage {
    /// The parts of what a quota of `namespace` counts; a name may come several times.
    pub fn counted_by<'a>(&'a self, namespace: &'a str, quota: &'a Value) -> impl Iterator<Item = (&'a str, Quantity)> {
        let first = (Arc::from(namespace), Arc::new(ScopeFacts::Unscoped), Arc::from(""));
        let all = self.0.range((Bound::Included(first), Bound::Unbounded));
        all.take_while(move |((of, ..), _)| **of == *namespace)
            .filter(|((_, facts, _), _)| facts.is_counted_by(quota))
            .map(|((.., name), amount)| (&**name, *amount))
    }

    fn add(&mut self, object: &Object, signed: fn(Quantity) -> Quantity) {
        let resource = &*object.key.resource;
        let value = if reads_content(resource) { object.value().unwrap_or_default() } else { Value::Null };
        let facts = Arc::new(ScopeFacts::of(resource, &value));
        for (name, amount) in usage(resource, &value) {
            let key = (Arc::clone(&object.key.namespace), Arc::clone(&facts), Arc::from(name));
            match self.0.get(&key).copied().unwrap_or_default() + signed(amount) {
                Quantity::ZERO => self.0.remove(&key),
                sum => self.0.insert(key, sum),
            };
        }
    }
}

impl Projection for QuotaUsage {
    const ONLY_BESIDE: Option<ResourceId> = Some(id::RESOURCE_QUOTAS);

    fn put(&mut self, object: &Arc<Object>) {
        self.add(object, |amount| amount);
    }

    fn remove(&mut self, object: &Arc<Object>) {
        self.add(object, |amount| -amount);
    }
}
