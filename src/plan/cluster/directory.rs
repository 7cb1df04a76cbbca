//! The directory of nodes: what every node needs to know of every other one. A replica reads it from the Node objects; a worker is
//! sent it in their place, since it is a tenth of their size.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::{encryption, fencing, joining, registration};
use crate::index::{KeySet, Map};
use crate::readiness::is_node_ready;
use shoal_kube::object::Object;
use shoal_model::{Cidr, IpFamily, IpRanges};
pub use shoal_node::net::services::NodeAddresses;
use shoal_node::net::wireguard::TunnelRecord;

/// Most addresses of each kind in an entry: a node writes them itself.
const MAX_ADDRESSES: usize = 16;

/// Entries that have changed, by name; `None` for a node that is gone.
pub type DirectoryChanges = BTreeMap<Arc<str>, Option<Arc<NodeEntry>>>;

/// What a Node object says of where the node is, and whether it lives. It travels as the list of its fields, whose order and number
/// are therefore fixed: another field comes last, and is sent only to workers that request it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Where its mesh is dialled.
    pub addresses: Box<[SocketAddr]>,
    /// Its `InternalIP`s that are not among these.
    pub internal: Box<[IpAddr]>,
    /// Addresses of its pods, one range a family.
    pub pod_cidrs: [Option<Cidr>; 2],
    /// Whether it is Ready.
    pub ready: bool,
    /// Whether it was declared dead.
    pub declared: bool,
    /// Its WireGuard state. Without one, the entry has the encoding that older releases read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Arc<TunnelRecord>>,
}

/// All nodes. Whoever holds one knows by [`Arc::ptr_eq`] whether another has the same entries.
#[derive(Debug, Default, Clone)]
pub struct NodeDirectory {
    entries: Map<Arc<str>, Arc<NodeEntry>>,
    declared: KeySet<Arc<str>>,
    addresses: NodeAddresses,
}

impl NodeEntry {
    /// Of an object that cannot be decoded too, as far as it is JSON.
    pub fn of(node: &Object) -> Self {
        let mut addresses = registration::addresses(node);
        addresses.truncate(MAX_ADDRESSES);
        let mut internal = registration::internal_addresses(node);
        internal.retain(|ip| addresses.iter().all(|at| at.ip() != *ip));
        internal.truncate(MAX_ADDRESSES);
        let ranges = joining::pod_cidr(node).and_then(|text| text.parse::<IpRanges>().ok());
        let typed = node.view::<Node>().ok();
        Self {
            addresses: addresses.into(),
            internal: internal.into(),
            pod_cidrs: [IpFamily::V4, IpFamily::V6].map(|family| ranges?.of(family)),
            ready: typed.as_deref().is_some_and(is_node_ready),
            declared: typed.as_deref().is_some_and(fencing::is_declared),
            tunnel: encryption::record_of(node).map(Arc::new),
        }
    }

    /// Whether it is part of the pod network. A Node that a user has created may not be.
    pub fn has_pod_range(&self) -> bool {
        self.pod_cidrs.iter().any(Option::is_some)
    }

    /// The address that its pods of a family are reached through, and their range.
    pub fn route(&self, family: IpFamily) -> Option<(IpAddr, Cidr)> {
        let mut all = self.addresses.iter().map(SocketAddr::ip).chain(self.internal.iter().copied());
        let range = self.pod_cidrs.into_iter().flatten().find(|range| range.family() == family);
        all.find(|ip| family.has(*ip)).zip(range)
    }
}

impl NodeDirectory {
    /// One node.
    pub fn get(&self, name: &str) -> Option<&Arc<NodeEntry>> {
        self.entries.get(name)
    }

    /// All, by name.
    pub fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<NodeEntry>)> {
        self.entries.iter()
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Where all are dialled.
    pub fn addresses(&self) -> &NodeAddresses {
        &self.addresses
    }

    /// Those that were declared dead.
    pub fn declared(&self) -> impl Iterator<Item = &Arc<str>> {
        self.declared.iter()
    }

    /// Changes one entry, where it is another.
    pub fn set(self: &mut Arc<Self>, name: &Arc<str>, entry: Option<Arc<NodeEntry>>) {
        if self.get(name) == entry.as_ref() {
            return;
        }
        let this = Arc::make_mut(self);
        let [before, after] =
            [this.entries.get(name), entry.as_ref()].map(|one| one.map_or(&[][..], |one| &one.addresses));
        this.addresses.replace(before, after);
        if entry.as_ref().is_some_and(|entry| entry.declared) {
            this.declared.insert(Arc::clone(name));
        } else {
            this.declared.remove(name);
        }
        match entry {
            Some(entry) => this.entries.insert(Arc::clone(name), entry),
            None => this.entries.remove(name),
        };
    }

    /// Takes in `changes`; where they are `whole`, nodes that they do not name are gone.
    pub fn apply(self: &mut Arc<Self>, mut changes: DirectoryChanges, whole: bool) {
        for (name, _) in self.all().take_while(|_| whole) {
            changes.entry(Arc::clone(name)).or_default();
        }
        for (name, entry) in changes {
            self.set(&name, entry);
        }
    }
}
