//! The server's steps of a restore: [`begin`] sets the mark that pauses controllers, [`apply`] commits one batch, and
//! [`finish`] or [`abandon`] removes the mark.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::plan::BATCH_WRITES;
use super::{Batch, RestoreWrite, Restored, action, import, keys};
use crate::encode::encode;
use crate::options::{DeleteOptions, Preconditions};
use crate::restore_pause::scope_of;
use crate::token_keys;
use crate::{Caller, MAX_ATTEMPTS, Registry, ResourceRef, parse, row, store_failure};
use shoal_kube::json::{set, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision, Uid};
use shoal_plan::cluster::restore::mapping;
use shoal_plan::cluster::restore::pods::{self, PodChange};
use shoal_plan::cluster::restore::scope::{RestoreScope, holder, is_allocation};
use shoal_plan::cluster::restore::{MARK_NAME, MARK_NAMESPACE, import_of, is_mark, mark_key};
use shoal_plan::cluster::settings;
use shoal_procedure::image_catalog;
use shoal_store::{self as store, Expect, Op, OpAction, Store, Txn, level};
use shoal_world::task::spawn_bounded;

/// An older client does not report the end of its restore. Its mark is removed this long after its last batch.
pub const IMPLICIT_MARK_TIMEOUT: Duration = Duration::from_secs(10);
/// The annotation of a mark that was set for an older client.
const IMPLICIT: &str = "shoal.dev/implicit";

/// Identifies one run of a restore: the revision of its mark. A later run takes over and invalidates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId(pub u64);

/// The response to [`begin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStarted {
    /// The run that now holds the mark.
    pub id: RestoreId,
    /// False if the cluster may have nodes of an older release, which ignore the mark.
    pub all_nodes_pause: bool,
}

/// Sets the mark, or takes over the mark of an interrupted restore.
///
/// # Errors
/// If the mark cannot be committed.
pub async fn begin(registry: &Registry, caller: &Caller) -> Result<RestoreStarted, Status> {
    let id = set_mark(registry, caller, MarkKind::Cluster, Expect::Any).await?;
    tracing::warn!(user = %caller.identity.user, "restore started; controllers are paused until it finishes");
    Ok(RestoreStarted { id, all_nodes_pause: registry.store().level() >= level::FAILURE_POLICY })
}

/// Sets a mark that pauses only the controllers' work on `namespace`, and limits the run's batches to that namespace.
///
/// # Errors
/// 409 if a restore with another scope is unfinished: finishing this one would resume its controllers.
pub async fn begin_namespace(registry: &Registry, caller: &Caller, namespace: &str) -> Result<RestoreStarted, Status> {
    registry.store().barrier().await.map_err(|error| store_failure(&error))?;
    let mark = registry.store().get(&mark_key());
    let scope = mark.as_ref().map(|mark| scope_of(&mark.value));
    if let Some(other) = scope.filter(|scope| scope.namespace() != Some(namespace)) {
        let subject = other.namespace().map_or_else(|| "the whole cluster".into(), |name| format!("namespace {name}"));
        let message = format!(
            "a restore of {subject} is unfinished; wait for it, run it again, or run `shoal restore --abandon`"
        );
        return Err(Status::new(Reason::Conflict, message));
    }
    let expect = mark.map_or(Expect::Absent, |mark| Expect::Revision(mark.modified));
    let id = set_mark(registry, caller, MarkKind::Namespace(namespace), expect).await?;
    tracing::warn!(user = %caller.identity.user, namespace, "restore of one namespace started");
    Ok(RestoreStarted { id, all_nodes_pause: registry.store().level() >= level::FAILURE_POLICY })
}

