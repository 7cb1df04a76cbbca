//! The input of a diagnosis, and indexed access to the part of it that the caller may read.

use std::cell::{OnceCell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::Value;

use crate::kinds::{self, WORKLOADS};
use crate::traffic::Traffic;
use shoal_kube::json::{at, list, number, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, SharedSort as _, Timestamp};
use shoal_plan::explain::PlacementReport;
use shoal_plan::{Snapshot, owner};

/// The time that Shoal's controllers get to react, and that the objects of one manifest get to arrive.
pub(crate) const SHORT_GRACE: Duration = Duration::from_secs(5);
/// The time that drivers and other controllers get to react.
pub(crate) const LONG_GRACE: Duration = Duration::from_secs(20);

/// Everything that a diagnosis reads. Objects and events include those that the caller may not read.
pub struct DiagnosisInput<'a> {
    pub snapshot: &'a Snapshot,
    /// The warnings, and all events with the reason `Unhealthy` or `Killing`.
    pub events: &'a [Arc<Object>],
    /// Reads one Secret. The snapshot need not have them: they can be large, and few are relevant.
    pub read_secret: &'a dyn Fn(&ObjectKey) -> Option<Arc<Object>>,
    pub traffic: &'a Traffic,
    pub now: Timestamp,
    /// Whether the caller may list a resource in a namespace, which is empty for cluster-scoped resources.
    pub can_read: &'a dyn Fn(ResourceId, &str) -> bool,
    /// Runs the scheduler for a pod. It may return `None` to bound the work.
    pub explain_placement: &'a dyn Fn(&Arc<Object>) -> Option<PlacementReport>,
}

pub(crate) struct Facts<'a> {
    pub input: &'a DiagnosisInput<'a>,
    permissions: RefCell<BTreeMap<(ResourceId, String), bool>>,
    /// By the namespace and the UID of their object.
    warnings: OnceCell<BTreeMap<Arc<str>, BTreeMap<String, Vec<WarningEvent>>>>,
    labels: RefCell<BTreeMap<Arc<str>, Rc<NamespaceLabels>>>,
}

#[derive(Clone, Copy)]
pub(crate) enum Lookup<T> {
    Found(T),
    Missing,
    /// The caller may not know whether the object exists.
    Hidden,
}

pub(crate) struct WarningEvent {
    pub reason: String,
    pub message: String,
    /// The last occurrence.
    pub at: Timestamp,
    pub count: i64,
    pub field_path: String,
}

#[derive(Default)]
struct NamespaceLabels {
    pods: LabelIndex,
    templates: LabelIndex,
}

#[derive(Default)]
struct LabelIndex {
    keys: Vec<ObjectKey>,
    /// The ascending positions in `keys` for each `name=value`.
    positions: BTreeMap<String, Vec<usize>>,
}

impl<T> Lookup<T> {
    pub fn found(self) -> Option<T> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}

impl<'a> Facts<'a> {
    pub fn new(input: &'a DiagnosisInput<'a>) -> Self {
        Self { input, permissions: RefCell::default(), warnings: OnceCell::new(), labels: RefCell::default() }
    }

    pub fn can_read(&self, resource: ResourceId, namespace: &str) -> bool {
        let mut known = self.permissions.borrow_mut();
        *known.entry((resource, namespace.to_owned())).or_insert_with(|| (self.input.can_read)(resource, namespace))
    }

