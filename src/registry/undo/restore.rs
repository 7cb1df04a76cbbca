//! Undoes a deletion: plans, writes, and plans again, until nothing is left or the request's time is up.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::rows::UndoReader;
use super::session::{UndoBody, UndoSession, UndoWrite};
use crate::target::{ResourceRef, row};
use crate::write::history::Undoing;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision};
use shoal_procedure::undo::body::{self, OwnerFate};
use shoal_procedure::undo::deletion::{DeletedGroup, DeletedMember};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::report::{ObjectOutcome, ObjectReport, UndoReport, UndoRequest, note};
use shoal_procedure::undo::resources::{CLAIMS, SNAPSHOTS};
use shoal_procedure::undo::restore::{MemberProgress, RestoreAction, RestoreChoices, RestorePlanner};
use shoal_procedure::undo::view::LiveVolume;
use shoal_world::pool;

/// After this time a request starts no more writes, and tells the client to continue.
pub(super) const WORK_TIME: Duration = Duration::from_secs(10);
/// How long a request waits for controllers and nodes before it tells the client to continue.
const IDLE_TIME: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONCURRENT_WRITES: usize = 16;
/// Planning reads each member, at about the cost of a body of this size.
const BYTES_PER_MEMBER: usize = 1024;
const NAME_TAKEN: &str = "another object has its name; delete that object, and run the undo again";

/// One request's work on a group.
struct Restoration<'a> {
    session: UndoSession<'a>,
    root: &'a HistoryEntry,
    /// The members that the user may read.
    group: DeletedGroup,
    /// All members, as of `collected_at`.
    collected: DeletedGroup,
    collected_at: Option<Revision>,
    choices: RestoreChoices,
    /// Why a member's write was rejected.
    rejected: BTreeMap<usize, String>,
    /// The members that this request has written, each with a note for the user.
    written: BTreeMap<usize, &'static str>,
}

pub(super) async fn run(
    session: UndoSession<'_>,
    root: &HistoryEntry,
    request: &UndoRequest,
) -> Result<UndoReport, Status> {
    let Some(collected) = session.replica().settled_group(root, session.registry.world().clock.now()).await? else {
        let waiting = ObjectReport::new(&root.key, ObjectOutcome::Waiting, "its dependents are still being deleted");
        return Ok(UndoReport::new(Some(root), request.dry_run, vec![waiting]));
    };
    let (group, mut objects) = readable_members(session, &collected, request.force).await?;
    let choices = RestoreChoices {
        force: request.force,
        allow_empty_volumes: request.allow_empty_volumes,
        accept_data_loss: request.accept_data_loss,
    };
    let mut work = Restoration {
        session,
        root,
        group,
        collected,
        collected_at: None,
        choices,
        rejected: BTreeMap::new(),
        written: BTreeMap::new(),
    };
    let preview = work.plan(true).await;
    work.check_root(preview.first()).await?;
    let progress = if request.dry_run { work.authorize(preview).await } else { work.write_all().await };
    let reports = work.group.members().iter().zip(progress).enumerate().map(|(index, (member, progress))| {
        let (outcome, message) = work.outcome(index, progress, request.dry_run);
        ObjectReport::new(&member.entry.key, outcome, message)
    });
    objects.splice(..0, reports);
    Ok(UndoReport::new(Some(root), request.dry_run, objects))
}

/// Requires the permission to read each member. With `force` the others are left out, and reported without their names.
async fn readable_members(
    session: UndoSession<'_>,
    group: &DeletedGroup,
    force: bool,
) -> Result<(DeletedGroup, Vec<ObjectReport>), Status> {
    let mut decisions: BTreeMap<(&str, &str), Result<(), Status>> = BTreeMap::new();
    let mut readable = Vec::new();
    let mut skipped = Vec::new();
    for member in group.members() {
        let key = &member.entry.key;
        let scope = session.scope_of(&member.entry);
        if !decisions.contains_key(&(&*key.resource, scope)) {
            let decision = session.authorize("get", &key.resource, scope, "").await;
            decisions.insert((&key.resource, scope), decision);
        }
        match decisions.get(&(&*key.resource, scope)) {
            Some(Err(denial)) if session.authorize("get", &key.resource, scope, &key.name).await.is_err() => {
                if !(force || member.is_revision()) || readable.is_empty() {
                    let message = format!(
                        "{}; the deletion removed such objects, and --force restores only the others",
                        denial.message
                    );
                    return Err(Status { message, ..denial.clone() });
                }
                let unnamed = ObjectKey { resource: key.resource.clone(), namespace: "".into(), name: "".into() };
                skipped.push(ObjectReport::new(&unnamed, ObjectOutcome::Skipped, "you may not read it"));
            }
            _ => readable.push(member.clone()),
        }
    }
    Ok((DeletedGroup::new(readable), skipped))
}

