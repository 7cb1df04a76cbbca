//! A small API for planners: snapshots built by hand, and plans carried out in memory.

mod aggregation;
mod annotations;
mod bursts;
mod deleted_keys;
mod dying;
mod failure_policy;
mod failures;
mod flows;
mod growth;
pub(crate) mod history;
mod joining;
mod keeping;
mod quiet;
mod replacement;
mod roles;
mod shared_status;
mod unreadable;
pub(crate) mod workloads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use serde_json::{Value, json};

use k8s_openapi::api::core::v1::Node;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::strategy::{self, Deletion};
use shoal_model::{ObjectKey, ResourceId, Revision, Timestamp};
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::liveness::doubts::{Doubts, GossipReport};
use shoal_plan::command::Propagation;
use shoal_plan::queue::Queue;
use shoal_plan::rights::controllers::allows;
use shoal_plan::snapshot::DeclaredDead;
use shoal_plan::{Command, Controller, Plan, Snapshot, wake};

/// 2026-11-20T00:00:00Z.
pub(super) const START: Timestamp = Timestamp(1_795_132_800_000_000);
/// Rounds after which controllers that still write are taken to be in a loop.
const ROUNDS: usize = 400;

/// A cluster in memory: it stores what commands ask for, and lets controllers run until nothing is left to do.
pub(super) struct TestCluster {
    pub snapshot: Snapshot,
    pub now: Timestamp,
    pub rng: ChaCha12Rng,
    /// Reasons and messages of events, in order.
    pub events: Vec<String>,
    /// Commands that changed something, by verb and key, in order.
    pub writes: Vec<String>,
    /// Refuses to create pods, as a quota would.
    pub refuse_pods: bool,
    revision: u64,
    changed: Vec<Arc<Object>>,
    queues: BTreeMap<&'static str, Queue>,
    doubts: Doubts,
    /// The controllers that have seen every change. `None` until the first ones have settled. A refused write
    /// empties it, because the harness does not retry.
    informed: Option<Vec<&'static str>>,
}

impl TestCluster {
    pub(super) fn new() -> Self {
        Self {
            snapshot: Snapshot::default(),
            now: START,
            rng: ChaCha12Rng::seed_from_u64(7),
            events: Vec::new(),
            writes: Vec::new(),
            refuse_pods: false,
            revision: 0,
            changed: Vec::new(),
            queues: BTreeMap::new(),
            doubts: Doubts::default(),
            informed: None,
        }
    }

    /// Stores an object as a client would: uid, times and generation are filled in where they are missing.
    pub(super) fn put(&mut self, mut body: Value) -> ObjectKey {
        let text = |pointer: &str| body.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        let catalog = self.snapshot.catalog().current();
        let row = catalog.by_kind(&text("/apiVersion"), &text("/kind")).expect("a kind that is served");
        let key = row.key(&text("/metadata/namespace"), &text("/metadata/name"));
        let before = self.snapshot.get(&key).and_then(|object| object.value().ok());
        let meta = body["metadata"].as_object_mut().unwrap();
        let serial = self.revision + 1;
        meta.entry("uid").or_insert_with(|| format!("uid-{serial}").into());
        meta.entry("creationTimestamp").or_insert_with(|| self.now.rfc3339().into());
        meta.entry("generation").or_insert_with(|| 1.into());
        if let Some(before) = before.filter(|before| before["spec"] != body["spec"] && !key.is(id::PERSISTENT_VOLUMES)) {
            body["metadata"]["generation"] = (before["metadata"]["generation"].as_i64().unwrap_or(1) + 1).into();
        }
        self.store(&key, &body);
        key
    }

    fn store(&mut self, key: &ObjectKey, body: &Value) {
        self.plant(key, &body.to_string());
        assert_eq!(self.snapshot.get(key).and_then(|object| object.fault()), None);
    }