/// Sets the mark for the import `name`, or takes over its own mark. The run cannot delete or displace an object.
///
/// # Errors
/// 409 if a restore or another import is unfinished, or the feature level is too low.
pub async fn begin_import(registry: &Registry, caller: &Caller, name: &str) -> Result<RestoreStarted, Status> {
    registry.store().barrier().await.map_err(|error| store_failure(&error))?;
    let mark = registry.store().get(&mark_key());
    let current = mark.as_ref().map(|mark| parse(&mark.value)).transpose()?;
    import::check_begin(name, registry.store().level(), current.as_ref())?;
    let expect = mark.map_or(Expect::Absent, |mark| Expect::Revision(mark.modified));
    let id = set_mark(registry, caller, MarkKind::Import(name), expect).await?;
    tracing::warn!(user = %caller.identity.user, "import started; controllers are paused until it finishes");
    Ok(RestoreStarted { id, all_nodes_pause: true })
}

/// The scope of the restore in progress, as the local replica has it.
pub fn current_scope(store: &Store) -> Option<RestoreScope> {
    store.get(&mark_key()).map(|mark| scope_of(&mark.value))
}

/// Commits one batch, bypassing admission. Pods follow the rules of [`pods`].
///
/// # Errors
/// 409 if `id` no longer holds the mark; 400 or 403 for an invalid batch. Applying a batch again is safe.
pub async fn apply(registry: &Registry, caller: &Caller, id: RestoreId, batch: &Batch) -> Result<Restored, Status> {
    check_size(batch, BATCH_WRITES)?;
    Applier { registry, caller, id: Some(id) }.apply(batch).await
}

/// Commits a batch of an older client, which does not call [`begin`] and [`finish`], under a mark that expires.
///
/// # Errors
/// As [`apply`].
pub async fn apply_unannounced(registry: &Arc<Registry>, caller: &Caller, batch: &Batch) -> Result<Restored, Status> {
    check_size(batch, Txn::MAX_OPS)?;
    registry.store().barrier().await.map_err(|error| store_failure(&error))?;
    let applier = Applier { registry, caller, id: None };
    // An invalid batch must not pause the controllers.
    applier.prepare(batch)?;
    let mark = registry.store().get(&mark_key());
    let is_implicit =
        |mark: Value| mark.pointer("/metadata/annotations").is_some_and(|all| all.get(IMPLICIT).is_some());
    if mark.as_ref().is_none_or(|mark| parse(&mark.value).is_ok_and(is_implicit)) {
        let (registry, caller) = (Arc::clone(registry), caller.clone());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The mark must expire even if the request is cancelled while the mark is being committed.
        spawn_bounded(async move {
            let marked = set_mark(&registry, &caller, MarkKind::Implicit, Expect::Any).await;
            let id = marked.as_ref().ok().copied();
            let _ = sender.send(marked);
            let (Some(id), weak) = (id, Arc::downgrade(&registry)) else { return };
            drop(registry);
            tokio::time::sleep(IMPLICIT_MARK_TIMEOUT).await;
            // The finish fails if a later batch has renewed the mark.
            if let Some(registry) = weak.upgrade() {
                let _ = finish(&registry, &caller, id).await;
            }
        });
        receiver.await.map_err(|_| Status::internal("failed to set the restore mark"))??;
    }
    applier.apply(batch).await
}

/// Removes the mark after the last batch.
///
/// # Errors
/// 409 if `id` no longer holds the mark.
pub async fn finish(registry: &Registry, caller: &Caller, id: RestoreId) -> Result<(), Status> {
    // Most implicit marks have been renewed; they need no log entry to find that out.
    if registry.store().get(&mark_key()).is_some_and(|mark| mark.modified.0 > id.0) {
        return Err(superseded());
    }
    let remove = Op { key: mark_key(), expect: Expect::Revision(Revision(id.0)), action: OpAction::Delete };
    commit(registry, caller, vec![remove]).await.map_err(|error| failure(&error))?;
    tracing::info!("restore finished; controllers resume");
    Ok(())
}

