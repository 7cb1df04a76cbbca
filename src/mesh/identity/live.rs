//! The identity at run time: what is shown and who is believed can be replaced while connections are made; every
//! handshake asks anew.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::CipherSuite;
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use super::inspect::{self, Certificate};
use super::issue::Leaf;
use super::users::UserRevocations;
use super::{ApiNames, Bundle, Credential, Error, Fingerprint, Identity, Revocations, renewal_due};
use shoal_fault::fault;
use shoal_model::{NodeId, SharedSort as _, Timestamp};
use shoal_world::clock::Clock;

/// A peer as its certificate names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerName {
    /// Its name.
    pub node: NodeId,
    /// Whether it votes.
    pub votes: bool,
    /// When its certificate was made, by its signer's clock.
    pub issued: Timestamp,
    /// When its certificate ends.
    pub ends: Timestamp,
}

/// Why the other end is no peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejection {
    /// It has shown no certificate.
    #[error("it presented no certificate")]
    Nothing,
    /// Its certificate cannot be read.
    #[error("its certificate is malformed: {0}")]
    Unreadable(String),
    /// It is a client, but no member of the mesh.
    #[error("its certificate is not a node certificate")]
    NotANode,
    /// It has been removed from the cluster.
    #[error("{0} has been removed from the cluster")]
    Revoked(NodeId),
    /// It is an administrator's that came with a join.
    #[error(
        "administrator certificates issued during a join are no longer accepted; run `shoal kubeconfig` to get a \
         new one"
    )]
    Withdrawn,
    /// It is a user whose certificate was revoked.
    #[error("the certificate of user {0:?} is revoked")]
    UserRevoked(String),
}

/// This node's identity at run time. Cheap to clone; clones see the same. Configurations that it has given follow
/// every change: the next handshake shows the new certificate and believes the new authorities. Connections that are
/// open stay; whoever holds them asks [`LiveIdentity::peer_of`] again after a change.
#[derive(Clone)]
pub struct LiveIdentity {
    pub(super) shared: Arc<SharedIdentity>,
    founding: u64,
}

pub(super) struct SharedIdentity {
    pub name: NodeId,
    pub clock: Arc<dyn Clock>,
    pub provider: Arc<CryptoProvider>,
    state: RwLock<Arc<IdentityState>>,
    changes: watch::Sender<u64>,
}

/// What counts now; replaced as a whole.
#[derive(Clone)]
pub(super) struct IdentityState {
    /// With the authority behind it, so that a stranger can pin it.
    pub as_server: Arc<CertifiedKey>,
    /// Alone: whoever is dialled has the authority.
    pub as_client: Arc<CertifiedKey>,
    pub own: Certificate,
    /// What the API shows; `None` where this node does not serve it.
    pub api: Option<Arc<ApiCertificate>>,
    pub bundle: Bundle,
    pub clients: Arc<dyn ClientCertVerifier>,
    pub revocations: Arc<Revocations>,
    pub revoked_users: Arc<UserRevocations>,
}

/// The API's certificate, as it is shown and as it reads.
pub(super) struct ApiCertificate {
    pub key: Arc<CertifiedKey>,
    pub told: Certificate,
    pub issuer: Option<Fingerprint>,
}

impl fmt::Debug for LiveIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveIdentity").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

/// The algorithms of the mesh: those of `ring`, AES-128-GCM first: it is beyond breaking, and has ten rounds where
/// AES-256 has fourteen.
pub fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let mut provider = ring::default_provider();
    provider.cipher_suites.shared_sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

impl LiveIdentity {
    /// Starts from what is on disk. `clock` judges certificates from now on.
    pub fn new(identity: &Identity, revocations: Revocations, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        Self::of(identity.name(), identity.node(), identity.bundle().clone(), revocations, clock)
    }

    /// The same from values that are on no disk.
    pub fn of(
        name: &NodeId,
        credential: &Credential,
        bundle: Bundle,
        revocations: Revocations,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let provider = Arc::new(provider());
        let (as_server, as_client, own) = keys(credential, &provider)?;
        let clients = believed(&bundle, &provider)?;
        let revocations = Arc::new(revocations);
        let revoked_users = Arc::default();
        let state = IdentityState { as_server, as_client, own, api: None, bundle, clients, revocations, revoked_users };
        let state = RwLock::new(Arc::new(state));
        let changes = watch::Sender::new(0);
        let shared = SharedIdentity { name: name.clone(), clock, provider, state, changes };
        Ok(Self { shared: Arc::new(shared), founding: 0 })
    }