    /// Stores bytes that may be no object.
    pub(super) fn plant(&mut self, key: &ObjectKey, bytes: &str) {
        self.revision += 1;
        let object = Arc::new(Object::read(key.clone(), Revision(self.revision), bytes.to_owned().into()));
        if let Some(before) = self.snapshot.get(key).filter(|before| wake::needs_old_version(before, &object)) {
            self.changed.push(Arc::clone(before));
        }
        self.snapshot.put(Arc::clone(&object));
        self.changed.push(object);
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) {
        if let Some(gone) = self.snapshot.remove(key) {
            self.revision += 1;
            self.snapshot.advance(Revision(self.revision));
            self.changed.push(gone);
        }
    }

    /// Gossip suspects exactly these nodes from now on.
    pub(super) fn doubt(&mut self, nodes: Vec<String>) {
        for name in self.snapshot.doubt(nodes.into_iter().collect()) {
            let node = self.snapshot.get(&ObjectKey::new(id::NODES, "", &name)).expect("a node that is there");
            self.changed.push(Arc::clone(node));
        }
    }

    pub(super) fn value(&self, key: &ObjectKey) -> Value {
        self.snapshot.get(key).and_then(|object| object.value().ok()).unwrap_or_default()
    }

    /// Changes one object in place.
    pub(super) fn edit(&mut self, key: &ObjectKey, edit: impl FnOnce(&mut Value)) {
        let mut body = self.value(key);
        edit(&mut body);
        self.put(body);
    }

    pub(super) fn list(&self, resource: ResourceId) -> Vec<Value> {
        self.snapshot.list(resource, None).map(|object| object.value().unwrap()).collect()
    }

    pub(super) fn names(&self, resource: ResourceId) -> Vec<String> {
        self.snapshot.list(resource, None).map(|object| object.key.name.to_string()).collect()
    }

    /// What a kubelet would do: the pod runs and is ready (or not) from now on.
    pub(super) fn set_ready(&mut self, key: &ObjectKey, ready: bool) {
        let since = self.now.rfc3339();
        self.edit(key, |pod| {
            pod["status"] = json!({
                "phase": "Running",
                "podIP": "10.0.0.1",
                "conditions": [{
                    "type": "Ready", "status": if ready { "True" } else { "False" }, "lastTransitionTime": since,
                }],
            });
        });
    }

    /// Lets controllers run until all of them are done, time standing still. `after` is called after each plan.
    pub(super) fn settle_with(&mut self, controllers: &[&dyn Controller], mut after: impl FnMut(&Self)) {
        for controller in controllers {
            controller.prepare(&mut self.snapshot);
            self.queues.entry(controller.name()).or_insert_with(|| {
                let mut queue = Queue::default();
                controller.initial().into_iter().for_each(|key| queue.mark(key, 0, START));
                queue
            });
        }
        for _ in 0..ROUNDS {
            let changed = std::mem::take(&mut self.changed);
            let mut idle = true;
            self.see_declared();
            for controller in controllers {
                let queue = self.queues.entry(controller.name()).or_default();
                let (follows, snapshot) = (controller.follows(), self.snapshot.narrowed(controller.follows()));
                let followed = Vec::from_iter(changed.iter().map(|one| &**one).filter(|one| follows.covers(one)));
                let marked = followed.iter().flat_map(|object| controller.marks(object, &snapshot));
                for key in marked.chain(controller.wakes(&followed, &snapshot)) {
                    queue.mark(key, 0, self.now);
                }
                let keys: Vec<_> = queue.take_due(self.now, 512).into_iter().map(|due| due.key).collect();
                let plans = controller.reconcile_batch(&keys, &snapshot, self.now, &mut self.rng);
                for (key, plan) in keys.into_iter().zip(plans) {
                    idle = false;
                    // Only a plan about an object that cannot be read may fail.
                    let is_unreadable = self.snapshot.get(&key).is_some_and(|object| !object.is_readable());
                    let plan = plan.or_else(|fault| if is_unreadable { Ok(Plan::default()) } else { Err(fault) });
                    let plan = plan.expect("everything decodes");
                    if let Some(delay) = plan.again_after {
                        self.queues.entry(controller.name()).or_default().again(key.clone(), delay, self.now);
                    }
                    self.carry(*controller, &key, plan.commands);
                    after(self);
                }
            }
            if idle && self.changed.is_empty() {
                return self.assert_quiet(controllers);
            }
        }
        panic!(
            "controllers do not come to rest; last writes: {:#?}",
            self.writes.iter().rev().take(12).collect::<Vec<_>>()
        );
    }