/// Removes the mark of any restore, so that controllers resume on the objects as they are. Returns whether there was one.
///
/// # Errors
/// If there is no quorum.
pub async fn abandon(registry: &Registry, caller: &Caller) -> Result<bool, Status> {
    registry.store().barrier().await.map_err(|error| store_failure(&error))?;
    if registry.store().get(&mark_key()).is_none() {
        return Ok(false);
    }
    let remove = Op { key: mark_key(), expect: Expect::Any, action: OpAction::Delete };
    commit(registry, caller, vec![remove]).await.map_err(|error| store_failure(&error))?;
    tracing::warn!(user = %caller.identity.user, "restore abandoned; controllers resume");
    Ok(true)
}

#[derive(Clone, Copy)]
enum MarkKind<'a> {
    Cluster,
    /// For an older client.
    Implicit,
    Namespace(&'a str),
    Import(&'a str),
}

struct Applier<'a> {
    registry: &'a Registry,
    caller: &'a Caller,
    /// `None` for an older client.
    id: Option<RestoreId>,
}

/// A batch, evaluated against the local replica.
#[derive(Default)]
struct PreparedBatch {
    ops: Vec<Op>,
    /// The pods to delete with their grace period, with their uids.
    pod_deletions: Vec<(ObjectKey, String)>,
    response: Restored,
}

