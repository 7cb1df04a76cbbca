//! Certificates of simulated nodes are renewed over the mesh, from the nodes that have the authority's key.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use rand::RngExt as _;
use rcgen::{CertificateParams, KeyPair};
use serde::{Deserialize, Serialize};

use super::{Shared, WorkloadContext, pause};
use crate::mesh::authority::{Authorities, LEAF_LIFETIME};
use crate::mesh::net::{SimNet, Slot};
use crate::mesh::time::NodeClock;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::identity::{Credential, request};
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_world::clock::Clock as _;
use shoal_world::entropy::Rng;

/// The actor that signs certificates.
pub const CERTIFIER: &str = "certifier";
/// How long a node waits for its new certificate.
const DEADLINE: Duration = Duration::from_secs(2);
/// Share of requests that ask for a name that is not the node's own.
const STRAYS: f64 = 0.2;

/// Messages of the certifier: a request for a certificate, and the chain.
pub struct Certifying;

impl Protocol for Certifying {
    const ACTOR: &'static str = CERTIFIER;
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Wanted;
    type Answer = String;

    fn senders(_: &Wanted) -> Senders {
        Senders::Members
    }
}

/// A request for a certificate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Wanted {
    /// The request, PEM.
    pub request_pem: String,
    /// Whether it asks for a name that is not the node's own: for the history, not for the signer.
    pub strays: bool,
}

/// Signs for whoever asks and is not revoked.
pub struct Certifier {
    /// Where the certifier's machine keeps whom it refuses.
    pub net: SimNet,
    /// Its machine.
    pub slot: usize,
    /// Its cluster.
    pub cluster: u32,
    /// Its clock.
    pub clock: Arc<NodeClock>,
    /// The keys.
    pub authorities: Authorities,
    /// Where it writes down whom it has signed for.
    pub shared: Shared,
}

#[async_trait]
impl Handler<Certifying> for Certifier {
    async fn handle(&self, from: &NodeId, wanted: Wanted) -> Result<String, Rejection> {
        if self.net.papers(self.slot, |papers| papers.revoked().contains(from)) == Some(true) {
            return Err(Rejection::Forbidden("revoked".into()));
        }
        let authority = self.authorities.of(self.cluster).map_err(Rejection::Failed)?;
        let signed = authority.sign_node(&wanted.request_pem, from, LEAF_LIFETIME, self.clock.now());
        let chain = signed.map_err(|error| Rejection::Forbidden(error.to_string()))?;
        let at = self.clock.global();
        self.shared.history.lock().signed.push((at, from.clone(), wanted.strays));
        Ok(chain)
    }
}

/// Renews this node's certificate for ever, asking `certifiers`, which are on the first machines of the cluster.
pub async fn renew_for_ever(
    context: WorkloadContext,
    certifiers: Vec<(Slot, NodeId)>,
    authorities: Authorities,
    mut rng: Rng,
) {
    loop {
        pause(&mut rng, 500, 2_000).await;
        let ends = context.net.papers(context.slot, |papers| papers.ends()).unwrap_or_default();
        if ends.since(context.clock.now()) > LEAF_LIFETIME.mul_f64(rng.random_range(0.3..0.5)) {
            continue;
        }
        let Some((slot, certifier)) = certifiers.get(rng.random_range(0..certifiers.len().max(1))) else { return };
        if ends <= context.clock.now() {
            come_back(&context, *slot, &authorities);
            continue;
        }
        let strays = rng.random_bool(STRAYS);
        let Some((key_pem, request_pem)) = ask(strays) else { continue };
        let wanted = Wanted { request_pem, strays };
        let signed = context.mesh.call::<Certifying>(&Address::new(certifier, CERTIFIER), wanted, DEADLINE).await;
        let come = signed.as_ref().map_or_else(ToString::to_string, |_| "signed".into());
        context.shared.trace.note(format!("{} asks {certifier} for a certificate: {come}", context.who.node));
        if let Ok(certificate_pem) = signed {
            let credential = Credential { certificate_pem, key_pem };
            let renewed = context.net.papers(context.slot, |papers| papers.live.renew(&credential).is_ok());
            context.shared.trace.note(format!("{} has a new certificate: {renewed:?}", context.who.node));
        }
    }
}

/// In the mesh nobody talks to a node whose certificate has ended. At the door for those who join it is given another for the
/// key that the cluster knows, where that door can be reached and nobody has removed the node.
fn come_back(context: &WorkloadContext, door: Slot, authorities: &Authorities) {
    let open = context.net.sky(|sky| sky.is_open(context.slot, door) && sky.is_open(door, context.slot));
    let refused = context.net.papers(door, |papers| papers.revoked().contains(&context.who.node));
    if !open || refused != Some(false) {
        return;
    }
    if let Ok(credential) = authorities.issue(&context.who.node, context.cluster, context.clock.now()) {
        let renewed = context.net.papers(context.slot, |papers| papers.live.renew(&credential).is_ok());
        context.shared.trace.note(format!("{} comes back with a new certificate: {renewed:?}", context.who.node));
    }
}

/// A key and the request for it; one that strays asks for names of others.
fn ask(strays: bool) -> Option<(String, String)> {
    if !strays {
        return request().ok();
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let params = CertificateParams::new(["n0".to_owned(), "somebody".to_owned()]).ok()?;
    Some((key.serialize_pem(), params.serialize_request(&key).ok()?.pem().ok()?))
}
