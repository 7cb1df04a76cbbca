//! A copy of the device's peer table, and the smallest changes that turn it into a wanted one.

use std::collections::{BTreeMap, BTreeSet};

use shoal_model::{Cidr, CollectTree as _};

use super::device::{DevicePeer, PeerChange, PeerUpdate};
use super::record::TunnelKey;

/// The last dump of the device, with the changes that were requested since.
#[derive(Debug, Default)]
pub(super) struct PeerTable {
    /// The allowed IPs of these entries are empty; `owners` has them.
    entries: BTreeMap<TunnelKey, DevicePeer>,
    owners: BTreeMap<Cidr, TunnelKey>,
}

impl PeerTable {
    pub fn new(dump: Vec<DevicePeer>) -> Self {
        let mut table = Self::default();
        for mut entry in dump {
            table.owners.extend(std::mem::take(&mut entry.allowed_ips).into_iter().map(|range| (range, entry.key)));
            table.entries.insert(entry.key, entry);
        }
        table
    }

    pub fn get(&self, key: TunnelKey) -> Option<&DevicePeer> {
        self.entries.get(&key)
    }

    /// The entry that has exactly this range.
    pub fn owner(&self, range: Cidr) -> Option<TunnelKey> {
        self.owners.get(&range).copied()
    }

    pub fn remove(&mut self, key: TunnelKey) -> Option<PeerChange> {
        self.entries.remove(&key)?;
        self.owners.retain(|_, owner| *owner != key);
        Some(PeerChange::Remove(key))
    }

    /// Creates entries and moves ranges. An existing endpoint is never replaced, because it may have roamed.
    pub fn extend(&mut self, wanted: &BTreeMap<TunnelKey, PeerUpdate>, changes: &mut Vec<PeerChange>) {
        for (&key, update) in wanted {
            let is_new = !self.entries.contains_key(&key);
            let entry = self.entries.entry(key).or_insert_with(|| DevicePeer { key, ..DevicePeer::default() });
            let endpoint = update.endpoint.filter(|_| entry.endpoint.is_none());
            let mut allowed_ips = update.allowed_ips.clone();
            allowed_ips.retain(|range| self.owners.insert(*range, key) != Some(key));
            let has_same_keepalive = entry.keepalive_seconds == update.keepalive_seconds;
            if is_new || endpoint.is_some() || !allowed_ips.is_empty() || !has_same_keepalive {
                entry.endpoint = entry.endpoint.or(endpoint);
                entry.keepalive_seconds = update.keepalive_seconds;
                changes.push(PeerChange::Set(PeerUpdate { endpoint, allowed_ips, ..*update }));
            }
        }
    }

    /// Removes other entries and ranges. It follows [`Self::extend`], so that a range that moves always has an entry.
    pub fn prune(&mut self, wanted: &BTreeMap<TunnelKey, PeerUpdate>, changes: &mut Vec<PeerChange>) {
        let ranges: BTreeSet<_> = wanted.values().flat_map(|update| &update.allowed_ips).collect_tree();
        let surplus = self.owners.extract_if(.., |range, _| !ranges.contains(range));
        let owners: BTreeSet<_> = surplus.map(|(_, owner)| owner).collect_tree();
        for update in owners.iter().filter_map(|key| wanted.get(key)) {
            changes.push(PeerChange::Set(PeerUpdate { endpoint: None, replaces_allowed_ips: true, ..update.clone() }));
        }
        let removed = self.entries.extract_if(.., |key, _| !wanted.contains_key(key));
        changes.extend(removed.map(|(key, _)| PeerChange::Remove(key)));
    }
}