    /// Sets which of the clusters under this CA the node belongs to. Nodes of different ones fail the mesh handshake.
    #[must_use]
    pub fn with_founding(self, founding: u64) -> Self {
        Self { founding, ..self }
    }

    /// See [`Self::with_founding`].
    pub fn founding(&self) -> u64 {
        self.founding
    }

    /// This node.
    pub fn name(&self) -> &NodeId {
        &self.shared.name
    }

    /// Shows another certificate from the next handshake on. Refused where it is not this node's or not of its key.
    pub fn renew(&self, credential: &Credential) -> Result<(), Error> {
        let (as_server, as_client, own) = keys(credential, &self.shared.provider)?;
        if own.node().as_ref() != Some(&self.shared.name) {
            return Err(Error::Credential(format!("it was not issued to {}", self.shared.name)));
        }
        self.shared.change(|state| IdentityState { as_server, as_client, own, ..state.clone() });
        Ok(())
    }

    /// Shows this to clients of the API from the next handshake on; with `None` they are shown nothing, and none gets in.
    ///
    /// # Errors
    /// Where it cannot be used; what is shown stays.
    pub fn serve_api(&self, credential: Option<&Credential>) -> Result<(), Error> {
        let api = credential.map(|credential| {
            let (_, key, told) = keys(credential, &self.shared.provider)?;
            let issuer = key.cert.first().and_then(|der| self.shared.state().bundle.issuer_of(der));
            Ok::<_, Error>(Arc::new(ApiCertificate { key, told, issuer }))
        });
        let api = api.transpose()?;
        self.shared.change(|state| IdentityState { api, ..state.clone() });
        Ok(())
    }

    /// The API's certificate here, where this node serves the API.
    pub fn api_certificate(&self) -> Option<Certificate> {
        self.shared.state().api.as_ref().map(|api| api.told.clone())
    }

    /// Whether the API's certificate here will do: it has these names, and is not to be renewed yet.
    pub fn api_will_do(&self, names: &ApiNames, fraction: f64, now: Timestamp) -> bool {
        let fits = |certificate: &Certificate| certificate.leaf == Leaf::api(names) && !certificate.is_postdated(now);
        self.shared.state().api.as_ref().is_some_and(|api| fits(&api.told)) && self.api_is_fresh(fraction, now)
    }

    /// Whether the API certificate here has the DNS names of `names` and no others, and at least its addresses.
    pub fn api_covers(&self, names: &ApiNames) -> bool {
        let covers = |leaf: &Leaf| leaf.names == names.names() && leaf.addresses.is_superset(&names.addresses);
        self.shared.state().api.as_ref().is_some_and(|api| covers(&api.told.leaf))
    }

    /// Whether there is a certificate of the API here, by the authority that signs, that is not to be renewed yet.
    pub fn api_is_fresh(&self, fraction: f64, now: Timestamp) -> bool {
        let state = self.shared.state();
        let Some(api) = &state.api else { return false };
        let due = renewal_due(api.told.not_before, api.told.not_after, fraction, now, 0.0);
        api.issuer == Some(state.bundle.signing()) && due > now
    }

    /// Believes these authorities from the next handshake on.
    pub fn trust(&self, bundle: &Bundle) -> Result<(), Error> {
        let clients = believed(bundle, &self.shared.provider)?;
        self.shared.change(|state| IdentityState { bundle: bundle.clone(), clients, ..state.clone() });
        Ok(())
    }

    /// Refuses these nodes, and no others, from the next handshake on.
    pub fn revoke(&self, revocations: Revocations) {
        self.shared.change(|state| IdentityState { revocations: Arc::new(revocations), ..state.clone() });
    }

    /// Rejects the certificates of these users, and of no others, from the next handshake on.
    pub fn revoke_users(&self, revoked: UserRevocations) {
        self.shared.change(|state| IdentityState { revoked_users: Arc::new(revoked), ..state.clone() });
    }

    /// The users whose certificates are rejected.
    pub fn revoked_users(&self) -> Arc<UserRevocations> {
        self.shared.state().revoked_users.clone()
    }

