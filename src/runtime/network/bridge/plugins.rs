//! The operations on a pod's veth pair that chained CNI plugins need.

use std::net::IpAddr;
use std::path::PathBuf;

use shoal_node::net::routes::Mac;

use super::adopt::{in_pod, network_pin};
use super::repair::rejoin;
use super::{BridgeNetwork, link_name, on_this_thread};
use crate::network::ipam::Allocation;
use crate::network::link;
use crate::{Error, netns};

/// A pod's veth pair.
pub(crate) struct PodLink {
    pub host_name: String,
    /// It changes when the pair is recreated.
    pub host_index: u32,
    pub host_mac: Mac,
    pub pod_mac: Mac,
    /// Each address with its prefix length and gateway.
    pub addresses: Vec<(IpAddr, u8, IpAddr)>,
}

impl BridgeNetwork {
    pub(crate) async fn pod_link(&self, uid: &str) -> Result<PodLink, Error> {
        let (_, pair, pin) = self.allocation(uid)?;
        let outside = link::find(&self.host, &pair.outside).await?.ok_or_else(|| no_interface(uid))?;
        let host_index = outside.header.index;
        let peer = link::peer_index(&outside);
        let host_mac = link::mac_of(&self.host, host_index).await?;
        let pod_mac = in_pod(pin, move |pod| async move { link::mac_of(&pod, peer).await }).await?;
        let mut addresses = Vec::new();
        for (address, range) in pair.addresses.iter().zip(pair.pods.iter()) {
            addresses.push((*address, link::pod_prefix(*address, range), link::gateway(range)?));
        }
        Ok(PodLink { host_name: pair.outside, host_index, host_mac, pod_mac, addresses })
    }

    /// The index of the host's end; `None` if it is unknown.
    pub(crate) async fn link_index(&self, uid: &str) -> Option<u32> {
        Some(link::find(&self.host, &link_name(&self.options.bridge, uid)).await.ok()??.header.index)
    }

    /// Recreates the pair, and removes the interfaces `added` from the pod.
    pub(crate) async fn reset_link(&self, uid: &str, added: Vec<String>) -> Result<(), Error> {
        let lock = self.pod_lock(uid);
        let _alone = lock.lock().await;
        let (_, pair, pin) = self.allocation(uid)?;
        let _turn = self.turns.acquire().await;
        let remove_added = in_pod(pin.clone(), move |pod| async move {
            for name in added {
                link::remove(&pod, &name).await?;
            }
            Ok(())
        });
        let removed = remove_added.await;
        let recreate = netns::in_thread(move || {
            on_this_thread(async { link::remove(&link::connect()?, &pair.outside).await })?;
            rejoin(&pin, &pair)
        });
        recreate.await.and(removed)
    }

    /// Keeps traffic to pods and Services on `eth0`. An additional network can bring a default route, as DHCP does.
    pub(crate) async fn add_cluster_routes(&self, uid: &str) -> Result<(), Error> {
        let (_, pair, pin) = self.allocation(uid)?;
        let mut routes = Vec::new();
        for pods in pair.pods.iter() {
            let gateway = link::gateway(pods)?;
            routes.push((self.options.cluster_of(pods), gateway));
            if let Some(services) = self.options.services.and_then(|ranges| ranges.of(pods.family())) {
                routes.push((services, gateway));
            }
        }
        let missing = no_interface(uid);
        let add = in_pod(pin, move |pod| async move {
            let index = link::find(&pod, link::INSIDE).await?.ok_or(missing)?.header.index;
            for (range, gateway) in routes {
                link::add_route(&pod, link::route_to(range)?, index, gateway).await?;
            }
            Ok(())
        });
        add.await
    }

    /// Lets the pod send from the MAC address that a plugin has set. No container may be running, or it could choose one.
    pub(crate) async fn accept_mac(&self, uid: &str) -> Result<(), Error> {
        let lock = self.pod_lock(uid);
        let _alone = lock.lock().await;
        let mac = self.pod_link(uid).await?.pod_mac;
        let record = Allocation { mac: Some(mac), ..self.allocation(uid)?.0 };
        self.ipam.lock().update(uid, record.clone())?;
        self.restrict_sources(uid, &record).await
    }

    fn allocation(&self, uid: &str) -> Result<(Allocation, link::Pair, PathBuf), Error> {
        let ipam = self.ipam.lock();
        let record = ipam.get(uid).ok_or_else(|| no_interface(uid))?;
        let pair = self.pair(uid, record).ok_or_else(|| no_interface(uid))?;
        Ok((record.clone(), pair, network_pin(&ipam, uid)?))
    }
}

fn no_interface(uid: &str) -> Error {
    Error::System(format!("pod {uid} has no network interface"))
}
