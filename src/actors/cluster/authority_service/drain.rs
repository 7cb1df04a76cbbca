//! The steps of a node's drain. They run on the leader, so a node without
//! administrator credentials can drain itself. The client repeats them and enforces the timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use serde_json::json;
use tokio::time::sleep;

use super::{AuthorityService, refused};
use crate::cluster::volume_copies;
use crate::pushed_images::copies::last_copies;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::Rejection;
use shoal_model::{CollectTree as _, NodeId, ObjectKey, Scope};
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::removal::{self, DrainProgress, DrainStep};
use shoal_plan::storage::volume_snapshot::{SNAPSHOT_CONTENTS, SnapshotContent};
use shoal_plan::{Command, replacement};
use shoal_store::{Store, level};
use shoal_view::Stored as _;

/// Evictions that are in progress at a time.
const MAX_CONCURRENT_EVICTIONS: usize = 16;
/// Time for the evictions of one step; less than the caller waits. The next step does the rest.
const EVICTION_TIME: Duration = Duration::from_secs(3);

impl AuthorityService {
    /// Takes one step of the drain of `node`.
    pub(super) async fn drain(&self, node: &NodeId, step: DrainStep) -> Result<DrainProgress, Rejection> {
        if step == DrainStep::Check {
            self.check_removal(node).await?;
        }
        self.drain_step(node, step).await.map_err(refused)
    }

    async fn drain_step(&self, node: &NodeId, step: DrainStep) -> Result<DrainProgress, Status> {
        self.see_everything().await?;
        let key = ObjectKey::new(id::NODES, "", &node.0);
        let object = self.cache.snapshot().get(&key).and_then(|object| object.view::<Node>().ok());
        let is_reachable = self.view.borrow().reaches(node);
        let mut progress = DrainProgress {
            is_live: object.is_some() && is_reachable,
            is_away: !is_reachable && object.as_ref().is_some_and(|object| !fencing::is_declared(object)),
            was_cordoned: object.is_some_and(|object| object.spec.as_ref().is_some_and(is_cordoned)),
            revision: self.store.revision().0,
            can_replace: self.store.level() >= level::PROCEDURES,
            ..DrainProgress::default()
        };
        match step {
            DrainStep::Check | DrainStep::Inspect => {
                progress.local_volumes = self.local_volumes(node)?;
                progress.local_volumes.extend(self.describe_volumes(node, removal::retained_local_volume)?);
                if progress.is_live {
                    progress.obstacles = super::evacuation::obstacles(&self.store, &self.cache.snapshot(), node).await;
                }
                // Only a node that still runs can replace a damaged copy.
                progress.pushed_images = if progress.is_live && step == DrainStep::Check {
                    Box::pin(self.image_copies.unverified_copies(&self.mesh, &self.store, &node.0)).await?
                } else {
                    self.last_image_copies(node)?
                };
                if step == DrainStep::Check {
                    progress.last_volume_copies = volume_copies::last_copies(&self.mesh, &self.store, &node.0).await?;
                }
                progress.volume_snapshots = self.volume_snapshots(node)?;
                let snapshot = self.cache.snapshot();
                for pod in snapshot.pods_on(&node.0).filter(|pod| removal::is_drained(pod)) {
                    describe(pod, Some(&self.store), &mut progress);
                    let is_single_writer = removal::is_single_writer(pod, &|key| Some(self.store.get(key)?.object()));
                    progress.single_writers.extend(is_single_writer.then(|| name(pod)));
                    progress.host_paths.extend(removal::host_paths(pod));
                }
            }
            DrainStep::Evict { since } | DrainStep::Replace { since } if progress.is_live => {
                if !progress.was_cordoned {
                    self.set_unschedulable(key, Some(true)).await?;
                    self.see_everything().await?;
                    progress.revision = self.store.revision().0;
                }
                let replace_first = matches!(step, DrainStep::Replace { .. });
                self.evict_pods(node, since.unwrap_or(progress.revision), replace_first, &mut progress).await;
            }
            DrainStep::Cordon if progress.is_live && !progress.was_cordoned => {
                self.set_unschedulable(key, Some(true)).await?;
            }
            DrainStep::Volumes { action } => {
                progress.volumes = super::evacuation::step(&self.store, &self.cluster_config, &node.0, action).await?;
            }
            DrainStep::Uncordon if progress.was_cordoned => self.set_unschedulable(key, None).await?,
            DrainStep::Evict { .. } | DrainStep::Replace { .. } | DrainStep::Cordon | DrainStep::Uncordon => {}
        }
        Ok(progress)
    }

