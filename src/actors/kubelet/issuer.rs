//! Signs kubelet serving certificates with the cluster CA.
//!
//! Clients of the API trust the same CA. A certificate therefore has no name or address at which they reach the API,
//! a Service, a pod or another node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::cluster::commands::kubelet::{KubeletCertificateCalls, ServingRequest};
use crate::settings::LiveSettings;
use shoal_kube::resource::id;
use shoal_mesh::address::Rejection;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::{ApiNames, Identity, KubeletNames, Lifetimes};
use shoal_mesh::router::Handler;
use shoal_model::{CollectTree as _, IpRanges, NodeId};
use shoal_plan::cluster::registration;
use shoal_view::ObjectCache;
use shoal_world::clock::Clock;

/// Addresses in one certificate.
pub const MAX_ADDRESSES: usize = 8;

/// The signer of a node that may hold the CA key.
pub struct KubeletIssuer {
    pub identity: Arc<Mutex<Identity>>,
    pub mesh: Mesh,
    pub cache: Arc<ObjectCache>,
    pub settings: LiveSettings,
    /// The names of the API that no setting changes, and this node's addresses.
    pub api_names: ApiNames,
    /// The ranges of Services and of pods.
    pub ranges: [IpRanges; 2],
    pub lifetimes: Lifetimes,
    pub clock: Arc<dyn Clock>,
}

/// The facts that decide which names a node may have.
#[derive(Default)]
struct NamePolicy {
    /// The names and addresses of the API as a whole.
    api: ApiNames,
    ranges: Vec<IpRanges>,
    /// The signer's addresses, and the source addresses of its connections to other nodes.
    seen_elsewhere: BTreeSet<IpAddr>,
    /// The addresses in other Node objects. Each node writes its own, so they prove nothing.
    claimed_elsewhere: BTreeSet<IpAddr>,
    /// The source address of the requester's connection, unless that is relayed.
    seen_at: Option<IpAddr>,
}

impl KubeletIssuer {
    /// Signs a certificate for `node`. `None` if the CA key is not on this node.
    pub fn sign(&self, node: &NodeId, request: &ServingRequest) -> Option<Result<String, String>> {
        let authority = self.identity.lock().authority().cloned()?;
        let policy = self.policy(node, &request.addresses);
        let requested = request.addresses.iter().take(MAX_ADDRESSES).map(IpAddr::to_canonical);
        // The holder of the key could sign anything, so its own addresses need no proof.
        let addresses = requested.filter(|address| node == self.mesh.me() || policy.allows_address(*address));
        let name = policy.allows_name(&node.0).then(|| node.to_string());
        let names = KubeletNames { name, addresses: addresses.collect_tree() };
        let signed = authority.sign_kubelet_serving(&request.csr_pem, &names, self.lifetimes.node, self.clock.now());
        Some(signed.map_err(|error| error.to_string()))
    }

    fn policy(&self, node: &NodeId, requested: &[IpAddr]) -> NamePolicy {
        let settings = self.settings.current();
        let mut api = ApiNames { cluster_domain: self.api_names.cluster_domain.clone(), ..ApiNames::default() };
        api.extend(settings.api.tls_sans.iter().map(String::as_str));
        api.addresses.extend(settings.api.address);
        let links = self.mesh.links();
        let source = |peer: &NodeId| {
            links.remote(peer).filter(|_| links.is_relayed(peer) == Some(false)).map(|at| at.ip().to_canonical())
        };
        let view = self.mesh.view().borrow().clone();
        let others = view.reachable().map(|member| &member.node).filter(|peer| *peer != node);
        let snapshot = self.cache.snapshot();
        let seen_at = source(node);
        // Claims matter only for an address that the requester did not connect from, and reading them takes all Nodes.
        let needs_claims = requested.iter().any(|address| Some(address.to_canonical()) != seen_at);
        let objects = snapshot.list(id::NODES, None).take_while(|_| needs_claims);
        let objects = objects.filter(|object| *object.key.name != *node.0);
        NamePolicy {
            api,
            ranges: self.ranges.to_vec(),
            seen_elsewhere: others.filter_map(source).chain(self.api_names.addresses.iter().copied()).collect_tree(),
            claimed_elsewhere: objects.flat_map(|object| registration::internal_addresses(object)).collect_tree(),
            seen_at,
        }
    }
}

#[async_trait]
impl Handler<KubeletCertificateCalls> for KubeletIssuer {
    async fn handle(&self, from: &NodeId, request: ServingRequest) -> Result<Result<String, String>, Rejection> {
        // `Busy` makes the sender try another voter.
        self.sign(from, &request).ok_or(Rejection::Busy)
    }
}

impl NamePolicy {
    fn allows_name(&self, name: &str) -> bool {
        let parent = name.split_once('.').map(|(_, parent)| parent);
        let matches = |reserved: &String| {
            reserved.eq_ignore_ascii_case(name)
                || reserved.strip_prefix("*.").zip(parent).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
        };
        let is_below = |domain: &str| name.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
        !self.api.names().iter().any(matches)
            && !is_below("svc")
            && !is_below(&self.api.cluster_domain)
            && name.parse::<IpAddr>().is_err()
    }

    fn allows_address(&self, address: IpAddr) -> bool {
        if address.is_loopback() {
            // Only a node on the signer's own machine connects from there.
            return self.seen_at.is_some_and(|source| source.is_loopback());
        }
        let is_seen = self.seen_at == Some(address);
        // A cluster's ranges may overlap the LAN of its nodes, but the Service address of the API is never a node's.
        !address.is_unspecified()
            && !self.api.addresses.contains(&address)
            && !self.seen_elsewhere.contains(&address)
            && (is_seen || !self.ranges.iter().any(|ranges| ranges.contains(address)))
            && (is_seen || !self.claimed_elsewhere.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> NamePolicy {
        let mut api = ApiNames { cluster_domain: "cluster.local".into(), ..ApiNames::default() };
        api.extend(["api.example.com", "*.api.example.org", "192.0.2.100"]);
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        NamePolicy {
            api,
            ranges: vec!["10.96.0.0/12".parse().unwrap()],
            seen_elsewhere: [ip("192.0.2.1")].into(),
            claimed_elsewhere: [ip("192.0.2.2"), ip("192.0.2.3")].into(),
            seen_at: Some(ip("192.0.2.3")),
        }
    }

    #[test]
    fn kubelet_certificates_omit_reserved_names() {
        for name in ["n1", "n1.example.com", "a.b.api.example.org", "nosvc"] {
            assert!(policy().allows_name(name), "{name}");
        }
        let reserved = ["kubernetes", "kubernetes.default", "localhost", "api.example.com", "a.api.example.org"];
        for name in reserved.into_iter().chain(["hook.shop.svc", "db.shop.svc.cluster.local", "192.0.2.1"]) {
            assert!(!policy().allows_name(name), "{name}");
        }
    }

    #[test]
    fn kubelet_certificates_omit_foreign_addresses() {
        let cases = [
            ("192.0.2.3", true, "its connection comes from there, although another node claims it"),
            ("2001:db8::3", true, "no other node has it"),
            ("192.0.2.1", false, "another node connects from there"),
            ("192.0.2.2", false, "another node claims it"),
            ("192.0.2.100", false, "the API has it"),
            ("10.96.0.1", false, "a Service has it"),
            ("127.0.0.1", false, "local clients of other nodes use it"),
            ("0.0.0.0", false, "it is unspecified"),
        ];
        for (address, expected, reason) in cases {
            assert_eq!(policy().allows_address(address.parse().unwrap()), expected, "{address}: {reason}");
        }
    }
}
