//! The score of `VolumeBinding`, which prefers the nodes whose storage a pod's unbound claims fill least.

use std::collections::BTreeMap;

use super::MAX_SCORE;
use shoal_model::Quantity;

/// The requested bytes and the capacity of each StorageClass on one node.
#[derive(Default)]
pub(super) struct StorageUsage<'s> {
    existing: BTreeMap<&'s str, (i128, i128)>,
    provisioned: BTreeMap<&'s str, (i128, i128)>,
}

impl<'s> StorageUsage<'s> {
    /// Adds a claim that gets an existing PersistentVolume.
    pub(super) fn bind(&mut self, class: &'s str, requested: Quantity, volume: Quantity) {
        let usage = self.existing.entry(class).or_default();
        *usage = (usage.0 + i128::from(requested.units()), usage.1 + i128::from(volume.units()));
    }

    /// Adds a claim that is provisioned. The claims of a class share its `capacity`.
    pub(super) fn provision(&mut self, class: &'s str, requested: Quantity, capacity: Quantity) {
        let usage = self.provisioned.entry(class).or_default();
        *usage = (usage.0 + i128::from(requested.units()), capacity.units().into());
    }

    /// The mean free share of the classes. As in Kubernetes, provisioning counts only if no claim gets an existing volume.
    pub(super) fn score(&self) -> i64 {
        let classes = if self.existing.is_empty() { &self.provisioned } else { &self.existing };
        let free = |&(requested, capacity): &(i128, i128)| {
            let used = (requested * i128::from(MAX_SCORE)).checked_div(capacity);
            used.and_then(|used| i64::try_from(used).ok()).map_or(0, |used| MAX_SCORE - used.clamp(0, MAX_SCORE))
        };
        let count = i64::try_from(classes.len()).unwrap_or(i64::MAX).max(1);
        (classes.values().map(free).sum::<i64>() + count / 2) / count
    }
}
