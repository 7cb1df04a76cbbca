//! A new number for a node whose replica is of no use any more: it was removed while it was away, or its disk lost what it
//! had. Its name, its addresses and its certificate stay.

use super::{AuthorityService, refused};
use crate::cluster::authority_client::AuthorityResponse;
use shoal_mesh::address::Rejection;
use shoal_model::NodeId;
use shoal_plan::cluster::joining;
use shoal_plan::cluster::quorum::NodeHealth;
use shoal_plan::cluster::roles::{Eligibility, NodeRole, RoleHolder};
use shoal_store::WORKER;

impl AuthorityService {
    /// Takes every replica that `from` had out of the membership and adds it as a learner under a number that was never
    /// used. Who asks has shown a certificate that counts; the register must know it too. A worker gets no replica by asking.
    pub(super) async fn renumber(&self, from: &NodeId) -> Result<AuthorityResponse, Rejection> {
        let _turn = self.turn.lock().await;
        self.see_everything().await.map_err(refused)?;
        let snapshot = self.cache.snapshot();
        let known = joining::registered(&snapshot, &from.0);
        let known = known.ok_or_else(|| Rejection::Forbidden(format!("{from} is not a node of this cluster")))?;
        let had_one = self.store.members().iter().any(|replica| *replica.node == *from.0);
        let holder = RoleHolder::new(&snapshot, &from.0, NodeRole::Worker, NodeHealth::Well);
        let may = known.replica != Some(WORKER) && holder.eligibility != Eligibility::Barred;
        if !had_one && !may && known.replica.is_none() {
            // Registering a recreated Node would make it eligible for promotion.
            return Ok(AuthorityResponse::Number(WORKER));
        }
        let replica = had_one || (may && self.has_room());
        let raft_id = self.register(from, Some(&known), &known.pod_cidr, replica, &[]).await.map_err(refused)?;
        tracing::info!(node = %from, replica = raft_id, "a node rejoins with a new replica");
        Ok(AuthorityResponse::Number(raft_id))
    }
}
