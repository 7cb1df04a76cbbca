//! Recommendation objects: the recommended requests of each workload, beside those of its pod template.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::collect::HistorySource;
use super::resources::HistoryResource;
use shoal_kube::json::{at, list, number, set, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::quantity::Family;
use shoal_model::{Quantity, ResourceId};
use shoal_plan::history::query::HistoryQuery;
use shoal_plan::history::recommend::{ContainerDemand, FULL_HISTORY};

pub(super) const HEADINGS: [&str; 7] =
    ["Container", "CPU", "CPU-Recommended", "Memory", "Memory-Recommended", "History", "Confidence"];

/// The built-in workloads: the kind, the resource, the pod template, and whether those without history are listed.
const WORKLOADS: [(&str, ResourceId, &str, bool); 8] = [
    ("deployment", id::DEPLOYMENTS, "/spec/template", true),
    ("statefulset", id::STATEFUL_SETS, "/spec/template", true),
    ("daemonset", id::DAEMON_SETS, "/spec/template", true),
    ("cronjob", id::CRON_JOBS, "/spec/jobTemplate/spec/template", true),
    ("replicaset", id::REPLICA_SETS, "/spec/template", false),
    ("replicationcontroller", id::REPLICATION_CONTROLLERS, "/spec/template", false),
    ("job", id::JOBS, "/spec/template", false),
    ("pod", id::PODS, "", false),
];

/// Returns the selected recommendations, and the nodes that did not answer.
pub(super) async fn read(
    source: &HistorySource<'_>,
    resource: &HistoryResource,
    query: &HistoryQuery,
) -> Result<(Vec<Value>, Vec<String>), Status> {
    let (mut workloads, silent) = source.demand(query).await?;
    if query.name.is_empty() {
        for (kind, id, ..) in WORKLOADS.into_iter().filter(|(.., is_listed)| *is_listed) {
            for key in source.keys(id, &query.namespace)? {
                workloads.entry((key.namespace.to_string(), format!("{kind}.{}", key.name))).or_default();
            }
        }
    } else if pod_template(source, &query.namespace, &query.name).is_some() {
        workloads.entry((query.namespace.clone(), query.name.clone())).or_default();
    }
    let mut items = Vec::new();
    for ((namespace, name), demand) in workloads {
        let containers = match pod_template(source, &namespace, &name) {
            // The workload has been deleted.
            Some(None) => continue,
            Some(Some(template)) => declared_containers(&template, &demand),
            None => demand.iter().map(|(name, demand)| container(name, &Value::Null, Some(demand))).collect(),
        };
        let mut item = resource.object(&namespace, &name);
        set(&mut item, resource.parts, containers);
        items.push(item);
    }
    Ok((items, silent))
}

/// The pod template of the workload `KIND.NAME`. `None` for a custom kind, and `Some(None)` if there is no such object.
pub(super) fn pod_template(source: &HistorySource<'_>, namespace: &str, workload: &str) -> Option<Option<Value>> {
    let (kind, name) = workload.split_once('.')?;
    let (_, resource, pointer, _) = WORKLOADS.into_iter().find(|row| row.0 == kind)?;
    Some(source.object(resource, namespace, name).and_then(|mut object| object.pointer_mut(pointer).map(Value::take)))
}

/// One row per container.
pub(super) fn cells(item: &Value) -> Vec<Vec<String>> {
    let row = |container: &Value| {
        let cell = |pointer: &str, absent: &str| at(container, pointer).as_str().unwrap_or(absent).to_owned();
        let history = match number(container, "/historySeconds") / 60 {
            minutes @ ..120 => format!("{minutes}m"),
            minutes @ 120..2880 => format!("{}h", minutes / 60),
            minutes => format!("{}d", minutes / 1440),
        };
        vec![
            cell("/name", ""),
            cell("/requests/cpu", "<none>"),
            cell("/recommended/cpu", "<too little data>"),
            cell("/requests/memory", "<none>"),
            cell("/recommended/memory", "<too little data>"),
            history,
            cell("/confidence", ""),
        ]
    };
    list(item, "/containers").iter().map(row).collect()
}

/// The sidecars and containers of a template.
fn declared_containers(template: &Value, demand: &BTreeMap<String, ContainerDemand>) -> Vec<Value> {
    let sidecars = list(template, "/spec/initContainers").iter().filter(|one| text(one, "/restartPolicy") == "Always");
    let entry = |declared: &Value| container(text(declared, "/name"), declared, demand.get(text(declared, "/name")));
    sidecars.chain(list(template, "/spec/containers")).map(entry).collect()
}

fn container(name: &str, declared: &Value, demand: Option<&ContainerDemand>) -> Value {
    let found = demand.map_or_default(ContainerDemand::recommend);
    let confidence = match found.cpu_millis.or(found.memory_bytes) {
        None => "None",
        Some(_) if found.history < FULL_HISTORY => "Low",
        Some(_) => "High",
    };
    let mut entry = json!({ "name": name, "confidence": confidence, "historySeconds": found.history.as_secs() });
    let cpu = found.cpu_millis.map(|millis| Quantity::from_millis(millis).format(Family::Decimal));
    let memory = found.memory_bytes.map(|bytes| Quantity::from_units(bytes).format(Family::Binary));
    for (resource, recommended) in [("cpu", cpu), ("memory", memory)] {
        // A request defaults to the limit.
        let amount = |section: &str| declared.get("resources")?.get(section)?.get(resource).cloned();
        let request = amount("requests").or_else(|| amount("limits"));
        for (field, amount) in [("requests", request), ("recommended", recommended.map(Value::from))] {
            if let Some(amount) = amount {
                shoal_plan::write::set_at(&mut entry, &[field, resource], amount);
            }
        }
    }
    entry
}
