//! StatefulSet: pods with names, and claims, of their own.

use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::{Value, json};

use crate::default::{self, items, part, put, put_over_zero};
use crate::kinds::{Fields, Rules};
use crate::print::Printer;
use crate::print::column::{AGE, CONTAINERS, Column, IMAGES, NAME, Shown};
use crate::print::peek::{containers, number};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::{Causes, Syntax};
use crate::validate::field::Field;
use crate::validate::statuses;
use crate::validate::syntax;
use crate::validate::workload::sets;

const COLUMNS: &[Column] =
    &[NAME, Column::text("Ready", "The number of ready pods and of desired pods."), AGE, CONTAINERS, IMAGES];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["sts"],
        categories: vec!["all"],
        subresources: vec![Subresource::scale(), Subresource::status("StatefulSet")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<StatefulSet>(Strategy::PLAIN, StatefulSetRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let (names, images) = containers(object, "/spec/template/spec/containers");
    let ready = format!("{}/{}", number(object, "/status/readyReplicas"), number(object, "/spec/replicas"));
    vec![shown.name().into(), ready.into(), shown.age().into(), names.into(), images.into()]
}

struct StatefulSetRules;

impl Rules for StatefulSetRules {
    fn apply_defaults(&self, object: &mut Fields) {
        let Some(spec) = part(object, "spec") else { return };
        put(spec, "replicas", 1);
        put(spec, "revisionHistoryLimit", 10);
        put_over_zero(spec, "podManagementPolicy", "OrderedReady");
        if let Some(strategy) = part(spec, "updateStrategy") {
            if strategy.get("type").is_none_or(|kind| kind == "") {
                strategy.insert("type".into(), "RollingUpdate".into());
                part(strategy, "rollingUpdate");
            }
            let is_rolling = strategy.get("type").is_some_and(|kind| kind == "RollingUpdate");
            if let Some(rolling) = default::existing(strategy, "rollingUpdate") {
                put(rolling, "partition", 0);
                if is_rolling {
                    put(rolling, "maxUnavailable", 1);
                }
            }
        }
        if let Some(policy) = part(spec, "persistentVolumeClaimRetentionPolicy") {
            put_over_zero(policy, "whenDeleted", "Retain");
            put_over_zero(policy, "whenScaled", "Retain");
        }
        for claim in items(spec, "volumeClaimTemplates") {
            claim.insert("apiVersion".into(), "v1".into());
            claim.insert("kind".into(), "PersistentVolumeClaim".into());
            if let Some(spec) = part(claim, "spec") {
                put(spec, "volumeMode", "Filesystem");
            }
            claim.insert("status".into(), json!({ "phase": "Pending" }));
        }
        default::pod::template(spec);
        if let Some(status) = part(object, "status") {
            put(status, "availableReplicas", 0);
            put(status, "replicas", 0);
        }
    }

    fn initial_status(&self) -> Option<Value> {
        Some(json!({ "availableReplicas": 0, "replicas": 0 }))
    }

    fn counts_generations(&self) -> bool {
        true
    }

    /// Its pods are named after it, and so are their hosts.
    fn name_syntax(&self) -> Syntax {
        syntax::label_name
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        sets::stateful_set(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        sets::stateful_change(old, new, found);
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        statuses::workload(&statuses::STATEFUL_SET, old, new, found);
    }

    fn makes_pods(&self) -> bool {
        true
    }
}