impl Restoration<'_> {
    async fn plan(&self, is_preview: bool) -> Vec<MemberProgress> {
        let plan = async {
            let replica = self.session.replica();
            let planner =
                RestorePlanner { group: &self.group, view: &replica, choices: self.choices, rejected: &self.rejected };
            if is_preview { planner.preview() } else { planner.plan() }
        };
        pool::run(self.group.members().len() * BYTES_PER_MEMBER, plan).await
    }

    /// Fails before any write if the root cannot return.
    async fn check_root(&self, progress: Option<&MemberProgress>) -> Result<(), Status> {
        let key = &self.root.key;
        let refuse =
            |why: &str| Status::new(Reason::Conflict, format!("cannot restore {key}: {why}. Nothing was changed"));
        match progress {
            Some(MemberProgress::NameTaken) => Err(refuse(NAME_TAKEN)),
            Some(MemberProgress::Next(
                action @ (RestoreAction::Create
                | RestoreAction::CreateEmptyClaim
                | RestoreAction::CreateSnapshotContent),
            )) => {
                let namespace = self.session.registry.store().get(&ObjectKey::new(id::NAMESPACES, "", &key.namespace));
                if !key.namespace.is_empty() && namespace.is_none_or(|namespace| namespace.is_terminating()) {
                    return Err(refuse("its namespace was deleted; undo that first, or create the namespace"));
                }
                // No content is created for a snapshot that would be rejected.
                let action = if *action == RestoreAction::CreateEmptyClaim { *action } else { RestoreAction::Create };
                match self.perform(0, action, true).await {
                    Err(status) if status.reason != Reason::AlreadyExists => Err(status),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// For a dry run. Admission cannot check the members, because their namespace or definition may not exist yet.
    async fn authorize(&self, mut preview: Vec<MemberProgress>) -> Vec<MemberProgress> {
        for (member, progress) in self.group.members().iter().zip(&mut preview) {
            if let MemberProgress::Next(action) = *progress
                && matches!(
                    action,
                    RestoreAction::Create
                        | RestoreAction::CreateEmptyClaim
                        | RestoreAction::RecoverData
                        | RestoreAction::CreateSnapshotContent
                )
                && let Err(denial) = self.authorize_action(&member.entry, action).await
            {
                *progress = MemberProgress::rejected(member, denial.message);
            }
        }
        preview
    }

    async fn write_all(&mut self) -> Vec<MemberProgress> {
        let deadline = Instant::now() + WORK_TIME;
        let mut idle_until = Instant::now() + IDLE_TIME;
        loop {
            let progress = self.plan(false).await;
            if self.has_group_changed().await {
                let waiting = || MemberProgress::Waiting("the deletion is still in progress".to_owned());
                return progress
                    .into_iter()
                    .map(|one| if one == MemberProgress::Restored { one } else { waiting() })
                    .collect();
            }
            let next = |(index, one): (usize, &MemberProgress)| match one {
                MemberProgress::Next(action) => Some((index, *action)),
                _ => None,
            };
            let actions: Vec<_> = progress.iter().enumerate().filter_map(next).collect();
            let is_waiting = progress.iter().any(|one| matches!(one, MemberProgress::Waiting(_)));
            let now = Instant::now();
            if now >= deadline || (actions.is_empty() && (!is_waiting || now >= idle_until)) {
                return progress;
            }
            let mut has_progressed = false;
            for batch in actions.chunks(CONCURRENT_WRITES) {
                if Instant::now() < deadline {
                    has_progressed |= self.write_batch(batch).await;
                }
            }
            if has_progressed {
                idle_until = Instant::now() + IDLE_TIME;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// A plan is valid only if its group was complete. For example, a volume that was deleted after the group was
    /// collected is neither live nor saved, and its data would count as gone.
    async fn has_group_changed(&mut self) -> bool {
        let replica = self.session.replica();
        let keys = replica.deletion_keys(self.root);
        let newest = keys.iter().map(|(_, revision)| *revision).max();
        let is_known = std::mem::replace(&mut self.collected_at, newest) == newest;
        !is_known && DeletedGroup::collect(self.root, &replica.read(keys).await) != self.collected
    }

    /// Returns whether any write was decided.
    async fn write_batch(&mut self, batch: &[(usize, RestoreAction)]) -> bool {
        let mut writes = Vec::with_capacity(batch.len());
        for (index, action) in batch {
            writes.push(self.perform(*index, *action, false));
        }
        let results = join_all(writes).await;
        let mut has_progressed = false;
        for ((index, _), result) in batch.iter().zip(results) {
            match result {
                Ok(note) => {
                    let noted = self.written.entry(*index).or_default();
                    *noted = if note.is_empty() { noted } else { note };
                }
                // Another write came first, or the server is busy. The next plan decides.
                Err(status) if matches!(status.code, 409 | 429) => continue,
                Err(status) => drop(self.rejected.insert(*index, status.message)),
            }
            has_progressed = true;
        }
        has_progressed
    }

    /// Returns a note for the user.
    async fn perform(&self, index: usize, action: RestoreAction, dry_run: bool) -> Result<&'static str, Status> {
        let replica = self.session.replica();
        let member = self.group.members().get(index).ok_or_else(|| Status::internal("no such member"))?;
        let entry = &member.entry;
        let changed = || Status::new(Reason::Conflict, format!("{} was changed during the undo", entry.key));
        let resource = replica.resource(entry).ok_or_else(changed)?;
        let target = ResourceRef::object(resource, &entry.key.namespace, &entry.key.name);
        let volume = ResourceRef::object(row(id::PERSISTENT_VOLUMES)?, "", &entry.facts().volume_name);
        let undoing = Undoing { revision: self.root.revision, uid: None };
        let write = |target, body| UndoWrite { target, body, undoing, dry_run };
        let live = |target: ResourceRef<'_>| replica.live(&target.key()).ok_or_else(changed)?;
        let fate = |reference: &Value| self.owner_fate(&replica, entry, reference);
        let saved_volume = || member.volume.as_ref().ok_or_else(changed);
        match action {
            RestoreAction::Create => {
                return self.create(target, entry, body::new_object(entry, replica.body(entry)?, &fate), dry_run).await;
            }
            RestoreAction::CreateEmptyClaim => {
                let mut claim = body::new_object(entry, replica.body(entry)?, &fate);
                body::detach_volume(&mut claim);
                self.create(target, entry, claim, dry_run).await?;
            }
            RestoreAction::FillAccount => {
                let patch = body::account_patch(replica.body(entry)?, &live(target)?);
                self.session.write(write(target, UndoBody::MergePatch(patch))).await?;
            }
            RestoreAction::AttachOwners => {
                let patch = body::owners_patch(&replica.body(entry)?, &live(target)?, &fate);
                self.session.write(write(target, UndoBody::MergePatch(patch))).await?;
            }
            RestoreAction::CreateRetainedVolume => {
                let saved = saved_volume()?;
                let object = body::new_object(saved, replica.body(saved)?, &|_| OwnerFate::Gone);
                self.create(volume, saved, object, dry_run).await?;
            }
            RestoreAction::CreateVolumeFromTrash => {
                // The claim may be left from another user's interrupted undo.
                self.session.authorize("create", &entry.key.resource, &entry.key.namespace, "").await?;
                let saved = saved_volume()?;
                let object = body::volume_from_trash(saved, replica.body(saved)?, &member.trash_source());
                self.session.write_volume(write(volume, UndoBody::Create(object))).await?;
            }
            RestoreAction::CreateSnapshotContent => self.create_content(entry, saved_volume()?).await?,
            RestoreAction::ProvisionEmptyVolume
            | RestoreAction::RecoverData
            | RestoreAction::RequestArchive
            | RestoreAction::WithdrawRecovery => self.patch_volume(member, action, volume, &live(volume)?).await?,
        }
        Ok(note(entry, action, self.choices))
    }

    async fn create_content(&self, snapshot: &HistoryEntry, saved: &HistoryEntry) -> Result<(), Status> {
        self.authorize_action(snapshot, RestoreAction::CreateSnapshotContent).await?;
        let replica = self.session.replica();
        let removed = || Status::new(Reason::Conflict, "the snapshot API was removed during the undo");
        let write = UndoWrite {
            target: ResourceRef::object(replica.resource(saved).ok_or_else(removed)?, "", &saved.key.name),
            body: UndoBody::Create(body::content_from_trash(saved, replica.body(saved)?)),
            undoing: Undoing { revision: self.root.revision, uid: None },
            dry_run: false,
        };
        self.session.write_volume(write).await
    }

    async fn patch_volume(
        &self,
        member: &DeletedMember,
        action: RestoreAction,
        target: ResourceRef<'_>,
        live: &Value,
    ) -> Result<(), Status> {
        self.authorize_action(&member.entry, action).await?;
        let patch = match action {
            RestoreAction::RecoverData | RestoreAction::RequestArchive => {
                body::recovery_patch(live, &member.trash_source(), self.choices.accept_data_loss)
            }
            RestoreAction::WithdrawRecovery => body::withdrawal_patch(live),
            _ => body::empty_volume_patch(live, &member.trash_source()),
        };
        let undoing = Undoing { revision: self.root.revision, uid: None };
        self.session
            .write_volume(UndoWrite { target, body: UndoBody::MergePatch(patch), undoing, dry_run: false })
            .await?;
        if action == RestoreAction::WithdrawRecovery {
            return Err(Status::bad_request(LiveVolume::of(live).recovery_report));
        }
        Ok(())
    }

    /// Replacing the data of a claim needs the same permissions as replacing the claim.
    async fn authorize_action(&self, entry: &HistoryEntry, action: RestoreAction) -> Result<(), Status> {
        let key = &entry.key;
        self.session.authorize_earlier_values(entry).await?;
        if action == RestoreAction::RecoverData {
            self.session.authorize("delete", &key.resource, &key.namespace, &key.name).await?;
        }
        self.session.authorize("create", &key.resource, &key.namespace, "").await
    }

    async fn create(
        &self,
        target: ResourceRef<'_>,
        entry: &HistoryEntry,
        object: Value,
        dry_run: bool,
    ) -> Result<&'static str, Status> {
        self.session.authorize_earlier_values(entry).await?;
        let uid = entry.restored_uid();
        let undoing = Undoing { revision: self.root.revision, uid: Some(&uid) };
        let write = |object| UndoWrite { target, body: UndoBody::Create(object), undoing, dry_run };
        let fallbacks = body::fallbacks(entry, &object);
        let rejection = match self.session.write(write(object)).await {
            Err(status) if status.reason == Reason::Invalid => status,
            written => return written.map(|()| note(entry, RestoreAction::Create, self.choices)),
        };
        for (object, note) in fallbacks {
            match self.session.write(write(object)).await {
                Err(status) if status.reason == Reason::Invalid => {}
                written => return written.map(|()| note),
            }
        }
        Err(rejection)
    }

    fn owner_fate(&self, replica: &UndoReader<'_>, dependent: &HistoryEntry, reference: &Value) -> OwnerFate {
        let member = self.group.find(text(reference, "/uid")).map(|(_, member)| &member.entry);
        let uid = member.map_or_else(|| text(reference, "/uid").to_owned(), HistoryEntry::restored_uid);
        let resource = replica.catalog.by_kind(text(reference, "/apiVersion"), text(reference, "/kind"));
        let key = resource.map(|resource| {
            resource.key(if resource.namespaced { &dependent.key.namespace } else { "" }, text(reference, "/name"))
        });
        let key = member.map(|member| member.key.clone()).or(key);
        let is_staying = |key: &ObjectKey| replica.store.get(key).is_some_and(|record| !record.is_terminating());
        match key.filter(is_staying).and_then(|key| replica.live_uid(&key)) {
            Some(live) if live == uid => OwnerFate::Live(uid),
            _ if member.is_some() => OwnerFate::Pending,
            _ => OwnerFate::Gone,
        }
    }

    fn outcome(&self, index: usize, progress: MemberProgress, dry_run: bool) -> (ObjectOutcome, String) {
        let entry = self.group.members().get(index).map_or(self.root, |member| &member.entry);
        match (progress, self.written.get(&index)) {
            // The node was asked for the data, and no longer has it.
            (MemberProgress::Skipped(reason), _) if entry.is(CLAIMS) || entry.is(SNAPSHOTS) => {
                (ObjectOutcome::Skipped, reason)
            }
            (MemberProgress::Restored | MemberProgress::Skipped(_), Some(note)) => {
                (ObjectOutcome::Restored, (*note).to_owned())
            }
            (MemberProgress::Restored, None) => (ObjectOutcome::Unchanged, "it has already been restored".to_owned()),
            (MemberProgress::Next(action), _) if dry_run => {
                (ObjectOutcome::Restored, note(entry, action, self.choices).to_owned())
            }
            (MemberProgress::Next(_), _) => (ObjectOutcome::Waiting, "it is next".to_owned()),
            (MemberProgress::Skipped(reason), None) => (ObjectOutcome::Skipped, reason),
            (MemberProgress::Waiting(reason), _) => (ObjectOutcome::Waiting, reason),
            (MemberProgress::NameTaken, _) => (ObjectOutcome::Failed, NAME_TAKEN.to_owned()),
            (MemberProgress::Failed(reason), _) => (ObjectOutcome::Failed, reason),
        }
    }
}