impl Applier<'_> {
    async fn apply(&self, batch: &Batch) -> Result<Restored, Status> {
        for _ in 0..MAX_ATTEMPTS {
            self.registry.store().barrier().await.map_err(|error| store_failure(&error))?;
            let PreparedBatch { mut ops, pod_deletions, mut response } = self.prepare(batch)?;
            let has_writes = !ops.is_empty();
            let mark = self.id.map(|id| Expect::Revision(Revision(id.0)));
            ops.extend(mark.map(|expect| Op { key: mark_key(), expect, action: OpAction::Check }));
            if !ops.is_empty() {
                match commit(self.registry, self.caller, ops).await {
                    Ok(revision) => response.revision = has_writes.then_some(revision.0),
                    // A node has updated one of the pods, or a cluster-scoped object has changed.
                    Err(store::Error::Conflict { key, .. }) if !is_mark(&key) => continue,
                    Err(error) => return Err(failure(&error)),
                }
            }
            let deletions = pod_deletions.into_iter().map(|(key, uid)| self.delete_pod(key, uid));
            futures::future::try_join_all(deletions).await?;
            return Ok(response);
        }
        Err(Status::new(Reason::Conflict, "the objects of this batch keep changing; run the restore again"))
    }

    fn prepare(&self, Batch(writes): &Batch) -> Result<PreparedBatch, Status> {
        let mut prepared = PreparedBatch::default();
        let store = self.registry.store();
        let mark = store.get(&mark_key()).filter(|mark| self.id.is_some_and(|id| id.0 == mark.modified.0));
        let is_import = mark.as_ref().is_some_and(|mark| import_of(&parse(&mark.value).unwrap_or_default()).is_some());
        // Without its mark, the batch fails at the commit.
        let scope = mark.map_or_default(|mark| scope_of(&mark.value));
        for RestoreWrite { key, value } in writes {
            let expect = if is_import {
                import::check_write(store, key, value.as_deref())?
            } else {
                check_scope(store, &scope, key, value.as_deref())?
            };
            // An older client takes the record for an ordinary object, and would replace or delete it.
            if token_keys::is_record(key) || &*key.resource == image_catalog::RESOURCE {
                continue;
            }
            if let Some(saved) = value.as_deref().filter(|_| token_keys::is_secret(key) && scope.namespace().is_none())
            {
                prepared.ops.extend(keys::import(store, self.registry.world(), saved)?);
                continue;
            }
            let (value, expect) = keep_volume_node(store, key, value.as_ref(), expect);
            let (value, expect) = keep_encryption(store, key, value, expect);
            match action(key, value.clone())? {
                Err(why) => prepared.response.left_out.push(format!("{key}: {why}")),
                Ok(action) if key.is(id::PODS) => self.prepare_pod(key, value.as_deref(), action, &mut prepared)?,
                Ok(action) => prepared.ops.push(Op { key: key.clone(), expect, action }),
            }
        }
        Ok(prepared)
    }

    fn prepare_pod(
        &self,
        key: &ObjectKey,
        saved: Option<&[u8]>,
        action: OpAction,
        prepared: &mut PreparedBatch,
    ) -> Result<(), Status> {
        let record = self.registry.store().get(key);
        let expect = record.as_ref().map_or(Expect::Absent, |record| Expect::Revision(record.modified));
        let current = record.as_ref().map(|record| parse(&record.value).unwrap_or_default());
        let saved = saved.map(parse).transpose()?;
        let change = saved.as_ref().map_or(PodChange::Delete, |saved| pods::change(saved, current.as_ref()));
        // An older client sends every pod of the backup.
        let is_skipped = self.id.is_none() && saved.is_some_and(|saved| pods::is_left_to_controller(&saved, false));
        match change {
            PodChange::Keep => {}
            PodChange::Create if is_skipped => {}
            PodChange::Create => prepared.ops.push(Op { key: key.clone(), expect, action }),
            PodChange::Update(pod) => match encode(&key.resource, &pod) {
                Ok(encoded) => prepared.ops.push(Op { key: key.clone(), expect, action: encoded.into_action() }),
                Err(error) => prepared.response.left_out.push(format!("{key}: {error}")),
            },
            PodChange::Delete | PodChange::Replace => {
                prepared.pod_deletions.extend(current.map(|pod| (key.clone(), text(&pod, "/metadata/uid").to_owned())));
                if change == PodChange::Replace && self.id.is_some() {
                    prepared.response.waiting.push(key.clone());
                } else if change == PodChange::Replace {
                    let why = "another pod of this name is terminating; run the restore again when it is gone";
                    prepared.response.left_out.push(format!("{key}: {why}"));
                }
            }
        }
        Ok(())
    }

    async fn delete_pod(&self, key: ObjectKey, uid: String) -> Result<(), Status> {
        let target = ResourceRef::object(row(id::PODS)?, &key.namespace, &key.name);
        let preconditions = Preconditions { uid: Some(uid).filter(|uid| !uid.is_empty()), resource_version: None };
        let options = DeleteOptions { dry_run: false, preconditions, propagation: None, grace_seconds: None };
        // Like the other writes of a restore, this one skips admission: the restore may be the repair of a webhook.
        match self.registry.pipeline(self.caller, target).inner().delete(&options).await {
            Err(status) if status.reason != Reason::NotFound => Err(status),
            _ => Ok(()),
        }
    }
}

/// Keeps a local volume on the node that has its data. It may have moved since the client made its plan, and an older
/// client does not know that volumes move.
fn keep_volume_node(store: &Store, key: &ObjectKey, value: Option<&Bytes>, expect: Expect) -> (Option<Bytes>, Expect) {
    let record = key.is(id::PERSISTENT_VOLUMES).then(|| store.get(key)).flatten();
    let Some((value, record)) = value.zip(record) else { return (value.cloned(), expect) };
    let saved = parse(value).unwrap_or_default();
    let current = parse(&record.value).unwrap_or_default();
    let is_member = |node: &&str| store.get(&ObjectKey::new(id::NODES, "", node)).is_some();
    let node = mapping::node_of(&current).filter(is_member).or(mapping::node_of(&saved));
    let adapted = node.map(|node| mapping::on_node(&saved, Some(&current), node)).filter(|adapted| *adapted != saved);
    let expect = if matches!(expect, Expect::Any) { Expect::Revision(record.modified) } else { expect };
    (Some(adapted.map_or_else(|| value.clone(), |adapted| adapted.to_string().into())), expect)
}

