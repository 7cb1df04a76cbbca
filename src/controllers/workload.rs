//! What the controllers of workloads share: pods from templates, their events, and numbers and times of specs.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::json::at;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::id::name_suffix;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::cluster::fencing;
use shoal_plan::owner;
use shoal_plan::{Command, Plan, Snapshot, readiness, write};

/// Longest prefix that leaves room for the five letters of a generated suffix in a DNS label.
const PREFIX_BYTES: usize = 58;
/// Least age at which a pod that has ended is deleted to be made again in its place; bounds the rate where a node rejects it.
const RECREATE_AFTER: Duration = Duration::from_secs(3);
const ALPHABET: [char; 27] = [
    'b', 'c', 'd', 'f', 'g', 'h', 'j', 'k', 'l', 'm', 'n', 'p', 'q', 'r', 's', 't', 'v', 'w', 'x', 'z', '2', '4', '5',
    '6', '7', '8', '9',
];

/// Limit for the estimated memory of the objects that one plan creates. The next plan creates the rest. It allows
/// [`write::BURST`] pods with about 300 environment variables each.
const MAX_BURST_BYTES: usize = 128 << 20;
/// The size of a B-tree node, which a JSON object allocates for its first field.
const MAP_BYTES: usize = 640;

/// Counts the memory of a plan that creates objects of different sizes. The last object may exceed the limit, so that
/// every plan makes progress.
#[derive(Default)]
pub(crate) struct BurstBudget {
    used_bytes: Cell<usize>,
}

impl BurstBudget {
    pub fn charge(&self, body: &Value) {
        self.used_bytes.set(self.used_bytes.get() + memory_bytes(body));
    }

    pub fn is_spent(&self) -> bool {
        self.used_bytes.get() >= MAX_BURST_BYTES
    }
}

/// A pod with its typed view.
#[derive(Clone)]
pub(crate) struct SeenPod {
    /// As stored.
    pub object: Arc<Object>,
    /// Decoded.
    pub pod: Arc<Pod>,
}

impl SeenPod {
    pub fn read(object: &Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self { object: Arc::clone(object), pod: object.view()? })
    }

    /// Whether it has been ready for `min_ready`. Where only time is missing, the plan is made again by then.
    pub fn is_available(&self, min_ready: Duration, now: Timestamp, plan: &mut Plan) -> bool {
        readiness::until_available(&self.pod, min_ready, now).is_some_and(|wait| !plan.waits(wait))
    }

    /// Statuses of its containers, then of its init containers.
    pub fn containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.pod
            .status
            .iter()
            .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses))
            .flatten()
    }

    /// See [`RECREATE_AFTER`].
    pub fn until_recreated(&self, now: Timestamp) -> Duration {
        let created = created(&self.object);
        if created > now + RECREATE_AFTER { Duration::ZERO } else { (created + RECREATE_AFTER).since(now) }
    }
}

/// A pod's status, without decoding its spec.
pub(crate) fn pod_status(pod: &Object) -> Result<PodStatus, DecodeError> {
    Ok(pod.typed_status()?.unwrap_or_default())
}

/// A set marks itself; a pod or revision marks its controller, or every set that might adopt it; a node marks the sets that wait for
/// what becomes of it.
pub fn marks(object: &Object, resource: ResourceId, snapshot: &Snapshot) -> Vec<ObjectKey> {
    if object.key.is(resource) {
        return vec![object.key.clone()];
    }
    if object.key.is(id::NODES) {
        let waiting = fencing::waiting_on(&object.key.name, snapshot);
        return waiting.filter_map(|pod| owner::controller_key(pod, resource)).collect();
    }
    if !object.key.is(id::PODS) && !object.key.is(id::CONTROLLER_REVISIONS) {
        return Vec::new();
    }
    if owner::controller(object).is_some() {
        return owner::controller_key(object, resource).into_iter().collect();
    }
    snapshot.list(resource, Some(&object.key.namespace)).map(|set| set.key.clone()).collect()
}

/// `spec.template` as stored, so that fields unknown here survive.
pub fn template(workload: &Object) -> Result<Value, DecodeError> {
    Ok(workload.value()?.pointer_mut("/spec/template").map(Value::take).unwrap_or_default())
}

/// A pod of `workload`, without a name.
pub fn pod_body(workload: &Object, template: &Value) -> Value {
    from_template(workload, template, "v1", "Pod")
}

