//! `DelegatedNamespaces`: holds a [delegated](shoal_plan::rights::delegation) namespace to the level `baseline`.
//!
//! Unlike the label `enforce`, this rejects a workload when it is written. A stored template with violations is therefore
//! older than the restriction, or an administrator has accepted it, and its controller may keep creating pods from it.

use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::rbac::v1::RoleBinding;
use serde_json::Value;

use super::cluster_access::ClusterAccess;
use super::plugin::Admission;
use super::pod_security::PodSecuritySettings;
use super::request::{AdmissionRequest, Operation, RequestOptions};
use super::user_info::admission_user;
use crate::errors::parse;
use shoal_kube::Typed as _;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_plan::Snapshot;
use shoal_plan::cluster::defaults::ClosedDefault;
use shoal_plan::rights::delegation::{self, ExemptPod, WORKLOADS};
use shoal_policy::pod_security::{
    DELEGATED_STANDARD, ENFORCE_LABEL, LABEL_PREFIX, PodSecurityConfig, PodViolations, is_same_template,
    is_significant_update, pod_fingerprint, pod_template,
};
use shoal_view::Stored as _;

/// The field manager of the writes of an undo.
pub const UNDO_FIELD_MANAGER: &str = "shoal-undo";
/// The label of the pods with which `shoal import` reads the volumes of its source.
const IMPORT_LABEL: &str = "shoal.dev/import-copy";
/// The name of the container of `kubectl debug`, or its prefix.
const DEBUG_CONTAINER: &str = "debugger";

/// The admission plugin.
pub struct DelegatedNamespaces(pub ClusterAccess);

#[async_trait]
impl Admission for DelegatedNamespaces {
    fn name(&self) -> &'static str {
        "DelegatedNamespaces"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        let resource = request.resource.id;
        match (request.operation, request.subresource) {
            (_, None) if matches!(resource, id::ROLES | id::ROLE_BINDINGS) => !request.identity.is_controller(),
            // Controllers only copy templates that were admitted.
            (Operation::Create | Operation::Update, None) if request.identity.is_controller() => resource == id::PODS,
            (Operation::Create | Operation::Update, None) => {
                WORKLOADS.contains(&resource) || resource == id::CONTROLLER_REVISIONS
            }
            (Operation::Update, Some("ephemeralcontainers"))
            | (Operation::Connect, Some("exec" | "attach" | "portforward")) => resource == id::PODS,
            _ => false,
        }
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if matches!(request.resource.id, id::ROLES | id::ROLE_BINDINGS) {
            return self.validate_rbac(request, object).await;
        }
        let Some(config) = self.read_hold(request) else { return Ok(()) };
        if !config.exempt_usernames.is_empty() && config.is_exempt_user(&admission_user(request.identity).user) {
            return Ok(());
        }
        if request.operation == Operation::Connect {
            return self.validate_session(&config, request, object).await;
        }
        let Some(template) = template_of(request.resource.id, object) else { return Ok(()) };
        let violations = config.check_delegated(template);
        if violations.is_empty() {
            annotate(request, "enforce-policy", &DELEGATED_STANDARD.to_string());
            return Ok(());
        }
        if is_unchanged(request, template)
            || self.is_replacement(&config, request, object)
            || (is_administration(&config, request, object) && self.0.manages_namespaces(request.identity).await)
        {
            annotate(request, "exempt", "workload");
            return Ok(());
        }
        Err(reject(request, object, "violates", &violations))
    }
}

impl DelegatedNamespaces {
    /// The settings, if the request's namespace is held to the level.
    fn read_hold(&self, request: &AdmissionRequest<'_>) -> Option<PodSecurityConfig> {
        let snapshot = self.0.objects.snapshot();
        delegation::is_delegated(&snapshot, request.namespace).then(|| read_config(&snapshot, request)).flatten()
    }

    async fn validate_rbac(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if self.read_hold(request).is_none() {
            if request.resource.id == id::ROLE_BINDINGS && request.operation != Operation::Delete {
                self.warn_of_privileged_workloads(request, object);
            }
            return Ok(());
        }
        // Until the controller has set the label, the level rests on the bindings alone.
        let is_labelled = delegation::is_labelled(&self.0.objects.snapshot(), request.namespace);
        if is_labelled || request.operation == Operation::Create || self.0.manages_namespaces(request.identity).await {
            return Ok(());
        }
        let label = delegation::DELEGATED;
        Err(request.forbidden(object, &format!("the namespace is about to get the label {label}; try again")))
    }

