//! What the workload controllers and the scheduler would do about some objects, played through in memory: `shoal plan`.
//!
//! Nodes are taken to succeed at once: a pod that is placed is ready, one that is deleted is gone, a volume is made. What controllers write gets the
//! defaults of its kind and passes no admission, so quotas and limit ranges are not asked; only a pod's priority is looked up.

pub mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use crate::scheduler;
use shoal_kube::json::{at, is_true, number, set, text};
use shoal_kube::object::Object;
use shoal_kube::patch::{self, Kind};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Revision, Timestamp, Uid};
use shoal_plan::storage::local;
use shoal_plan::{Command, Controller, Snapshot, write};

/// Turns of all controllers after which the preview is given up.
pub const MAX_TURNS: usize = 10_000;
/// For how long new pods are taken to have been ready, so that no `minReadySeconds` is waited for.
const READY_FOR: Duration = Duration::from_hours(24);

/// The least that a new object takes from the budget: decoded and indexed, a small pod needs many times its JSON size.
const CREATION_COST: usize = 8 << 10;
/// The number of objects that a controller plans for before the budget is checked again.
const BATCH: usize = 4;

/// The outcome.
pub struct Preview {
    /// The cluster afterwards.
    pub snapshot: Snapshot,
    /// Objects that are deleted, each with the controller that does it.
    pub deleted: BTreeMap<ObjectKey, &'static str>,
    /// Whether the controllers came to rest within [`MAX_TURNS`].
    pub settled: bool,
    changed: Vec<Arc<Object>>,
    now: Timestamp,
    /// Bytes of objects that may still be written.
    budget: usize,
}

/// The resources that a preview is made from.
pub fn sources() -> BTreeSet<ResourceId> {
    let made = [id::DEPLOYMENTS, id::DAEMON_SETS, id::JOBS, id::PRIORITY_CLASSES, id::CONTROLLER_REVISIONS];
    scheduler::SOURCES.iter().copied().chain(made).chain([id::RESOURCE_CLAIM_TEMPLATES]).collect_tree()
}

impl Preview {
    /// Stores `objects`, and lets the controllers act. Those without a uid are completed as new ones.
    pub fn of(snapshot: &Snapshot, objects: Vec<(ObjectKey, Value)>, now: Timestamp, rng: &mut dyn Rng) -> Self {
        Self::within(usize::MAX, &|| false, snapshot, objects, now, rng)
    }

