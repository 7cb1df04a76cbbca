//! Running pods of an earlier process: their MTU, and the addresses that they may send from.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rtnetlink::Handle;
use shoal_node::net::routes::paths::Routing;
use shoal_node::net::routes::{Mac, mac, pod_mtu};

use super::{BridgeNetwork, NetworkOptions, link_name, on_this_thread};
use crate::netns::{self, NamespaceKind};
use crate::network::ipam::{Allocation, Ipam};
use crate::network::source_check::{PodSources, SourceCheck};
use crate::network::{PodAttachment, link};
use crate::{Error, machine};

/// The MTU of a loopback device. A node address there says nothing about the network.
const LOOPBACK_MTU: u32 = 65_536;

/// The MTU for the node's pods: the configured one, or one that fits the node's link. Lowers that of running pods if the link
/// cannot carry it. 0 if the link is unknown.
pub(super) async fn settle_mtu(host: &Handle, options: &NetworkOptions, ipam: &Ipam) -> Result<u32, Error> {
    let links = options.node_addresses.iter().filter_map(|address| machine::mtu_at(*address));
    let Some(link_mtu) = links.filter(|mtu| *mtu < LOOPBACK_MTU).min().filter(|_| options.mtu == 0) else {
        return Ok(options.mtu);
    };
    let mut running = Vec::new();
    for uid in ipam.uids() {
        if let Some(outside) = link::find(host, &link_name(&options.bridge, &uid)).await? {
            running.push((uid, outside));
        }
    }
    let largest = running.iter().map(|(_, outside)| link::mtu(outside)).max();
    let may_tunnel = matches!(options.traffic.routing, Some(Routing::Auto | Routing::Tunnel));
    let mtu = pod_mtu::for_pods(link_mtu, largest, options.pod_cidr, may_tunnel);
    for (uid, outside) in running.into_iter().filter(|(_, outside)| link::mtu(outside) > mtu) {
        let (pin, index, peer) = (network_pin(ipam, &uid)?, outside.header.index, link::peer_index(&outside));
        let inside = in_pod(pin, move |pod| async move {
            // A CNI plugin may have set a lower one.
            let current = link::mtu(&link::at(&pod, peer).await?);
            link::set_mtu(&pod, peer, mtu.min(current)).await
        });
        if let Err(error) = async { inside.await.and(link::set_mtu(host, index, mtu).await) }.await {
            tracing::warn!(uid, %error, mtu, "failed to lower the MTU of a running pod");
        }
    }
    Ok(mtu)
}

/// Puts the running pods under the source check. Records without a MAC get the one that the pod has now.
pub(super) async fn check_sources(host: &Handle, options: &NetworkOptions, ipam: &mut Ipam) -> SourceCheck {
    let mut pods = BTreeMap::new();
    for uid in ipam.uids() {
        if let Err(error) = record_mac(host, options, ipam, &uid).await {
            tracing::warn!(uid, %error, "failed to read a running pod's MAC; it has no anti-spoofing until it is recreated");
        }
        if let Some(sources) = ipam.get(&uid).and_then(|record| sources(options, &uid, record)) {
            pods.insert(uid, sources);
        }
    }
    SourceCheck::start(options.nft_table.clone(), pods).await
}

impl BridgeNetwork {
    /// Restricts a pod's link, which need not exist yet, to the addresses of its record.
    pub(super) async fn restrict_sources(&self, uid: &str, record: &Allocation) -> Result<(), Error> {
        self.source_check.set(uid, sources(&self.options, uid, record)).await
    }

    /// Records the namespace of a running pod, which decides whether it is exempt. A failure does not stop the pod.
    pub(super) async fn adopt_namespace(&self, pod: &PodAttachment, record: &Allocation) {
        let record = Allocation { namespace: Some(pod.namespace.clone()), ..record.clone() };
        let recorded = self.ipam.lock().update(&pod.pod_uid, record.clone());
        if let Err(error) = recorded.and(self.restrict_sources(&pod.pod_uid, &record).await) {
            tracing::warn!(uid = pod.pod_uid, %error, "failed to update the anti-spoofing rules of a running pod");
        }
    }
}

/// The addresses that a pod is restricted to; `None` if it is not restricted. A pod whose namespace is not recorded yet may be
/// an exempt one, and must not be interrupted.
fn sources(options: &NetworkOptions, uid: &str, record: &Allocation) -> Option<PodSources> {
    let exempt = &options.traffic.source_check_exempt;
    let is_exempt = record.namespace.as_ref().map_or(!exempt.is_empty(), |namespace| exempt.contains(namespace));
    let mac = record.mac.filter(|_| !is_exempt)?;
    Some(PodSources { link: link_name(&options.bridge, uid), mac, addresses: record.addresses().collect() })
}

async fn record_mac(host: &Handle, options: &NetworkOptions, ipam: &mut Ipam, uid: &str) -> Result<(), Error> {
    let Some(record) = ipam.get(uid).filter(|record| record.mac.is_none()).cloned() else { return Ok(()) };
    let Some(address) = record.address else { return Ok(()) };
    let found: Mac = match link::find(host, &link_name(&options.bridge, uid)).await? {
        Some(outside) => {
            let peer = link::peer_index(&outside);
            in_pod(network_pin(ipam, uid)?, move |pod| async move { link::mac_of(&pod, peer).await }).await?
        }
        // The link will be recreated with this one.
        None => mac(address),
    };
    ipam.update(uid, Allocation { mac: Some(found), ..record })
}

pub(super) fn network_pin(ipam: &Ipam, uid: &str) -> Result<PathBuf, Error> {
    Ok(netns::pin_path(&ipam.dir(uid)?, NamespaceKind::Net))
}

/// Runs `job` with a netlink socket in the network namespace at `pin`.
pub(super) async fn in_pod<T: Send + 'static, F: Future<Output = Result<T, Error>>>(
    pin: PathBuf,
    job: impl FnOnce(Handle) -> F + Send + 'static,
) -> Result<T, Error> {
    netns::in_thread(move || {
        netns::enter(&pin)?;
        on_this_thread(async { job(link::connect()?).await })
    })
    .await
}
