//! A pod as its set sees it. A set reads all of its pods whenever one changes, so it reads a small summary that each
//! version of a pod keeps, and decodes a whole pod only to replace it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCondition};

use crate::workload::{SeenPod, pod_status};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::Timestamp;
use shoal_plan::readiness;
use shoal_plan::replacement::ReplacementRequest;

/// An active pod of a set.
#[derive(Clone)]
pub(super) struct SetPod {
    pub object: Arc<Object>,
    pub status: StatusSummary,
}

#[derive(Clone, Copy)]
pub(super) struct StatusSummary {
    /// Pending, Unknown and Running, in the order in which a shrinking set deletes them.
    pub phase_rank: u8,
    /// `None` if the pod is not ready.
    pub ready_since: Option<Timestamp>,
    /// The highest restart count of its containers.
    pub restarts: i32,
    pub request: Option<ReplacementRequest>,
}

impl SetPod {
    pub fn read(object: &Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self { object: Arc::clone(object), status: *object.derive(StatusSummary::read)? })
    }

    /// See [`readiness::until_available`].
    pub fn until_available(&self, min_ready: Duration, now: Timestamp) -> Option<Duration> {
        self.status.ready_since.map(|since| readiness::until_ready_for(min_ready, since, now))
    }

    /// The whole pod; an empty one if its spec cannot be decoded.
    pub fn decoded(&self) -> SeenPod {
        SeenPod { object: Arc::clone(&self.object), pod: self.object.view().unwrap_or_default() }
    }

    pub fn condition(&self, name: &str) -> Option<PodCondition> {
        readiness::condition(&self.decoded().pod, name).cloned()
    }
}

impl StatusSummary {
    fn read(object: &Object) -> Result<Self, DecodeError> {
        let pod = Pod { status: Some(pod_status(object)?), ..Pod::default() };
        let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        Ok(Self {
            phase_rank: match readiness::phase(&pod) {
                "Running" => 2,
                "Unknown" => 1,
                _ => 0,
            },
            ready_since: readiness::ready_since(&pod),
            restarts: containers.map(|container| container.restart_count).max().unwrap_or(0),
            request: ReplacementRequest::of(&pod),
        })
    }
}
