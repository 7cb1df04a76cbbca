//! The real pod network: one bridge, a pair of links per pod, one nftables table per address family.
//!
//! What a pod has stands in a record beside its pins (`ipam`), so that a restarted process finds it again. Links are
//! made by netlink (`link`) on a thread that has entered the pod's new namespaces (`netns`). `ports` leads ports of
//! the node to them, `repair` puts right what others do to it, `adopt` takes over running pods.

mod adopt;
pub(super) mod plugins;
mod ports;
pub(crate) mod relocate;
mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rtnetlink::Handle;
use shoal_node::net::boundary::{AttachedPod, Boundary};
use tokio::net::TcpStream;
use tokio::sync::{Mutex as AsyncMutex, Semaphore};

use super::boundary::BoundaryRules;
use super::firewall::HostFirewall;
use super::ipam::{Allocation, Ipam};
pub use super::options::{ApiAddress, NetworkOptions, TrafficOptions};
use super::owner;
use super::routes::{self, tunnel_name};
use super::services::conntrack;
use super::{IpFamily, PodAddresses, PodAttachment, PodNetwork, link, sysctl};
use crate::Error;
use crate::netns::{self, NamespaceKind};
use crate::network::source_check::SourceCheck;
use crate::nft::kept::KeptTable;
use crate::nft::{self, Forward, NftTable};
use crate::userns::UserNamespace;

/// Pods that are attached or detached at once; the kernel makes namespaces one after the other anyway.
const PARALLEL: usize = 8;

/// The pod network of one node.
pub struct BridgeNetwork {
    options: NetworkOptions,
    gateway: IpAddr,
    /// Index of the bridge; another one when somebody has removed it.
    bridge: AtomicU32,
    /// The kernel's count of changes to nftables when the table was last seen.
    generation: Mutex<Option<u32>>,
    /// See [`link::isolates`].
    isolated: bool,
    host: Handle,
    ipam: Mutex<Ipam>,
    /// One for each family.
    tables: Vec<NftTable>,
    /// One transaction at a time, each from the ipam as it is then.
    filter: AsyncMutex<()>,
    turns: Semaphore,
    source_check: SourceCheck,
    boundary: BoundaryRules,
    firewall: HostFirewall,
    /// Calls for one pod wait for each other.
    pods: Mutex<BTreeMap<String, Arc<AsyncMutex<()>>>>,
}

