//! Every decision, pure: controllers, scheduler, pod lifecycle. A plan is made from a snapshot, a time and a random
//! source, all arguments; actors carry it out.
//!
//! Rooms: `snapshot` what planners see, `command` what they ask for, `controller` their shape, `follows` what of it
//! they read, `queue` when which key is due, `pace` what can wait its turn, `fight` what is slowed; `controllers` by API group, `scheduler`, `preview` what they
//! would do, `pod` the life of a pod on its node,
//! `cluster` nodes, quorum and authority, `net` addresses, routes and services, `storage` claims and volumes, `quota` what objects take of quotas, `rights` who may
//! do what, `flow` which requests wait for which; `readiness`, `references`, `write` what they share.

pub mod cluster;
pub mod command;
pub mod controller;
pub mod controllers;
pub mod fight;
pub mod flow;
mod follows;
mod index;
pub mod net;
mod node_match;
pub mod pace;
pub mod pod;
pub mod preview;
pub mod projection;
pub mod queue;
pub mod quota;
mod readiness;
pub mod references;
pub mod rights;
pub mod scheduler;
pub mod snapshot;
pub mod storage;
#[cfg(test)]
mod tests;
pub mod write;

use std::net::IpAddr;

use controllers::{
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

pub use command::Command;
pub use controller::{Controller, Plan};
pub use follows::{Follows, Selection};
pub use projection::Projection;
use shoal_model::{Cidr, IpRanges};
pub use snapshot::{Directories, Snapshot};
pub use write::event;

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
        Box::new(controllers::core::pod_failure_policy::PodFailurePolicy),
        Box::new(event_ttl::EventTtl),
        Box::new(controllers::core::unreadable::UnreadableObjects),
        Box::new(resource_quota::ResourceQuotas),
        Box::new(PRIORITY_CLASSES),
        Box::new(DEFAULT_ROLES),
        Box::new(FLOW_DEFAULTS),
        Box::new(FlowSchemas),
        Box::new(AggregatedRoles),
        Box::new(OwnIngressClass),
        Box::new(IngressStatus),
        Box::new(ServiceRanges { range: cluster.service_range }),
        Box::new(load_balancer::LoadBalancers { pools: cluster.balancer_pools.clone(), cloud: cluster.cloud }),
        Box::new(controllers::networking::service_warnings::ServiceWarnings),
    ];
    controllers.extend(workload_controllers());
    controllers.extend(dns);
    controllers
}

/// The controllers that make and place pods.
fn workload_controllers() -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(scheduler::Scheduler),
        Box::new(controllers::storage::PersistentVolumes),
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
