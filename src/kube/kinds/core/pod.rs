//! Pod. Its defaults, limits and warnings are shared with the templates of workloads: see `default::pod`, `validate::pod`.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::default::{self, linked};
use crate::kinds::{Fields, Rules};
use crate::print::{self, Printer};
use crate::resource::{Resource, Strategy, Subresource, Verb};
use crate::strategy::{Stamp, carry_field_in, carry_metadata_field, pod};
use crate::validate;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::warnings::{Warnings, names_hosts};

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["po"],
        categories: vec!["all"],
        subresources: subresources(),
        selectable: vec![
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.nominatedNodeName",
        ],
        printer: Printer::new(print::pod::COLUMNS, print::pod::cells).with_conditions(print::pod::conditions),
        ..Resource::of::<Pod>(Strategy { shows_deleted: true, ..Strategy::PLAIN }, PodRules)
    }
}

fn subresources() -> Vec<Subresource> {
    let part = |name, kind, type_name, verbs| Subresource {
        name,
        type_name: Some(type_name),
        verbs,
        ..Subresource::status(kind)
    };
    let connect: &[Verb] = &[Verb::Create, Verb::Get];
    vec![
        part("attach", "PodAttachOptions", "io.k8s.api.core.v1.PodAttachOptions", connect),
        part("binding", "Binding", "io.k8s.api.core.v1.Binding", &[Verb::Create]),
        Subresource { name: "ephemeralcontainers", ..Subresource::status("Pod") },
        Subresource {
            group_version: Some(("policy", "v1")),
            ..part("eviction", "Eviction", "io.k8s.api.policy.v1.Eviction", &[Verb::Create])
        },
        part("exec", "PodExecOptions", "io.k8s.api.core.v1.PodExecOptions", connect),
        Subresource { name: "log", verbs: &[Verb::Get], ..Subresource::status("Pod") },
        part("portforward", "PodPortForwardOptions", "io.k8s.api.core.v1.PodPortForwardOptions", connect),
        Subresource::proxy("PodProxyOptions"),
        Subresource { name: "resize", ..Subresource::status("Pod") },
        Subresource::status("Pod"),
    ]
}

struct PodRules;

impl Rules for PodRules {
    fn apply_defaults(&self, object: &mut Fields) {
        default::pod::pod(object);
        linked::pod(object);
    }

    fn prepare_create(&self, object: &mut Value, stamp: &Stamp) {
        default::pod_level_resources(object);
        let status = json!({ "phase": "Pending", "qosClass": pod::qos_class(object) });
        if let Some(fields) = object.as_object_mut() {
            fields.insert("status".into(), status);
        }
        pod::hold_by_gates(object, stamp.now);
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource.is_none() {
            crate::strategy::resize::keep_pod_level(old, new);
        }
        if subresource == Some("resize") {
            crate::strategy::resize::keep_only_resize(old, new);
            // A pod of an earlier release may lack defaults. They must not turn a container's resize into the pod's.
            if new.pointer("/spec/resources") != old.pointer("/spec/resources") {
                default::pod_level_resources(new);
            }
        }
        if subresource == Some("ephemeralcontainers") {
            crate::strategy::ephemeral::keep_only_ephemeral_containers(old, new);
        }
        if subresource != Some("status") {
            return;
        }
        carry_metadata_field(old, new, "ownerReferences");
        // A client that does not know these fields must not detach a pod from its ResourceClaims.
        // The scheduler removes the claim for extended resources from a pod that it has not bound.
        let is_bound = old.get("spec").is_some_and(|spec| spec.get("nodeName").is_some());
        for field in ["resourceClaimStatuses"].into_iter().chain(is_bound.then_some("extendedResourceClaimStatus")) {
            if new.get("status").is_some_and(|status| status.is_object() && status.get(field).is_none()) {
                carry_field_in(old, new, "status", field);
            }
        }
        // A worker of an earlier release reports the class of the containers alone.
        let is_outdated = |class: &Value| pod::has_pod_level_resources(old) && class == pod::container_qos_class(old);
        let lacks_class = |status: &Value| status.is_object() && status.get("qosClass").is_none_or(is_outdated);
        if new.get("status").is_some_and(lacks_class) {
            carry_field_in(old, new, "status", "qosClass");
        }
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        validate::pod::pod(object, found);
    }

    fn validate_create(&self, object: &Field, found: &mut Causes) {
        validate::pod::new_pod(object, found);
    }

    fn validate_update(&self, subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        if subresource.is_none() {
            validate::pod::changed_pod(old, new, found);
        } else if subresource == Some("ephemeralcontainers") {
            validate::pod::ephemeral::added_containers(old, new, found);
        } else if subresource == Some("resize") {
            validate::pod::resize::resized_pod(old, new, found);
        } else {
            validate::pod::changed_annotations(old, new, found);
        }
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        validate::pod::changed_annotations(old, new, found);
        validate::statuses::pod(old, new, found);
    }

    fn warn_on_create(&self, object: &Field, found: &mut Warnings) {
        names_hosts(object, "the Pod's hostname", found);
        validate::warnings::pod::pod(object, found);
    }

    /// A pod that runs nowhere, or runs no more, needs no time to end.
    fn grace_seconds(&self, pod: &Value, asked: Option<i64>) -> i64 {
        let text = |pointer: &str| pod.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        if text("/spec/nodeName").is_empty() || matches!(text("/status/phase"), "Succeeded" | "Failed") {
            return 0;
        }
        let own = || pod.pointer("/spec/terminationGracePeriodSeconds").and_then(Value::as_i64);
        let grace = asked.or_else(own).unwrap_or(0);
        // Kubernetes counts a negative period as one second.
        if grace < 0 { 1 } else { grace }
    }
}