impl BridgeNetwork {
    /// Sets up the bridge, forwarding and the table, with the pods of an earlier process in it. Call inside a tokio
    /// runtime, which must outlive the network.
    ///
    /// # Errors
    /// Where a kernel feature or `nft` is missing, or the kernel refuses.
    pub fn start(options: NetworkOptions) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::set_up(options))
    }

    async fn set_up(mut options: NetworkOptions) -> Result<Self, Error> {
        let gateway = link::gateway(options.pod_cidr.primary())?;
        let mut ipam = Ipam::open(&options.run.join("ns"), options.pod_cidr)?;
        let host = link::connect()?;
        let lock = owner::lock().await;
        owner::check(&host, &options.bridge, &options.owner()).await?;
        options.mtu = adopt::settle_mtu(&host, &options, &ipam).await?;
        let (bridge, isolated) = raise(&host, &options).await?;
        drop(lock);
        let source_check = adopt::check_sources(&host, &options, &mut ipam).await;
        for uid in ipam.uids() {
            link::set_up_port(&host, &link_name(&options.bridge, &uid), isolated).await?;
        }
        let tables = tables(&options);
        write_tables(&tables, NftTable::replace, &ipam.forwards()).await?;
        super::sysctl::tune_connection_tracking();
        let firewall = HostFirewall::new(&options);
        firewall.reconcile().await;
        Ok(Self {
            gateway,
            bridge: AtomicU32::new(bridge),
            generation: Mutex::default(),
            isolated,
            host,
            ipam: Mutex::new(ipam),
            tables,
            filter: AsyncMutex::new(()),
            turns: Semaphore::new(PARALLEL),
            source_check,
            boundary: BoundaryRules::new(&options),
            firewall,
            pods: Mutex::default(),
            options,
        })
    }

    /// Removes everything that networks with these options ever made: pins, links, the bridge, the table, the ways to
    /// other nodes. Works whether or not a process with such a network still runs. Where another node of this machine has these
    /// names, only what is this one's own goes, and the answer is false.
    ///
    /// # Errors
    /// The first failure, after all else was tried.
    pub async fn destroy(options: &NetworkOptions) -> Result<bool, Error> {
        let dir = options.run.join("ns");
        let host = link::connect()?;
        let mut outcome = Ok(());
        if dir.exists() {
            let ipam = Ipam::open(&dir, options.pod_cidr)?;
            for uid in ipam.uids() {
                outcome = outcome.and(link::remove(&host, &link_name(&options.bridge, &uid)).await);
                outcome = outcome.and(netns::unpin(&dir.join(uid)));
            }
        }
        if owner::is_anothers(&host, &options.bridge, &options.run).await? {
            let _ = std::fs::remove_dir(&dir);
            return outcome.map(|()| false);
        }
        outcome = outcome.and(routes::destroy(&host, &options.bridge, &options.nft_table).await);
        outcome = outcome.and(super::wireguard::destroy(&host, options).await);
        outcome = outcome.and(SourceCheck::destroy(&options.nft_table).await);
        outcome = outcome.and(link::remove(&host, &options.bridge).await);
        outcome = outcome
            .and(nft::apply(&IpFamily::ALL.map(|family| nft::drop_table(family, &options.nft_table)).concat()).await);
        outcome = outcome.and(KeptTable::destroy(&options.nft_table).await);
        outcome = outcome.and(KeptTable::destroy(&options.policies()).await);
        outcome = outcome.and(BoundaryRules::destroy(options).await);
        outcome = outcome.and(HostFirewall::new(options).close().await);
        let _ = std::fs::remove_dir(&dir);
        outcome.map(|()| true)
    }

    /// The address of the bridge: how pods reach the node.
    pub fn gateway(&self) -> IpAddr {
        self.gateway
    }

    fn pod_lock(&self, uid: &str) -> Arc<AsyncMutex<()>> {
        Arc::clone(self.pods.lock().entry(uid.to_string()).or_default())
    }

    fn pair(&self, uid: &str, record: &Allocation) -> Option<link::Pair> {
        record.address.map(|_| link::Pair {
            outside: link_name(&self.options.bridge, uid),
            bridge: self.bridge.load(Ordering::Relaxed),
            addresses: record.addresses().collect(),
            mac: record.mac,
            pods: self.options.pod_cidr,
            mtu: self.options.mtu,
            isolated: self.isolated,
        })
    }

    async fn build(&self, pod: &PodAttachment, record: &Allocation, dir: &Path) -> Result<(), Error> {
        let mut kinds = Vec::new();
        if !record.host_ipc {
            kinds.push(NamespaceKind::Ipc);
        }
        let pair = self.pair(&pod.pod_uid, record);
        if pair.is_some() {
            kinds.extend([NamespaceKind::Net, NamespaceKind::Uts]);
        }
        if kinds.is_empty() {
            return Ok(());
        }
        let _turn = self.turns.acquire().await;
        let (dir, hostname, first_id) = (dir.to_path_buf(), pod.hostname.clone(), record.first_id);
        netns::in_thread(move || set_up(&dir, &kinds, &hostname, first_id, pair.as_ref())).await
    }

    async fn tear_down(&self, uid: &str, dir: &Path) -> Result<(), Error> {
        let _turn = self.turns.acquire().await;
        let (link, dir) = (link_name(&self.options.bridge, uid), dir.to_path_buf());
        // The kernel takes some 30 ms to remove a link, during which the thread that asked is blocked.
        netns::in_thread(move || {
            on_this_thread(async { link::remove(&link::connect()?, &link).await })?;
            netns::unpin(&dir)
        })
        .await
    }

    fn addresses(&self, record: &Allocation, dir: &Path) -> PodAddresses {
        let pin = |kind, wanted: bool| wanted.then(|| netns::pin_path(dir, kind));
        let networked = record.address.is_some();
        PodAddresses {
            ips: if networked { record.addresses().collect() } else { self.options.node_addresses.clone() },
            network_namespace: pin(NamespaceKind::Net, networked),
            ipc_namespace: pin(NamespaceKind::Ipc, !record.host_ipc),
            uts_namespace: pin(NamespaceKind::Uts, networked),
            user_namespace: record
                .first_id
                .map(|first_id| UserNamespace { path: netns::pin_path(dir, NamespaceKind::User), first_id }),
        }
    }

    async fn attach_alone(&self, pod: &PodAttachment) -> Result<PodAddresses, Error> {
        let (had, dir) = {
            let ipam = self.ipam.lock();
            (ipam.get(&pod.pod_uid).cloned(), ipam.dir(&pod.pod_uid)?)
        };
        if let Some(record) = &had {
            if is_pinned(pod, record, &dir) {
                self.adopt_namespace(pod, record).await;
                self.mend(&pod.pod_uid, record, &dir).await?;
                self.open_ports(record).await?;
                return Ok(self.addresses(record, &dir));
            }
            self.close_ports(record).await?;
        }
        // The directory is created before the link and removed after it.
        if had.is_some() || dir.exists() {
            self.tear_down(&pod.pod_uid, &dir).await?;
        }
        let record = self.ipam.lock().grant(pod)?;
        let built = async {
            self.restrict_sources(&pod.pod_uid, &record).await?;
            self.build(pod, &record, &dir).await?;
            self.open_ports(&record).await
        };
        if let Err(error) = built.await {
            let _ = self.detach_alone(&pod.pod_uid).await;
            return Err(error);
        }
        Ok(self.addresses(&record, &dir))
    }

    async fn detach_alone(&self, uid: &str) -> Result<(), Error> {
        let (record, dir) = {
            let ipam = self.ipam.lock();
            (ipam.get(uid).cloned(), ipam.dir(uid)?)
        };
        if let Some(record) = &record {
            self.close_ports(record).await?;
        }
        self.tear_down(uid, &dir).await?;
        if let Err(error) = self.source_check.set(uid, None).await {
            tracing::warn!(uid, %error, "failed to remove a pod's anti-spoofing rules");
        }
        self.ipam.lock().forget(uid);
        Ok(())
    }
}

