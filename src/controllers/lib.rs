//! The controllers, by API group, and the scheduler. Like `plan`, this crate is pure. Only `actors` and the crates above
//! it may depend on it, so that editing a controller does not recompile the API server, the mesh or the runtime.
//!
//! - `scheduler`: places pods on nodes.
//! - `preview`: runs the workload controllers on a copy of the cluster, for `shoal plan`.
//! - `crashes`: decides which objects a controller skips, because they crashed it.
//! - `kept`, `disruption`, `workload`: built-in objects, the `DisruptionTarget` condition, and pods from templates.

pub mod admission_policy;
pub mod apiextensions;
pub mod apiregistration;
pub mod apps;
pub mod batch;
pub mod certificates;
pub mod core;
pub mod crashes;
pub mod discovery;
mod disruption;
pub mod disruption_budget;
pub mod flow_control;
pub mod horizontal;
pub mod kept;
pub mod networking;
pub mod preview;
pub mod rbac;
pub mod resource;
pub mod scale;
pub mod scheduler;
pub mod scheduling;
pub mod sleep;
pub mod storage;
pub mod storage_migration;
#[cfg(test)]
mod tests;
pub mod vertical;
mod workload;

use std::net::IpAddr;

use shoal_model::{Cidr, IpRanges};
use shoal_plan::{Controller, cluster};

use crate::{
    apiextensions::Definitions,
    apps::{
        daemon_set::DaemonSets, deployment, replicaset, restart_on_change::RestartOnChange, start_order::StartOrder,
        stateful_set::StatefulSets,
    },
    batch::{cron_job::CronJobs, job::Jobs},
    core::{
        dns_service, endpoints, event_ttl, garbage, kubernetes_service, load_balancer, namespace, node, pod_gc,
        resource_quota, service_account, taint_eviction,
    },
    discovery::{endpointslice, mirroring},
    disruption_budget::DisruptionBudgets,
    flow_control::{FLOW_DEFAULTS, FlowSchemas},
    networking::{ingress_class::OwnIngressClass, ingress_status::IngressStatus, service_cidr::ServiceRanges},
    rbac::{aggregation::AggregatedRoles, defaults::DEFAULT_ROLES},
    scheduling::priority_class::PRIORITY_CLASSES,
};

/// What controllers must be told of the cluster.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The certificate that clients inside the cluster trust the API by, in PEM.
    pub ca_pem: String,
    /// Where the API answers, as pods reach it.
    pub api_address: IpAddr,
    /// Its port.
    pub api_port: u16,
    /// Address of the `kubernetes` service; the API chooses one where not given.
    pub api_service_ip: Option<IpAddr>,
    /// Address of the cluster's DNS, where nodes answer for it.
    pub dns_service_ip: Option<IpAddr>,
    /// Addresses for services of type `LoadBalancer`; none where nodes answer at their own.
    pub balancer_pools: Vec<Cidr>,
    /// Addresses of services.
    pub service_range: IpRanges,
    /// Who serves load balancers without a class.
    pub cloud: cluster::cloud::CloudProvider,
}

/// Every controller.
pub fn controllers(cluster: &Cluster) -> Vec<Box<dyn Controller>> {
    let api = (cluster.api_address, cluster.api_port, cluster.api_service_ip);
    let dns = cluster.dns_service_ip.map(|address| Box::new(dns_service::DnsService(address)) as Box<dyn Controller>);
    let mut controllers: Vec<Box<dyn Controller>> = vec![
        Box::new(namespace::Namespaces),
        Box::new(Definitions),
        Box::new(apiregistration::LocalApiServices),
        Box::new(service_account::ServiceAccounts::new(cluster.ca_pem.clone())),
        Box::new(CronJobs),
        Box::new(DisruptionBudgets),
        Box::new(garbage::GarbageCollector),
        Box::new(endpoints::EndpointsOfServices),
        Box::new(endpointslice::EndpointSlices),
        Box::new(mirroring::Mirroring),
        Box::new(kubernetes_service::KubernetesService::new(api.0, api.1, api.2)),
        Box::new(node::Nodes),
        Box::new(taint_eviction::TaintEviction),
        Box::new(pod_gc::PodGc),
        Box::new(crate::core::pod_failure_policy::PodFailurePolicy),
        Box::new(event_ttl::EventTtl),
        Box::new(crate::core::unreadable::UnreadableObjects),
        Box::new(resource_quota::ResourceQuotas),
        Box::new(PRIORITY_CLASSES),
        Box::new(DEFAULT_ROLES),
        Box::new(FLOW_DEFAULTS),
        Box::new(FlowSchemas),
        Box::new(admission_policy::AdmissionPolicyStatus),
        Box::new(AggregatedRoles),
        Box::new(rbac::pod_security::DelegatedNamespaces),
        Box::new(OwnIngressClass),
        Box::new(IngressStatus),
        Box::new(networking::boundary::NetworkBoundary),
        Box::new(networking::proxy_defaults::ProxyDefaults),
        Box::new(networking::gateway::Gateways),
        Box::new(ServiceRanges { range: cluster.service_range }),
        Box::new(load_balancer::LoadBalancers { pools: cluster.balancer_pools.clone(), cloud: cluster.cloud }),
        Box::new(crate::networking::service_warnings::ServiceWarnings),
        Box::new(certificates::TrustBundlePublisher),
        Box::new(certificates::PodCertificateCleaner),
        Box::new(storage_migration::StorageMigrator),
        Box::new(storage::unused::UnusedClaims),
    ];
    controllers.extend(workload_controllers());
    controllers.extend(dns);
    controllers
}

/// Whether the API is incomplete without this controller. Kubernetes does most of this work in kube-apiserver.
pub fn is_needed_by_api(name: &str) -> bool {
    let needed: [&dyn Controller; 8] = [
        &namespace::Namespaces,
        &Definitions,
        &apiregistration::LocalApiServices,
        &PRIORITY_CLASSES,
        &DEFAULT_ROLES,
        &AggregatedRoles,
        &FLOW_DEFAULTS,
        &FlowSchemas,
    ];
    matches!(name, "kubernetes-service-controller" | "service-cidr-controller")
        || needed.iter().any(|controller| controller.name() == name)
}

/// The controllers that make and place pods.
fn workload_controllers() -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(scheduler::Scheduler),
        Box::new(crate::storage::PersistentVolumes),
        Box::new(resource::claim::ResourceClaims),
        Box::new(resource::taint_eviction::DeviceTaintEviction),
        Box::new(deployment::Deployments),
        Box::new(replicaset::REPLICA_SETS),
        Box::new(replicaset::REPLICATION_CONTROLLERS),
        Box::new(StatefulSets),
        Box::new(DaemonSets),
        Box::new(Jobs),
        Box::new(StartOrder),
        Box::new(RestartOnChange),
    ]
}
