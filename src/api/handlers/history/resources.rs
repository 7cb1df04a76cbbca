//! The resources of the history API, their metrics, and their discovery and OpenAPI documents.

use serde_json::{Map, Value, json};

use crate::handlers::computed::{ComputedGroup, ComputedResource};
use crate::request::request_info::ResourceInfo;
use shoal_kube::json::set;
use shoal_model::CollectTree as _;
use shoal_plan::history::{self, SeriesKind};

pub const GROUP: &str = "history.shoal.dev";
pub const VERSION: &str = "v1";
pub const API_VERSION: &str = shoal_model::well_known::HISTORY_API_VERSION;
pub const DISCOVERY: ComputedGroup = ComputedGroup { name: GROUP, versions: &[VERSION], resources: discovered };

pub struct HistoryResource {
    pub plural: &'static str,
    pub kind: &'static str,
    pub description: &'static str,
    /// `None` for recommendations.
    pub series: Option<SeriesKind>,
    /// The field that lists the object's parts. Empty if it has none.
    pub parts: &'static str,
    pub metrics: &'static [HistoryMetric],
}

/// A column of the history, as the API shows it.
pub struct HistoryMetric {
    pub field: &'static str,
    pub heading: &'static str,
    pub column: usize,
    /// The stored value that the API shows as 1.
    pub unit: u32,
}

pub const RESOURCES: [HistoryResource; 5] = [
    INGRESSES,
    HistoryResource {
        plural: "nodehistories",
        kind: "NodeHistory",
        description: "The past usage of a machine, and the Ingress requests that it served.",
        series: Some(SeriesKind::Node),
        parts: "",
        metrics: &[CPU, MEMORY, RECEIVED, SENT, READ, WRITTEN, REQUESTS, ERRORS],
    },
    HistoryResource {
        plural: "podhistories",
        kind: "PodHistory",
        description: "The past usage of a pod and its containers. It outlives the pod.",
        series: Some(SeriesKind::Pod),
        parts: "containers",
        metrics: &[CPU, MEMORY, RECEIVED, SENT, READ, WRITTEN],
    },
    HistoryResource {
        plural: "recommendations",
        kind: "Recommendation",
        description: "The recommended requests of a workload's containers. The name is KIND.NAME.",
        series: None,
        parts: "containers",
        metrics: &[],
    },
    HistoryResource {
        plural: "workloadhistories",
        kind: "WorkloadHistory",
        description: "The past usage of all pods of a workload. The name is KIND.NAME.",
        series: Some(SeriesKind::Workload),
        parts: "containers",
        metrics: &[CPU, MEMORY, RECEIVED, SENT, READ, WRITTEN],
    },
];

pub(super) const INGRESSES: HistoryResource = HistoryResource {
    plural: "ingresshistories",
    kind: "IngressHistory",
    description: "The past traffic of an Ingress, by backend Service.",
    series: Some(SeriesKind::Ingress),
    parts: "services",
    metrics: &[REQUESTS, ERRORS, RECEIVED, SENT],
};
pub(super) const INSTANCES: HistoryMetric = metric("instances", "", history::INSTANCES, 1000);

const CPU: HistoryMetric = metric("cpuCores", "CPU", history::CPU, 1_000_000);
const MEMORY: HistoryMetric = metric("memoryBytes", "Memory", history::MEMORY, 1);
const RECEIVED: HistoryMetric = metric("receivedBytesPerSecond", "Received/s", history::RECEIVED, 1);
const SENT: HistoryMetric = metric("sentBytesPerSecond", "Sent/s", history::SENT, 1);
const READ: HistoryMetric = metric("readBytesPerSecond", "Read/s", history::READ, 1);
const WRITTEN: HistoryMetric = metric("writtenBytesPerSecond", "Written/s", history::WRITTEN, 1);
const REQUESTS: HistoryMetric = metric("requestsPerSecond", "Requests/s", history::REQUESTS, 1000);
const ERRORS: HistoryMetric = metric("errorsPerSecond", "Errors/s", history::ERRORS, 1000);

