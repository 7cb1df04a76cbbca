//! The encrypted pod network of one node: its WireGuard device, keys, routes and probes.
//!
//! Everything that carries traffic is in the kernel or in a separate `wireguard-go` process, and a new node process
//! adopts it. `shoal_node::net::wireguard` makes the decisions.

mod boot;
mod control;
mod device;
mod guard;
mod kernel;
mod key;
mod port_check;
mod probe;
mod routing;
mod support;
#[cfg(test)]
mod tests;
mod trial;
mod uapi;
mod userspace;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use rtnetlink::Handle;
use shoal_model::{Cidr, IpFamily};
use shoal_node::net::wireguard::{PeerChange, TunnelProbe, TunnelRoute, TunnelStage};
use tokio::sync::{OnceCell, watch};

use super::link;
use super::options::NetworkOptions;
use super::routes::wireguard_name;
use crate::{Error, netns};
pub(super) use boot::BOOT_METRIC;
pub use boot::block_ranges;
use device::TunnelDevice;
use probe::TunnelProber;
use routing::TunnelRoutes;

pub use control::Implementation;
pub use device::DeviceStatus;
pub use key::{PrivateKey, StoredTunnel};
pub use port_check::PortCheck;
pub use support::check_support;
pub use trial::try_device;

/// The effects of encryption on a host. Only [`Self::probe_reply`] may run concurrently with other calls.
#[async_trait]
pub trait Tunnels: Send + Sync + 'static {
    /// Returns `None` if encryption is off. A lost key is replaced, and a lost stage is read as `Require`.
    async fn load(&self) -> Result<Option<StoredTunnel>, Error>;

    /// Stores the stage and the keys durably.
    async fn save(&self, stored: &StoredTunnel) -> Result<(), Error>;

    /// Creates, adopts or replaces the device, sets its key and port, and reads its peers. A new key keeps the peers. A
    /// new instance has no peers, and needs [`Self::route`] again.
    async fn ensure_device(&self, key: &PrivateKey) -> Result<DeviceStatus, Error>;

    /// Applies the changes in order. After an error, some of them may have been applied.
    async fn change_peers(&self, changes: &[PeerChange]) -> Result<(), Error>;

    /// Sets or repairs the routes and packet filters, which also block plain text while there is no device. If `peers`
    /// is `None`, those of an earlier process stay. Repeating a call is cheap.
    async fn route(&self, stage: TunnelStage, peers: Option<&[TunnelRoute]>) -> Result<(), Error>;

    /// Rejects packets to the pod ranges of other nodes, also during later boots, until the next [`Self::route`] or
    /// [`Self::remove`]. It needs no WireGuard.
    async fn block_other_pods(&self) -> Result<(), Error>;

    /// Whether the host blocks the pod and Service ranges during its next boot.
    async fn is_blocked_at_boot(&self) -> bool {
        false
    }

    /// A probe that cannot be sent counts as lost.
    async fn send_probes(&self, probes: &[TunnelProbe]);

    /// Lets these outside networks connect to pods in plain text, from the next [`Self::route`] on.
    fn admit_routed(&self, _ranges: &[Cidr]) {}

    /// Waits for a reply to a probe, and returns its source address. Cancel safe.
    async fn probe_reply(&self) -> IpAddr;

    /// Removes the routes, the filters, the device and the stored state.
    async fn remove(&self) -> Result<(), Error>;
}

/// The settings of [`HostTunnels`].
#[derive(Debug, Clone)]
pub struct TunnelOptions {
    pub network: NetworkOptions,
    /// The node's data directory.
    pub data: PathBuf,
    /// The cgroup for `wireguard-go`, outside that of the node process.
    pub cgroup: PathBuf,
    /// The UDP port of the device.
    pub port: u16,
}

/// The tunnels of this host.
pub struct HostTunnels {
    options: TunnelOptions,
    device: OnceCell<TunnelDevice>,
    routes: TunnelRoutes,
    /// Set once this process has tried to store the ranges for the next boot.
    stored_ranges: OnceCell<()>,
    prober: watch::Sender<Option<Arc<TunnelProber>>>,
}

impl HostTunnels {
    /// Opens no socket, so that a node without encryption has no cost.
    pub fn new(options: TunnelOptions) -> Self {
        let routes = TunnelRoutes::new(&options.network, options.port);
        Self {
            options,
            device: OnceCell::new(),
            routes,
            stored_ranges: OnceCell::new(),
            prober: watch::Sender::default(),
        }
    }