/// Keeps the cluster's `network.encryption` in the restored settings.
fn keep_encryption(store: &Store, key: &ObjectKey, value: Option<Bytes>, expect: Expect) -> (Option<Bytes>, Expect) {
    let Some(saved) = value.as_ref().filter(|_| settings::is_config_map(key)) else { return (value, expect) };
    let record = store.get(key);
    let current = record.as_ref().and_then(|record| parse(&record.value).ok()).unwrap_or_default();
    let adapted = settings::keep_encryption(&parse(saved).unwrap_or_default(), &current);
    let expect = record.map_or(Expect::Absent, |record| Expect::Revision(record.modified));
    (adapted.map(|adapted| Bytes::from(adapted.to_string())).or(value), expect)
}

/// Rejects a write outside `scope`. Returns the precondition that keeps the write inside it until the commit.
fn check_scope(store: &Store, scope: &RestoreScope, key: &ObjectKey, value: Option<&[u8]>) -> Result<Expect, Status> {
    let Some(namespace) = scope.namespace() else { return Ok(Expect::Any) };
    let is_volume = key.is(id::PERSISTENT_VOLUMES);
    let is_inside = match value {
        Some(value) => scope.contains(key, || parse(value).unwrap_or_default()),
        None => is_allocation(key) || (!key.namespace.is_empty() && scope.contains(key, Value::default)),
    };
    if !is_inside {
        return Err(Status::new(Reason::Forbidden, format!("a restore of namespace {namespace} cannot write {key}")));
    }
    if !is_volume && !is_allocation(key) {
        return Ok(Expect::Any);
    }
    let Some(record) = store.get(key) else { return Ok(Expect::Absent) };
    let current = parse(&record.value).unwrap_or_default();
    let is_free = holder(key, &current).map_or(is_volume, |(held_in, _)| held_in == namespace);
    if !is_free {
        let message = format!("another namespace has taken {key} during the restore; run the restore again");
        return Err(Status::new(Reason::Conflict, message));
    }
    Ok(Expect::Revision(record.modified))
}

async fn set_mark(
    registry: &Registry,
    caller: &Caller,
    kind: MarkKind<'_>,
    expect: Expect,
) -> Result<RestoreId, Status> {
    let world = registry.world();
    let mut metadata = json!({
        "name": MARK_NAME,
        "namespace": MARK_NAMESPACE,
        "uid": Uid::random(&mut world.entropy.fork()).to_string(),
        "creationTimestamp": world.clock.now().rfc3339(),
    });
    let mut data = json!({ "user": &*caller.identity.user });
    match kind {
        MarkKind::Cluster => {}
        MarkKind::Implicit => set(&mut metadata, "annotations", json!({ IMPLICIT: "true" })),
        MarkKind::Namespace(namespace) => set(&mut data, "namespace", namespace),
        MarkKind::Import(name) => set(&mut data, "import", name),
    }
    let mark = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
    let key = mark_key();
    let action = encode(&key.resource, &mark).map_err(|error| Status::internal(error.to_string()))?.into_action();
    let revision = commit(registry, caller, vec![Op { key, expect, action }]).await;
    revision.map(|revision| RestoreId(revision.0)).map_err(|error| store_failure(&error))
}

async fn commit(registry: &Registry, caller: &Caller, ops: Vec<Op>) -> Result<Revision, store::Error> {
    let committed = registry.store().commit(Txn { ops, fence: None, cause: caller.cause }).await?;
    Ok(committed.revision)
}

fn check_size(batch: &Batch, limit: usize) -> Result<(), Status> {
    if batch.0.len() > limit {
        return Err(Status::bad_request(format!("a batch has at most {limit} changes")));
    }
    Ok(())
}

fn failure(error: &store::Error) -> Status {
    if matches!(error, store::Error::Conflict { .. }) { superseded() } else { store_failure(error) }
}

fn superseded() -> Status {
    Status::new(Reason::Conflict, "this restore was abandoned, or another restore has taken over")
}