    /// What the node of the controllers would tell them.
    fn see_declared(&mut self) {
        let report = |object: &Arc<Object>| {
            let declared = object.view::<Node>().is_ok_and(|node| fencing::declaration(&node).is_some());
            (object.key.name.to_string(), GossipReport { doubted: false, declared })
        };
        let now = self.now.since(START);
        self.doubts.look(&self.snapshot.list(id::NODES, None).map(report).collect(), now);
        self.snapshot.set_input(DeclaredDead(self.doubts.declared_for(now)));
    }

    pub(super) fn settle(&mut self, controllers: &[&dyn Controller]) {
        self.settle_with(controllers, |_| {});
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
    }

    fn carry(&mut self, controller: &dyn Controller, key: &ObjectKey, commands: Vec<Command>) {
        let begun = Revision(self.revision);
        let check = |command: &Command| {
            assert!(
                allows(controller.name(), command.access()),
                "{} may not {:?}",
                controller.name(),
                command.access()
            );
        };
        commands.iter().for_each(check);
        for command in commands {
            if self.refuse_pods && matches!(&command, Command::Create { resource, .. } if *resource == id::PODS) {
                self.informed = Some(Vec::new());
                let said = controller.refused(key, &command, "exceeded quota", &self.snapshot, self.now).unwrap();
                said.into_iter().inspect(check).for_each(|command| assert!(self.apply(command)));
                return;
            }
            let changes = match &command {
                Command::Update { key, .. } | Command::Apply { key, subresource: Some(_), .. } => Some(key.clone()),
                _ => None,
            };
            if !self.apply(command) {
                let newest = changes.and_then(|key| self.snapshot.get(&key)).map(|object| object.revision);
                assert!(newest.is_none_or(|newest| newest <= begun), "a plan for {key} outdates its own commands");
                self.queues.entry(controller.name()).or_default().mark(key.clone(), 0, self.now);
                return;
            }
        }
    }

    /// Carries one command out; `false` where it was made from an old version.
    pub(super) fn apply(&mut self, command: Command) -> bool {
        match command {
            Command::Create { resource, namespace, body } => self.create(resource, &namespace, body),
            Command::Update { key, subresource, revision, body } => {
                if self.snapshot.get(&key).is_none_or(|object| object.revision != revision) {
                    return false;
                }
                self.update(&key, subresource, body);
            }
            Command::Patch { key, subresource, mut body } => {
                let asked = body.get_mut("metadata").and_then(|meta| meta.as_object_mut()?.remove("resourceVersion"));
                if asked
                    .is_some_and(|asked| self.snapshot.get(&key).is_none_or(|one| asked != one.revision.to_string()))
                {
                    return false;
                }
                let mut whole = self.value(&key);
                json_patch::merge(&mut whole, &body);
                self.update(&key, subresource, whole);
            }
            Command::Apply { key, subresource, uid, revision, body } => {
                let Some(known) = self.snapshot.get(&key) else { return false };
                if revision.is_some_and(|asked| asked != known.revision) || uid.is_some_and(|uid| uid != known.uid()) {
                    return false;
                }
                let mut whole = self.value(&key);
                shoal_kube::managed::merge_own(&mut whole, &body);
                self.update(&key, subresource, whole);
            }
            Command::Bind { key, node, .. } => {
                self.writes.push(format!("bind {key} {node}"));
                self.edit(&key, |pod| pod["spec"]["nodeName"] = node.into());
            }
            Command::Delete { key, revision, propagation, grace_seconds, .. } => {
                let now = self.snapshot.get(&key).map(|object| object.revision);
                if now.is_some() && revision.is_some_and(|revision| now != Some(revision)) {
                    return false;
                }
                self.delete(&key, propagation, grace_seconds);
            }
            Command::Event { reason, message, .. } => self.events.push(format!("{reason}: {message}")),
        }
        true
    }

