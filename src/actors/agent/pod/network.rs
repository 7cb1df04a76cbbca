//! Passes a pod to the CNI plugins before its sandbox is created.

use std::collections::BTreeMap;

use super::context::PodContext;
use crate::agent::spec;
use shoal_plan::pod::PodEvent;
use shoal_runtime::Error;
use shoal_runtime::network::SandboxNetworkRequest;

pub async fn prepare_sandbox(site: &PodContext) -> Result<(), Error> {
    let metadata = &site.pod.metadata;
    let no_annotations = BTreeMap::new();
    let request = SandboxNetworkRequest {
        uid: site.uid(),
        namespace: metadata.namespace.as_deref().unwrap_or_default(),
        name: metadata.name.as_deref().unwrap_or_default(),
        annotations: metadata.annotations.as_ref().unwrap_or(&no_annotations),
        host_ports: spec::host_ports(&site.pod),
        host_network: site.pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true),
        runtime_creates_namespace: site.parts.runtime.creates_network_namespaces(),
    };
    let prepared = site.parts.network.prepare_sandbox(&request).await;
    let warnings = prepared.map_err(|error| Error::System(format!("Failed to create pod sandbox: {error}")))?;
    let events = warnings.into_iter().map(|message| PodEvent::about("", true, "CNIConfigIgnored", message)).collect();
    super::report::tell(site, events).await;
    Ok(())
}
