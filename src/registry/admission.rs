//! Admission control, in two layers.
//!
//! - **Request admission** ([`Admission`]) sees the client's request: the requested version, and the subresource's own object,
//!   such as a Scale or an Eviction. Plugins mutate before the strategy and validate after it. The writes that the server
//!   makes to carry out a request do not pass this layer again.
//! - **Commit guards** ([`CommitGuard`]) see the stored object on every write. They run last, and return operations that make
//!   the transaction verify their decision.
//!
//! Plugins read their configuration through a [`ConfigProjection`]. [`standard`] lists the built-in plugins and guards.

mod access_checks;
mod allocation;
mod allocation_finalizer;
mod annotation_level;
mod approval;
mod authorization_webhook;
pub mod bypass;
mod chain;
mod claim_status;
mod cluster_access;
mod cluster_settings;
mod conversion_level;
mod dashboard_ingress;
mod default_class;
mod delegated;
mod device_access;
mod ephemeral_containers;
mod escalation;
mod event_size;
pub mod exemption;
mod extended_quota;
pub mod external;
mod failure_policy;
mod guard;
mod ingress_hosts;
mod lifecycle;
mod limit_range;
mod lookup;
pub mod metrics;
mod mountable_secrets;
mod namespace_labels;
mod node_certificates;
mod node_restriction;
mod node_taint;
mod own_objects;
mod plugin;
mod pod_resize;
mod pod_security;
mod policy;
mod priority;
mod projection;
mod qos_class;
mod request;
mod resource_level;
mod resource_quota;
mod runtime_class;
mod service_account;
mod signer_access;
mod sleep_state;
mod storage;
mod subject_restriction;
mod target_port;
mod toleration;
mod topology;
mod tunnel_record;
pub mod user_info;
mod volume_move;
mod webhook;

use std::sync::Arc;

pub use access_checks::ExpressionAuthorizer;
pub use allocation::ServiceAddresses;
pub use authorization_webhook::{AuthorizationWebhook, RemoteAuthorizer};
pub use chain::{AdmissionChain, Normalize};
pub(crate) use delegated::UNDO_FIELD_MANAGER;
pub use external::{ExternalRequest, Matched};
pub use guard::{CommitGuard, PendingCommit};
pub use lifecycle::NamespaceLifecycle;
pub use lookup::readable;
pub use own_objects::{TOKEN_KEYS, WORKER_ONLY_PREFIX};
pub use plugin::{Admission, Mutated, Reinvocation};
pub use pod_security::PodSecuritySettings;
pub use projection::{CompiledObjects, ConfigProjection};
pub use request::{AdmissionRequest, Operation, RequestOptions, Warnings};
pub use toleration::DefaultToleration;

use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_view::ObjectCache;

/// The built-in plugins and guards, in the order in which they run.
pub fn standard(
    addresses: ServiceAddresses,
    failure_policy: impl Into<FailurePolicy>,
    objects: Arc<ObjectCache>,
) -> AdmissionChain {
    let chain = AdmissionChain::default().with_cache(Arc::clone(&objects));
    let webhook = chain.authorization_webhook().clone();
    let signers = approval::CertificateApproval { objects: Arc::clone(&objects), webhook: webhook.clone() };
    let access = cluster_access::ClusterAccess { objects: Arc::clone(&objects), webhook: webhook.clone() };
    let chain = chain
        .with_plugin(node_restriction::NodeRestriction)
        .with_plugin(own_objects::OwnObjects)
        .with_plugin(cluster_settings::ProtectSettings { objects: Arc::clone(&objects) })
        .with_plugin(NamespaceLifecycle)
        .with_plugin(service_account::ServiceAccount)
        .with_plugin(node_taint::TaintNodesByCondition)
        .with_plugin(sleep_state::KeepSleepState)
        .with_plugin(priority::Priority::new())
        .with_plugin(failure_policy::ApplyFailurePolicy {
            initial: failure_policy.into(),
            objects: Arc::clone(&objects),
        })
        .with_plugin(runtime_class::RuntimeClass::new())
        .with_plugin(topology::PodTopologyLabels)
        .with_plugin(default_class::DefaultClass::ingress())
        .with_plugin(default_class::DefaultClass::storage())
        .with_plugin(ingress_hosts::IngressHostClaims { objects: Arc::clone(&objects) })
        .with_plugin(dashboard_ingress::ProtectDashboardIngress { objects: Arc::clone(&objects) })
        .with_plugin(target_port::TargetPortWarning { objects: Arc::clone(&objects) })
        .with_plugin(storage::StorageProtection)
        .with_plugin(storage::ClaimResize::new())
        .with_plugin(volume_move::VolumeMoveRestriction)
        .with_plugin(limit_range::LimitRanger::new())
        .with_plugin(pod_resize::PodResizeValidator)
        .with_plugin(ephemeral_containers::EphemeralContainers)
        .with_plugin(namespace_labels::ProtectNamespaceLabels(access.clone()))
        .with_plugin(delegated::DelegatedNamespaces(access))
        .with_plugin(pod_security::PodSecurity::new(Arc::clone(&objects)))
        .with_plugin(annotation_level::AnnotationLevel)
        .with_plugin(conversion_level::ConversionLevel)
        .with_plugin(resource_level::ResourceLevel)
        .with_plugin(signers.clone())
        .with_plugin(signer_access::PodCertificateSigning(signers.clone()))
        .with_plugin(signer_access::ClusterTrustBundleAttest(signers))
        .with_plugin(subject_restriction::CertificateSubjectRestriction)
        .with_plugin(device_access::DeviceAdminAccess)
        .with_plugin(claim_status::ClaimStatusAuthorization { objects: Arc::clone(&objects), webhook: webhook.clone() })
        .with_plugin(policy::PolicyParamAccess::new(&objects, webhook.clone()))
        .with_plugin(policy::AdmissionPolicies::new(&objects, webhook.clone()))
        .with_plugin(escalation::Escalation { objects: Arc::clone(&objects), webhook: webhook.clone() })
        .with_webhooks(webhook::AdmissionWebhooks::new(Arc::clone(&objects), webhook));
    with_standard_guards(chain, addresses, objects)
}

fn with_standard_guards(
    chain: AdmissionChain,
    addresses: ServiceAddresses,
    objects: Arc<ObjectCache>,
) -> AdmissionChain {
    chain
        .with_guard(node_restriction::NodeRestriction)
        .with_guard(tunnel_record::ProtectTunnelRecord { objects })
        .with_guard(NamespaceLifecycle)
        .with_guard(failure_policy::KeepFencingRecord)
        .with_guard(qos_class::CompatibleQosClass)
        .with_guard(event_size::EventSizeLimit)
        .with_guard(allocation_finalizer::AllocationFinalizer)
        .with_guard(allocation::ServiceAllocator::new(addresses))
        .with_guard(resource_quota::ResourceQuota::new())
}
