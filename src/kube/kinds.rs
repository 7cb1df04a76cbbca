//! Kinds: the rules that objects follow, and the built-in kinds, one file each with its row and its rules.
//!
//! `plain` makes rules of functions; `custom` makes kinds of CustomResourceDefinitions. What several kinds share is in `default`, `strategy` and
//! `validate`: pods and their templates, services and endpoints, workloads.

mod admission;
mod api_service;
mod apps;
mod autoscaling;
mod batch;
mod certificate_signing_request;
mod cluster_trust_bundle;
mod core;
mod custom;
mod custom_resource_definition;
mod definition_columns;
mod definition_rules;
mod devices;
mod endpoint_slice;
mod events_event;
mod flow_control;
mod lease;
mod networking;
mod plain;
mod pod_certificate_request;
mod pod_disruption_budget;
mod priority_class;
mod rbac;
mod reviews;
mod runtime_class;
mod storage;
mod storage_version_migration;

use std::sync::Arc;

use serde_json::{Map, Value};

pub use self::custom::Versioning;
pub(crate) use self::custom::kinds_of;
pub use self::api_service::built_in_group_priority;
pub use self::custom::{CustomType, ScalePaths, SpecVersion, custom_storage, is_established, version_rank};
pub use self::custom_resource_definition::CLEANUP;
pub use self::priority_class::{PREEMPTION_POLICY, SYSTEM_CLASSES};
use super::resource::Resource;
use super::schema::{self, Finding};
use super::strategy::Stamp;
use super::validate::causes::{Causes, Syntax};
use super::validate::field::Field;
use super::validate::syntax;
use super::validate::warnings::{self, Warnings};

/// The fields of an object.
pub type Fields = Map<String, Value>;

/// The rules of a kind, in the order in which a write meets them. What a kind does not say holds for most.
pub trait Rules: Send + Sync {
    /// What does not fit the kind's type.
    fn check(&self, resource: &Resource, body: &Value) -> Vec<Finding> {
        schema::check(resource.type_name, body)
    }

    /// Brings a body to the form that is stored: without nulls and unknown fields, quantities and times in one form.
    fn normalize(&self, resource: &Resource, object: &mut Value) {
        schema::normalize(resource.type_name, object, true);
    }

    /// Fills in what a body leaves out. Idempotent.
    fn apply_defaults(&self, _object: &mut Fields) {}

    /// The status of a new object, whatever its body says; `None` where that keeps what it has.
    fn initial_status(&self) -> Option<Value> {
        None
    }

    /// What else a new object is born with.
    fn prepare_create(&self, _object: &mut Value, _stamp: &Stamp) {}

    /// What the next version keeps of the last one, beside spec and status that each change by their own paths only.
    fn prepare_update(&self, _subresource: Option<&str>, _old: &Value, _new: &mut Value) {}

    /// Whether `metadata.generation` counts changes.
    fn counts_generations(&self) -> bool {
        false
    }

    /// Whether a change is one that `metadata.generation` counts.
    fn is_new_generation(&self, old: &Value, new: &Value) -> bool {
        old.get("spec") != new.get("spec")
    }

    /// What a name must be.
    fn name_syntax(&self) -> Syntax {
        syntax::subdomain_name
    }

    /// What an object may be, new or not.
    fn validate(&self, _object: &Field, _found: &mut Causes) {}

    /// What a new object may not have yet.
    fn validate_create(&self, _object: &Field, _found: &mut Causes) {}

    /// What may change.
    fn validate_update(&self, _subresource: Option<&str>, _old: &Field, _new: &Field, _found: &mut Causes) {}

    /// What an object may be, and what of it may change, in the form that clients of this kind write, where it is stored as another
    /// one; `old` is the last version.
    fn validate_as_written(&self, _old: Option<&Field>, _new: &Field, _found: &mut Causes) {}

    /// What may change through a subresource that leaves the rest of the object alone: `status`, `finalize`, `approval`.
    fn validate_part(&self, _subresource: &str, _old: &Field, _new: &Field, _found: &mut Causes) {}

