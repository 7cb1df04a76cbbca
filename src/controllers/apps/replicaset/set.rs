//! What a replica set and a replication controller have in common.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};

use crate::workload::{count, seconds};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_plan::select;

/// A set of pods as the planner sees it, whichever kind declared it.
pub(super) struct Set {
    pub object: Arc<Object>,
    pub replicas: usize,
    pub min_ready: Duration,
    pub selector: LabelSelector,
    pub template_labels: BTreeMap<String, String>,
    /// A replication controller's status has the same shape.
    pub status: ReplicaSetStatus,
}

impl Set {
    pub(super) fn read(object: &Arc<Object>) -> Result<Self, DecodeError> {
        if object.key.is(id::REPLICA_SETS) { Self::read_set(object) } else { Self::read_controller(object) }
    }

    fn read_set(object: &Arc<Object>) -> Result<Self, DecodeError> {
        let view = object.view::<ReplicaSet>()?;
        let spec = view.spec.clone();
        Ok(Self {
            object: Arc::clone(object),
            replicas: count(spec.replicas.unwrap_or(1)),
            min_ready: seconds(spec.min_ready_seconds),
            selector: select::of_object(&spec.selector),
            template_labels: labels(spec.template),
            status: view.status.clone().unwrap_or_default(),
        })
    }

    fn read_controller(object: &Arc<Object>) -> Result<Self, DecodeError> {
        let view = object.view::<ReplicationController>()?;
        let spec = view.spec.clone().unwrap_or_default();
        let status = serde_json::to_value(view.status.clone().unwrap_or_default())
            .and_then(serde_json::from_value)
            .map_err(|error| DecodeError { key: object.key.clone(), reason: error.to_string() })?;
        Ok(Self {
            object: Arc::clone(object),
            replicas: count(spec.replicas.unwrap_or(1)),
            min_ready: seconds(spec.min_ready_seconds),
            selector: select::of_map(spec.selector.as_ref()),
            template_labels: labels(spec.template),
            status,
        })
    }
}

fn labels(template: Option<PodTemplateSpec>) -> BTreeMap<String, String> {
    template.and_then(|template| template.metadata).and_then(|meta| meta.labels).unwrap_or_default()
}
