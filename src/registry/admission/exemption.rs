//! Decides which requests webhooks and policies cannot block, so that they cannot lock the cluster out.
//!
//! Control actors and node agents are recognized by marks that only this process sets. No certificate, token or
//! impersonation header can claim their exemptions.

use std::sync::Arc;

use super::bypass::Bypass;
use super::cluster_settings::is_cluster_admin;
use super::request::{AdmissionRequest, Operation};
use shoal_kube::resource::id;
use shoal_plan::aggregation::API_SERVICE_CONTROLLER;
use shoal_plan::cluster::settings;
use shoal_plan::rights::controllers::CRD_CONTROLLER;
use shoal_plan::storage::volume_snapshot::SNAPSHOT_CONTENTS;
use shoal_view::ObjectCache;

/// The audit annotation of a request that used a bypass. Its value is the end of the bypass.
const BYPASS_ANNOTATION: &str = "admission.shoal.dev/bypassed-until";

/// How webhooks and policies apply to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Enforcement {
    /// As configured.
    Full,
    /// Running workloads depend on the write. A webhook can deny it, but a failed call is ignored.
    Essential,
    /// A control actor or a node writes during a bypass. A failed call is ignored, and a webhook is not called for the
    /// namespace of its own Service.
    Repair(Bypass),
    /// An administrator writes during a bypass. No webhook or policy applies.
    Bypassed(Bypass),
    /// No webhook or policy applies.
    Exempt,
}

/// Classifies requests.
pub struct Exemptions {
    /// The roles and bindings.
    objects: Arc<ObjectCache>,
}

impl Exemptions {
    pub fn new(objects: Arc<ObjectCache>) -> Self {
        Self { objects }
    }

    /// Classifies `request`. It reads the store, so call it only if a configuration exists.
    pub fn enforcement(&self, request: &AdmissionRequest<'_>) -> Enforcement {
        if is_always_exempt(request) {
            return Enforcement::Exempt;
        }
        let identity = request.identity;
        let is_internal = identity.is_controller() || identity.is_agent();
        match Bypass::active(request.store, request.clock.now()) {
            Some(bypass) if is_internal => Enforcement::Repair(bypass),
            Some(bypass) if is_cluster_admin(&self.objects, identity) => Enforcement::Bypassed(bypass),
            _ if is_essential(request) => Enforcement::Essential,
            _ => Enforcement::Full,
        }
    }
}

/// Adds the warning and the audit annotation of a request that a bypass affects.
pub(super) fn report_bypass(request: &AdmissionRequest<'_>, bypass: &Bypass) {
    let until = bypass.until.rfc3339();
    request.warnings.add(format!(
        "admission webhooks and policies were skipped: {} started an admission bypass that ends at {until}",
        bypass.user
    ));
    request.audit.add(BYPASS_ANNOTATION, until);
}

/// Whether `request` is exempt with or without a bypass. Reads nothing but the request.
pub(super) fn is_always_exempt(request: &AdmissionRequest<'_>) -> bool {
    let identity = request.identity;
    let resource = request.resource.id;
    if resource.group == "admissionregistration.k8s.io" {
        return true;
    }
    let is_event = matches!(resource, id::EVENTS | id::EVENTS_V1);
    if identity.is_agent() {
        // The status of a pod carries the extension of its fencing deadline.
        let is_pod_status = resource == id::PODS && request.subresource == Some("status");
        return is_event || is_pod_status || matches!(resource, id::NODES | id::LEASES | id::CSI_NODES);
    }
    if identity.is_controller() {
        return match identity.manager_name() {
            // Joins, removals, trust, settings, placements, node liveness and fencing records. Their roles allow no more.
            "shoal" | "placement" | "node-lifecycle" | "pod-failure-policy-controller" => true,
            // Kubernetes deletes the objects of a deleted CRD without admission.
            CRD_CONTROLLER if request.resource.custom().is_some() => true,
            "node-controller" if resource == id::NODES => true,
            // The CA of the nodes' serving certificates.
            "client-certificates" if matches!(resource, id::CONFIG_MAPS | id::SECRETS) => true,
            // These publish CAs. A webhook could also rename one to the settings, the bypass or a list of trusted CAs,
            // which built-in admission lets controllers write.
            "service-account-controller" if resource == id::CONFIG_MAPS => request.namespace == settings::NAMESPACE,
            _ => is_event,
        };
    }
    // `ProtectSettings` rejects this write unless an administrator sends it. The name is final only if the object exists.
    resource == id::CONFIG_MAPS
        && request.old.is_some()
        && request.namespace == settings::NAMESPACE
        && request.name == settings::NAME
}

/// Whether running workloads, a webhook's own pods among them, stop working without this write.
fn is_essential(request: &AdmissionRequest<'_>) -> bool {
    let identity = request.identity;
    if !identity.is_controller() {
        // The status of volumes, and the removal of pods that have stopped.
        let is_volume =
            matches!(request.resource.id, id::PERSISTENT_VOLUMES | id::PERSISTENT_VOLUME_CLAIMS | SNAPSHOT_CONTENTS);
        let is_pod_removal = request.resource.id == id::PODS && request.operation == Operation::Delete;
        return identity.is_agent() && (is_volume || is_pod_removal);
    }
    match identity.manager_name() {
        "endpoint-controller"
        | "endpoint-slice-controller"
        | "endpoint-slice-mirroring-controller"
        | "kubernetes-service-controller"
        | "dns-service-controller"
        | "default-role-controller"
        | "flow-defaults-controller"
        | "node-controller"
        // Pods leave a dead node, which may have run the webhook.
        | "taint-eviction-controller"
        | "pod-garbage-collector"
        // An aggregated API, which may serve the webhook, is proxied only while its APIService is available.
        | API_SERVICE_CONTROLLER => true,
        // Pods verify the API server with `kube-root-ca.crt`, which changes when the CA is rotated.
        "service-account-controller" => request.resource.id == id::CONFIG_MAPS,
        _ => is_progress_report(request),
    }
}

/// Whether a controller only records what it has observed. Rollouts, quotas and evictions wait for these records. Other
/// statuses grant something, such as a certificate, an address or a device.
fn is_progress_report(request: &AdmissionRequest<'_>) -> bool {
    let resource = request.resource.id;
    matches!(request.subresource, Some("status" | "finalize"))
        && (matches!(resource.group, "apps" | "autoscaling" | "batch" | "policy")
            || matches!(resource, id::NAMESPACES | id::REPLICATION_CONTROLLERS | id::RESOURCE_QUOTAS))
}