    async fn set_unschedulable(&self, key: ObjectKey, unschedulable: Option<bool>) -> Result<(), Status> {
        let body = json!({ "spec": { "unschedulable": unschedulable } });
        self.cluster_config.execute(Command::Patch { key, subresource: None, body }).await
    }

    /// Requests the evictions that are due among the pods created up to revision `since`.
    async fn evict_pods(&self, node: &NodeId, since: u64, replace_first: bool, progress: &mut DrainProgress) {
        let pods: Vec<_> = self.cache.snapshot().pods_on(&node.0).cloned().collect();
        let existed = |pod: &Object| self.store.get(&pod.key).is_some_and(|record| record.created.0 <= since);
        let pods: Vec<&Object> =
            pods.iter().map(|pod| &**pod).filter(|pod| removal::is_drained(pod) && existed(pod)).collect();
        for pod in &pods {
            describe(pod, replace_first.then_some(&self.store), progress);
        }
        let due = removal::due_evictions(&pods);
        let evictions: Vec<_> = due.into_iter().map(|pod| self.evict(pod, replace_first)).collect();
        let refusals = futures::stream::iter(evictions).buffer_unordered(MAX_CONCURRENT_EVICTIONS);
        let refusals: Vec<_> = refusals.take_until(sleep(EVICTION_TIME)).collect().await;
        progress.blocked = refusals.into_iter().flatten().collect_tree::<BTreeMap<_, _>>();
    }

    /// Returns the pod's name and the reason if the eviction is refused.
    async fn evict(&self, pod: &Object, replace_first: bool) -> Option<(String, String)> {
        let refusal = self.cluster_config.evict(&pod.key, pod.uid(), replace_first).await.err()?;
        let reason = refusal.causes.first().map_or(&refusal.message, |cause| &cause.message);
        (refusal.reason != Reason::NotFound).then(|| (name(pod), reason.clone()))
    }

    fn volume_snapshots(&self, node: &NodeId) -> Result<Vec<String>, Status> {
        let listed = self.store.list(&Scope::resource(SNAPSHOT_CONTENTS, None), None, None, 0);
        let records = listed.map_err(|error| Status::internal(error.to_string()))?.records;
        let objects = records.iter().map(|one| Object::read(one.key.clone(), one.modified, one.value.clone()));
        let contents = objects.filter_map(|object| SnapshotContent::of(&object).ok());
        let own = contents.filter(|content| content.handle.as_ref().is_some_and(|handle| *handle.node == *node.0));
        Ok(own.map(|content| content.snapshot_key()).map(|key| format!("{}/{}", key.namespace, key.name)).collect())
    }

    pub(super) fn last_image_copies(&self, node: &NodeId) -> Result<Vec<String>, Status> {
        let view = self.view.borrow().clone();
        last_copies(&self.store, &node.0, &|other| view.reaches(&NodeId(other.into())))
    }

    pub(super) fn local_volumes(&self, node: &NodeId) -> Result<Vec<String>, Status> {
        self.describe_volumes(node, removal::bound_local_volume)
    }

    fn describe_volumes(
        &self,
        node: &NodeId,
        select: fn(&PersistentVolume, &str) -> Option<String>,
    ) -> Result<Vec<String>, Status> {
        let listed = self.store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0);
        let records = listed.map_err(|error| Status::internal(error.to_string()))?.records;
        let volumes =
            records.iter().filter_map(|record| serde_json::from_slice::<PersistentVolume>(&record.value).ok());
        Ok(volumes.filter_map(|volume| select(&volume, &node.0)).collect())
    }
}

/// Lists a remaining pod in `progress`. With a store, also reports why the pod cannot be replaced first. The cache
/// would lack Deployments if their controller runs on another node.
fn describe(pod: &Object, store: Option<&Store>, progress: &mut DrainProgress) {
    progress.remaining.push(name(pod));
    progress.bare.extend(removal::is_bare(pod).then(|| name(pod)));
    progress.empty_dirs.extend(removal::has_empty_dir(pod).then(|| name(pod)));
    progress.stuck.extend(replacement::is_stuck(pod).then(|| name(pod)));
    if let Some(store) = store.filter(|_| !pod.is_terminating())
        && let Err(obstacle) = replacement::check(pod, &|key| Some(Arc::new(store.get(key)?.object())))
    {
        progress.unreplaced.insert(name(pod), obstacle.to_string());
    }
}

fn is_cordoned(spec: &k8s_openapi::api::core::v1::NodeSpec) -> bool {
    spec.unschedulable == Some(true)
}

fn name(pod: &Object) -> String {
    format!("{}/{}", pod.key.namespace, pod.key.name)
}
