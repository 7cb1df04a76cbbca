//! Fetches the metrics of one HorizontalPodAutoscaler, from the nodes or from adapters.
//!
//! Requests to adapters run beside the decisions, which use the latest response. So a slow adapter does not even delay
//! the other metrics of the same autoscaler.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::host::HostTerm;
use shoal_api::handlers::aggregation::ExtensionApi;
use shoal_controllers::horizontal::pods::TargetPods;
use shoal_controllers::horizontal::reading::{LatestReading, MetricReading};
use shoal_controllers::horizontal::spec::{MetricSpec, SYNC_PERIOD};
use shoal_controllers::horizontal::{adapter, built_in};
use shoal_controllers::scale::WorkloadScale;
use shoal_kube::json::list;

/// Half the interval of decisions: autoscalers share a report, and none sees one twice.
const MAX_REPORT_AGE: Duration = Duration::from_millis(500);
/// Maximum number of metrics that one autoscaler reads from adapters.
const MAX_ADAPTER_METRICS: usize = 64;

/// The index of a metric in the `spec`, and its reading.
type AdapterResponse = (usize, Result<MetricReading, String>);

#[derive(Default)]
pub struct MetricReader {
    /// The start of the latest request and the latest response, by the index of the metric.
    polled: BTreeMap<usize, (Instant, LatestReading)>,
    requests: FuturesUnordered<BoxFuture<'static, AdapterResponse>>,
}

impl MetricReader {
    /// Returns the latest reading of each metric. It waits only for nodes.
    pub async fn read(
        &mut self,
        term: &HostTerm,
        metrics: &[MetricSpec],
        scale: &WorkloadScale,
        pods: &TargetPods,
    ) -> Vec<LatestReading> {
        let mut readings = Vec::with_capacity(metrics.len());
        for (index, metric) in metrics.iter().enumerate() {
            if built_in::is_traffic(metric) {
                readings.push(Some(read_traffic(term, metric, &scale.target.namespace).await));
                continue;
            }
            let (group, versions) = adapter::metrics_api(metric.source);
            readings.push(match ExtensionApi::find(&term.host.aggregator, group, versions) {
                _ if metric.source.is_per_pod() && pods.0.is_empty() => Some(Ok(MetricReading::default())),
                Ok(Some(api)) => self.poll(term, api, index, metric, scale),
                Ok(None) if metric.source.is_resource() => {
                    let reports = term.host.usage.reports(&pods.nodes(), MAX_REPORT_AGE).await;
                    Some(built_in::resource(metric, pods, &reports))
                }
                Ok(None) => Some(Err(format!("no APIService serves {group}; install a metrics adapter"))),
                Err(status) => Some(Err(status.message)),
            });
        }
        readings
    }

    /// Receives responses until `deadline`.
    pub async fn receive_until(&mut self, deadline: Instant) {
        let receive = async {
            while let Some((index, reading)) = self.requests.next().await {
                self.polled.entry(index).and_modify(|(_, latest)| *latest = Some(reading));
            }
            std::future::pending::<()>().await;
        };
        let _ = timeout_at(deadline, receive).await;
    }

    /// Asks as often as Kubernetes does, because some adapters pay for each query. A request times out before the next.
    fn poll(
        &mut self,
        term: &HostTerm,
        api: ExtensionApi,
        index: usize,
        metric: &MetricSpec,
        scale: &WorkloadScale,
    ) -> LatestReading {
        let mut latest = None;
        match self.polled.get(&index) {
            Some((at, reading)) if at.elapsed() < SYNC_PERIOD => return reading.clone(),
            // After a pause the old response says nothing about the present.
            Some((at, reading)) if at.elapsed() < SYNC_PERIOD * 2 => latest.clone_from(reading),
            None if self.polled.len() >= MAX_ADAPTER_METRICS => {
                return Some(Err(format!("an autoscaler reads at most {MAX_ADAPTER_METRICS} metrics from adapters")));
            }
            _ => {}
        }
        self.polled.insert(index, (Instant::now(), latest.clone()));
        let registry = &term.host.registry;
        let namespace = &scale.target.namespace;
        let path = adapter::request_path(metric, namespace, &scale.selector, &registry.catalog(), ExtensionApi::escape);
        let clock = registry.world().clock.clone();
        let metric = metric.clone();
        let request = async move {
            let response = api.send(&path?, None).await.map_err(|status| status.message)?;
            let items = list(&response, "/items").len();
            // An item has about this many bytes.
            shoal_world::pool::run(items * 256, async { adapter::decode(&metric, &response, clock.now()) }).await
        };
        self.requests.push(Box::pin(async move { (index, request.await) }));
        latest
    }
}

async fn read_traffic(term: &HostTerm, metric: &MetricSpec, namespace: &str) -> Result<MetricReading, String> {
    let described = built_in::described_key(metric, namespace)?;
    // A misspelled name would otherwise look like a workload without requests.
    if term.host.registry.store().get(&described).is_none() {
        let (_, kind, name) = metric.described_object();
        return Err(format!("{kind} {name:?} not found"));
    }
    let nodes = built_in::serving_nodes(&term.snapshot());
    built_in::traffic(metric, &described, &term.host.usage.reports(&nodes, MAX_REPORT_AGE).await)
}
