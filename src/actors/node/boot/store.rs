//! Opens a node's store. One that is damaged, gone, older than it was, or of no use to the cluster any more never speaks for this
//! node: it begins anew where others are a quorum. The only voter goes on with an older one, for nobody has a better; without
//! any it must be told to begin again.

use std::sync::Arc;

use super::membership::NodeMembership;
use super::{Error, store_options};
use crate::cluster::replicas::MeshPeers;
use crate::node::member_check::watch::StandingWatch;
use crate::node::{rejoin, remembered};
use crate::settings::NodeSettings;
use shoal_mesh::handle::Mesh;
use shoal_store::{self as store, Store, recovery};
use shoal_world::World;

/// Opens it, and remembers which one it is.
///
/// # Errors
/// See [`Error`]; the store is as it was then.
pub async fn open(
    settings: &NodeSettings,
    place: &mut NodeMembership,
    standing: &StandingWatch,
    world: &World,
) -> Result<Store, Error> {
    standing.start_check.cancelled().await;
    let mut opening = Opening { settings, place, mesh: &standing.mesh, world };
    let store = opening.open().await?;
    let _ = standing.store.set(store.clone());
    let remembered = &mut opening.place.remembered;
    remembered.note(&store);
    remembered.save_unless_full(&settings.data)?;
    Ok(store)
}

struct Opening<'a> {
    settings: &'a NodeSettings,
    place: &'a mut NodeMembership,
    mesh: &'a Mesh,
    world: &'a World,
}

impl Opening<'_> {
    async fn open(&mut self) -> Result<Store, Error> {
        let (data, now) = (&self.settings.data, self.world.clock.now());
        let noted = rejoin::reason(data, &self.place.remembered)?;
        if self.place.remembered.former.is_some() {
            self.place.rejoined = Some(noted.unwrap_or_else(|| "the leader changed this node's role".to_owned()));
        }
        rejoin::finish(data, &mut self.place.remembered, now)?;
        if let Some(reason) = rejoin::reason(data, &self.place.remembered)?
            && let Some(store) = self.follow_note(reason).await?
        {
            return Ok(store);
        }
        // A worker knows no voters, so `only_voter` is true for it.
        let can_copy = !self.place.remembered.only_voter || self.place.remembered.raft_id == store::WORKER;
        match self.attempt().await {
            Err(error) if rejoin::mends(&error) => self.mend(error).await,
            Err(error) if can_copy && rejoin::is_key_lost(data, &error) => self.mend(error).await,
            opened => opened.map_err(|error| self.failed(error)),
        }
    }

    /// Rejoins as the note says. If no leader assigns a Raft node ID, returns the old store if that opens: the damage may
    /// have been repaired, or may have hit all voters.
    async fn follow_note(&mut self, reason: String) -> Result<Option<Store>, Error> {
        let (data, remembered) = (&self.settings.data, &self.place.remembered);
        let was_removed = reason.ends_with(rejoin::REMOVED) && remembered.raft_id != store::WORKER;
        // Earlier releases wrote the note on the only voter, too.
        if remembered.only_voter && remembered.store.is_some() && !was_removed {
            rejoin::remove_note(data)?;
            return Ok(None);
        }
        tracing::warn!(reason, "rebuilding this node's replica; requesting a new Raft node ID");
        let refusal = match self.begin_anew(reason).await {
            Err(refusal @ rejoin::Error::Nobody { .. }) => refusal,
            outcome => return Ok(outcome.map(|()| None)?),
        };
        // Without a recorded identity an empty directory would open, and a founder would found a second cluster.
        if self.place.remembered.store.is_none() {
            return Err(refusal.into());
        }
        tracing::warn!(%refusal, "failed to rejoin as a new replica; trying the local store again");
        let store = self.attempt().await.map_err(|error| self.without_help(error, Some(&refusal)))?;
        if !was_removed {
            rejoin::remove_note(data)?;
        } else if store.leads() {
            store.close().await;
            tracing::error!(
                note = %data.join(rejoin::NOTE).display(),
                "the cluster has continued without this node; if all other nodes are lost, remove the note to use the \
                 local store, which lacks all later writes"
            );
            return Err(refusal.into());
        } else {
            // It serves the agent, but neither votes nor leads until a leader replaces it.
            store.give_up(&self.settings.name);
        }
        Ok(Some(store))
    }

    async fn attempt(&self) -> Result<Store, store::Error> {
        let options = store_options(self.settings, &self.place.remembered);
        Store::open_with(options, Arc::new(MeshPeers(self.mesh.clone())), self.world.clone()).await
    }

    async fn begin_anew(&mut self, reason: String) -> Result<(), rejoin::Error> {
        let now = self.world.clock.now();
        rejoin::begin(&self.settings.data, &mut self.place.remembered, self.mesh, now).await?;
        self.place.rejoined = Some(reason);
        Ok(())
    }

    /// What follows where the store cannot be used as it is.
    async fn mend(&mut self, error: store::Error) -> Result<Store, Error> {
        let mut refusal = None;
        if !self.place.remembered.peers.is_empty() {
            tracing::error!(%error, "the store is unusable; requesting a new Raft node ID to rebuild it from the other nodes");
            match self.begin_anew(error.to_string()).await {
                Ok(()) => {
                    rejoin::put_lost_key_aside(&self.settings.data, &error)?;
                    return self.attempt().await.map_err(|error| self.failed(error));
                }
                Err(failure) => {
                    tracing::error!(refusal = %failure, "failed to rejoin as a new replica; the local store is unchanged");
                    refusal = Some(failure);
                }
            }
        }
        match error {
            store::Error::Older(what) if self.place.remembered.only_voter => self.resume(&what).await,
            error => Err(self.without_help(error, refusal.as_ref())),
        }
    }

    /// The error for a store that cannot be opened and was not replaced.
    fn without_help(&self, error: store::Error, refusal: Option<&rejoin::Error>) -> Error {
        let store::Error::Missing(what) = error else { return self.failed(error) };
        let advice = "If another node has the data, run `shoal recover` there; this node then rejoins automatically";
        let others = refusal.map(|refusal| format!(", and {refusal}. {advice}")).unwrap_or_default();
        Error::NoStore { what, others, member: self.settings.data.join(remembered::FILE).display().to_string() }
    }

    async fn resume(&self, what: &str) -> Result<Store, Error> {
        let options = store_options(self.settings, &self.place.remembered);
        let kept = recovery::resume(&options, self.world).map_err(|error| self.failed(error))?;
        tracing::error!(what, %kept, "this node's store was rolled back and later writes are lost; as the only voter, it continues with new \
             revisions");
        self.attempt().await.map_err(|error| self.failed(error))
    }

    fn failed(&self, source: store::Error) -> Error {
        Error::Store { dir: self.settings.data.join("store").display().to_string(), source }
    }
}