    fn create(&mut self, resource: ResourceId, namespace: &str, mut body: Value) {
        let name = body["metadata"]["name"].as_str().expect("planners name what they create").to_owned();
        let key = ObjectKey::new(resource, namespace, &name);
        let closed =
            self.snapshot.get(&ObjectKey::new(id::NAMESPACES, "", namespace)).is_some_and(|one| one.is_terminating());
        if closed {
            self.informed = Some(Vec::new());
        } else if self.snapshot.get(&key).is_none() {
            if !namespace.is_empty() {
                body["metadata"]["namespace"] = namespace.into();
            }
            self.writes.push(format!("create {key}"));
            self.put(body);
        }
    }

    fn update(&mut self, key: &ObjectKey, subresource: Option<&str>, body: Value) {
        let mut whole = self.value(key);
        match subresource {
            Some("status") => {
                whole["status"] = body["status"].clone();
                if !body["metadata"]["annotations"].is_null() {
                    whole["metadata"]["annotations"] = body["metadata"]["annotations"].clone();
                }
            }
            Some("finalize") => whole["spec"] = body["spec"].clone(),
            _ => {
                let status = whole["status"].take();
                whole = body;
                whole["status"] = status;
                // As the API server prunes it from a custom resource.
                if whole["status"].is_null() && key.group_plural().0 == shoal_plan::storage::volume_snapshot::GROUP {
                    whole.as_object_mut().unwrap().remove("status");
                }
            }
        }
        if whole == self.value(key) {
            return;
        }
        self.writes.push(format!("update {key}{}", subresource.map(|name| format!("/{name}")).unwrap_or_default()));
        if strategy::finished(self.snapshot.catalog().current().of_key(key).unwrap(), &whole) {
            self.remove(key);
        } else {
            self.put(whole);
        }
    }

    /// Deletes as the API does. A bound pod has time to end.
    pub(super) fn delete(&mut self, key: &ObjectKey, propagation: Option<Propagation>, grace: Option<i64>) {
        let mut body = self.value(key);
        if self.snapshot.get(key).is_none() {
            return;
        }
        self.writes.push(format!("delete {key}"));
        if body.is_null() {
            return self.remove(key);
        }
        let catalog = self.snapshot.catalog().current();
        let row = catalog.of_key(key).unwrap();
        let policy = propagation.map(|one| strategy::Propagation::parse(&format!("{one:?}")).unwrap());
        match strategy::deletion(row, &body, grace.or(key.is(id::PODS).then_some(30)), policy) {
            Deletion::Now => self.remove(key),
            Deletion::Pending => {}
            Deletion::Mark(mark) => {
                strategy::mark(row, &mut body, &mark, self.now);
                self.put(body);
            }
        }
    }
}

/// A node with room for `pods` pods, `cpu` and `memory` as quantities.
pub(super) fn node(name: &str, cpu: &str, memory: &str, pods: u32) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } },
        "status": {
            "allocatable": { "cpu": cpu, "memory": memory, "pods": pods.to_string() },
            "conditions": [{ "type": "Ready", "status": "True" }],
        },
    })
}

/// A pod with one container.
pub(super) fn pod(name: &str, labels: Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": "default", "labels": labels },
        "spec": { "containers": [{ "name": "main", "image": "a" }] },
    })
}
