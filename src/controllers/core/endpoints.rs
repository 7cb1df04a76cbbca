//! `Endpoints` of services with a selector: addresses of ready and unready pods, grouped by the ports they offer.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::backend::{self, Backend, BackendPort};
use shoal_plan::select;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
/// The label of endpoints whose service has no address of its own.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";
/// Most addresses in one object, as Kubernetes sets it, and the annotation that says that there are more. Slices have them all.
const ADDRESSES_MAX: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Ready and unready addresses, by the ports that they offer.
type Groups = BTreeMap<Vec<BackendPort>, (Vec<Value>, Vec<Value>)>;

/// Keeps Endpoints. Its keys are services.
#[derive(Debug, Default)]
pub struct EndpointsOfServices;

impl Controller for EndpointsOfServices {
    fn name(&self) -> &'static str {
        "endpoint-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::SERVICES, id::ENDPOINTS, id::PODS, id::NODES])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<shoal_plan::pods_by_label::PodsByLabel>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::ENDPOINTS) {
            return vec![ObjectKey::new(id::SERVICES, &object.key.namespace, &object.key.name)];
        }
        backend::marks(object, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let current = snapshot.get(&ObjectKey::new(id::ENDPOINTS, &key.namespace, &key.name));
        let Some(object) = snapshot.get(key).filter(|service| !service.is_terminating()) else {
            let ours = current.filter(|endpoints| select::label(endpoints, MANAGED_BY) == Some(MANAGER));
            return Ok(Plan {
                commands: ours.map(|object| write::delete(object)).into_iter().collect(),
                again_after: None,
            });
        };
        let service = object.view::<Service>()?;
        if backend::selector(&service).is_none() {
            return Ok(Plan::default());
        }
        let backends = shoal_plan::pods_by_label::backends(key, &service, snapshot)?;
        let labels = labels(&service);
        let mut groups = groups(&key.name, &service, &backends);
        let is_truncated = truncate(&mut groups);
        let subsets = groups.into_iter().map(|(ports, (ready, unready))| subset(&ports, ready, unready)).collect();
        let command = match current {
            None => Some(create(key, &labels, &subsets, is_truncated)),
            Some(current) => change(current, &labels, &subsets, is_truncated)?,
        };
        Ok(Plan { commands: command.into_iter().collect(), again_after: None })
    }
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    if backend::is_headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    } else {
        labels.remove(HEADLESS);
    }
    labels
}

/// A pod that is going is left out unless the service publishes everything.
fn groups(name: &str, service: &Service, backends: &[Backend]) -> Groups {
    let publish = backend::publishes_not_ready(service);
    let family = backend::families(service).first().copied();
    let has_ports =
        service.spec.as_ref().is_some_and(|spec| spec.ports.as_ref().is_some_and(|ports| !ports.is_empty()));
    let mut groups = Groups::new();
    for backend in backends.iter().filter(|backend| publish || !backend.terminating) {
        if has_ports && backend.ports.is_empty() {
            continue;
        }
        let Some(address) = backend.addresses.iter().find(|ip| family.is_some_and(|family| family.has(**ip))) else {
            continue;
        };
        let mut entry = json!({ "ip": address.to_string(), "targetRef": backend.target() });
        if let Some(node) = backend.object.pod_node() {
            write::set(&mut entry, "nodeName", node.into());
        }
        if let Some(hostname) = backend.hostname(name) {
            write::set(&mut entry, "hostname", hostname.into());
        }
        let mut ports = backend.ports.clone();
        ports.sort();
        let group = groups.entry(ports).or_default();
        if backend.serving || publish { group.0.push(entry) } else { group.1.push(entry) }
    }
    groups
}

/// Keeps [`ADDRESSES_MAX`] addresses, ready ones first; gives whether there were more.
fn truncate(groups: &mut Groups) -> bool {
    let (ready, unready): (Vec<_>, Vec<_>) = groups.values_mut().map(|(ready, unready)| (ready, unready)).unzip();
    let (mut room, mut is_truncated) = (ADDRESSES_MAX, false);
    for lists in [ready, unready] {
        let mut left: usize = lists.iter().map(|list| list.len()).sum();
        is_truncated |= left > room;
        // Each list gets its share of the room.
        for list in lists.into_iter().filter(|list| !list.is_empty()) {
            let share = (room * list.len()).div_ceil(left);
            left -= list.len();
            list.truncate(share);
            room -= list.len();
        }
    }
    groups.retain(|_, (ready, unready)| !ready.is_empty() || !unready.is_empty());
    is_truncated
}

fn annotate(body: &mut Value, is_truncated: bool) {
    if is_truncated {
        write::set_at(body, &["metadata", "annotations", OVER_CAPACITY], "truncated");
    } else if let Some(annotations) = body.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(OVER_CAPACITY);
    }
}

fn subset(ports: &[BackendPort], mut ready: Vec<Value>, mut unready: Vec<Value>) -> Value {
    let mut out = json!({});
    let by_address = |entry: &Value| entry.get("ip").and_then(Value::as_str).map(str::to_owned);
    ready.shared_sort_by_key(by_address);
    unready.shared_sort_by_key(by_address);
    if !ready.is_empty() {
        write::set(&mut out, "addresses", ready.into());
    }
    if !unready.is_empty() {
        write::set(&mut out, "notReadyAddresses", unready.into());
    }
    if !ports.is_empty() {
        write::set(&mut out, "ports", ports.iter().map(render_port).collect());
    }
    out
}

fn render_port(port: &BackendPort) -> Value {
    let mut out = json!({ "port": port.port, "protocol": port.protocol });
    if !port.name.is_empty() {
        write::set(&mut out, "name", port.name.as_str().into());
    }
    if let Some(protocol) = &port.app_protocol {
        write::set(&mut out, "appProtocol", protocol.as_str().into());
    }
    out
}

fn create(key: &ObjectKey, labels: &BTreeMap<String, String>, subsets: &Value, is_truncated: bool) -> Command {
    let mut body = json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": { "name": &*key.name, "namespace": &*key.namespace, "labels": labels },
    });
    if subsets.as_array().is_some_and(|subsets| !subsets.is_empty()) {
        write::set(&mut body, "subsets", subsets.clone());
    }
    annotate(&mut body, is_truncated);
    Command::Create { resource: id::ENDPOINTS, namespace: key.namespace.to_string(), body }
}

fn change(
    current: &Object,
    labels: &BTreeMap<String, String>,
    subsets: &Value,
    is_truncated: bool,
) -> Result<Option<Command>, DecodeError> {
    let mut body = current.value()?;
    let none = json!([]);
    let same = body.get("subsets").filter(|have| !have.is_null()).unwrap_or(&none) == subsets;
    let was_truncated = select::annotation(current, OVER_CAPACITY).is_some();
    if same && current.meta.labels.as_ref() == Some(labels) && was_truncated == is_truncated {
        return Ok(None);
    }
    annotate(&mut body, is_truncated);
    write::set(&mut body, "subsets", subsets.clone());
    if let Some(meta) = body.get_mut("metadata") {
        write::set(meta, "labels", json!(labels));
    }
    Ok(Some(write::replace(current, None, body)))
}
