//! Waits until the proxy of every live Ingress node answers the challenges of an order.
//!
//! The probes go to the nodes' own addresses, not to the host names, so they do not depend on public DNS or NAT.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use memchr::memmem;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use shoal_api::client::{ServerTrust, TlsSettings};
use shoal_controllers::networking::ingress_status::LISTENS;
use shoal_controllers::networking::ingress_status::role::chosen_nodes;
use shoal_kube::object::Object;
use shoal_plan::cluster::registration;
use shoal_plan::net::acme::stored::{Challenge, ChallengeKind, Order};
use shoal_plan::{Snapshot, readiness, select};
use shoal_view::ObjectCache;

/// After this time the challenges are accepted anyway: a firewall may block the leader but not the ACME server.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CONCURRENT_PROBES: usize = 16;
const MAX_RESPONSE_BYTES: u64 = 16 << 10;

/// Returns the nodes that have not answered in time.
pub async fn wait_for_proxies(cache: &ObjectCache, order: &Order) -> Vec<String> {
    let mut confirmed = BTreeSet::new();
    let unconfirmed = |confirmed: &BTreeSet<String>| {
        let mut nodes = ingress_nodes(&cache.snapshot(), order.kind);
        nodes.retain(|(name, _)| !confirmed.contains(name));
        nodes
    };
    let rounds = async {
        // Without any Ingress node, the first proxy may still be opening its ports.
        while !order.challenges.is_empty() && (confirmed.is_empty() || !unconfirmed(&confirmed).is_empty()) {
            sleep(RETRY_INTERVAL).await;
            let nodes = unconfirmed(&confirmed).into_iter();
            let probes: Vec<_> = nodes.map(|(name, address)| probe_node(name, address, order)).collect();
            let mut results = futures::stream::iter(probes).buffer_unordered(MAX_CONCURRENT_PROBES);
            while let Some(name) = results.next().await {
                confirmed.extend(name);
            }
        }
    };
    match timeout(WAIT_TIMEOUT, rounds).await {
        Ok(()) => Vec::new(),
        Err(_) => unconfirmed(&confirmed).into_iter().map(|(name, _)| name).collect(),
    }
}

/// The ready and unsuspected nodes whose proxies listen, each with its address for this kind of challenge.
fn ingress_nodes(snapshot: &Snapshot, kind: ChallengeKind) -> Vec<(String, SocketAddr)> {
    let address = |node: &Object| {
        let (http, https) = select::annotation(node, LISTENS)?.split_once(',')?;
        let port = if kind == ChallengeKind::Http01 { http } else { https }.parse().ok()?;
        let is_ready = node.view::<Node>().is_ok_and(|node| readiness::is_node_ready(&node));
        let ip = *registration::internal_addresses(node).first()?;
        (is_ready && !snapshot.is_unavailable(&node.key.name)).then_some(SocketAddr::new(ip, port))
    };
    chosen_nodes(snapshot).filter_map(|node| Some((node.key.name.to_string(), address(node)?))).collect()
}

/// Returns `name` if the node answers all challenges.
async fn probe_node(name: String, address: SocketAddr, order: &Order) -> Option<String> {
    for challenge in &order.challenges {
        let probe = async {
            let stream = TcpStream::connect(address).await.ok()?;
            match order.kind {
                ChallengeKind::Http01 => probe_http(stream, challenge).await,
                ChallengeKind::TlsAlpn01 => probe_tls_alpn(stream, challenge).await,
            }
        };
        timeout(PROBE_TIMEOUT, probe).await.ok()??;
    }
    Some(name)
}

async fn probe_http(mut stream: TcpStream, challenge: &Challenge) -> Option<()> {
    let Challenge { host, token, key_authorization } = challenge;
    let request =
        format!("GET /.well-known/acme-challenge/{token} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await.ok()?;
    memmem::find(&response, key_authorization.as_bytes()).filter(|_| response.starts_with(b"HTTP/1.1 200")).map(drop)
}

async fn probe_tls_alpn(stream: TcpStream, challenge: &Challenge) -> Option<()> {
    // The certificate is self-signed (RFC 8737, section 3).
    let mut config = TlsSettings { trust: ServerTrust::Insecure, key_pair: None }.to_config().ok()?;
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let name = ServerName::try_from(challenge.host.clone()).ok()?;
    let connection = TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()?;
    let certificate = connection.get_ref().1.peer_certificates()?.first()?;
    memmem::find(certificate, challenge.digest().as_ref()).map(drop)
}