    pub fn get(&self, resource: ResourceId, namespace: &str, name: &str) -> Lookup<&'a Arc<Object>> {
        if !self.can_read(resource, namespace) {
            return Lookup::Hidden;
        }
        self.input.snapshot.get(&ObjectKey::new(resource, namespace, name)).map_or(Lookup::Missing, Lookup::Found)
    }

    pub fn secret(&self, key: &ObjectKey) -> Lookup<Arc<Object>> {
        if !self.can_read(id::SECRETS, &key.namespace) {
            return Lookup::Hidden;
        }
        (self.input.read_secret)(key).map_or(Lookup::Missing, Lookup::Found)
    }

    pub fn list(&self, resource: ResourceId, namespace: Option<&str>) -> Vec<&'a Arc<Object>> {
        let all = self.input.snapshot.list(resource, namespace);
        all.filter(|object| self.can_read(resource, &object.key.namespace)).collect()
    }

    /// The warnings and the probe events of an object, newest first.
    pub fn warnings(&self, object: &Object) -> &[WarningEvent] {
        let namespace = if object.key.namespace.is_empty() { "default" } else { &*object.key.namespace };
        let by_uid = self.warnings.get_or_init(|| self.index_warnings()).get(namespace);
        by_uid.and_then(|by_uid| by_uid.get(object.uid())).map_or(&[], Vec::as_slice)
    }

    pub fn age(&self, object: &Object) -> Duration {
        self.input.now.since(created(object))
    }

    /// The time since the timestamp at `pointer`. A missing timestamp is long ago.
    pub fn since(&self, value: &Value, pointer: &str) -> Duration {
        self.input.now.since(time(value, pointer))
    }

    /// The pods that a Service selects, without those that have ended.
    pub fn selected_pods(&self, service: &Object) -> Vec<&'a Arc<Object>> {
        self.labels(&service.key.namespace).pods.select(service, self.input.snapshot)
    }

    /// The top-level workloads whose pod template a Service selects.
    pub fn selected_workloads(&self, service: &Object) -> Vec<&'a Arc<Object>> {
        self.labels(&service.key.namespace).templates.select(service, self.input.snapshot)
    }

    /// The highest readable workload that controls an object. Workloads nest at most two deep.
    pub fn workload_of(&self, object: &Object) -> Option<&'a Arc<Object>> {
        let parent = self.controller(object)?;
        [self.controller(parent), Some(parent)].into_iter().flatten().find(|owner| {
            kinds::among(WORKLOADS, &owner.key).is_some_and(|resource| self.can_read(resource, &owner.key.namespace))
        })
    }

    /// The objects of a resource that a workload controls, directly or through another workload.
    pub fn controlled(&self, workload: &Object, resource: ResourceId) -> Vec<&'a Arc<Object>> {
        let mut found = Vec::new();
        if self.can_read(resource, &workload.key.namespace) {
            for child in self.children(workload) {
                if child.key.is(resource) {
                    found.push(child);
                } else {
                    found.extend(self.children(child).into_iter().filter(|object| object.key.is(resource)));
                }
            }
        }
        found
    }

    fn controller(&self, object: &Object) -> Option<&'a Arc<Object>> {
        let parent = self.input.snapshot.by_uid(&owner::controller(object)?.uid)?;
        (parent.key.namespace == object.key.namespace).then_some(parent)
    }

    fn children(&self, parent: &Object) -> Vec<&'a Arc<Object>> {
        let owned = self.input.snapshot.owned_by(parent.uid());
        let local = owned.filter(|child| child.key.namespace == parent.key.namespace);
        local.filter(|child| owner::controller(child).is_some_and(|owner| owner.uid == parent.uid())).collect()
    }

    fn labels(&self, namespace: &Arc<str>) -> Rc<NamespaceLabels> {
        let mut known = self.labels.borrow_mut();
        Rc::clone(known.entry(Arc::clone(namespace)).or_insert_with(|| Rc::new(self.index_labels(namespace))))
    }

    fn index_labels(&self, namespace: &str) -> NamespaceLabels {
        let mut index = NamespaceLabels::default();
        for pod in self.list(id::PODS, Some(namespace)).into_iter().filter(|pod| !pod.is_ended_pod()) {
            let labels = pod.meta.labels.iter().flatten().map(|(name, value)| format!("{name}={value}"));
            index.pods.insert(&pod.key, labels.collect());
        }
        let workloads = WORKLOADS.iter().flat_map(|resource| self.list(*resource, Some(namespace)));
        for workload in workloads.filter(|workload| self.workload_of(workload).is_none()) {
            let body = workload.value().unwrap_or_default();
            let holder = if workload.key.is(id::CRON_JOBS) { at(&body, "/spec/jobTemplate") } else { &body };
            index.templates.insert(&workload.key, pairs(holder, "/spec/template/metadata/labels"));
        }
        index
    }

    fn index_warnings(&self) -> BTreeMap<Arc<str>, BTreeMap<String, Vec<WarningEvent>>> {
        let mut index: BTreeMap<Arc<str>, BTreeMap<String, Vec<WarningEvent>>> = BTreeMap::new();
        for event in self.input.events.iter().filter(|event| self.can_read(id::EVENTS, &event.key.namespace)) {
            let body = event.value().unwrap_or_default();
            let reason = text(&body, "/reason");
            if text(&body, "/type") != "Warning" && !matches!(reason, "Unhealthy" | "Killing") {
                continue;
            }
            let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
            let by_uid = index.entry(Arc::clone(&event.key.namespace)).or_default();
            by_uid.entry(text(&body, "/involvedObject/uid").into()).or_default().push(WarningEvent {
                reason: reason.into(),
                message: text(&body, "/message").trim_start_matches("(combined from similar events): ").into(),
                at: times.iter().find_map(|pointer| Timestamp::parse(text(&body, pointer))).unwrap_or_default(),
                count: number(&body, "/count").max(1),
                field_path: text(&body, "/involvedObject/fieldPath").into(),
            });
        }
        for events in index.values_mut().flat_map(BTreeMap::values_mut) {
            events.shared_sort_by_key(|event| Reverse(event.at));
        }
        index
    }
}

impl LabelIndex {
    fn insert(&mut self, key: &ObjectKey, labels: Vec<String>) {
        for label in labels {
            self.positions.entry(label).or_default().push(self.keys.len());
        }
        self.keys.push(key.clone());
    }

    fn select<'s>(&self, service: &Object, snapshot: &'s Snapshot) -> Vec<&'s Arc<Object>> {
        let selector = pairs(&service.value().unwrap_or_default(), "/spec/selector");
        let groups: Option<Vec<&Vec<usize>>> = selector.iter().map(|label| self.positions.get(label)).collect();
        let groups = groups.unwrap_or_default();
        let Some(rarest) = groups.iter().min_by_key(|group| group.len()) else { return Vec::new() };
        let matching =
            rarest.iter().filter(|position| groups.iter().all(|group| group.binary_search(position).is_ok()));
        matching.filter_map(|position| snapshot.get(self.keys.get(*position)?)).collect()
    }
}

pub(crate) fn is_status_ready(status: &PodStatus) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

pub(crate) fn created(object: &Object) -> Timestamp {
    object.meta.creation_timestamp.as_ref().map_or_default(|time| Timestamp::from(time.0))
}

/// The timestamp at `pointer`, or the epoch.
pub(crate) fn time(value: &Value, pointer: &str) -> Timestamp {
    at(value, pointer).as_str().and_then(Timestamp::parse).unwrap_or_default()
}

/// A condition of an object, if it has the given status.
pub(crate) fn condition<'v>(body: &'v Value, name: &str, status: &str) -> Option<&'v Value> {
    list(body, "/status/conditions").iter().find(|one| text(one, "/type") == name && text(one, "/status") == status)
}

/// The entries of the map at `pointer`, as `name=value`.
pub(crate) fn pairs(value: &Value, pointer: &str) -> Vec<String> {
    let entries = at(value, pointer).as_object().into_iter().flatten();
    entries.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default())).collect()
}
