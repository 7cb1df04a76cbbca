//! Starts the export of traces, and adds the node's own series to both of its metrics pages.

use super::ClusterServices;
use crate::cluster::node_series::NodeSeries;
use crate::node::Core;
use crate::node::boot::mesh_stack::MeshStack;
use shoal_api::otlp::TraceExporter;

impl ClusterServices<'_> {
    /// Only voters serve the API's `/metrics`. The kubelet's page exists on every node.
    pub(super) fn start_telemetry(&self, core: &Core, body: &MeshStack) {
        let store = core.registry.store().clone();
        let series =
            NodeSeries { store, mesh: body.mesh.clone(), identity: body.live.clone(), tasks: self.world.tasks.clone() };
        core.service.metrics.extend(|registry| registry.register_collector(Box::new(series.clone())));
        core.node_metrics.extend(|registry| registry.register_collector(Box::new(series)));
        if let Some(exporter) = TraceExporter::start(&self.settings.api.tracing, &self.settings.name, &self.world) {
            core.node_metrics.extend(|registry| registry.register_collector(Box::new(exporter)));
        }
    }
}