    fn warn_of_privileged_workloads(&self, request: &AdmissionRequest<'_>, binding: &Value) {
        let snapshot = self.0.objects.snapshot();
        let namespace = request.namespace;
        if !RoleBinding::from_value(binding).is_ok_and(|binding| delegation::delegates(&snapshot, namespace, &binding))
        {
            return;
        }
        let Some(config) = read_config(&snapshot, request) else { return };
        // Only the cache of a node that runs the controllers has the workloads.
        let mut stored = Snapshot::default();
        for resource in WORKLOADS {
            let page = request.store.list(&Scope::resource(resource, Some(namespace)), None, None, 0);
            page.iter().flat_map(|page| &page.records).for_each(|record| stored.put(Arc::new(record.object())));
        }
        let violations = |resource: ResourceId, workload: &Value| config.delegated_violations(resource, workload);
        let workloads = delegation::privileged_workloads(&stored, namespace, &violations);
        if !workloads.is_empty() {
            request.warnings.add(delegation::describe_privileged(namespace, &workloads));
        }
    }

    /// A shell in a container that has remained privileged would have its privileges.
    async fn validate_session(
        &self,
        config: &PodSecurityConfig,
        request: &AdmissionRequest<'_>,
        options: &Value,
    ) -> Result<(), Status> {
        let Some(pod) = read_stored(request, &ObjectKey::new(id::PODS, request.namespace, request.name)) else {
            return Err(Status::not_found("", id::PODS.plural, request.name));
        };
        let subresource = request.subresource.unwrap_or_default();
        // A forwarded port reaches only the pod's loopback address, which is the node's with `hostNetwork`.
        if subresource == "portforward" && !is_true(&pod, "/spec/hostNetwork") {
            return Ok(());
        }
        let violations = config.check_session(pod, text(options, "/container"));
        if violations.is_empty() || self.0.allows(request.identity, "create", "pods", subresource).await {
            return Ok(());
        }
        let lead = format!("{subresource} needs a cluster-wide permission, because the container violates");
        Err(reject(request, options, &lead, &violations))
    }

    /// Whether the request creates a pod of a workload that has remained privileged.
    fn is_replacement(&self, config: &PodSecurityConfig, request: &AdmissionRequest<'_>, pod: &Value) -> bool {
        if !request.creates(id::PODS) {
            return false;
        }
        // A node creates only the mirror pods of its static pods.
        if request.identity.is_agent() {
            return true;
        }
        let is_controller = request.identity.is_controller();
        // Only the test pod of an upgrade comes from a controller and has no owner.
        let Some(uid) = delegation::controller_uid(pod) else { return is_controller };
        let snapshot = self.0.objects.snapshot();
        if is_controller && has_privileged_controller(config, request, pod) {
            return true;
        }
        // The privileges come from an operator, a mutating webhook or an earlier template.
        let Some(namespace) = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", request.namespace)) else {
            return false;
        };
        let exempt = ExemptPod::read_all(namespace);
        let wanted = ExemptPod::new(uid, &pod_fingerprint(pod, true));
        if is_controller {
            // A restart gives the pods of a Deployment another owner.
            return exempt.iter().any(|entry| entry.digest == wanted.digest);
        }
        let is_operated = |(resource, owner): (ResourceId, Value)| {
            !WORKLOADS.contains(&resource) && text(&owner, "/metadata/uid") == uid
        };
        request.identity.account_namespace().is_some()
            && exempt.contains(&wanted)
            && read_controller(request, pod).is_some_and(is_operated)
    }
}