    /// Like [`Self::of`], but stops unsettled once `budget` bytes of objects have been written. Each new object counts
    /// 8 KiB more than its size. It also stops once `is_cancelled` returns true.
    pub fn within(
        budget: usize,
        is_cancelled: &dyn Fn() -> bool,
        snapshot: &Snapshot,
        objects: Vec<(ObjectKey, Value)>,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Self {
        let snapshot = snapshot.clone();
        let mut preview = Self { snapshot, deleted: BTreeMap::new(), settled: false, changed: Vec::new(), now, budget };
        let controllers = crate::workload_controllers();
        controllers.iter().for_each(|controller| controller.prepare(&mut preview.snapshot));
        for (key, body) in objects {
            if text(&body, "/metadata/uid").is_empty() {
                preview.create(key, &body, rng);
            } else {
                preview.store(key, body);
            }
        }
        preview.settled = (0..MAX_TURNS).any(|_| {
            let changed = std::mem::take(&mut preview.changed);
            controllers.iter().for_each(|controller| preview.turn(&**controller, &changed, is_cancelled, rng));
            changed.is_empty() || preview.budget == 0
        });
        preview.settled &= preview.budget > 0;
        preview
    }

    fn turn(
        &mut self,
        controller: &dyn Controller,
        changed: &[Arc<Object>],
        is_cancelled: &dyn Fn() -> bool,
        rng: &mut dyn Rng,
    ) {
        let followed: Vec<&Object> =
            changed.iter().map(|one| &**one).filter(|one| controller.follows().covers(one)).collect();
        let mut keys: BTreeSet<_> = controller.wakes(&followed, &self.snapshot).into_iter().collect_tree();
        for object in followed {
            if self.has_ended(is_cancelled) {
                return;
            }
            keys.extend(controller.marks(object, &self.snapshot));
        }
        let keys = Vec::from_iter(keys);
        // The scheduler orders its whole batch by priority.
        let batch = if controller.name() == scheduler::NAME { usize::MAX } else { BATCH };
        for keys in keys.chunks(batch) {
            if self.has_ended(is_cancelled) {
                return;
            }
            for plan in controller.reconcile_batch(keys, &self.snapshot, self.now, rng).into_iter().flatten() {
                plan.commands.into_iter().for_each(|command| self.execute(controller.name(), command, rng));
            }
        }
    }

    fn has_ended(&mut self, is_cancelled: &dyn Fn() -> bool) -> bool {
        if is_cancelled() {
            self.budget = 0;
        }
        self.budget == 0
    }

    fn execute(&mut self, by: &'static str, command: Command, rng: &mut dyn Rng) {
        match command {
            _ if self.budget == 0 => {}
            Command::Create { resource, namespace, body } => {
                self.create(ObjectKey::new(resource, &namespace, text(&body, "/metadata/name")), &body, rng);
            }
            Command::Update { key, body, .. } => self.edit(key, |_| body),
            Command::Patch { key, body, .. } => self.edit(key, |old| merged(old, &body)),
            Command::Apply { key, body, .. } => self.edit(key, |old| {
                let mut new = old.clone();
                shoal_kube::managed::merge_own(&mut new, &body);
                new
            }),
            Command::Bind { key, node, .. } => {
                let since = Timestamp(self.now.0 - READY_FOR.as_micros() as i64).rfc3339();
                let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": since }] });
                self.edit(key, |pod| merged(pod, &json!({ "spec": { "nodeName": node }, "status": status })));
            }
            Command::Delete { key, .. } => {
                self.changed.extend(self.snapshot.remove(&key));
                self.deleted.entry(key).or_insert(by);
            }
            Command::Event { .. } => {}
        }
    }

    fn create(&mut self, key: ObjectKey, body: &Value, mut rng: &mut dyn Rng) {
        let catalog = self.snapshot.catalog().current();
        let Some(kind) = catalog.of_key(&key).filter(|_| self.snapshot.get(&key).is_none()) else { return };
        let (uid, now) = (Uid::random(&mut rng).to_string(), self.now.rfc3339());
        let mut stamp = json!({ "metadata": { "namespace": &*key.namespace, "uid": uid, "creationTimestamp": now, "generation": 1 } });
        if key.is(id::PODS) {
            set(&mut stamp, "spec", self.priority(text(body, "/spec/priorityClassName")));
            set(&mut stamp, "status", json!({ "phase": "Pending" }));
        } else if key.is(id::PERSISTENT_VOLUMES) {
            write::set_at(&mut stamp, &["metadata", "annotations", local::STATE], local::PROVISIONED);
        }
        let mut body = merged(body, &stamp);
        shoal_kube::default::apply(kind, &mut body);
        if key.is(id::PODS) {
            shoal_kube::default::pod_level_resources(&mut body);
        }
        self.budget = self.budget.saturating_sub(CREATION_COST);
        self.store(key, body);
    }

    /// What a pod's spec gets of the class that it names, or of the default one.
    fn priority(&self, name: &str) -> Value {
        let mut classes = self.snapshot.list(id::PRIORITY_CLASSES, None).filter_map(|class| class.value().ok());
        let class = classes
            .find(|class| text(class, "/metadata/name") == name || name.is_empty() && is_true(class, "/globalDefault"));
        let class = class.unwrap_or_default();
        json!({ "priority": number(&class, "/value"), "preemptionPolicy": at(&class, "/preemptionPolicy") })
    }

    fn edit(&mut self, key: ObjectKey, edit: impl FnOnce(&Value) -> Value) {
        let Some(old) = self.snapshot.get(&key).and_then(|object| object.value().ok()) else { return };
        let new = edit(&old);
        if new != old {
            self.store(key, new);
        }
    }

    fn store(&mut self, key: ObjectKey, body: Value) {
        if self.budget == 0 {
            return;
        }
        let json = body.to_string();
        self.budget = self.budget.saturating_sub(json.len());
        let object = Arc::new(Object::read(key, Revision(self.snapshot.revision().0 + 1), json.into()));
        self.changed.extend(self.snapshot.get(&object.key).cloned());
        self.snapshot.put(Arc::clone(&object));
        self.changed.push(object);
    }
}

fn merged(object: &Value, patch: &Value) -> Value {
    patch::apply(Kind::Merge, "", object, patch).unwrap_or_else(|_| object.clone())
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_chacha::ChaCha12Rng;

    use super::*;

    #[test]
    fn a_preview_creates_no_more_pods_than_its_budget_allows() {
        let preview = |replicas: i32, is_cancelled: bool| {
            let labels = json!({ "app": "web" });
            let containers = json!([{ "name": "web", "image": "web" }]);
            let body = json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" },
                "spec": {
                    "replicas": replicas, "selector": { "matchLabels": labels },
                    "template": { "metadata": { "labels": labels }, "spec": { "containers": containers } },
                },
            });
            let objects = vec![(ObjectKey::new(id::DEPLOYMENTS, "shop", "web"), body)];
            let (before, mut rng) = (Snapshot::default(), ChaCha12Rng::seed_from_u64(7));
            let after = Preview::within(32 * CREATION_COST, &|| is_cancelled, &before, objects, Timestamp(0), &mut rng);
            (after.snapshot.list(id::PODS, None).count(), after.settled)
        };
        assert_eq!(preview(3, false), (3, true));
        assert_eq!(preview(3, true), (0, false));
        let (pods, settled) = preview(2_000_000_000, false);
        assert!((20..32).contains(&pods) && !settled, "{pods} pods, settled: {settled}");
    }
}
