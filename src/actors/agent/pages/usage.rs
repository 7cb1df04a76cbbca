//! The resource usage of a node and its pods, read once for each request.
//!
//! - `resource`: `metrics/resource`, which metrics-server scrapes.
//! - `cadvisor`: `metrics/cadvisor`, which dashboards and alerts use.
//! - `summary`: `stats/summary`.

pub mod cadvisor;
pub mod resource;
pub mod summary;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::agent::metrics::NodeMetrics;
use crate::agent::mounter::VolumeServices;
use crate::agent::own_pods::OwnPods;
use crate::agent::parts::NodeSettings;
use crate::agent::sampler::UsageSampler;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::pod::containers;
use shoal_runtime::logs::LogSource;
use shoal_runtime::stats::{GroupStats, NodeStats, PodStats, StatsDetail};
use shoal_runtime::{ContainerId, ContainerRuntime, ContainerState, Phase};
use shoal_view::Stored as _;
use shoal_world::clock::Clock;

/// The dependencies of the usage pages.
#[derive(Clone)]
pub struct UsageServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub metrics: Arc<NodeMetrics>,
    pub own_pods: OwnPods,
    pub sampler: Arc<UsageSampler>,
    pub storage: VolumeServices,
    pub logs: Arc<dyn LogSource>,
}

/// One reading of all counters.
struct Reading {
    at: Timestamp,
    stats: NodeStats,
    states: BTreeMap<ContainerId, ContainerState>,
}

/// A running container in a [`Reading`].
struct ContainerReading<'a> {
    pod: &'a PodStats,
    name: &'a str,
    group: &'a GroupStats,
    state: &'a ContainerState,
    started_at: Timestamp,
}

impl Reading {
    async fn take(parts: &UsageServices) -> Result<Self, Status> {
        let failed = |error: shoal_runtime::Error| Status::internal(format!("failed to read resource usage: {error}"));
        let states = parts.runtime.containers().await.map_err(failed)?;
        let states = states.into_iter().map(|state| (state.id.clone(), state)).collect_tree();
        let stats = parts.runtime.stats(StatsDetail::Full).await.map_err(failed)?;
        Ok(Self { at: parts.clock.now(), stats, states })
    }

    /// A container whose cgroup could not be read is left out, because zeros would look like a counter reset.
    fn containers<'a>(&'a self, pod: &'a PodStats) -> impl Iterator<Item = ContainerReading<'a>> {
        pod.containers.iter().filter_map(move |(name, stats)| {
            stats.group.cpu_read_at?;
            let id = ContainerId { pod_uid: pod.uid.clone(), container: name.clone(), attempt: stats.attempt };
            let state = self.states.get(&id)?;
            let Phase::Running { started_at } = state.phase else { return None };
            Some(ContainerReading { pod, name, group: &stats.group, state, started_at })
        })
    }
}

impl ContainerReading<'_> {
    /// The image as the pod names it, or the image's ID if the pod has been deleted.
    fn image(&self, parts: &UsageServices) -> String {
        let object = pod_object(parts, self.pod);
        let pod = object.as_ref().and_then(|object| object.view::<Pod>().ok());
        let named = pod.as_ref().and_then(|pod| containers::find(pod, self.name)?.container.image.clone());
        named.unwrap_or_else(|| self.state.image_id.clone())
    }
}

fn pod_object(parts: &UsageServices, pod: &PodStats) -> Option<Object> {
    let record = parts.own_pods.objects.get(&ObjectKey::new(id::PODS, &pod.namespace, &pod.name))?;
    Some(record.object()).filter(|object| shoal_plan::pod::static_pod::runtime_uid(object) == pod.uid)
}

fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

fn epoch_seconds(time: Timestamp) -> f64 {
    time.since(Timestamp::default()).as_secs_f64()
}