    /// Completes when a client certificate that a handshake accepted is revoked or its CA is no longer trusted.
    pub async fn until_rejected(&self, der: &[u8]) {
        let mut changes = self.changes();
        let Some(issuer) = self.shared.state().bundle.issuer_of(der) else { return };
        loop {
            let state = self.shared.state();
            let is_revoked = matches!(state.peer(der), Err(PeerRejection::Revoked(_) | PeerRejection::UserRevoked(_)));
            if is_revoked || !state.bundle.contains(issuer) {
                return;
            }
            drop(state);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Counts changes: wakes whoever holds connections to judge their peers again.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// The authorities that are believed.
    pub fn bundle(&self) -> Bundle {
        self.shared.state().bundle.clone()
    }

    /// The nodes that are refused.
    pub fn revocations(&self) -> Arc<Revocations> {
        self.shared.state().revocations.clone()
    }

    /// The certificate that is shown.
    pub fn certificate(&self) -> Certificate {
        self.shared.state().own.clone()
    }

    /// Whether the certificate that is shown says that this node votes.
    pub fn votes(&self) -> bool {
        self.shared.state.read().own.votes()
    }

    /// Who has signed the certificate that is shown; `None` where that authority is no longer believed.
    pub fn issuer(&self) -> Option<Fingerprint> {
        self.shared.state().issuer()
    }

    /// When the certificate is to be renewed (see [`renewal_due`]): at once where another authority signs by now.
    pub fn renewal_due(&self, fraction: f64, now: Timestamp, jitter: f64) -> Timestamp {
        let state = self.shared.state();
        if state.issuer() != Some(state.bundle.signing()) {
            return now;
        }
        renewal_due(state.own.not_before, state.own.not_after, fraction, now, jitter)
    }

    /// Who is at the other end, by the chain that a handshake under a configuration of this identity has verified;
    /// empty where it showed none. Asked again later, it tells whether the peer has been removed meanwhile.
    pub fn peer_of(&self, chain: &[CertificateDer<'_>]) -> Result<PeerName, PeerRejection> {
        self.shared.state().peer(chain.first().ok_or(PeerRejection::Nothing)?)
    }
}

impl SharedIdentity {
    pub fn state(&self) -> Arc<IdentityState> {
        self.state.read().clone()
    }

    fn change(&self, to: impl FnOnce(&IdentityState) -> IdentityState) {
        let mut state = self.state.write();
        *state = Arc::new(to(&state));
        drop(state);
        self.changes.send_modify(|count| *count += 1);
    }
}

impl IdentityState {
    fn issuer(&self) -> Option<Fingerprint> {
        self.bundle.issuer_of(self.as_client.cert.first()?)
    }

    /// The node that a certificate names, unless it is refused.
    #[fault("ignore-revocation", self.revocations.refuse_peer(&peer) => false)]
    pub fn peer(&self, der: &[u8]) -> Result<PeerName, PeerRejection> {
        let certificate = inspect::certificate_of(der).map_err(PeerRejection::Unreadable)?;
        if certificate.came_with_a_join() {
            return Err(PeerRejection::Withdrawn);
        }
        if self.revoked_users.rejects(certificate.user(), certificate.issued) {
            return Err(PeerRejection::UserRevoked(certificate.user().to_owned()));
        }
        let node = certificate.node_at_api().ok_or(PeerRejection::NotANode)?;
        let (issued, ends) = (certificate.issued, certificate.not_after);
        let peer = PeerName { node, votes: certificate.votes(), issued, ends };
        if self.revocations.refuse_peer(&peer) {
            return Err(PeerRejection::Revoked(peer.node));
        }
        certificate.node().map(|_| peer).ok_or(PeerRejection::NotANode)
    }
}

type Keys = (Arc<CertifiedKey>, Arc<CertifiedKey>, Certificate);

pub(super) fn keys(credential: &Credential, provider: &CryptoProvider) -> Result<Keys, Error> {
    let unreadable = |error: rustls_pki_types::pem::Error| Error::Credential(error.to_string());
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(credential.certificate_pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(unreadable)?;
    let first = chain.first().cloned().ok_or_else(|| Error::Credential("no certificate found".into()))?;
    let own = inspect::certificate_of(&first).map_err(Error::Credential)?;
    let key = PrivateKeyDer::from_pem_slice(credential.key_pem.as_bytes()).map_err(unreadable)?;
    let as_client = CertifiedKey::from_der(vec![first], key, provider)?;
    let as_server = CertifiedKey::new(chain, Arc::clone(&as_client.key));
    Ok((Arc::new(as_server), Arc::new(as_client), own))
}

fn believed(bundle: &Bundle, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let builder = WebPkiClientVerifier::builder_with_provider(bundle.roots()?, Arc::clone(provider));
    Ok(builder.allow_unauthenticated().build()?)
}