/// The settings, unless they or a label decide the level of the request's namespace.
fn read_config(snapshot: &Snapshot, request: &AdmissionRequest<'_>) -> Option<PodSecurityConfig> {
    if !ClosedDefault::PodSecurity.is_in_force(snapshot) {
        return None;
    }
    let config = snapshot.input::<PodSecuritySettings>().map_or_default(|settings| settings.0.clone());
    // The replica is newer than the snapshot, and a label must apply to the administrator's next request.
    let namespace = read_stored(request, &ObjectKey::new(id::NAMESPACES, "", request.namespace)).unwrap_or_default();
    let is_decided = at(&namespace, "/metadata/labels").get(ENFORCE_LABEL).is_some()
        || config.is_exempt_namespace(request.namespace)
        || !config.defaults.enforce.is_privileged()
        || delegation::has_explicit_level(&delegation::stored_settings(snapshot));
    (!is_decided).then_some(config)
}

/// Whether the controller of `object` is a built-in workload whose template has violations.
fn has_privileged_controller(config: &PodSecurityConfig, request: &AdmissionRequest<'_>, object: &Value) -> bool {
    read_controller(request, object).is_some_and(|(id, owner)| config.delegated_violations(id, &owner).is_some())
}

/// Reads the replica, because the cache of a node that runs no controllers lacks most resources.
fn read_controller(request: &AdmissionRequest<'_>, object: &Value) -> Option<(ResourceId, Value)> {
    let owner = delegation::controller_reference(object)?;
    let resource = Arc::clone(request.catalog.current().by_kind(text(owner, "/apiVersion"), text(owner, "/kind"))?);
    let namespace = if resource.namespaced { request.namespace } else { "" };
    Some((resource.id, read_stored(request, &ObjectKey::new(resource.id, namespace, text(owner, "/name")))?))
}

fn read_stored(request: &AdmissionRequest<'_>, key: &ObjectKey) -> Option<Value> {
    parse(&request.store.get(key)?.value).ok()
}

/// A StatefulSet also creates pods from its ControllerRevisions.
fn template_of(resource: ResourceId, object: &Value) -> Option<&Value> {
    if resource == id::CONTROLLER_REVISIONS {
        return object.pointer("/data/spec/template");
    }
    pod_template(resource, object)
}

fn is_unchanged(request: &AdmissionRequest<'_>, template: &Value) -> bool {
    let resource = request.resource.id;
    request.old.and_then(|old| template_of(resource, old)).is_some_and(|old| match resource {
        id::PODS => !is_significant_update(old, template),
        _ => is_same_template(old, template),
    })
}

/// Whether an administrator may make the request without labelling the namespace.
fn is_administration(config: &PodSecurityConfig, request: &AdmissionRequest<'_>, object: &Value) -> bool {
    let old = request.old.and_then(|old| template_of(request.resource.id, old));
    let is_exempt = old.is_some_and(|old| !config.check_delegated(old).is_empty());
    let is_undo = matches!(request.options, RequestOptions::Write(write) if write.field_manager == UNDO_FIELD_MANAGER);
    // `kubectl debug --copy-to --container` only makes an existing container interactive.
    let is_debugger = |one: &Value| text(one, "/name").starts_with(DEBUG_CONTAINER) || is_true(one, "/tty");
    // An operator passes on the names and labels that users choose.
    let is_helper = request.creates(id::PODS)
        && request.identity.account_namespace().is_none()
        && (list(object, "/spec/containers").iter().any(is_debugger)
            || at(object, "/metadata/labels").get(IMPORT_LABEL).is_some());
    let is_manual_run = request.creates(id::JOBS) && has_privileged_controller(config, request, object);
    is_exempt || is_undo || is_manual_run || is_helper || request.subresource == Some("ephemeralcontainers")
}

fn reject(request: &AdmissionRequest<'_>, object: &Value, lead: &str, violations: &PodViolations) -> Status {
    annotate(request, "enforce-policy", &DELEGATED_STANDARD.to_string());
    let namespace = request.namespace;
    let reason = format!(
        "{lead} PodSecurity \"{DELEGATED_STANDARD}\": {}. This level applies because a RoleBinding has let users write \
         workloads in the namespace. An administrator can lift it: kubectl label namespace {namespace} \
         {ENFORCE_LABEL}=privileged",
        violations.details()
    );
    request.forbidden(object, &reason)
}

fn annotate(request: &AdmissionRequest<'_>, key: &str, value: &str) {
    request.audit.add([LABEL_PREFIX, key].concat(), value);
}
