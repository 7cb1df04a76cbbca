//! Everything that one deletion removed: the contents of a namespace, the objects of a CRD, and dependents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::entry::{DeletionCause, HistoryEntry};
use super::resources::{
    CLAIMS, DEFINITIONS, FROM_TRASH, NAMESPACES, SNAPSHOT_CONTENTS, SNAPSHOTS, VOLUMES, cluster_key,
};
use super::view::UndoView;
use crate::copies::TrashSelector;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};

/// One command can delete a StatefulSet's claims first, and then the StatefulSet.
const SAME_COMMAND: Duration = Duration::from_mins(1);
/// An undo does not wait longer for a dependent that the garbage collector leaves alone.
const CASCADE_TIME: Duration = Duration::from_mins(1);

/// A deleted object, and the objects that were deleted with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedGroup {
    /// The object whose deletion is undone comes first, and owners come before their dependents.
    members: Vec<DeletedMember>,
    /// Indexes of `members`, by UID.
    by_uid: BTreeMap<String, usize>,
}

/// One object of a [`DeletedGroup`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedMember {
    pub entry: HistoryEntry,
    pub relation: MemberRelation,
    /// For a claim: the deletion of the PersistentVolume that was bound to it. For a snapshot: that of its content.
    pub volume: Option<HistoryEntry>,
    /// For a claim that returned after this deletion: the revision and the time of its next one.
    pub deleted_again: Option<(u64, Timestamp)>,
}

/// Why an object is in a [`DeletedGroup`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRelation {
    Root,
    Cascade,
    /// It was restored, and then deleted on purpose.
    DeletedAgain,
    /// A claim that was deleted separately, and that the restored StatefulSet would replace with an empty one.
    Claim,
}

impl DeletedGroup {
    /// Finds the members among `deletions`, which must have all deletions in the root's scope and of PersistentVolumes.
    pub fn collect(root: &HistoryEntry, deletions: &[HistoryEntry]) -> Self {
        let mut deletions: Vec<&HistoryEntry> = deletions.iter().collect();
        deletions.sort_unstable_by_key(|entry| entry.revision);
        let requests = deletions.iter().filter(|entry| entry.facts().cause == DeletionCause::Request);
        let last_requests: BTreeMap<_, _> =
            requests.map(|entry| (entry.header.uid.as_str(), entry.revision)).collect_tree();
        let cascade = sort_owners_first(cascade(root, &deletions)).into_iter().map(|entry| {
            let last = last_requests.get(entry.restored_uid().as_str());
            let is_deleted_again = last.is_some_and(|revision| *revision > entry.revision);
            (entry, if is_deleted_again { MemberRelation::DeletedAgain } else { MemberRelation::Cascade })
        });
        // A claim that had returned and was deleted again by this command counts with that later deletion.
        let claims: Vec<_> = deletions.iter().copied().filter(|entry| is_claim_of(root, entry, &deletions)).collect();
        let is_outdated = |entry: &HistoryEntry| {
            entry.revision < root.revision
                && claims.iter().any(|later| later.header.uid == entry.header.uid && later.revision > entry.revision)
        };
        let claims = claims.iter().filter(|entry| !is_outdated(entry)).map(|entry| (*entry, MemberRelation::Claim));

        let mut keys = BTreeSet::new();
        let all = [(root, MemberRelation::Root)].into_iter().chain(cascade).chain(claims);
        Self::new(with_volumes(all.filter(|(entry, _)| keys.insert(&entry.key)), deletions.iter().copied()))
    }

    /// A group of members that are already in order.
    pub fn new(members: Vec<DeletedMember>) -> Self {
        let by_uid =
            members.iter().zip(0..).map(|(member, index)| (member.entry.header.uid.clone(), index)).collect_tree();
        Self { members, by_uid }
    }

    pub fn members(&self) -> &[DeletedMember] {
        &self.members
    }