#[async_trait]
impl PodNetwork for BridgeNetwork {
    async fn attach(&self, pod: &PodAttachment) -> Result<PodAddresses, Error> {
        if let Some(port) = pod.host_ports.iter().find(|port| self.options.own_ports.contains(&port.host.port())) {
            return Err(Error::Config(format!("host port {} is used by the node itself", port.host.port())));
        }
        let lock = self.pod_lock(&pod.pod_uid);
        let _alone = lock.lock().await;
        self.attach_alone(pod).await
    }

    async fn move_to(&self, pod_uid: &str, namespace: &Path) -> Result<Vec<(IpAddr, u8)>, Error> {
        self.relocate(pod_uid, namespace).await
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        let lock = self.pod_lock(pod_uid);
        {
            let _alone = lock.lock().await;
            self.detach_alone(pod_uid).await?;
        }
        let mut pods = self.pods.lock();
        // Two: the map's and this one. More means that somebody waits.
        if Arc::strong_count(&lock) <= 2 {
            pods.remove(pod_uid);
        }
        Ok(())
    }

    async fn repair(&self) -> Result<(), Error> {
        self.put_right().await.and(self.source_check.repair().await)
    }

    async fn repair_rules(&self) -> Result<(), Error> {
        let repaired = self.source_check.repair().await.and(self.mend_filter().await);
        self.firewall.reconcile().await;
        repaired.and(self.boundary.repair().await)
    }

    fn host_ports(&self) -> Vec<super::HostPort> {
        self.ipam.lock().forwards().into_iter().map(|forward| forward.port).collect()
    }

    async fn attached(&self) -> Result<Vec<String>, Error> {
        Ok(self.ipam.lock().uids().into_iter().collect())
    }

    fn attached_pods(&self) -> Vec<AttachedPod> {
        self.ipam.lock().attached_pods()
    }

    async fn set_boundary(&self, boundary: Boundary) -> Result<(), Error> {
        self.boundary.set(boundary).await
    }

    async fn has_boundary(&self) -> bool {
        self.boundary.is_applied().await
    }

