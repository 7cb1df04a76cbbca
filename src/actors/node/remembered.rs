//! What a node must remember of its cluster, so that a restart needs neither seed nor token: one private file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use shoal_mesh::identity::{self, write_private};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_store::{Known, Store};

/// Name of the file in the data directory.
pub const FILE: &str = "member.json";
/// A second copy, for when [`FILE`] is corrupt.
const COPY: &str = "pki/member.json";
/// Most nodes whose addresses are remembered; the ones whose names come last are forgotten.
pub const MAX_PEERS: usize = 256;

/// Why it cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file system refused.
    #[error("cannot read {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// It is not what this program writes. Nothing was changed.
    #[error("{} is corrupt ({reason}); it records this node's cluster membership. Run `shoal down --reset`, which \
         keeps the local volumes and sets the store aside. Then join again or, on the only voter, restore a backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// It cannot be written; the old one stays.
    #[error(transparent)]
    Write(#[from] identity::Error),
}

/// A node's place in its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// The node's name: its data belongs to this name.
    pub name: String,
    /// Whether it made the cluster.
    pub founder: bool,
    /// Its number in the replicated log.
    pub raft_id: u64,
    /// Addresses of its pods.
    pub pod_cidr: String,
    /// What is the same on every node.
    pub cluster: ClusterFacts,
    /// Which start of the process this is: grows with every one.
    pub generation: u64,
    /// Where others were last reached.
    #[serde(default)]
    pub peers: BTreeMap<String, Vec<SocketAddr>>,
    /// The number that the store's directory may still belong to: it is put aside at the next start.
    #[serde(default)]
    pub former: Option<u64>,
    /// The store that this node has: another one, an older one or none never speaks for it.
    #[serde(default)]
    pub store: Option<Known>,
    /// Whether nobody else votes, so that nobody else can have gone on without this node.
    #[serde(default)]
    pub only_voter: bool,
    /// Tells apart the clusters that share a CA: 0 for the first, and a higher number for each later one.
    #[serde(default)]
    pub founding: u64,
    /// When the earliest known certificate of this membership was issued. A renewal does not change it.
    #[serde(default)]
    pub member_since: Option<Timestamp>,
}

/// What is the same on every node of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// Addresses of all pods.
    pub cluster_cidr: String,
    /// Addresses of services.
    pub service_cidr: String,
    /// DNS domain.
    pub cluster_domain: String,
}

impl Remembered {
    /// Reads what is remembered in the data directory; `None` where the node has no place yet.
    ///
    /// # Errors
    /// Where the file cannot be read or is damaged.
    pub fn load(data: &Path) -> Result<Option<Self>, Error> {
        match Self::read(data.join(FILE)) {
            Err(error @ Error::Damaged { .. }) => {
                // Release 0.2.0 does not update the copy, and an outdated `former` would set the live store aside.
                let copy = Self::load_copy(data).filter(|copy| copy.former.is_none());
                copy.inspect(|_| tracing::warn!("{FILE} is corrupt; using its copy")).map(Some).ok_or(error)
            }
            read => read,
        }
    }

    /// The copy beside the keys, if it can be read.
    pub fn load_copy(data: &Path) -> Option<Self> {
        Self::read(data.join(COPY)).ok().flatten()
    }

    fn read(path: PathBuf) -> Result<Option<Self>, Error> {
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::Io { path, source }),
        };
        match serde_json::from_slice(&text) {
            Ok(found) => Ok(Some(found)),
            Err(error) => Err(Error::Damaged { path, reason: error.to_string() }),
        }
    }

    /// Writes it (mode 0600), as a whole or not at all.
    ///
    /// # Errors
    /// Where the file system refuses.
    pub fn save(&self, data: &Path) -> Result<(), Error> {
        let text = serde_json::to_vec_pretty(self).unwrap_or_default();
        // The copy is written first, so that it is never the older file.
        if write_private(&data.join(COPY), &text).is_err() {
            let _ = std::fs::remove_file(data.join(COPY));
        }
        Ok(write_private(&data.join(FILE), &text)?)
    }

    /// Like [`Self::save`], for changes that a start can do without: a full disk is only logged if the file exists.
    ///
    /// # Errors
    /// If the file system refuses for another reason.
    pub fn save_unless_full(&self, data: &Path) -> Result<(), Error> {
        match self.save(data) {
            Err(Error::Write(error)) if error.is_disk_full() && data.join(FILE).exists() => {
                tracing::warn!(%error, "the disk is full; starting without updating the file");
                Ok(())
            }
            saved => saved,
        }
    }

    /// Takes in how the store is; says whether that must not wait.
    pub fn note(&mut self, store: &Store) -> bool {
        let only = store.configurations().iter().all(|voters| voters.iter().eq([&self.raft_id]));
        let known = store.known();
        let urgent = only != self.only_voter || self.store.map(|store| store.identity) != Some(known.identity);
        (self.only_voter, self.store) = (only, Some(known));
        urgent
    }

    /// Takes in where others are now; says whether anything changed.
    pub fn meet(&mut self, peers: impl IntoIterator<Item = (String, Vec<SocketAddr>)>) -> bool {
        let next: BTreeMap<_, _> =
            peers.into_iter().filter(|(name, at)| *name != self.name && !at.is_empty()).collect_tree();
        let next = next.into_iter().take(MAX_PEERS).collect_tree();
        if next == self.peers {
            return false;
        }
        self.peers = next;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remembered() -> Remembered {
        Remembered {
            name: "a".into(),
            founder: true,
            raft_id: 1,
            pod_cidr: "10.244.0.0/24".into(),
            cluster: ClusterFacts {
                cluster_cidr: "10.244.0.0/16".into(),
                service_cidr: "10.96.0.0/16".into(),
                cluster_domain: "cluster.local".into(),
            },
            generation: 7,
            peers: BTreeMap::new(),
            ..Remembered::default()
        }
    }

    #[test]
    fn what_was_saved_is_read_back_and_damage_is_told() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Remembered::load(dir.path()).unwrap(), None);
        remembered().save(dir.path()).unwrap();
        assert_eq!(Remembered::load(dir.path()).unwrap(), Some(remembered()));
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(Remembered::load(dir.path()).unwrap_err().to_string().contains("corrupt"));
    }

    #[test]
    fn a_node_does_not_remember_itself_and_its_memory_is_bounded() {
        let mut it = remembered();
        let at = vec!["10.0.0.1:6443".parse().unwrap()];
        let many = (0..MAX_PEERS + 9).map(|n| (format!("n{n:04}"), at.clone())).chain([("a".to_owned(), at.clone())]);
        assert!(it.meet(many.clone()) && !it.meet(many));
        assert_eq!(it.peers.len(), MAX_PEERS);
        assert!(!it.peers.contains_key("a"));
    }
}
