//! Connections to a pod's ports.

use std::sync::Arc;

use crate::gateway::{ContainerRef, NodeGateway, PodConnection};

/// A pod whose ports are reached.
pub(super) struct PodPorts {
    pub gateway: Arc<dyn NodeGateway>,
    pub pod: ContainerRef,
}

impl PodPorts {
    /// Connects to a port; what to tell the client where that fails.
    pub async fn connect(&self, port: u16) -> Result<PodConnection, String> {
        self.gateway.connect(&self.pod, port).await.map_err(|status| {
            let ContainerRef { pod, pod_uid, .. } = &self.pod;
            format!("error forwarding port {port} to pod {pod}, uid {pod_uid}: {}", status.message)
        })
    }
}
