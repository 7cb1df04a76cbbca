//! DaemonSet: a pod on every node.

use k8s_openapi::api::apps::v1::DaemonSet;
use serde_json::{Value, json};

use crate::default::{self, part, put, put_over_zero};
use crate::kinds::{Fields, Rules};
use crate::print::Printer;
use crate::print::column::{AGE, CONTAINERS, Column, IMAGES, NAME, SELECTOR, Shown};
use crate::print::peek::{containers, labels, number, selector};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::Stamp;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::statuses;
use crate::validate::workload::{self, sets};
use shoal_model::CollectTree as _;

/// Counts how often the template has changed.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const COUNTERS: [&str; 4] = ["currentNumberScheduled", "desiredNumberScheduled", "numberMisscheduled", "numberReady"];
const COLUMNS: &[Column] = &[
    NAME,
    Column::number("Desired", "The number of nodes that should run the daemon pod."),
    Column::number("Current", "The number of nodes that run the daemon pod."),
    Column::number("Ready", "The number of ready pods."),
    Column::number("Up-to-date", "The number of pods that run the current template."),
    Column::number("Available", "The number of pods that have been ready for at least minReadySeconds."),
    Column::text("Node Selector", "The node selector of the pod template."),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["ds"],
        categories: vec!["all"],
        subresources: vec![Subresource::status("DaemonSet")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<DaemonSet>(Strategy::PLAIN, DaemonSetRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let (names, images) = containers(object, "/spec/template/spec/containers");
    let count = |name: &str| Value::from(number(object, &format!("/status/{name}")));
    vec![
        shown.name().into(),
        count("desiredNumberScheduled"),
        count("currentNumberScheduled"),
        count("numberReady"),
        count("updatedNumberScheduled"),
        count("numberAvailable"),
        labels(object, "/spec/template/spec/nodeSelector").into(),
        shown.age().into(),
        names.into(),
        images.into(),
        selector(object, "/spec/selector").into(),
    ]
}

struct DaemonSetRules;

impl Rules for DaemonSetRules {
    fn apply_defaults(&self, object: &mut Fields) {
        let Some(spec) = part(object, "spec") else { return };
        put(spec, "revisionHistoryLimit", 10);
        if let Some(strategy) = part(spec, "updateStrategy") {
            put_over_zero(strategy, "type", "RollingUpdate");
            if strategy.get("type").is_some_and(|kind| kind == "RollingUpdate")
                && let Some(rolling) = part(strategy, "rollingUpdate")
            {
                put(rolling, "maxUnavailable", 1);
                put(rolling, "maxSurge", 0);
            }
        }
        default::pod::template(spec);
        if let Some(status) = part(object, "status") {
            COUNTERS.iter().for_each(|name| put(status, name, 0));
        }
    }

    fn initial_status(&self) -> Option<Value> {
        Some(COUNTERS.iter().map(|name| ((*name).to_owned(), 0.into())).collect_tree::<Fields>().into())
    }

    fn prepare_create(&self, object: &mut Value, _stamp: &Stamp) {
        count_template(object, 1);
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        let template = |object: &Value| object.pointer("/spec/template").cloned();
        let changed = subresource.is_none() && template(old) != template(new);
        let counted = old.pointer("/metadata/annotations").and_then(|annotations| annotations.get(TEMPLATE_GENERATION));
        let before: u64 = counted.and_then(Value::as_str).and_then(|text| text.parse().ok()).unwrap_or(1);
        count_template(new, before + u64::from(changed));
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        sets::daemon_set(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        workload::change(old, new, found);
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        statuses::workload(&statuses::DAEMON_SET, old, new, found);
    }

    fn makes_pods(&self) -> bool {
        true
    }
}

fn count_template(object: &mut Value, generation: u64) {
    let fields = object.as_object_mut();
    if let Some(annotations) = fields.and_then(|fields| part(part(fields, "metadata")?, "annotations")) {
        annotations.insert(TEMPLATE_GENERATION.into(), json!(generation.to_string()));
    }
}
