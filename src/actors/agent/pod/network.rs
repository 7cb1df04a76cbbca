//! Checks a pod's host ports and passes it to the CNI plugins, before its sandbox is created.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{TcpListener, UdpSocket};

use super::context::PodContext;
use crate::agent::spec;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::pod::PodEvent;
use shoal_plan::rights::delegation::DELEGATED;
use shoal_plan::select;
use shoal_runtime::Error;
use shoal_runtime::network::{Protocol, SandboxNetworkRequest};
use shoal_view::Stored as _;

pub async fn prepare_sandbox(site: &PodContext) -> Result<(), Error> {
    let metadata = &site.pod.metadata;
    check_loopback_ports(site)?;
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

/// A host port takes precedence over a listener. A namespace's user must not receive the requests for a host's service.
fn check_loopback_ports(site: &PodContext) -> Result<(), Error> {
    let is_delegated = || {
        let namespace = site.parts.objects.get(&ObjectKey::new(id::NAMESPACES, "", &site.object.key.namespace));
        namespace.is_some_and(|record| select::label(&record.object(), DELEGATED) == Some("true"))
    };
    for port in spec::host_ports(&site.pod).iter().filter(|port| port.host.ip().is_loopback() && is_delegated()) {
        let bound = match port.protocol {
            Protocol::Tcp => TcpListener::bind(port.host).map(drop),
            Protocol::Udp => UdpSocket::bind(port.host).map(drop),
            Protocol::Sctp => Ok(()),
        };
        if bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            return Err(Error::Busy(format!(
                "a program of the node listens on host port {}; choose another",
                port.host
            )));
        }
    }
    Ok(())
}
