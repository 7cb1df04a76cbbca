//! A node whose replica is of no use any more begins anew under a number that was never used: its store is put aside, the
//! cluster's authority gives it a number, and it follows as a learner until the quorum controller lets it vote again. A change
//! between worker and standby goes the same way.
//!
//! Each step can be repeated: the reason is noted first, then the number, and the old store goes last. A promoted worker has
//! filled its new store beforehand, in a staging directory; see `boot::renumber`.

mod directories;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use self::directories::STORE;
pub use self::directories::{put_aside, remove_staged, staged};
use super::remembered::{self, Remembered};
use crate::cluster::authority_client::{AuthorityCalls, AuthorityRequest, AuthorityResponse};
use shoal_mesh::address::{Address, CallError};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::write_private;
use shoal_mesh::member::{GossipRole, Life};
use shoal_mesh::router::Protocol as _;
use shoal_model::{CollectTree as _, NodeId, Timestamp};
use shoal_store as store;

/// In the data directory: why the node must begin anew.
pub const NOTE: &str = "rejoin";
/// In the data directory: when this node last went on after a member had said to know more.
const JUMPED: &str = "overtaken";
/// Least time between two of those.
const JUMP_EVERY: Duration = Duration::from_hours(1);
/// The default of `store.key_file`.
const KEY_FILE: &str = "pki/store.keys";
/// The end of a note whose replica was removed from the cluster. Every other note reports damage.
pub const REMOVED: &str = "knows a cluster that has gone on without it";
/// Bound on finding somebody who gives a number.
const ASK_WITHIN: Duration = Duration::from_secs(30);
/// Bound on one answer.
const CALL: Duration = Duration::from_secs(5);
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of gossiped workers that one round calls.
const WORKERS_PER_ROUND: usize = 4;

