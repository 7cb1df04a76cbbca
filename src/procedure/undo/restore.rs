//! Plans the next steps that bring back a [`DeletedGroup`].
//!
//! Objects return in stages, and nothing that could start a controller returns before the data that it would otherwise
//! recreate. Data that such an object owns is therefore created without that owner reference, and gets it afterwards.

use std::collections::BTreeMap;

use super::deleted_data::DeletedData;
use super::deletion::{DeletedGroup, DeletedMember, MemberRelation};
use super::entry::HistoryEntry;
use super::resources::{
    CLAIMS, DEFINITIONS, NAMESPACES, PODS, SECRETS, SERVICE_ACCOUNTS, SERVICES, SNAPSHOT_CONTENTS, SNAPSHOTS,
};
use super::view::{LiveObject, LiveVolume, UndoView, VolumeContent};
use shoal_model::ObjectKey;

const DATA_GONE: &str = "its data has expired, was purged, or was released for disk space; \
     --allow-empty-volumes restores the claim with an empty volume";
const NOT_IN_TRASH: &str = "the trash no longer has the data of this deletion, so the volume is unchanged";
const NOT_FINALIZED: &str = "the claim has existed again since this deletion; \
     the data of the deletion can be selected only after `shoal upgrade --finalize`";
const ARCHIVE_GONE: &str = "its archived directory is no longer on the NFS export; \
     --allow-empty-volumes restores the claim with an empty volume";
const ARCHIVE_SUPERSEDED: &str = "the claim was deleted again later; only its last deletion can be undone on NFS";
const NOT_REPORTED: &str = "its node has not reported its data yet";

/// The user's choices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreChoices {
    /// Restore workloads although configuration that they may need has failed.
    pub force: bool,
    /// Restore a claim whose data is gone.
    pub allow_empty_volumes: bool,
    /// Replace a volume's data although the trash has no space for it.
    pub accept_data_loss: bool,
}

/// One write for one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAction {
    Create,
    /// Create a claim without its volume.
    CreateEmptyClaim,
    /// Fill in the `default` ServiceAccount that its controller has created.
    FillAccount,
    /// Add the owner references that the object was created without.
    AttachOwners,
    /// Create the claim's PersistentVolume from its node's trash or its NFS archive. The user needs no permission for that.
    CreateVolumeFromTrash,
    /// Create the claim's PersistentVolume, whose data was retained. The user needs the permission.
    CreateRetainedVolume,
    /// Let the node provision an empty volume in place of data that is gone.
    ProvisionEmptyVolume,
    /// Ask the node to put the data of the deletion into a volume that exists. Other data goes to the trash first.
    RecoverData,
    /// Remove a request for data that the node has refused, and fail with the node's reason.
    WithdrawRecovery,
    /// Ask for the archived directory of an NFS volume that exists.
    RequestArchive,
    /// Create the snapshot's VolumeSnapshotContent from its node's trash. The user needs no permission for that.
    CreateSnapshotContent,
}

/// The state of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberProgress {
    Restored,
    /// The write can be made now.
    Next(RestoreAction),
    /// It needs no write, for this reason.
    Skipped(String),
    /// The cluster has to do something first.
    Waiting(String),
    /// Another object has its name.
    NameTaken,
    Failed(String),
}

/// The order in which objects return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Scope,
    Configuration,
    Claims,
    /// After the claims, which may be older than a limit.
    Limits,
    /// A Deployment that returned before its ReplicaSets would start a new history.
    Revisions,
    Workloads,
    /// A new quota rejects all creates until its usage is counted.
    Quotas,
}

/// The inputs of the planner.
#[derive(Clone, Copy)]
pub struct RestorePlanner<'a> {
    pub group: &'a DeletedGroup,
    pub view: &'a dyn UndoView,
    pub choices: RestoreChoices,
    /// The writes that were rejected in this run, by the index of their member.
    pub rejected: &'a BTreeMap<usize, String>,
}

impl MemberProgress {
    /// The state of a member whose write was rejected. A Deployment returns without its revisions if necessary.
    pub fn rejected(member: &DeletedMember, reason: String) -> Self {
        if member.is_revision() { Self::Skipped(reason) } else { Self::Failed(reason) }
    }
}