impl HistoryResource {
    pub fn is_namespaced(&self) -> bool {
        self.series != Some(SeriesKind::Node)
    }

    /// Whether the path of a request names this resource or one of its objects.
    pub(super) fn serves(&self, request: &ResourceInfo) -> bool {
        let has_namespace = !request.namespace.is_empty();
        let is_in_scope = if self.is_namespaced() { has_namespace || request.name.is_empty() } else { !has_namespace };
        request.plural == self.plural && request.subresource.is_empty() && is_in_scope
    }

    /// The fields that every object has.
    pub(super) fn object(&self, namespace: &str, name: &str) -> Value {
        let mut metadata = json!({ "name": name });
        if self.is_namespaced() {
            set(&mut metadata, "namespace", namespace);
        }
        json!({ "apiVersion": API_VERSION, "kind": self.kind, "metadata": metadata })
    }

    /// The OpenAPI schema of an object.
    fn schema(&self) -> Value {
        let nodes = array("The nodes that did not answer. Their part of the history is missing.", scalar("string", ""));
        let mut fields = vec![
            ("apiVersion", scalar("string", "")),
            ("kind", scalar("string", "")),
            ("metadata", object("", vec![("name", scalar("string", "")), ("namespace", scalar("string", ""))])),
            ("unavailableNodes", nodes),
        ];
        let mut part = vec![("name", scalar("string", ""))];
        if self.series.is_some() {
            fields.push(("stepSeconds", scalar("integer", "The length of the period of one point.")));
            fields.extend(usage_fields(self.metrics.iter()));
            let instances = (self.series == Some(SeriesKind::Workload)).then_some(&INSTANCES);
            part.extend(usage_fields(self.metrics.iter().chain(instances)));
        } else {
            let amounts =
                |description| object(description, ["cpu", "memory"].map(|name| (name, scalar("string", ""))).into());
            part.push(("requests", amounts("The requests in the pod template.")));
            part.push(("recommended", amounts("The recommended requests. Absent if there is too little data.")));
            part.push(("confidence", scalar("string", "None, Low (less than a day of history) or High.")));
            part.push(("historySeconds", scalar("integer", "The time for which there are readings.")));
        }
        if self.series == Some(SeriesKind::Workload) {
            let description = "The Ingress traffic to the Services that select the workload. Absent in lists.";
            fields.push(("ingress", object(description, usage_fields(INGRESSES.metrics.iter()).into())));
        }
        fields.extend((!self.parts.is_empty()).then(|| (self.parts, array("", object("", part)))));
        object(self.description, fields)
    }
}

fn discovered(_version: &str) -> Vec<ComputedResource> {
    let row = |resource: &HistoryResource| ComputedResource {
        plural: resource.plural,
        kind: resource.kind,
        is_namespaced: resource.is_namespaced(),
        schema: resource.schema(),
    };
    RESOURCES.iter().map(row).collect()
}

fn usage_fields<'a>(metrics: impl Iterator<Item = &'a HistoryMetric>) -> [(&'static str, Value); 2] {
    let peak = "The highest mean of 30 seconds. For a sum, the sum of the peaks.";
    let statistics =
        object("Absent if unknown.", vec![("mean", scalar("number", "")), ("peak", scalar("number", peak))]);
    let mut fields: Vec<_> = metrics.map(|metric| (metric.field, statistics.clone())).collect();
    fields.push(("time", scalar("string", "The start of the period.")));
    let usage = object("The usage during a period.", fields);
    [("points", array("Periods with readings, oldest first. Absent in lists.", usage.clone())), ("summary", usage)]
}

fn object(description: &str, fields: Vec<(&str, Value)>) -> Value {
    let properties: Map<_, _> = fields.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect_tree();
    json!({ "type": "object", "description": description, "properties": properties })
}

fn array(description: &str, items: Value) -> Value {
    json!({ "type": "array", "description": description, "items": items })
}

fn scalar(kind: &str, description: &str) -> Value {
    json!({ "type": kind, "description": description })
}

const fn metric(field: &'static str, heading: &'static str, column: usize, unit: u32) -> HistoryMetric {
    HistoryMetric { field, heading, column, unit }
}
