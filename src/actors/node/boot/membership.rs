//! A node's place: the founder of a cluster, a node that joins one, or one that has a place already.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::node::joining;
use crate::node::member_check::{contacts, reset};
use crate::node::remembered::{ClusterFacts, Remembered};
use crate::settings::{NetworkSettings, NodeSettings};
use shoal_mesh::identity::{ApiNames, Identity, Lifetimes, forget_given};
use shoal_mesh::membership::{MAX_AHEAD, generation};
use shoal_model::{CollectTree as _, IpFamily, IpRanges, NodeId, SharedSort as _};
use shoal_store::{FIRST_VOTER, WORKER, level};
use shoal_world::World;

use super::{ADMIN_KUBECONFIG, Error, url};

/// Who this node is, and where it stands.
pub struct NodeMembership {
    /// Keys and certificates.
    pub identity: Identity,
    /// Its place in the cluster; already on disk, with this start's generation.
    pub remembered: Remembered,
    /// Where clients find the API here, and everywhere in the cluster.
    pub api_names: ApiNames,
    /// Addresses of its pods.
    pub pod_cidr: IpRanges,
    /// Addresses of all pods.
    pub cluster_cidr: IpRanges,
    /// Its own addresses, that of the primary family first.
    pub addresses: Vec<IpAddr>,
    /// Addresses of the cluster's services.
    pub service_cidr: IpRanges,
    /// Whether it joined just now: nothing is known of the cluster yet.
    pub joined_now: bool,
    /// Why its replica began anew with this start, where it did.
    pub rejoined: Option<String>,
}

impl NodeMembership {
    /// Whether this node has nothing of the cluster's objects yet.
    pub fn is_new(&self) -> bool {
        self.joined_now || self.rejoined.is_some()
    }
}

/// How long certificates live.
pub fn lifetimes(settings: &NodeSettings) -> Lifetimes {
    Lifetimes { node: settings.mesh.certificate_lifetime, ..Lifetimes::default() }
}

/// Takes the place that the data directory has; else joins where the settings name seeds, and founds a cluster where
/// they do not.
///
/// # Errors
/// See [`Error`]; a node that could not join has changed nothing that would keep it from joining later.
pub async fn take(settings: &NodeSettings, world: &World) -> Result<NodeMembership, Error> {
    let (identity, mut remembered, joined_now) = match Remembered::load(&settings.data)? {
        Some(remembered) => (load(settings, &remembered, world)?, remembered, false),
        None if settings.mesh.join.is_empty() || has_authority(settings) => found(settings, world)?,
        None => {
            let (identity, remembered) = joining::join(settings, world).await?;
            (identity, remembered, true)
        }
    };
    if remembered.member_since.is_none() {
        remembered.member_since = Some(identity.certificate()?.issued);
        // The file is from an earlier membership, or an older release has run since and has not updated it.
        let _ = std::fs::remove_file(settings.data.join(contacts::FILE));
    }
    // Nobody believes the generation of a start at which the clock was far ahead, nor any above it.
    let credible = 1..generation::next(None, world.clock.now() + MAX_AHEAD);
    let previous = Some(remembered.generation).filter(|generation| credible.contains(generation));
    remembered.generation = generation::next(previous, world.clock.now());
    remembered.save_unless_full(&settings.data)?;
    let _ = std::fs::remove_file(settings.data.join(reset::MARKER));
    let service_cidr = parse(&remembered.cluster.service_cidr)?;
    let pod_cidr = parse(&remembered.pod_cidr)?;
    if settings.network.cluster_cidr.iter().count() > pod_cidr.iter().count() {
        tracing::warn!("the settings request dual stack, but the IP families of an existing cluster cannot be changed");
    }
    Ok(NodeMembership {
        addresses: addresses(settings, pod_cidr)?,
        cluster_cidr: cluster_range(&settings.network, pod_cidr, &remembered.cluster, joined_now),
        api_names: api_names(settings, service_cidr, &remembered.cluster.cluster_domain),
        pod_cidr,
        service_cidr,
        identity,
        remembered,
        joined_now,
        rejoined: None,
    })
}

/// Writes the administrator's kubeconfig on the node that founded the cluster, also after it has rejoined; takes away one that an earlier release gave
/// to a node that joined, for nobody takes its certificate any more.
///
/// # Errors
/// Where the file system refuses.
pub fn admin_kubeconfig(settings: &NodeSettings, place: &NodeMembership, world: &World) -> Result<(), Error> {
    let path = settings.data.join(ADMIN_KUBECONFIG);
    if !place.remembered.founder {
        forget_given(&path)?;
    }
    if place.identity.authority().is_none() || !(place.remembered.founder || path.exists()) {
        return Ok(());
    }
    match place.identity.keep_admin_kubeconfig(&path, &url(settings), &lifetimes(settings), world.clock.now()) {
        Err(error) if error.is_disk_full() => {
            tracing::warn!(%error, "the disk is full; starting without renewing the file")
        }
        written => written?,
    }
    Ok(())
}