    /// Whether the garbage collector may still be at work on this deletion at `now`.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        self.members.iter().any(|member| now.since(member.entry.time) < CASCADE_TIME)
    }

    /// Whether the group is still growing. `owners` are the UIDs that objects which are not terminating refer to; they
    /// must have been read before the group's deletions.
    pub fn is_cascading(&self, owners: &BTreeSet<String>, view: &dyn UndoView) -> bool {
        self.members.iter().map(|member| &member.entry).any(|entry| {
            let is_live =
                || view.object(&entry.key).is_some_and(|live| live.uid == entry.header.uid && !live.is_terminating);
            owners.contains(&entry.header.uid) && !is_live()
        })
    }

    /// The member that had `uid`, with its index.
    pub fn find(&self, uid: &str) -> Option<(usize, &DeletedMember)> {
        let index = *self.by_uid.get(uid)?;
        Some((index, self.members.get(index)?))
    }
}

impl DeletedMember {
    /// Names the trash entry of this deletion of a claim, as the source of a volume.
    pub fn trash_source(&self) -> String {
        // A user can request the deletion of a PersistentVolume before its node moves the data.
        let reclaimed = self.volume.as_ref().filter(|volume| volume.facts().cause == DeletionCause::Owner);
        let last = reclaimed.map(|volume| volume.revision);
        let selector = match self.deleted_again {
            Some((revision, time)) => {
                // The middle tolerates the largest error of the node's clock.
                let between = reclaimed.unwrap_or(&self.entry).time.0.midpoint(time.0);
                TrashSelector::Earlier(self.entry.revision, last.unwrap_or(revision), Timestamp(between))
            }
            None => TrashSelector::Between(self.entry.revision, last.unwrap_or(u64::MAX)),
        };
        format!("{FROM_TRASH}:{}{selector}", self.entry.facts().volume_name)
    }

    /// Whether this is a ReplicaSet that was deleted with its Deployment.
    pub fn is_revision(&self) -> bool {
        self.relation != MemberRelation::Root && self.entry.facts().is_revision
    }

    /// Whether this is a claim whose NFS directory was archived.
    pub fn is_archived(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| volume.facts().is_archived)
    }

    /// The key of the VolumeSnapshotContent, if this is a VolumeSnapshot.
    pub fn content_key(&self) -> Option<ObjectKey> {
        self.entry.is(SNAPSHOTS).then(|| cluster_key(SNAPSHOT_CONTENTS, &self.entry.facts().volume_name))
    }

    /// Whether `source` is a result of [`Self::trash_source`].
    pub fn is_named_by(&self, source: &str) -> bool {
        TrashSelector::parse(source)
            .and_then(TrashSelector::revisions)
            .is_some_and(|(first, _)| first == self.entry.revision)
    }
}

/// Pairs each deletion of a claim among `entries` with that of its PersistentVolume, and a snapshot with its content.
pub fn with_volumes<'a>(
    entries: impl Iterator<Item = (&'a HistoryEntry, MemberRelation)>,
    deletions: impl Iterator<Item = &'a HistoryEntry>,
) -> Vec<DeletedMember> {
    // The UID proves that the volume was this claim's, whatever the claim's spec named.
    let mut by_claim: BTreeMap<&str, Vec<&HistoryEntry>> = BTreeMap::new();
    for entry in deletions {
        if entry.is(CLAIMS) {
            by_claim.entry(&entry.header.uid).or_default().push(entry);
        } else if (entry.is(VOLUMES) || entry.is(SNAPSHOT_CONTENTS)) && entry.has_body {
            by_claim.entry(&entry.facts().claim_uid).or_default().push(entry);
        }
    }
    let member = |(entry, relation): (&HistoryEntry, MemberRelation)| {
        let related = by_claim.get(entry.header.uid.as_str()).map_or_else(Default::default, Vec::as_slice);
        pair_with_volume(entry, relation, related)
    };
    entries.map(member).collect()
}

