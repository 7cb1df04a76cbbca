//! Serves the paths for user certificates and CA rotation.

use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;

use super::{Members, as_status};
use crate::cluster::authority_client::{AuthorityRequest, AuthorityResponse};
use crate::cluster::authority_service::overlap::RotationState;
use crate::cluster::client_certificates::user_records::UserRecords;
use shoal_api::handlers::cluster_admin::ADMIN_TTL;
use shoal_api::handlers::cluster_admin::access::{
    AccessAdmin, AdminRequest, AuthorityEntry, AuthorityPhase, AuthorityStatus, RotationStarted, UserEntry,
    check_user_name,
};
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{CallError, Rejection};
use shoal_mesh::identity::{self, ADMIN};
use shoal_model::authority::{self, RotationPhase, TrustedAuthority};
use shoal_model::{SharedSort as _, Timestamp};
use shoal_store::level;

/// How long `shoal kubeconfig` waits for its certificate to be recorded. It must work without a quorum.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a revocation waits until this node enforces it.
const ENFORCE_TIMEOUT: Duration = Duration::from_secs(2);

impl Members {
    pub(super) fn rotation_state(&self) -> Result<RotationState, Status> {
        let view = self.mesh.view().borrow().clone();
        RotationState::read(&self.cluster_config, &self.live.bundle(), &self.cache.snapshot(), &view)
    }

    fn user_records(&self) -> UserRecords {
        UserRecords(self.cluster_config.clone())
    }
}

#[async_trait]
impl AccessAdmin for Members {
    async fn users(&self) -> Result<Vec<UserEntry>, Status> {
        self.cluster_config.refresh().await?;
        let revoked = self.user_records().revocations()?;
        let bundle = self.live.bundle().picture();
        let newest = bundle.iter().max_by_key(|known| known.made).map(|known| known.key.to_string());
        let mut records = self.user_records().list(self.world.clock.now())?;
        records.retain(|record| bundle.iter().any(|known| known.key.to_string() == record.issuer));
        let unrecorded = revoked.iter().filter(|(name, _)| records.iter().all(|record| record.name != *name));
        let mut entries: Vec<_> = unrecorded
            .map(|(name, _)| UserEntry { name: name.into(), revoked: true, ..UserEntry::default() })
            .collect();
        entries.extend(records.into_iter().map(|record| UserEntry {
            revoked: revoked.rejects(&record.name, record.issued),
            old_ca: Some(&record.issuer) != newest.as_ref(),
            issued: Some(record.issued.rfc3339()),
            expires: Some(record.expires.rfc3339()),
            name: record.name,
            groups: record.groups,
        }));
        entries.shared_sort_by(|a, b| (&a.name, !a.revoked, &a.issued).cmp(&(&b.name, !b.revoked, &b.issued)));
        Ok(entries)
    }

    async fn revoke_user(&self, name: &str) -> Result<bool, Status> {
        self.cluster_config.refresh().await?;
        if self.quorum.store.level() < level::FAILURE_POLICY {
            let why = "nodes of an older release would still accept the user; upgrade every voter and standby first";
            return Err(Status::new(Reason::Conflict, why));
        }
        let mut changes = self.live.changes();
        let earlier = self.live.revoked_users().cutoff(name);
        let is_known = self.user_records().revoke(name, self.world.clock.now()).await?;
        tracing::info!(user = name, "revoked the certificates of a user");
        let enforced = changes.wait_for(|_| self.live.revoked_users().cutoff(name) > earlier);
        let _ = tokio::time::timeout(ENFORCE_TIMEOUT, enforced).await;
        Ok(is_known || name == ADMIN)
    }

    async fn authority(&self) -> Result<AuthorityStatus, Status> {
        let state = self.rotation_state()?;
        let input = state.input(None, Duration::ZERO);
        let settings = self.settings.current();
        let entry = |known: &TrustedAuthority| AuthorityEntry {
            fingerprint: known.key.to_string(),
            created: known.made.rfc3339(),
            expires: known.ends.rfc3339(),
        };
        Ok(AuthorityStatus {
            phase: match authority::phase(&state.bundle) {
                RotationPhase::Steady => AuthorityPhase::Steady,
                RotationPhase::TrustBoth { .. } => AuthorityPhase::Overlap,
                RotationPhase::SignNew { .. } => AuthorityPhase::Retiring,
            },
            authorities: state.bundle.iter().map(entry).collect(),
            overlap_ends: input.overlap_ends().map(Timestamp::rfc3339),
            waiting_for: input.awaited_nodes(self.world.clock.now()).into_iter().map(ToString::to_string).collect(),
            bundle: self.live.bundle().pem(),
            server: settings.api.address.map(|_| settings.api_url_for_others()),
        })
    }

    async fn start_rotation(&self, overlap: Duration, admin: Option<AdminRequest>) -> Result<RotationStarted, Status> {
        match self.authority_client.ask(AuthorityRequest::StartRotation { overlap, admin }).await {
            Ok(AuthorityResponse::Rotating(started)) => Ok(started),
            Ok(_) => Err(Status::internal("unexpected response from the leader")),
            Err(CallError::Refused(Rejection::UnknownMessage(_))) if overlap.is_zero() => {
                let done = self.done(AuthorityRequest::Rotate).await?;
                Ok(RotationStarted { message: text(&done, "/message").to_owned(), ..RotationStarted::default() })
            }
            Err(CallError::Refused(Rejection::UnknownMessage(_))) => {
                let why = "the leader runs a release without an overlap; finish the upgrade, or use --overlap 0s";
                Err(Status::new(Reason::Conflict, why))
            }
            Err(failure) => Err(as_status(failure)),
        }
    }

    async fn finish_rotation(&self) -> Result<Value, Status> {
        self.done(AuthorityRequest::FinishRotation).await
    }

    async fn named_kubeconfig(&self, name: &str, lifetime: Duration) -> Result<String, Status> {
        if !ADMIN_TTL.contains(&lifetime) {
            return Err(Status::bad_request("the lifetime of a kubeconfig must be between 1 minute and 365 days"));
        }
        check_user_name(name).map_err(Status::bad_request)?;
        let now = self.world.clock.now();
        let server = self.settings.current().api_url_for_others();
        let issued = self.identity.lock().named_admin_kubeconfig(name, &server, lifetime, now);
        let (kubeconfig, record) = issued.map_err(|error| match error {
            identity::Error::NoAuthority => {
                let voters: Vec<String> = self.quorum.voters().collect();
                let message = format!("this node is not a voter; run the command on a voter: {}", voters.join(", "));
                Status::new(Reason::Conflict, message)
            }
            error => Status::internal(error.to_string()),
        })?;
        let records = self.user_records();
        if !matches!(tokio::time::timeout(RECORD_TIMEOUT, records.add(&record, now)).await, Ok(Ok(()))) {
            tracing::warn!(user = name, "failed to record a user certificate; it can be revoked but may not be listed");
        }
        Ok(kubeconfig)
    }
}
