//! The nodes that this node asks about its standing, and the state of the cluster against which it judges their responses.
//!
//! Unlike the peers in `member.json`, dead nodes stay in this list: they may be the real cluster.

use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node::remembered::Remembered;
use shoal_kube::resource::id;
use shoal_mesh::identity::{self, Revocations, write_private};
use shoal_mesh::member::View;
use shoal_model::{NodeId, ObjectKey, Timestamp, json_text};
use shoal_store::lineage::Lineage;
use shoal_store::recovery::JUMP;
use shoal_store::{ReplicaRole, Store};

/// The file in the data directory.
pub const FILE: &str = "contacts.json";
const MAX_NODES: usize = 16;

/// The content of [`FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contacts {
    /// Names and addresses: the replicas, then former replicas, then the other members of a small cluster.
    pub nodes: Vec<(String, Vec<SocketAddr>)>,
    pub voters: Vec<String>,
    /// `None` on a worker, which notices a recovery only by the jump of the revision.
    pub lineage: Option<Lineage>,
    /// A revision that this node has seen.
    pub revision: u64,
}

impl Contacts {
    /// Reads the file. The remembered peers replace one that is missing or damaged.
    pub fn load(data: &Path, remembered: &Remembered) -> Self {
        let mut contacts = Self::read(data).unwrap_or_else(|| Self {
            nodes: remembered.peers.clone().into_iter().take(MAX_NODES).collect(),
            ..Self::default()
        });
        contacts.revision = contacts.revision.max(remembered.store.map_or(0, |store| store.reached));
        contacts
    }

    fn read(data: &Path) -> Option<Self> {
        json_text::read(&std::fs::read(data.join(FILE)).ok()?).ok()
    }

    /// Writes the file durably.
    pub fn save(&self, data: &Path) -> Result<(), identity::Error> {
        write_private(&data.join(FILE), &serde_json::to_vec_pretty(self).unwrap_or_default())
    }

    /// Records a recovery on the stopped node, so that its next start does not trust the nodes that it gave up.
    pub fn record_recovery(data: &Path, lineage: Lineage) {
        let contacts = Self { lineage: Some(lineage), ..Self::read(data).unwrap_or_default() };
        if let Err(error) = contacts.save(data) {
            tracing::warn!(%error, "failed to record the recovery");
        }
    }

    /// Whether the difference from `saved` is worth a write. Ordinary progress of the revision is not.
    pub fn differs_from(&self, saved: &Self) -> bool {
        (&self.nodes, &self.voters, self.lineage) != (&saved.nodes, &saved.voters, saved.lineage)
            || self.revision.abs_diff(saved.revision) > JUMP / 2
    }

    /// Follows the store and gossip. Removed nodes are dropped, so they are neither asked nor trusted.
    pub fn update(&mut self, store: &Store, view: &View, revocations: &Revocations) {
        let replicas = store.members();
        if store.revision().0 == 0 || replicas.is_empty() {
            return;
        }
        self.revision = self.revision.max(store.revision().0);
        self.lineage = (!store.is_worker()).then(|| store.lineage());
        let voters = replicas.iter().filter(|replica| replica.standing != ReplicaRole::Learner);
        self.voters = voters.map(|replica| replica.node.clone()).collect();

        let previous = std::mem::take(&mut self.nodes);
        let mut names: Vec<&str> = previous.iter().map(|(name, _)| name.as_str()).collect();
        if view.members.len() <= MAX_NODES && !view.is_bounded {
            names.extend(view.reachable().map(|member| &*member.node.0));
        }
        names.retain(|name| {
            !revocations.refuse(&NodeId((*name).into()), Timestamp::default())
                || store.get(&ObjectKey::new(id::NODES, "", name)).is_some()
        });
        for name in replicas.iter().map(|replica| replica.node.as_str()).chain(names) {
            if *name == *view.me.0 || self.contains(name) || self.nodes.len() >= MAX_NODES {
                continue;
            }
            let gossiped = view.members.get(&NodeId(name.into())).map(|member| &member.meta.addresses);
            let known = previous.iter().find(|(known, _)| known == name).map(|(_, addresses)| addresses);
            let addresses = gossiped.filter(|addresses| !addresses.is_empty()).or(known);
            self.nodes.push((name.to_owned(), addresses.cloned().unwrap_or_default()));
        }
    }

    /// Whether `node` is in the list.
    pub fn contains(&self, node: &str) -> bool {
        self.nodes.iter().any(|(name, _)| name == node)
    }
}