/// Why it did not begin anew. The store is where it was.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nobody leads, or the leader says no.
    #[error("failed to get a new Raft node ID from any node: {last}")]
    Nobody {
        /// What the last one said.
        last: String,
    },
    /// The new number cannot be kept.
    #[error(transparent)]
    Remember(#[from] remembered::Error),
    /// The old store cannot be put aside.
    #[error("failed to move the old store aside")]
    Io(#[from] io::Error),
}

/// Notes that the node must begin anew at its next start.
///
/// # Errors
/// As the file system says.
pub fn note(data: &Path, reason: &str) -> Result<(), shoal_mesh::identity::Error> {
    write_private(&data.join(NOTE), reason.as_bytes())
}

/// Why the node must begin anew; `None` where it need not. A founder whose store is gone must not found a second, empty
/// cluster where it has known others.
///
/// # Errors
/// As the file system says.
pub fn reason(data: &Path, remembered: &Remembered) -> io::Result<Option<String>> {
    match std::fs::read(data.join(NOTE)) {
        Ok(reason) => return Ok(Some(String::from_utf8_lossy(&reason).into_owned())),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    if remembered.founder && !remembered.peers.is_empty() && is_empty(&data.join(STORE))? {
        return Ok(Some("its store is missing".into()));
    }
    Ok(None)
}

/// Whether the only voter may jump over what a member says to know: once an hour, or one that lies could keep it from its work.
/// Notes that it does.
///
/// # Errors
/// As the file system says.
pub fn may_jump(data: &Path, now: Timestamp) -> Result<bool, Error> {
    let path = data.join(JUMPED);
    let before = std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()).map(Timestamp);
    if before.is_some_and(|before| now.since(before) < JUMP_EVERY) {
        return Ok(false);
    }
    write_private(&path, now.0.to_string().as_bytes()).map_err(remembered::Error::Write)?;
    Ok(true)
}

/// Asks the cluster for a number and takes it; the old store is put aside.
///
/// # Errors
/// See [`Error`]; the next start tries again.
pub async fn begin(data: &Path, remembered: &mut Remembered, mesh: &Mesh, now: Timestamp) -> Result<(), Error> {
    let number = ask(remembered, mesh).await?;
    take_id(data, remembered, number)?;
    finish(data, remembered, now)
}

/// Records a new Raft node ID; [`finish`] then replaces the store. No process may have the store open.
///
/// # Errors
/// If `member.json` cannot be written; the node keeps its old ID.
pub fn take_id(data: &Path, remembered: &mut Remembered, raft_id: u64) -> Result<(), Error> {
    let former = remembered.former.or(Some(remembered.raft_id));
    let next = Remembered { former, raft_id, founder: false, ..remembered.clone() };
    next.save(data)?;
    *remembered = next;
    Ok(())
}

/// Whether the node gets its next Raft node ID while it runs: a worker does, and so does a replica whose note is
/// still there because no leader answered at its start.
pub fn renumbers_while_running(data: &Path, store: &store::Store) -> bool {
    store.is_worker() || data.join(NOTE).exists()
}

/// Whether the voters other than `own` are a majority of every set of voters.
pub fn others_are_quorum(voter_sets: &[BTreeSet<u64>], own: u64) -> bool {
    voter_sets.iter().all(|voters| voters.iter().filter(|voter| **voter != own).count() > voters.len() / 2)
}

/// Removes the note.
///
/// # Errors
/// If the file system refuses.
pub fn remove_note(data: &Path) -> io::Result<()> {
    match std::fs::remove_file(data.join(NOTE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Puts the store of a former Raft node ID aside, and the staged replica of the present ID in its place.
///
/// # Errors
/// As the file system says.
pub fn finish(data: &Path, remembered: &mut Remembered, now: Timestamp) -> Result<(), Error> {
    if remembered.former.is_some() {
        retire_store(data, remembered, now)?;
    }
    directories::install_staged(data, remembered.raft_id)?;
    Ok(remove_staged(data)?)
}

fn retire_store(data: &Path, remembered: &mut Remembered, now: Timestamp) -> Result<(), Error> {
    put_aside(data, now)?;
    // A worker keeps nothing of a replica, and nobody needs a worker's copy.
    if remembered.raft_id == store::WORKER || remembered.former == Some(store::WORKER) {
        directories::remove_aside(data)?;
    }
    remove_note(data)?;
    (remembered.former, remembered.store) = (None, None);
    Ok(remembered.save(data)?)
}

/// Requests a new Raft node ID from the leader, for up to 30 s.
///
/// # Errors
/// [`Error::Nobody`].
pub async fn ask(remembered: &Remembered, mesh: &Mesh) -> Result<u64, Error> {
    request_id(remembered, mesh, CALL).await
}

/// Like [`ask`], for a worker that is promoted. The leader starts to replicate before it responds, and on a slow link the
/// response waits behind several Raft messages. A new request would start the replication again.
///
/// # Errors
/// As [`ask`].
pub async fn ask_as_worker(remembered: &Remembered, mesh: &Mesh) -> Result<u64, Error> {
    request_id(remembered, mesh, ASK_WITHIN).await
}

async fn request_id(remembered: &Remembered, mesh: &Mesh, timeout: Duration) -> Result<u64, Error> {
    let until = Instant::now() + ASK_WITHIN;
    let mut last = "no node was reachable".to_owned();
    let mut round = 0;
    while Instant::now() < until {
        // Whoever is remembered, and whoever gossip has found since.
        let view = mesh.view().borrow().clone();
        let found = view.reachable().map(|member| member.node.clone()).filter(|node| *node != view.me);
        let known = remembered.peers.keys().map(|node| NodeId(node.as_str().into()));
        let role = |node: &NodeId| view.members.get(node).map(|member| (member.meta.role, member.life));
        let nodes = call_order(&known.chain(found).collect_tree::<BTreeSet<_>>(), &role, round);
        round += 1;
        for node in nodes {
            let to = Address::new(&node, AuthorityCalls::ACTOR);
            match mesh.call::<AuthorityCalls>(&to, AuthorityRequest::Renumber, timeout).await {
                Ok(AuthorityResponse::Number(number)) if mesh.links().votes(&node) => return Ok(number),
                // The rejection by a real worker would hide the cause.
                _ if matches!(role(&node), Some((GossipRole::Worker, _))) => {}
                Ok(_) => last = format!("unexpected response from {node}"),
                // Not the leader.
                Err(CallError::Refused(shoal_mesh::address::Rejection::Busy)) => {
                    last = format!("{node} is not the leader")
                }
                Err(failure) => last = format!("{node}: {failure}"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Error::Nobody { last })
}

/// The nodes that a round calls: live voters, other replicas, and then the next few live workers. Any member can forge
/// a gossiped role, so one of those workers may be the leader.
fn call_order(
    nodes: &BTreeSet<NodeId>,
    role: &dyn Fn(&NodeId) -> Option<(GossipRole, Life)>,
    round: usize,
) -> Vec<NodeId> {
    let mut voters = Vec::new();
    let mut others = Vec::new();
    let mut workers = Vec::new();
    for node in nodes {
        match role(node) {
            Some((GossipRole::Voter, Life::Alive)) => voters.push(node),
            Some((GossipRole::Worker, Life::Alive)) => workers.push(node),
            Some((GossipRole::Worker, _)) => {}
            _ => others.push(node),
        }
    }
    others.extend_from_slice(workers.chunks(WORKERS_PER_ROUND).cycle().nth(round).unwrap_or_default());
    voters.into_iter().chain(others).cloned().collect()
}

/// Whether a store's directory has nothing that was ever acknowledged.
fn is_empty(dir: &Path) -> io::Result<bool> {
    for (folder, extension) in [("log", "log"), ("state", "table"), ("state", "image")] {
        match std::fs::read_dir(dir.join(folder)) {
            Ok(mut entries) => {
                let kept = |entry: &io::Result<std::fs::DirEntry>| match entry {
                    Ok(entry) => entry.path().extension().is_some_and(|found| found == extension),
                    Err(_) => true,
                };
                if entries.any(|entry| kept(&entry)) {
                    return Ok(false);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Whether the store failed to open because its default key file is damaged or missing. A key file elsewhere does not count:
/// its device may not be mounted, or the setting may name the wrong file.
pub fn is_key_lost(data: &Path, error: &store::Error) -> bool {
    let path = data.join(KEY_FILE);
    !path.is_symlink() && matches!(error, store::Error::Foreign(text) if text.starts_with(&format!("{}:", path.display())))
}

/// Sets the key file aside if it caused `error`. Its store must have been set aside before.
///
/// # Errors
/// If the file system refuses.
pub fn put_lost_key_aside(data: &Path, error: &store::Error) -> io::Result<()> {
    let path = data.join(KEY_FILE);
    if is_key_lost(data, error) && path.try_exists()? {
        std::fs::rename(&path, path.with_file_name("store-damaged.keys"))?;
    }
    Ok(())
}

/// Whether a store's failure is one that a new copy from the others mends.
pub fn mends(error: &store::Error) -> bool {
    matches!(error, store::Error::Damaged(_) | store::Error::Missing(_) | store::Error::Older(_))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use super::*;
    use crate::node::remembered::ClusterFacts;

    fn founder(peers: bool) -> Remembered {
        let at = vec!["10.0.0.2:6443".parse().unwrap()];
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
            peers: if peers { BTreeMap::from([("b".to_owned(), at)]) } else { BTreeMap::new() },
            ..Remembered::default()
        }
    }

    #[test]
    fn a_founder_without_its_store_founds_again_only_where_it_was_always_alone() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(reason(data.path(), &founder(false)).unwrap(), None);
        assert_eq!(reason(data.path(), &founder(true)).unwrap().as_deref(), Some("its store is missing"));
        std::fs::create_dir_all(data.path().join("store/log")).unwrap();
        assert!(reason(data.path(), &founder(true)).unwrap().is_some());
        std::fs::write(data.path().join("store/log/1.log"), "").unwrap();
        assert_eq!(reason(data.path(), &founder(true)).unwrap(), None);
        note(data.path(), "damaged").unwrap();
        assert_eq!(reason(data.path(), &founder(false)).unwrap().as_deref(), Some("damaged"));
    }

    #[test]
    fn a_staged_replica_replaces_the_store_only_once_its_id_is_recorded() {
        let data = tempfile::tempdir().unwrap();
        let fill = |dir: PathBuf, text: &str| {
            std::fs::create_dir(&dir).unwrap();
            std::fs::write(dir.join("replica"), text).unwrap();
        };
        let store = || std::fs::read_to_string(data.path().join("store/replica")).unwrap();
        let mut worker = Remembered { raft_id: store::WORKER, founder: false, ..founder(true) };
        fill(data.path().join(STORE), "copy");
        fill(staged(data.path(), 8).unwrap(), "interrupted");
        finish(data.path(), &mut worker, Timestamp(1)).unwrap();
        assert_eq!((store().as_str(), staged(data.path(), 8).unwrap().exists()), ("copy", false));
        fill(staged(data.path(), 9).unwrap(), "replica");
        take_id(data.path(), &mut worker, 9).unwrap();
        for _ in 0..2 {
            finish(data.path(), &mut Remembered::load(data.path()).unwrap().unwrap(), Timestamp(2)).unwrap();
            assert_eq!(store(), "replica");
        }
    }

    #[test]
    fn learners_are_no_quorum() {
        let check = |sets: &[&[u64]]| {
            others_are_quorum(&sets.iter().map(|set| set.iter().copied().collect()).collect::<Vec<_>>(), 1)
        };
        assert!(check(&[&[1, 2, 3]]) && check(&[&[2]]));
        assert!(!check(&[&[1]]) && !check(&[&[1, 2]]) && !check(&[&[1], &[1, 2, 3]]));
    }

    #[test]
    fn the_old_store_goes_aside_once_and_one_is_kept() {
        let data = tempfile::tempdir().unwrap();
        for round in 1..=2 {
            std::fs::create_dir_all(data.path().join("store")).unwrap();
            std::fs::write(data.path().join("store/replica"), round.to_string()).unwrap();
            note(data.path(), "damaged").unwrap();
            let mut remembered = Remembered { raft_id: 9, former: Some(1), ..founder(true) };
            finish(data.path(), &mut remembered, Timestamp(round)).unwrap();
            assert_eq!(remembered.former, None);
            assert_eq!(reason(data.path(), &Remembered { founder: false, ..remembered.clone() }).unwrap(), None);
            finish(data.path(), &mut remembered, Timestamp(round)).unwrap();
        }
        let entries = std::fs::read_dir(data.path()).unwrap().map(|entry| entry.unwrap().path());
        let kept: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
        assert_eq!(kept.len(), 1);
        assert_eq!(std::fs::read_to_string(kept[0].join("replica")).unwrap(), "2");
        assert!(!data.path().join("store").exists());
    }

    #[test]
    fn rejoin_calls_gossiped_workers_last_and_in_turns() {
        let nodes = BTreeSet::from(["1", "2", "3", "4", "5", "d", "u", "v"].map(|name| NodeId(name.into())));
        let role = |node: &NodeId| match &*node.0 {
            "d" => Some((GossipRole::Worker, Life::Dead)),
            "u" => None,
            "v" => Some((GossipRole::Voter, Life::Alive)),
            _ => Some((GossipRole::Worker, Life::Alive)),
        };
        let order = |round| call_order(&nodes, &role, round).iter().map(|node| &*node.0).collect::<String>();
        assert_eq!([0, 1, 2].map(order), ["vu1234", "vu5", "vu1234"]);
    }
}
