//! Requests to start and finish a CA rotation, and the state that they leave in the cluster.
//!
//! The request is stored before the first step, so the next leader continues it. It names the CA to replace and becomes
//! obsolete when that CA stops signing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rotation::holdings;
use super::{AuthorityService, refused};
use crate::cluster::client_certificates::user_records::UserRecords;
use crate::cluster::cluster_config::{ClusterConfig, Entries, ROTATION};
use shoal_api::handlers::cluster_admin::access::{AdminRequest, RotationStarted};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::address::Rejection;
use shoal_mesh::identity::{Bundle, Fingerprint, requested_key};
use shoal_mesh::member::{Life, View};
use shoal_model::authority::{self, Holding, RotationInput, RotationPhase, TrustedAuthority};
use shoal_model::{CollectTree as _, NodeId};
use shoal_plan::Snapshot;
use shoal_store::level;

const REPLACES: &str = "replaces";
const OVERLAP_SECONDS: &str = "overlap-seconds";

/// The facts that the rotation planner needs.
pub struct RotationState {
    /// The trusted CAs, the signing one first.
    pub bundle: Vec<TrustedAuthority>,
    /// The overlap that was requested for replacing the signing CA.
    pub requested: Option<Duration>,
    nodes: BTreeMap<NodeId, Holding>,
    down: BTreeSet<NodeId>,
}

impl RotationState {
    /// Collects the facts on any replica.
    ///
    /// # Errors
    /// If the stored request cannot be decoded.
    pub fn read(config: &ClusterConfig, bundle: &Bundle, snapshot: &Snapshot, view: &View) -> Result<Self, Status> {
        let entries = config.read(id::CONFIG_MAPS, ROTATION)?.map_or_default(|page| page.entries);
        let is_current = entries.get(REPLACES) == Some(&bundle.signing().to_string());
        let seconds = entries.get(OVERLAP_SECONDS).filter(|_| is_current).and_then(|text| text.parse().ok());
        let nodes = holdings(snapshot);
        let is_alive = |node: &NodeId| view.members.get(node).is_some_and(|member| member.life == Life::Alive);
        let down = nodes.keys().filter(|node| !is_alive(node)).cloned().collect_tree();
        Ok(Self { bundle: bundle.picture(), requested: seconds.map(Duration::from_secs), nodes, down })
    }

    /// The planner's input. A rotation that an older release started has no request, and so no overlap.
    pub fn input(&self, successor: Option<Fingerprint>, lifetime: Duration) -> RotationInput<'_> {
        RotationInput {
            bundle: &self.bundle,
            nodes: &self.nodes,
            successor,
            asked: self.requested.is_some(),
            lifetime,
            overlap: self.requested.unwrap_or_default(),
            down: &self.down,
        }
    }
}

impl AuthorityService {
    /// Starts a rotation, or shortens the overlap of the running one.
    pub(super) async fn start_rotation(
        &self,
        overlap: Duration,
        admin: Option<AdminRequest>,
    ) -> Result<RotationStarted, Rejection> {
        // A leader of an older release would end the overlap at once.
        if !overlap.is_zero() && self.store.level() < level::FAILURE_POLICY {
            let why =
                "an overlap needs this release on every voter and standby; finish the upgrade, or use --overlap 0s";
            return Err(Rejection::Forbidden(why.into()));
        }
        if let Some(admin) = &admin {
            requested_key(&admin.csr_pem).map_err(|error| Rejection::Forbidden(error.to_string()))?;
        }
        let _turn = self.turn.lock().await;
        self.request_rotation(overlap).await.map_err(refused)?;
        let certificate = match &admin {
            Some(admin) => Some(self.sign_admin(admin).await.map_err(refused)?),
            None => None,
        };
        // The caller must get its certificate even if a later step fails. The next check repeats that step.
        if let Err(error) = self.advance().await {
            tracing::warn!(error = error.message, "failed to advance the CA rotation; will retry");
        }
        let state = self.rotation_state().map_err(refused)?;
        let overlap_ends = state.input(None, Duration::ZERO).overlap_ends().map(shoal_model::Timestamp::rfc3339);
        Ok(RotationStarted {
            message: self.fingerprints(),
            bundle: self.live.bundle().pem(),
            certificate,
            overlap_ends,
        })
    }

    /// Ends the overlap now.
    pub(super) async fn finish_rotation(&self) -> Result<String, Rejection> {
        let _turn = self.turn.lock().await;
        match authority::phase(&self.live.bundle().picture()) {
            RotationPhase::Steady => {
                return Err(Rejection::Forbidden("no CA rotation is running; see `shoal authority status`".into()));
            }
            RotationPhase::TrustBoth { .. } => self.store_request(Duration::ZERO).await.map_err(refused)?,
            RotationPhase::SignNew { .. } => {}
        }
        self.advance().await.map_err(refused)?;
        Ok(self.fingerprints())
    }

    pub(super) fn rotation_state(&self) -> Result<RotationState, Status> {
        let bundle = self.identity.lock().bundle().clone();
        let view = self.view.borrow().clone();
        RotationState::read(&self.cluster_config, &bundle, &self.cache.snapshot(), &view)
    }

    pub(super) async fn store_request(&self, overlap: Duration) -> Result<(), Status> {
        let replaces = self.identity.lock().bundle().signing().to_string();
        let seconds = overlap.as_secs().to_string();
        let entries = Entries::from([(REPLACES.to_owned(), replaces), (OVERLAP_SECONDS.to_owned(), seconds)]);
        self.cluster_config.change(id::CONFIG_MAPS, ROTATION, |_| Ok(entries.clone())).await
    }

    async fn request_rotation(&self, overlap: Duration) -> Result<(), Status> {
        let state = self.rotation_state()?;
        match authority::phase(&state.bundle) {
            RotationPhase::Steady => {
                self.store_request(overlap).await?;
                self.generate()?;
                tracing::info!(?overlap, "started a CA rotation");
                self.publish().await
            }
            RotationPhase::TrustBoth { new } => {
                let now = self.world.clock.now();
                let began = state.bundle.iter().find(|known| known.key == new).map_or(now, |known| known.made);
                let current = state.requested.unwrap_or_default();
                self.store_request(authority::shortened_overlap(current, now.since(began), overlap)).await
            }
            RotationPhase::SignNew { .. } => Ok(()),
        }
    }

    async fn sign_admin(&self, admin: &AdminRequest) -> Result<String, Status> {
        let records = UserRecords(self.cluster_config.clone());
        let authority = self.identity.lock().client_authority().cloned();
        let authority = authority.ok_or_else(|| Status::internal("this node does not have the CA key"))?;
        let now = records.revocations()?.issue_time(&admin.name, self.world.clock.now());
        let signed = authority.sign_admin(&admin.csr_pem, &admin.name, admin.lifetime(now), now);
        let certificate = signed.map_err(|error| Status::bad_request(error.to_string()))?;
        if let Err(error) = records.add_certificate(&certificate, authority.fingerprint(), now).await {
            tracing::warn!(user = admin.name, error = error.message, "failed to record a user certificate");
        }
        Ok(certificate)
    }

    /// Scripts read this line, so its wording is fixed.
    fn fingerprints(&self) -> String {
        let names: Vec<String> = self.live.bundle().authorities().iter().map(|one| one.key().to_string()).collect();
        format!("authorities, the one that signs first: {}", names.join(", "))
    }
}