    async fn connections(&self) -> Result<BTreeSet<(IpAddr, IpAddr)>, Error> {
        netns::in_thread(conntrack::address_pairs).await
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, Error> {
        let (record, dir) = {
            let ipam = self.ipam.lock();
            (ipam.get(pod_uid).cloned(), ipam.dir(pod_uid)?)
        };
        let record = record.ok_or_else(|| Error::NotFound(format!("the network of pod {pod_uid}")))?;
        let namespace = self.addresses(&record, &dir).network_namespace;
        let stream = netns::in_thread(move || netns::connect(namespace.as_deref(), port)).await?;
        stream
            .set_nonblocking(true)
            .and_then(|()| TcpStream::from_std(stream))
            .map_err(|error| Error::System(error.to_string()))
    }
}

/// Makes the bridge where it is not there, and what the machine needs to lead packets over it. Gives its index and whether it keeps
/// pods apart.
async fn raise(host: &Handle, options: &NetworkOptions) -> Result<(u32, bool), Error> {
    options.pod_cidr.families().try_for_each(sysctl::forward)?;
    let bridge = link::ensure_bridge(host, &options.bridge, options.pod_cidr, options.mtu).await?;
    owner::mark(host, bridge, &options.owner()).await?;
    sysctl::set(&format!("net/ipv4/conf/{}/route_localnet", options.bridge), "1")?;
    let isolated = link::isolates(&options.bridge).await?;
    for services in options.services.iter().flat_map(|ranges| ranges.iter()) {
        link::lead_services(host, bridge, services).await?;
    }
    Ok((bridge, isolated))
}

/// Whether the pod's namespaces are all there.
fn is_pinned(pod: &PodAttachment, record: &Allocation, dir: &Path) -> bool {
    let pinned = |kind, wanted: bool| !wanted || netns::is_pinned(&netns::pin_path(dir, kind));
    let networked = record.address.is_some();
    networked != pod.host_network
        && record.host_ipc == pod.host_ipc
        && pinned(NamespaceKind::User, !pod.host_users)
        && pinned(NamespaceKind::Net, networked)
        && pinned(NamespaceKind::Uts, networked)
        && pinned(NamespaceKind::Ipc, !record.host_ipc)
}

/// Runs on a thread of its own.
fn set_up(
    dir: &Path,
    kinds: &[NamespaceKind],
    hostname: &str,
    first_id: Option<u32>,
    pair: Option<&link::Pair>,
) -> Result<(), Error> {
    on_this_thread(async {
        // The first socket stays in the node's network, the second one is the pod's.
        let host = link::connect()?;
        netns::unshare_and_pin(dir, kinds, hostname, first_id)?;
        match pair {
            Some(pair) => link::join(&host, &link::connect()?, pair).await,
            None => Ok(()),
        }
    })
}

fn on_this_thread<T>(job: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .map_err(|error| Error::System(format!("cannot set up a namespace: {error}")))?;
    runtime.block_on(job)
}

/// Name of a pod's link outside: `veth` and 44 bits of a hash (FNV-1a) of bridge and uid; 15 bytes.
fn link_name(bridge: &str, uid: &str) -> String {
    let bytes = bridge.bytes().chain([b'/']).chain(uid.bytes());
    format!("veth{:011x}", link::digest(bytes) >> 20)
}

fn tables(options: &NetworkOptions) -> Vec<NftTable> {
    let tables = options.pod_cidr.iter().map(|pods| NftTable {
        name: options.nft_table.clone(),
        bridge: options.bridge.clone(),
        tunnel: tunnel_name(&options.bridge, pods.family()),
        tunnel_port: options.traffic.vxlan_port,
        allows_foreign_sources: !options.traffic.source_check_exempt.is_empty(),
        pods,
        cluster: options.cluster_of(pods),
        api: options.api.filter(|api| pods.family().has(api.service)),
    });
    tables.collect()
}

/// Changes the tables of all families in one transaction.
async fn write_tables(
    tables: &[NftTable],
    change: fn(&NftTable, &[Forward]) -> String,
    forwards: &[Forward],
) -> Result<(), Error> {
    let text: String = tables.iter().map(|table| change(table, forwards)).collect();
    nft::apply(&text).await
}