/// `related` are all deletions of the claim and of its volumes. A claim keeps its UID through an undo and a restore.
fn pair_with_volume(entry: &HistoryEntry, relation: MemberRelation, related: &[&HistoryEntry]) -> DeletedMember {
    if entry.is(SNAPSHOTS) {
        // The data of a snapshot never changes, so all of its deletions are about the same data.
        let contents = related.iter().copied().filter(|other| *other.key.name == *entry.facts().volume_name);
        let volume = contents.max_by_key(|content| content.revision).cloned();
        return DeletedMember { entry: entry.clone(), relation, volume, deleted_again: None };
    }
    let later = related.iter().filter(|other| other.is(CLAIMS) && other.revision > entry.revision);
    let deleted_again = later.map(|other| (other.revision, other.time)).min();
    let window = entry.revision..deleted_again.map_or(u64::MAX, |(revision, _)| revision);
    let volumes =
        related.iter().copied().filter(|other| other.is(VOLUMES) && *other.key.name == *entry.facts().volume_name);
    let following = volumes.clone().filter(|volume| window.contains(&volume.revision));
    // A user can delete a volume before its claim, and a retained volume at any time.
    let others = volumes.filter(|volume| {
        !volume.facts().is_reclaimed
            || (volume.facts().cause == DeletionCause::Request && volume.revision < entry.revision)
    });
    let volume = following.min_by_key(|volume| volume.revision).or_else(|| others.max_by_key(|volume| volume.revision));
    DeletedMember { entry: entry.clone(), relation, volume: volume.cloned(), deleted_again }
}

/// A depth-first topological sort. A cycle is cut where it is entered.
fn sort_owners_first(entries: Vec<&HistoryEntry>) -> Vec<&HistoryEntry> {
    let mut unvisited: BTreeMap<&str, &HistoryEntry> =
        entries.iter().map(|entry| (entry.header.uid.as_str(), *entry)).collect_tree();
    let mut sorted = Vec::with_capacity(entries.len());
    for entry in entries {
        let mut path: Vec<_> = unvisited.remove(entry.header.uid.as_str()).into_iter().collect();
        while let Some(last) = path.last() {
            match last.facts().owners.iter().find_map(|uid| unvisited.remove(uid.as_str())) {
                Some(owner) => path.push(owner),
                None => sorted.extend(path.pop()),
            }
        }
    }
    sorted
}

/// The deletions that followed from `root`. `deletions` are sorted by revision.
fn cascade<'a>(root: &HistoryEntry, deletions: &[&'a HistoryEntry]) -> Vec<&'a HistoryEntry> {
    // A restored root has its old UID, so a second deletion of it starts another cascade.
    let later = deletions.iter().copied().filter(|entry| entry.revision > root.revision);
    let window = later.take_while(|entry| entry.header.uid != root.header.uid);
    let mut found = Vec::new();
    let mut dependents: BTreeMap<&str, Vec<&HistoryEntry>> = BTreeMap::new();
    for entry in window {
        match entry.facts().cause {
            DeletionCause::Request => {}
            DeletionCause::Namespace if root.is(NAMESPACES) && entry.header.namespace_uid == root.header.uid => {
                found.push(entry);
            }
            DeletionCause::Definition if root.is(DEFINITIONS) && entry.is(&root.key.name) => found.push(entry),
            _ => entry.facts().owners.iter().for_each(|owner| dependents.entry(owner).or_default().push(entry)),
        }
    }
    found.extend(dependents.remove(root.header.uid.as_str()).unwrap_or_default());
    let mut next = 0;
    while let Some(owner) = found.get(next).copied() {
        found.extend(dependents.remove(owner.header.uid.as_str()).unwrap_or_default());
        next += 1;
    }
    found
}

fn is_claim_of(set: &HistoryEntry, claim: &HistoryEntry, deletions: &[&HistoryEntry]) -> bool {
    let has_prefix =
        |prefix: &String| claim.key.name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
    claim.is(CLAIMS)
        && claim.header.namespace_uid == set.header.namespace_uid
        && set.facts().claim_prefixes.iter().any(has_prefix)
        && removal_time(claim, deletions).is_none_or(|time| set.time.since(time) <= SAME_COMMAND)
}

/// A claim stays until its last pod is gone, however early its deletion was requested. Its volume then follows at once.
/// `None` while the volume exists. `deletions` is sorted by revision.
fn removal_time(claim: &HistoryEntry, deletions: &[&HistoryEntry]) -> Option<Timestamp> {
    if claim.facts().volume_name.is_empty() {
        return Some(claim.time);
    }
    let later = deletions.get(deletions.partition_point(|entry| entry.revision <= claim.revision)..)?;
    let volume = later.iter().find(|entry| entry.is(VOLUMES) && entry.facts().claim_uid == claim.header.uid);
    volume.map(|volume| volume.time)
}
