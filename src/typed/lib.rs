//! Decoders of Kubernetes' types, compiled once.
//!
//! A generic decoder is compiled anew in every crate that calls it, and for each kind of input; a pod's is a third of a megabyte.
//! These are plain functions, in a crate that is built for size. A type that is decoded elsewhere gets a row here.

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::{apps, batch, coordination, discovery, flowcontrol, networking, node, policy, rbac, storage};
use k8s_openapi::api::resource::v1 as resource;
use serde_json::{Result, Value};

/// A type that is decoded here.
pub trait Typed: Sized + Send + Sync + 'static {
    /// Decodes JSON.
    fn from_json(json: &[u8]) -> Result<Self>;

    /// Decodes a value, by way of its text.
    fn from_value(value: &Value) -> Result<Self> {
        Self::from_json(value.to_string().as_bytes())
    }
}

macro_rules! typed {
    ($($type:ty),* $(,)?) => {
        $(impl Typed for $type {
            #[inline(never)]
            fn from_json(json: &[u8]) -> Result<Self> {
                serde_json::from_slice(json)
            }
        })*
    };
}

typed![
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet,
    batch::v1::CronJob,
    batch::v1::Job,
    coordination::v1::Lease,
    core::ConfigMap,
    core::Endpoints,
    core::Event,
    core::Namespace,
    core::Node,
    core::PersistentVolume,
    core::PersistentVolumeClaim,
    core::PersistentVolumeSpec,
    core::Pod,
    core::PodSpec,
    core::PodStatus,
    core::ReplicationController,
    core::Secret,
    core::Service,
    discovery::v1::EndpointSlice,
    flowcontrol::v1::FlowSchema,
    flowcontrol::v1::PriorityLevelConfiguration,
    networking::v1::Ingress,
    networking::v1::IngressClass,
    networking::v1::NetworkPolicy,
    node::v1::RuntimeClass,
    policy::v1::PodDisruptionBudget,
    policy::v1::PodDisruptionBudgetStatus,
    rbac::v1::ClusterRole,
    rbac::v1::ClusterRoleBinding,
    rbac::v1::Role,
    rbac::v1::RoleBinding,
    resource::DeviceClass,
    resource::DeviceTaintRule,
    resource::ResourceClaim,
    resource::ResourceSlice,
    storage::v1::CSIDriver,
    storage::v1::CSINode,
    storage::v1::CSIStorageCapacity,
    storage::v1::StorageClass,
    storage::v1::VolumeAttachment,
];