/// Takes from a worker what it had as a replica: the authority's key, the API's certificate, the administrator's kubeconfig.
///
/// # Errors
/// Where the file system refuses.
pub fn remove_replica_credentials(settings: &NodeSettings, place: &mut NodeMembership) -> Result<(), Error> {
    if place.remembered.raft_id != WORKER {
        return Ok(());
    }
    place.identity.dismiss()?;
    place.identity.keep_api(None)?;
    let path = settings.data.join(ADMIN_KUBECONFIG);
    if path.exists() {
        std::fs::remove_file(path)?;
        tracing::warn!("a worker has no admin.kubeconfig; run `shoal kubeconfig` on a voter to create one");
    }
    Ok(())
}

/// A node that has just joined takes the cluster's pod range. At later starts the settings already hold the range to prefer.
fn cluster_range(network: &NetworkSettings, own: IpRanges, cluster: &ClusterFacts, joined_now: bool) -> IpRanges {
    let founded = cluster.cluster_cidr.parse().unwrap_or(own);
    let preferred = if joined_now { founded } else { network.cluster_cidr };
    NetworkSettings { cluster_cidr: preferred, ..network.clone() }.cluster_range(own, founded)
}

/// A directory of a release that knew no clusters is a founder's.
fn has_authority(settings: &NodeSettings) -> bool {
    settings.data.join("pki/ca.key").exists()
}

/// An empty store under an existing CA is a new cluster, which the nodes of the old one must not take for theirs.
fn founding(settings: &NodeSettings, world: &World) -> u64 {
    let previous = Remembered::load_copy(&settings.data).map_or(0, |copy| copy.founding);
    let has_log = std::fs::read_dir(settings.data.join("store/log")).is_ok_and(|mut files| files.next().is_some());
    if has_log || !has_authority(settings) || level::able() < level::RETURNING_NODES {
        return previous;
    }
    u64::try_from(world.clock.now().0).unwrap_or(0).max(previous.saturating_add(1))
}

fn found(settings: &NodeSettings, world: &World) -> Result<(Identity, Remembered, bool), Error> {
    let network = &settings.network;
    let pki = settings.data.join("pki");
    let founding = founding(settings, world);
    let identity = Identity::found(&pki, &name(settings), &lifetimes(settings), world.clock.now())?;
    let remembered = Remembered {
        name: settings.name.clone(),
        founder: true,
        founding,
        raft_id: FIRST_VOTER,
        pod_cidr: network.own_pod_cidr().to_string(),
        cluster: ClusterFacts {
            cluster_cidr: network.cluster_cidr.to_string(),
            service_cidr: network.service_cidr.to_string(),
            cluster_domain: settings.cluster_domain.clone(),
        },
        generation: 0,
        peers: std::collections::BTreeMap::new(),
        ..Remembered::default()
    };
    Ok((identity, remembered, false))
}

fn load(settings: &NodeSettings, remembered: &Remembered, world: &World) -> Result<Identity, Error> {
    if remembered.name != settings.name {
        return Err(Error::Renamed { was: remembered.name.clone(), is: settings.name.clone() });
    }
    let pki = settings.data.join("pki");
    let is_alone = remembered.raft_id != WORKER && remembered.only_voter && remembered.peers.is_empty();
    shoal_mesh::identity::repair(&pki, is_alone, world.clock.now())?;
    let found = Identity::load(&pki, &name(settings), &lifetimes(settings), world.clock.now())?;
    found.ok_or(Error::NoKeys { directory: pki.display().to_string() })
}

fn name(settings: &NodeSettings) -> NodeId {
    NodeId(settings.name.as_str().into())
}

fn api_names(settings: &NodeSettings, services: IpRanges, domain: &str) -> ApiNames {
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    let own = [Some(settings.address), Some(settings.listen.ip()), services.primary().nth(1)].into_iter().flatten();
    let told = settings.mesh.advertise.iter().map(SocketAddr::ip);
    let addresses: BTreeSet<IpAddr> = loopback.into_iter().chain(own).chain(told).collect_tree();
    ApiNames {
        cluster_domain: domain.to_owned(),
        addresses: addresses.into_iter().filter(|address| !address.is_unspecified()).collect_tree(),
        ..ApiNames::default()
    }
}

fn parse(range: &str) -> Result<IpRanges, Error> {
    range.parse().map_err(|_| Error::Range(range.to_owned()))
}

fn addresses(settings: &NodeSettings, pods: IpRanges) -> Result<Vec<IpAddr>, Error> {
    let other = settings.other_address.filter(|ip| pods.of(IpFamily::of(*ip)).is_some());
    let mut all: Vec<IpAddr> = [settings.address].into_iter().chain(other).collect();
    if pods.of(IpFamily::V6).is_some() && !all.iter().any(IpAddr::is_ipv6) {
        return Err(Error::Ipv6("this node has no IPv6 default route; set its IPv6 address in `address`"));
    }
    if pods.primary().family() == IpFamily::V6 && settings.listen.is_ipv4() {
        return Err(Error::Ipv6("pods cannot reach the API at an IPv4 address: set `listen`, such as [::]:6443"));
    }
    all.shared_sort_by_key(|ip| !pods.primary().family().has(*ip));
    Ok(all)
}