    async fn device(&self) -> Result<&TunnelDevice, Error> {
        let NetworkOptions { bridge, run, .. } = &self.options.network;
        self.device.get_or_try_init(|| async { link::connect().map(|host| TunnelDevice::new(host, bridge, run)) }).await
    }

    fn ensure_prober(&self) -> Result<(), Error> {
        if self.prober.borrow().is_some() {
            return Ok(());
        }
        let network = &self.options.network;
        let family = if network.pod_cidr.of(IpFamily::V4).is_some() { IpFamily::V4 } else { IpFamily::V6 };
        let prober = TunnelProber::open(wireguard_name(&network.bridge), family)
            .map_err(|error| Error::System(format!("failed to open the ICMP socket for WireGuard probes: {error}")))?;
        self.prober.send_replace(Some(Arc::new(prober)));
        Ok(())
    }

    /// A full disk must not keep the node from its peers.
    async fn store_ranges(&self) {
        let ranges = boot::ranges(&self.options.network);
        if let Err(error) = self.with_files("write", move |directory| key::save_ranges(directory, &ranges)).await {
            tracing::warn!(%error, "the host cannot block unencrypted pod traffic during its next boot");
        }
    }

    async fn with_files<T: Send + 'static>(
        &self,
        action: &'static str,
        job: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.options.data.join(key::DIRECTORY);
        netns::in_thread(move || {
            job(&path).map_err(|error| Error::System(format!("failed to {action} {}: {error}", path.display())))
        })
        .await
    }
}

#[async_trait]
impl Tunnels for HostTunnels {
    async fn load(&self) -> Result<Option<StoredTunnel>, Error> {
        self.with_files("read", key::load).await
    }

    async fn save(&self, stored: &StoredTunnel) -> Result<(), Error> {
        let stored = stored.clone();
        self.with_files("write", move |directory| key::save(directory, &stored)).await?;
        self.store_ranges().await;
        Ok(())
    }

    async fn ensure_device(&self, key: &PrivateKey) -> Result<DeviceStatus, Error> {
        self.ensure_prober()?;
        self.device().await?.ensure(key, self.options.port, &self.options.cgroup).await
    }

    async fn change_peers(&self, changes: &[PeerChange]) -> Result<(), Error> {
        if changes.is_empty() {
            return Ok(());
        }
        self.device().await?.change_peers(changes).await
    }

    async fn route(&self, stage: TunnelStage, peers: Option<&[TunnelRoute]>) -> Result<(), Error> {
        self.routes.apply(stage, peers).await?;
        if stage == TunnelStage::Require {
            self.stored_ranges.get_or_init(|| self.store_ranges()).await;
        }
        Ok(())
    }

    async fn block_other_pods(&self) -> Result<(), Error> {
        let ranges: Vec<_> = self.options.network.cluster_cidr.iter().collect();
        boot::block(&ranges).await?;
        self.store_ranges().await;
        Ok(())
    }

    async fn is_blocked_at_boot(&self) -> bool {
        self.with_files("read", key::required_ranges).await.is_ok_and(|ranges| !ranges.is_empty())
    }

    async fn send_probes(&self, probes: &[TunnelProbe]) {
        let prober = self.prober.borrow().clone();
        if let Some(prober) = prober {
            prober.send(probes);
        }
    }

    fn admit_routed(&self, ranges: &[Cidr]) {
        *self.routes.routed_from.lock() = Cidr::apart(ranges.iter().copied());
    }

    async fn probe_reply(&self) -> IpAddr {
        let mut current = self.prober.subscribe();
        loop {
            let prober = current.borrow_and_update().clone();
            match prober {
                Some(prober) => tokio::select! {
                    address = prober.receive() => return address,
                    _ = current.changed() => {}
                },
                None => drop(current.changed().await),
            }
        }
    }

    async fn remove(&self) -> Result<(), Error> {
        self.prober.send_replace(None);
        self.route(TunnelStage::Off, None).await?;
        self.device().await?.remove().await?;
        // Last, so that the next start completes an interrupted removal.
        self.with_files("remove", key::remove).await
    }
}

/// Removes the device, its process and its routes, but keeps the keys and the stage for the next start.
pub(super) async fn destroy(host: &Handle, options: &NetworkOptions) -> Result<(), Error> {
    let removed = TunnelDevice::new(host.clone(), &options.bridge, &options.run).remove().await;
    let removed = removed.and(link::remove(host, &trial::device_name(&options.bridge)).await);
    removed.and(TunnelRoutes::destroy(host, options).await)
}