/// An object that `workload` controls, without a name.
pub fn from_template(workload: &Object, template: &Value, api_version: &str, kind: &str) -> Value {
    let mut meta = json!({ "namespace": &*workload.key.namespace, "ownerReferences": [owner::reference(workload)] });
    for field in ["labels", "annotations", "finalizers"] {
        if let Some(value) = at(template, "/metadata").get(field).filter(|value| !value.is_null()) {
            write::set(&mut meta, field, value.clone());
        }
    }
    json!({ "apiVersion": api_version, "kind": kind, "metadata": meta, "spec": at(template, "/spec") })
}

/// Creates the pod `<workload><infix><random>`. It is named here, not by the API, so that its event can name it. A name that
/// is taken creates nothing; the next plan makes up for it.
pub fn create_pod(workload: &Object, mut body: Value, infix: &str, rng: &mut dyn Rng) -> [Command; 2] {
    let stem: String = workload.key.name.chars().take(PREFIX_BYTES - infix.len()).collect();
    let prefix = format!("{}{infix}", stem.trim_end_matches('.'));
    let name = format!("{prefix}{}", name_suffix(rng));
    write::set_at(&mut body, &["metadata", "generateName"], prefix);
    write::set_at(&mut body, &["metadata", "name"], name.as_str());
    [
        write::create(workload, id::PODS, body),
        write::event(workload, false, "SuccessfulCreate", format!("Created pod: {name}")),
    ]
}

/// The number of copies of `body` that one plan may create, from 1 to [`write::BURST`].
pub fn burst_size(body: &Value) -> usize {
    MAX_BURST_BYTES.div_ceil(memory_bytes(body)).min(write::BURST)
}

/// Deletes a pod, with the event that says so.
pub fn delete_pod(workload: &Object, pod: &Object) -> [Command; 2] {
    [write::delete(pod), write::event(workload, false, "SuccessfulDelete", format!("Deleted pod: {}", pod.key.name))]
}

/// How many of the pods are being deleted and have not ended.
pub fn terminating(pods: &[Arc<Object>]) -> i32 {
    write::counter(pods.iter().filter(|pod| pod.is_terminating() && !pod.is_ended_pod()).count())
}

/// A hash of a template and of how often its name was found taken: FNV-1a (64 bits), in ten letters.
pub fn hash(bytes: &[u8], collisions: i32) -> String {
    let start = 0xcbf2_9ce4_8422_2325u64;
    let mut state = bytes
        .iter()
        .chain(&collisions.to_le_bytes())
        .fold(start, |state, byte| (state ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
    let mut text = String::with_capacity(10);
    for _ in 0..10 {
        let index = usize::try_from(state % 27).unwrap_or(0);
        text.extend(ALPHABET.get(index));
        state /= 27;
    }
    text
}

/// A number or a percentage of `total` (25 % where unset, the default of Deployments).
pub fn share(limit: Option<&IntOrString>, total: i32, round_up: bool) -> i32 {
    let percent = match limit {
        None => 25,
        Some(IntOrString::Int(number)) => return (*number).max(0),
        Some(IntOrString::String(text)) => match text.strip_suffix('%') {
            Some(percent) => percent.parse::<i64>().unwrap_or(0),
            None => return text.parse().unwrap_or(0),
        },
    };
    let hundredths = percent.clamp(0, i32::MAX.into()) * i64::from(total.max(0));
    let whole = if round_up { (hundredths + 99) / 100 } else { hundredths / 100 };
    i32::try_from(whole).unwrap_or(i32::MAX)
}

pub fn count(number: i32) -> usize {
    usize::try_from(number).unwrap_or(0)
}

pub fn seconds(value: Option<impl Into<i64>>) -> Duration {
    Duration::from_secs(u64::try_from(value.map_or(0, Into::into)).unwrap_or(0))
}

pub fn instant(time: Option<&Time>) -> Option<Timestamp> {
    time.map(|time| Timestamp::from(time.0))
}

pub fn created(object: &Object) -> Timestamp {
    instant(object.meta.creation_timestamp.as_ref()).unwrap_or_default()
}

/// Estimates the memory of a value. For many small objects, it is over 30 times the length of their JSON.
fn memory_bytes(value: &Value) -> usize {
    let of_field = |(name, value): (&String, &Value)| size_of::<String>() + name.len() + memory_bytes(value);
    let heap_bytes = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(memory_bytes).sum::<usize>(),
        Value::Object(fields) => MAP_BYTES + fields.iter().map(of_field).sum::<usize>(),
        _ => 0,
    };
    size_of::<Value>() + heap_bytes
}