    /// Whether a client is told first what may not change, and then what is wrong with the object.
    fn tells_changes_first(&self) -> bool {
        false
    }

    /// Whether objects make pods of a template, and warn of what is wrong with that.
    fn makes_pods(&self) -> bool {
        false
    }

    /// What the creator of a valid object should know.
    fn warn_on_create(&self, object: &Field, found: &mut Warnings) {
        if self.makes_pods() {
            warnings::new_workload(object, found);
        } else {
            self.warn_on_update(object, object, found);
        }
    }

    /// What the writer of the next version should know.
    fn warn_on_update(&self, old: &Field, new: &Field, found: &mut Warnings) {
        if self.makes_pods() {
            warnings::next_workload(old, new, found);
        }
    }

    /// How long an object is given to end by itself, in seconds, where a client asks for so many.
    fn grace_seconds(&self, _object: &Value, _asked: Option<i64>) -> i64 {
        0
    }

    /// A finalizer that an object gets when it is deleted.
    fn finalizer(&self) -> Option<&'static str> {
        None
    }

    /// Whether something beside finalizers holds a deleted object.
    fn is_held(&self, _object: &Value) -> bool {
        false
    }

    /// Says on an object that it is being deleted.
    fn mark_deleted(&self, _object: &mut Value) {}
}

/// Nothing but what holds for every kind.
pub(crate) struct NoRules;

impl Rules for NoRules {}

/// Every built-in kind, in the order in which discovery lists groups and versions.
const KINDS: &[fn() -> Resource] = &[
    core::binding::kind,
    core::component_status::kind,
    core::config_map::kind,
    core::endpoints::kind,
    core::event::kind,
    core::limit_range::kind,
    core::namespace::kind,
    core::node::kind,
    core::persistent_volume_claim::kind,
    core::persistent_volume::kind,
    core::pod::kind,
    core::pod_template::kind,
    core::replication_controller::kind,
    core::resource_quota::kind,
    core::secret::kind,
    core::service_account::kind,
    core::service::kind,
    api_service::kind,
    apps::controller_revision::kind,
    apps::daemon_set::kind,
    apps::deployment::kind,
    apps::replica_set::kind,
    apps::stateful_set::kind,
    events_event::kind,
    reviews::subject,
    reviews::token,
    reviews::local_subject_access,
    reviews::access,
    reviews::rules,
    reviews::subject_access,
    autoscaling::horizontal_pod_autoscaler::kind,
    autoscaling::horizontal_pod_autoscaler_v1::kind,
    batch::cron_job::kind,
    batch::job::kind,
    certificate_signing_request::kind,
    cluster_trust_bundle::kind,
    pod_certificate_request::kind,
    networking::ingress_class::kind,
    networking::ingress::kind,
    networking::ip_address::kind,
    networking::network_policy::kind,
    networking::service_cidr::kind,
    pod_disruption_budget::kind,
    rbac::cluster_role_binding::kind,
    rbac::cluster_role::kind,
    rbac::role_binding::kind,
    rbac::role::kind,
    storage::csi_driver::kind,
    storage::csi_node::kind,
    storage::csi_storage_capacity::kind,
    storage::storage_class::kind,
    storage::volume_attachment::kind,
    storage::volume_attributes_class::kind,
    admission::mutating_admission_policy::kind,
    admission::mutating_admission_policy_binding::kind,
    admission::mutating_webhook_configuration::kind,
    admission::validating_admission_policy::kind,
    admission::validating_admission_policy_binding::kind,
    admission::validating_webhook_configuration::kind,
    custom_resource_definition::kind,
    priority_class::kind,
    lease::kind,
    runtime_class::kind,
    endpoint_slice::kind,
    devices::device_class::kind,
    devices::device_taint_rule::kind,
    devices::resource_claim::kind,
    devices::resource_claim_template::kind,
    devices::resource_slice::kind,
    flow_control::flow_schema::kind,
    flow_control::priority_level_configuration::kind,
    storage_version_migration::kind,
];

pub(crate) fn built_in() -> Vec<Arc<Resource>> {
    KINDS.iter().map(|kind| Arc::new(kind())).collect()
}