impl RestorePlanner<'_> {
    /// The state of each member, in the group's order. All [`MemberProgress::Next`] writes can be made in any order.
    pub fn plan(&self) -> Vec<MemberProgress> {
        let members = self.group.members();
        let mut planned = self.preview();
        let gate = self.first_gate(&planned);
        for (member, progress) in members.iter().zip(&mut planned) {
            if !matches!(progress, MemberProgress::Next(_)) {
                continue;
            }
            if let Some((_, held)) = gate.as_ref().filter(|(after, _)| Some(stage(&member.entry)) > *after) {
                *progress = held.clone();
            } else if !self.view.is_served(&member.entry) {
                *progress = waiting("its CustomResourceDefinition is not established yet");
            } else if member.entry.is(PODS) && self.view.object(&default_account(&member.entry)).is_none() {
                // Admission rejects a Pod without its ServiceAccount, and a controller creates this one.
                *progress = waiting("the default ServiceAccount does not exist yet");
            }
        }
        // Owners come before their dependents in the group. Waiting only for those breaks a cycle of references.
        self.await_owners(&mut planned, RestoreAction::Create, &|owner, dependent| owner < dependent);
        self.await_owners(&mut planned, RestoreAction::AttachOwners, &|_, _| true);
        planned
    }

    /// Holds back `action` for members whose owners do not exist yet. `is_awaited` gets the indexes of both.
    fn await_owners(
        &self,
        planned: &mut [MemberProgress],
        action: RestoreAction,
        is_awaited: &dyn Fn(usize, usize) -> bool,
    ) {
        let members = self.group.members();
        for (index, member) in members.iter().enumerate() {
            let is_create = action == RestoreAction::Create;
            if planned.get(index) != Some(&MemberProgress::Next(action))
                || (is_create && stage(&member.entry) != Stage::Workloads)
            {
                continue;
            }
            let owners = member.entry.facts().owners.iter().filter_map(|uid| self.group.find(uid));
            let held = owners
                .filter(|(at, owner)| is_awaited(*at, index) && !(is_create && stage(&owner.entry) > Stage::Workloads))
                .find_map(|(at, owner)| self.hold_for_owner(owner, planned.get(at)?));
            if let Some((held, progress)) = held.zip(planned.get_mut(index)) {
                *progress = held;
            }
        }
    }

    /// The state of each member regardless of the others, for a dry run.
    pub fn preview(&self) -> Vec<MemberProgress> {
        let assess = |(index, member)| match self.rejected.get(&index) {
            Some(reason) => MemberProgress::rejected(member, reason.clone()),
            None => self.assess(member),
        };
        self.group.members().iter().enumerate().map(assess).collect()
    }

    /// The last stage that may proceed, and the state of the members after it. No stage proceeds without the root.
    fn first_gate(&self, own: &[MemberProgress]) -> Option<(Option<Stage>, MemberProgress)> {
        let gates = self.group.members().iter().zip(own).filter_map(|(member, progress)| {
            let entry = &member.entry;
            let is_root = member.relation == MemberRelation::Root;
            let blocked = || MemberProgress::Failed(format!("not attempted, because {} was not restored", entry.key));
            let pending = || MemberProgress::Waiting(format!("waiting for {}", entry.key));
            let after = Some(stage(entry));
            match progress {
                MemberProgress::NameTaken | MemberProgress::Failed(_) if is_root => Some((None, blocked())),
                MemberProgress::Waiting(_) if is_root && !entry.is(CLAIMS) => Some((None, pending())),
                MemberProgress::Restored | MemberProgress::Skipped(_) => None,
                _ if self.lacks_only_owners(member, progress) => None,
                MemberProgress::Next(_) | MemberProgress::Waiting(_) => Some((after, pending())),
                // No choice lets a workload start while the name of its claim is free.
                MemberProgress::Failed(_) if entry.is(CLAIMS) => Some((after, blocked())),
                _ if self.choices.force || stage(entry) >= Stage::Workloads => None,
                MemberProgress::NameTaken if !entry.is(CLAIMS) => None,
                // The claims still return, so that their data does not expire in the trash.
                _ => Some((after.max(Some(Stage::Claims)), blocked())),
            }
        });
        // Within a stage a failure is reported only when nothing is pending any more.
        gates.min_by_key(|(after, held)| (*after, matches!(held, MemberProgress::Failed(_))))
    }

    fn lacks_only_owners(&self, member: &DeletedMember, progress: &MemberProgress) -> bool {
        let is_attaching = *progress == MemberProgress::Next(RestoreAction::AttachOwners);
        let was_rejected = matches!(progress, MemberProgress::Failed(_))
            && self.assess(member) == MemberProgress::Next(RestoreAction::AttachOwners);
        is_attaching || was_rejected
    }

    fn hold_for_owner(&self, owner: &DeletedMember, progress: &MemberProgress) -> Option<MemberProgress> {
        let key = &owner.entry.key;
        let is_live =
            self.view.object(key).is_some_and(|live| live.uid == owner.entry.restored_uid() && !live.is_terminating);
        match progress {
            _ if is_live => None,
            MemberProgress::Restored | MemberProgress::Skipped(_) => None,
            MemberProgress::Next(_) | MemberProgress::Waiting(_) => {
                Some(MemberProgress::Waiting(format!("waiting for its owner {key}")))
            }
            MemberProgress::NameTaken | MemberProgress::Failed(_) => {
                Some(MemberProgress::Failed(format!("its owner {key} was not restored")))
            }
        }
    }

    fn assess(&self, member: &DeletedMember) -> MemberProgress {
        let entry = &member.entry;
        if let Some(reason) = self.reason_to_skip(member) {
            return MemberProgress::Skipped(reason.to_owned());
        }
        let Some(live) = self.view.object(&entry.key) else {
            let has_definition = self.root().is_some_and(|root| root.is(DEFINITIONS) && entry.is(&root.key.name));
            return if entry.is(CLAIMS) {
                self.assess_claim(member, None)
            } else if entry.is(SNAPSHOTS) && (has_definition || self.view.is_served(entry)) {
                self.assess_snapshot(member, false)
            } else if has_definition || self.view.is_served(entry) {
                MemberProgress::Next(RestoreAction::Create)
            } else {
                let header = &entry.header;
                MemberProgress::Failed(format!("the API no longer has {} in {}", header.kind, header.api_version))
            };
        };
        if live.is_terminating {
            let reason =
                if entry.is(CLAIMS) { "it is terminating until no pod uses it" } else { "it is still terminating" };
            return waiting(reason);
        }
        if live.uid != entry.restored_uid() {
            return self.assess_other_object(member, &live);
        }
        let progress = match &*entry.key.resource {
            CLAIMS => self.assess_claim(member, Some(&live)),
            SNAPSHOTS => self.assess_snapshot(member, true),
            _ => MemberProgress::Restored,
        };
        match progress {
            MemberProgress::Restored if live.awaits_owners => MemberProgress::Next(RestoreAction::AttachOwners),
            progress => progress,
        }
    }

    fn assess_other_object(&self, member: &DeletedMember, live: &LiveObject) -> MemberProgress {
        let is_default_account = member.entry.is(SERVICE_ACCOUNTS) && &*member.entry.key.name == "default";
        match member.relation {
            _ if is_default_account && live.is_plain_account => MemberProgress::Next(RestoreAction::FillAccount),
            _ if is_default_account => {
                MemberProgress::Skipped("the namespace has a configured default ServiceAccount".to_owned())
            }
            MemberRelation::Claim => MemberProgress::Skipped("another claim has its name".to_owned()),
            _ => MemberProgress::NameTaken,
        }
    }

    fn reason_to_skip(&self, member: &DeletedMember) -> Option<&'static str> {
        let entry = &member.entry;
        let root = self.root()?;
        let is_in_other_namespace = || {
            let key =
                ObjectKey { resource: NAMESPACES.into(), namespace: "".into(), name: entry.key.namespace.clone() };
            !entry.key.namespace.is_empty()
                && entry.header.namespace_uid != root.header.namespace_uid
                && self.view.object(&key).is_none_or(|live| live.uid != entry.header.namespace_uid)
        };
        match member.relation {
            MemberRelation::Root => None,
            MemberRelation::DeletedAgain => Some("it was deleted again later"),
            _ if !entry.has_body => Some("its controller creates it again"),
            _ if entry.is(SNAPSHOT_CONTENTS) => Some("it returns with its VolumeSnapshot"),
            _ if member.is_revision() && !self.is_revision_needed(entry) => Some("its Deployment does not need it"),
            _ if entry.facts().is_finished => Some("it had finished, and would run again"),
            _ => is_in_other_namespace().then_some("its namespace was deleted"),
        }
    }

    /// A Deployment that exists has its own history, and may have deleted a restored revision again.
    fn is_revision_needed(&self, entry: &HistoryEntry) -> bool {
        if let Some(live) = self.view.object(&entry.key) {
            return live.uid == entry.header.uid;
        }
        let mut owners = entry.facts().owners.iter().filter_map(|uid| self.group.find(uid));
        owners.any(|(_, owner)| {
            owner.relation != MemberRelation::DeletedAgain
                && self.view.object(&owner.entry.key).is_none_or(|live| live.is_terminating)
        })
    }

    /// The content is created first: without one, upstream's snapshot-controller would take the snapshot again.
    fn assess_snapshot(&self, member: &DeletedMember, exists: bool) -> MemberProgress {
        let gone = |reason: &str| {
            if self.choices.allow_empty_volumes {
                MemberProgress::Skipped(reason.to_owned())
            } else {
                MemberProgress::Failed(format!("{reason}; --allow-empty-volumes continues without that snapshot"))
            }
        };
        let Some(content) = member.content_key().and_then(|key| self.view.object(&key)) else {
            let Some(saved) = &member.volume else { return gone("its VolumeSnapshotContent was not saved") };
            let node = &saved.facts().node;
            return match self.view.is_node_ready(node) {
                Some(_) if !self.view.is_served(saved) => gone("the API no longer has VolumeSnapshotContents"),
                Some(true) => MemberProgress::Next(RestoreAction::CreateSnapshotContent),
                Some(false) => MemberProgress::Waiting(format!("its data is on node {node}, which is not Ready")),
                None => gone("its data has left with its node"),
            };
        };
        match content {
            LiveObject { is_terminating: true, .. } => waiting("its VolumeSnapshotContent is still being deleted"),
            _ if !exists => MemberProgress::Next(RestoreAction::Create),
            LiveObject { is_ready: true, .. } => MemberProgress::Restored,
            LiveObject { error, .. } if !error.is_empty() => gone(&error),
            _ => waiting(NOT_REPORTED),
        }
    }

    /// The claim is created first and names its volume: a volume without its claim would be released again.
    fn assess_claim(&self, member: &DeletedMember, live: Option<&LiveObject>) -> MemberProgress {
        let name = &member.entry.facts().volume_name;
        let claim_first = |next| if live.is_some() { next } else { MemberProgress::Next(RestoreAction::Create) };
        if name.is_empty() || live.is_some_and(|live| live.volume_name != *name) {
            return claim_first(MemberProgress::Restored);
        }
        let gone = |reason: &str| match live {
            None if self.choices.allow_empty_volumes => MemberProgress::Next(RestoreAction::CreateEmptyClaim),
            None => MemberProgress::Failed(reason.to_owned()),
            Some(_) => MemberProgress::Failed(format!("its volume {name} cannot be restored; delete the claim")),
        };
        let Some(volume) = self.view.volume(name) else {
            let Some(saved) = member.volume.as_ref().map(HistoryEntry::facts) else { return gone(DATA_GONE) };
            if !saved.is_reclaimed {
                return claim_first(MemberProgress::Next(RestoreAction::CreateRetainedVolume));
            }
            return match self.view.is_node_ready(&saved.node) {
                _ if saved.is_archived && member.deleted_again.is_some() => gone(ARCHIVE_SUPERSEDED),
                _ if saved.is_archived => claim_first(MemberProgress::Next(RestoreAction::CreateVolumeFromTrash)),
                Some(_) if member.deleted_again.is_some() && self.view.has_older_nodes() => gone(NOT_FINALIZED),
                Some(true) => claim_first(MemberProgress::Next(RestoreAction::CreateVolumeFromTrash)),
                Some(false) => {
                    MemberProgress::Waiting(format!("its data is on node {}, which is not Ready", saved.node))
                }
                None => gone(
                    "its data was deleted by its provisioner or left with its node; --allow-empty-volumes restores the claim with an empty volume",
                ),
            };
        };
        if volume.claim_uid.is_empty() {
            return claim_first(MemberProgress::Restored);
        }
        if volume.claim_uid != member.entry.header.uid {
            return gone(
                "its volume now belongs to another claim; --allow-empty-volumes restores the claim with an empty volume",
            );
        }
        // Its node may be moving the data at this moment, so the volume must not be bound again.
        if live.is_none() && volume.is_reclaimed {
            return MemberProgress::Waiting(format!("its volume {name} is still being released"));
        }
        match self.assess_data(member, &volume) {
            failed @ MemberProgress::Failed(_) => failed,
            progress => claim_first(progress),
        }
    }

    fn assess_data(&self, member: &DeletedMember, volume: &LiveVolume) -> MemberProgress {
        let node = member.volume.as_ref().map_or("", |saved| saved.facts().node.as_str());
        let unavailable = |reason: &str| {
            if self.choices.allow_empty_volumes && volume.content == VolumeContent::Present {
                MemberProgress::Skipped(reason.to_owned())
            } else {
                MemberProgress::Failed(format!("{reason}; --allow-empty-volumes continues without that data"))
            }
        };
        let must_accept_loss = self.choices.accept_data_loss
            && !member.is_archived()
            && member.is_named_by(&volume.source)
            && !member.is_named_by(&volume.accepted_loss);
        match (DeletedData::of(member, volume), volume.content) {
            (_, VolumeContent::Pending) if must_accept_loss => MemberProgress::Next(RestoreAction::RecoverData),
            (_, VolumeContent::Pending) | (DeletedData::Requested, _) => waiting(NOT_REPORTED),
            (DeletedData::InVolume, VolumeContent::Present) => MemberProgress::Restored,
            (DeletedData::InVolume, VolumeContent::Gone) if self.choices.allow_empty_volumes => {
                MemberProgress::Next(RestoreAction::ProvisionEmptyVolume)
            }
            (DeletedData::InVolume, VolumeContent::Gone) => {
                MemberProgress::Failed(if member.is_archived() { ARCHIVE_GONE } else { DATA_GONE }.to_owned())
            }
            (DeletedData::Gone, _) => unavailable(NOT_IN_TRASH),
            (DeletedData::Refused(_), _) => MemberProgress::Next(RestoreAction::WithdrawRecovery),
            // An undo replaces no data of a claim that was only deleted at about the same time.
            _ if member.relation == MemberRelation::Claim && volume.content == VolumeContent::Present => {
                MemberProgress::Skipped("it exists again; undo its own deletion to get that data back".to_owned())
            }
            _ if member.is_archived() && member.deleted_again.is_some() => unavailable(ARCHIVE_SUPERSEDED),
            _ if member.is_archived() => MemberProgress::Next(RestoreAction::RequestArchive),
            _ if self.view.has_older_nodes() => unavailable(NOT_FINALIZED),
            _ if volume.node != node => {
                unavailable(&format!("its data was deleted on node {node}, but its volume is now on {}", volume.node))
            }
            _ if self.view.is_node_ready(node) == Some(true) => MemberProgress::Next(RestoreAction::RecoverData),
            _ => MemberProgress::Waiting(format!("its data is on node {node}, which is not Ready")),
        }
    }

    fn root(&self) -> Option<&HistoryEntry> {
        self.group.members().first().map(|member| &member.entry)
    }
}

fn stage(entry: &HistoryEntry) -> Stage {
    match &*entry.key.resource {
        NAMESPACES | DEFINITIONS => Stage::Scope,
        SECRETS
        | SERVICES
        | SERVICE_ACCOUNTS
        | "configmaps"
        | "networkpolicies.networking.k8s.io"
        | "roles.rbac.authorization.k8s.io" => Stage::Configuration,
        CLAIMS | "rolebindings.rbac.authorization.k8s.io" => Stage::Claims,
        "limitranges" => Stage::Limits,
        _ if entry.facts().is_revision => Stage::Revisions,
        "resourcequotas" => Stage::Quotas,
        _ => Stage::Workloads,
    }
}

fn default_account(entry: &HistoryEntry) -> ObjectKey {
    ObjectKey { resource: SERVICE_ACCOUNTS.into(), namespace: entry.key.namespace.clone(), name: "default".into() }
}

fn waiting(reason: &str) -> MemberProgress {
    MemberProgress::Waiting(reason.to_owned())
}
