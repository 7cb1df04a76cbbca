//! The node's view of its host's networks, and the destinations of the pod network test.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use super::Node;
use super::remembered::Remembered;
use crate::settings::{NodeSettings, RuntimeKind};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Cidr, IpRanges, SharedSort as _};
use shoal_plan::Snapshot;
use shoal_plan::net::policies::addresses_of;
use shoal_plan::net::ranges::HostRange;
use shoal_plan::net::tunnels::stage_of;
use shoal_plan::net::wireguard::TunnelStage;
use shoal_runtime::Error;
use shoal_runtime::network::host_ranges;
use shoal_runtime::network::path_test::{PathCheck, PathTarget, PathTest};

/// Maximum number of other nodes that the test sends to, and of pods on each.
const MAX_NODES: usize = 16;
const MAX_PODS: usize = 2;
/// Maximum time to wait for the namespace and all checks before the caller gets an error.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// The networks that the cluster's ranges must avoid: the host's, the node's advertised addresses, and the load balancer
/// pools. A hollow node does not touch the host's network, so only its pools count.
///
/// # Errors
/// If the kernel refuses a netlink request.
pub async fn occupied(settings: &NodeSettings) -> Result<Vec<HostRange>, Error> {
    let mut ranges = pools(settings);
    if settings.runtime != RuntimeKind::Hollow {
        ranges.extend(host_ranges::read(&settings.network.bridge).await?);
        let advertised = settings.mesh.advertise.iter().map(SocketAddr::ip).chain([settings.address]);
        ranges.extend(advertised.map(|address| HostRange::host("the node address", address)));
    }
    Ok(ranges)
}

/// The load balancer pools of the settings.
pub fn pools(settings: &NodeSettings) -> Vec<HostRange> {
    let pool = |pool: &Cidr| HostRange::subnet(*pool, format!("{pool} of network.load_balancer_pools"));
    settings.network.load_balancer_pools.iter().map(pool).collect()
}

impl Node {
    /// Tests DNS, the API and the pods of other nodes from a temporary namespace.
    ///
    /// # Errors
    /// A message for the user if the test cannot run.
    pub async fn test_pod_network(&self, settings: &NodeSettings) -> Result<Vec<PathCheck>, String> {
        let remembered = Remembered::load(&settings.data).map_err(|error| error.to_string())?.unwrap_or_default();
        let services: IpRanges = remembered.cluster.service_cidr.parse().unwrap_or(settings.network.service_cidr);
        let dns = settings.network.dns_address(services).map(|address| PathTarget::Dns {
            server: SocketAddr::new(address, 53),
            name: format!("kubernetes.default.svc.{}", remembered.cluster.cluster_domain),
        });
        let api = services.primary().nth(1).map(|address| PathTarget::Api(SocketAddr::new(address, 443)));
        let stage = self.cache.snapshot().nodes().get(&settings.name).map(|node| stage_of(node));
        let is_encrypted = stage >= Some(TunnelStage::Prefer);
        let test = PathTest {
            targets: dns.into_iter().chain(api).chain(other_nodes(&self.cache.snapshot(), &settings.name)).collect(),
            table: settings.network.nft_table.clone(),
            tunnel_port: if is_encrypted { settings.network.wireguard.port } else { settings.network.vxlan_port },
        };
        // In a task of its own, so that the namespace is detached even if the caller stops waiting.
        let network = self.agent.network.clone();
        let task = shoal_world::task::spawn_bounded(async move { test.run(&*network).await });
        let finished = tokio::time::timeout(TEST_TIMEOUT, task).await.map_err(|_| "the test timed out")?;
        finished.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// One target for each pod range of the Ready nodes that follow `own` by name, so that different nodes test different peers.
fn other_nodes(snapshot: &Snapshot, own: &str) -> Vec<PathTarget> {
    let mut nodes: Vec<_> = snapshot.nodes().all().filter(|(name, entry)| entry.ready && &***name != own).collect();
    nodes.shared_sort_by_key(|(name, _)| (&***name < own, *name));
    let mut targets = Vec::new();
    for (name, entry) in nodes.into_iter().take(MAX_NODES) {
        for range in entry.pod_cidrs.into_iter().flatten() {
            let pods = open_pods(snapshot, name, range);
            targets.extend(range.nth(1).map(|bridge| PathTarget::Node { name: name.to_string(), bridge, pods }));
        }
    }
    targets
}

/// Addresses of running pods of `node` in namespaces without a NetworkPolicy. A worker has no Pod objects of
/// other nodes, and finds the pods that are Service endpoints.
fn open_pods(snapshot: &Snapshot, node: &str, range: Cidr) -> Vec<IpAddr> {
    let is_running = |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
    let is_open = |object: &Object| snapshot.list(id::NETWORK_POLICIES, Some(&object.key.namespace)).next().is_none();
    let pods = snapshot
        .pods_on(node)
        .filter(|pod| is_open(pod) && !pod.is_terminating() && pod.view::<Pod>().is_ok_and(|pod| is_running(&pod)));
    let slices = snapshot.list(id::ENDPOINT_SLICES, None).filter(|slice| is_open(slice));
    let addresses = pods.flat_map(|pod| addresses_of(pod)).chain(slices.flat_map(|slice| ready_endpoints(slice)));
    let mut found: Vec<IpAddr> = addresses.filter(|address| range.contains(*address)).take(MAX_PODS).collect();
    found.dedup();
    found
}

fn ready_endpoints(slice: &Object) -> Vec<IpAddr> {
    let endpoints = slice.value().ok().and_then(|mut slice| slice.get_mut("endpoints").map(Value::take));
    let endpoints = endpoints.iter().filter_map(Value::as_array).flatten();
    let ready = endpoints.filter(|endpoint| endpoint.pointer("/conditions/ready") != Some(&Value::Bool(false)));
    ready.filter_map(|endpoint| endpoint.pointer("/addresses/0")?.as_str()?.parse().ok()).collect()
}
