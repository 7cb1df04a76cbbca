//! `NodeMetrics` and `PodMetrics`: their content, their schemas and their table. Both versions have the same fields.

use serde_json::{Value, json};

use crate::codec::shapes::TableOptions;
use crate::handlers::computed::ComputedResource;
use crate::request::request_info::ResourceInfo;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::object::Object;
use shoal_kube::print::{self, IncludeObject};
use shoal_kube::resource::id;
use shoal_model::quantity::{Family, Quantity};
use shoal_model::{ResourceId, Timestamp};
use shoal_plan::usage::{ContainerSample, UsageReport, UsageSample};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsKind {
    Node,
    Pod,
}

impl MetricsKind {
    /// `None` if the path names no collection or object of the group.
    pub fn of(request: &ResourceInfo) -> Option<Self> {
        let has_namespace = !request.namespace.is_empty();
        match (request.plural.as_str(), request.subresource.as_str()) {
            ("nodes", "") if !has_namespace => Some(Self::Node),
            ("pods", "") if has_namespace || request.name.is_empty() => Some(Self::Pod),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "NodeMetrics",
            Self::Pod => "PodMetrics",
        }
    }

    /// The resource whose objects are measured.
    pub fn stored(self) -> ResourceId {
        match self {
            Self::Node => id::NODES,
            Self::Pod => id::PODS,
        }
    }

    /// The node that reports on a stored object. `None` for a pod that is not bound or has terminated.
    pub fn node_of(self, object: &Object) -> Option<&str> {
        match self {
            Self::Node => Some(&*object.key.name),
            Self::Pod => object.pod_node().filter(|node| !node.is_empty() && !object.is_ended_pod()),
        }
    }

    /// The metrics of a stored object. As in metrics-server, a pod has none unless all its running containers do.
    pub fn metrics(self, object: &Object, report: &UsageReport, api_version: &str, now: Timestamp) -> Option<Value> {
        let mut metadata = json!({ "name": &*object.key.name, "creationTimestamp": now.rfc3339() });
        if let Some(labels) = &object.meta.labels {
            set(&mut metadata, "labels", json!(labels));
        }
        let (field, usage, cpu) = match self {
            Self::Node => ("usage", usage(report.machine.as_ref()?)?, report.machine?.cpu?),
            Self::Pod => {
                set(&mut metadata, "namespace", &*object.key.namespace);
                let pod = report.pod(shoal_plan::pod::static_pod::runtime_uid(object))?;
                let container = |one: &ContainerSample| Some(json!({ "name": one.name, "usage": usage(&one.usage)? }));
                ("containers", pod.containers.iter().map(container).collect::<Option<Value>>()?, pod.cpu()?)
            }
        };
        let mut metrics = json!({
            "kind": self.name(), "apiVersion": api_version,
            "timestamp": report.at.rfc3339(), "window": go_duration(cpu.window_ms),
        });
        set(&mut metrics, "metadata", metadata);
        set(&mut metrics, field, usage);
        Some(metrics)
    }
}

/// The resources of either version.
pub fn resources(_version: &str) -> Vec<ComputedResource> {
    let string = |description: &str| json!({ "type": "string", "description": description });
    let usage = json!({
        "type": "object", "additionalProperties": { "type": "string" },
        "description": "The mean CPU usage during the window, and the memory working set.",
    });
    let container =
        json!({ "type": "object", "properties": { "name": string("The container's name."), "usage": usage } });
    let containers = json!({ "type": "array", "description": "The running containers.", "items": container });
    let resource = |plural, kind: MetricsKind, description: &str, field: &str, content: Value| {
        let mut properties = json!({
            "apiVersion": string("The version of the object's schema."), "kind": string("The kind of the object."),
            "metadata": { "type": "object", "description": "The name, namespace and labels of the measured object." },
            "timestamp": string("The end of the window."), "window": string("The duration of the measurement."),
        });
        set(&mut properties, field, content);
        let schema = json!({ "type": "object", "description": description, "properties": properties });
        ComputedResource { plural, kind: kind.name(), is_namespaced: kind == MetricsKind::Pod, schema }
    };
    vec![
        resource("nodes", MetricsKind::Node, "The resource usage of a node.", "usage", usage),
        resource("pods", MetricsKind::Pod, "The resource usage of a pod.", "containers", containers),
    ]
}

/// A Table with metrics-server's columns.
pub fn table(items: Vec<Value>, options: TableOptions) -> Value {
    let column = |(name, format): (&str, &str)| {
        // metrics-server gives no descriptions either.
        json!({ "name": name, "type": "string", "format": format, "description": "", "priority": 0 })
    };
    let columns = [("Name", "name"), ("cpu", "quantity"), ("memory", "quantity"), ("Window", "duration")].map(column);
    let row = |item: Value| {
        let cpu = total(&item, "/usage/cpu").format(Family::Decimal);
        let memory = total(&item, "/usage/memory").format(Family::Binary);
        let mut row = json!({ "cells": [text(&item, "/metadata/name"), cpu, memory, at(&item, "/window")] });
        let object = match options.include {
            IncludeObject::None => Value::Null,
            IncludeObject::Metadata => print::partial(&item),
            IncludeObject::Object => item,
        };
        set(&mut row, "object", object);
        row
    };
    let mut table =
        json!({ "kind": "Table", "apiVersion": options.api_version, "metadata": {}, "columnDefinitions": columns });
    set(&mut table, "rows", items.into_iter().map(row).collect::<Value>());
    table
}

/// The sum of a quantity over a node or over a pod's containers.
fn total(item: &Value, pointer: &str) -> Quantity {
    let parts = list(item, "/containers").iter().chain([item]);
    Quantity { nano: parts.filter_map(|part| Quantity::parse(text(part, pointer))).map(|one| one.nano).sum() }
}

fn usage(sample: &UsageSample) -> Option<Value> {
    let cpu = Quantity { nano: i128::from(sample.cpu?.nanocores) };
    let memory = Quantity::from_units(i64::try_from(sample.memory_bytes?).ok()?);
    Some(json!({ "cpu": cpu.format(Family::Decimal), "memory": memory.format(Family::Binary) }))
}

/// A duration below a minute, as Go prints it.
fn go_duration(millis: u64) -> String {
    if millis < 1_000 { format!("{millis}ms") } else { format!("{}s", millis as f64 / 1e3) }
}
