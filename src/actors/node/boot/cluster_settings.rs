//! The cluster settings during a node's start, and the tasks that apply later changes.

use std::sync::Arc;

use super::Error;
use super::membership::{self, NodeMembership};
use crate::agent::state_guard::StateGuard;
use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::encryption_support;
use crate::network::api_address::ApiAddress;
use crate::node::Core;
use crate::node::remembered::Remembered;
use crate::settings::sync::{SettingsSync, pending_restart, stored_overrides};
use crate::settings::{NodeSettings, SavedSettings};
use crate::supervisor::Child;
use shoal_api::credentials::oidc::Issuer;
use shoal_api::server::listen::ConnectionSender;
use shoal_mesh::handle::Mesh;
use shoal_model::CollectTree as _;
use shoal_plan::cluster::encryption;
use shoal_plan::cluster::settings::{FIXED, SettingValues};
use shoal_registry::admission::PodSecuritySettings;
use shoal_runtime::network::balancer::LinkAddresses;
use shoal_store::{Store, level};
use shoal_world::World;

/// The layers of the settings that a node starts with.
pub struct StartSettings {
    /// The node's own settings.
    base: NodeSettings,
    saved: SavedSettings,
    /// The settings in force.
    pub settings: NodeSettings,
}

impl StartSettings {
    /// Loads the settings, and founds or joins a cluster if the node is new. The result has the cluster's
    /// `network.encryption`, which the node needs before it sets up its network.
    ///
    /// # Errors
    /// As [`membership::take`].
    pub async fn with_membership(base: &NodeSettings, world: &World) -> Result<(Self, NodeMembership), Error> {
        let layers = Self::load(base)?;
        let is_new = Remembered::load(&base.data)?.is_none();
        let place = membership::take(&layers.settings, world).await?;
        // The default counts only in a cluster that begins at its feature level.
        let has_value = level::able() >= level::CLOSED_DEFAULTS || base.local.values.contains_key(encryption::SETTING);
        if is_new && base.mesh.join.is_empty() && has_value && base.network.wireguard.is_enabled {
            SavedSettings::save_encryption(&base.data, true)?;
        }
        Ok((if is_new { Self::load(base)? } else { layers }, place))
    }

    /// Applies the copy of the cluster settings in the data directory.
    ///
    /// # Errors
    /// If the node's own OIDC settings cannot be used. Stored settings never fail a start.
    fn load(base: &NodeSettings) -> Result<Self, Error> {
        let saved = SavedSettings::load(&base.data);
        let layered = saved.applied_to(base);
        if layered.settings.oidc == base.oidc {
            base.oidc.iter().try_for_each(|issuer| Issuer::new(issuer.clone()).map(drop)).map_err(Error::Oidc)?;
        }
        base.live().publish(&layered.settings);
        Ok(Self {
            base: base.clone(),
            saved: SavedSettings { accepted: layered.accepted, ..saved },
            settings: layered.settings,
        })
    }

    /// Takes the values of the store, which are newer after a join or a downtime.
    ///
    /// # Errors
    /// [`Error::SettingsChanged`] if the parts of the node that have already started need other values.
    pub async fn refreshed(&self, place: &NodeMembership, store: &Store, world: &World) -> Result<Self, Error> {
        let base = &self.base;
        let facts = &place.remembered.cluster;
        let founded = [&facts.cluster_domain, &facts.cluster_cidr, &facts.service_cidr];
        let fixed: SettingValues = FIXED.into_iter().map(String::from).zip(founded.into_iter().cloned()).collect_tree();
        let is_current = place.joined_now || StateGuard::beside(store, world.disk.clone()).is_current();
        let wanted = is_current.then(|| stored_overrides(store, &base.name)).flatten();
        let mut saved = SavedSettings { fixed, accepted: self.saved.accepted.clone(), notices: Vec::new() };
        let layered = saved.layer(base, wanted.as_ref().unwrap_or(&self.saved.accepted));
        saved.accepted = layered.accepted;
        let needs_restart = !pending_restart(base, &self.saved.accepted, &saved.accepted).is_empty();
        if saved != self.saved
            && let Err(error) = saved.save(&base.data)
        {
            tracing::warn!(%error, "failed to save the cluster settings in the data directory");
            // Another start would read the old copy again.
            let saved = SavedSettings { accepted: self.saved.accepted.clone(), ..saved };
            return Ok(Self { base: base.clone(), saved, settings: self.settings.clone() });
        }
        // The second condition rules out a loop of restarts.
        if needs_restart && saved.applied_to(base).accepted == saved.accepted {
            store.close().await;
            return Err(Error::SettingsChanged);
        }
        base.live().publish(&layered.settings);
        Ok(Self { base: base.clone(), saved, settings: layered.settings })
    }

    /// The task that holds the floating API address.
    pub fn api_address(&self, core: &Core, mesh: &Mesh, link: LinkAddresses, api: ConnectionSender) -> Child {
        let task = ApiAddress {
            node: self.base.name.clone(),
            live: self.base.live(),
            store: core.registry.store().clone(),
            cache: core.cache.clone(),
            mesh: mesh.clone(),
            link: Arc::new(link),
            api,
            drain: core.service.drain.clone(),
            held: core.stopping.as_ref().map_or_default(|stopping| stopping.address.held.clone()),
            handover_ended: core.stopping.as_ref().map_or_default(|stopping| stopping.address.ended.clone()),
        };
        task.child()
    }

    /// The task that applies later changes.
    pub fn child(&self, core: &Core, place: &NodeMembership, mesh: &Mesh, world: &World) -> Child {
        encryption_support::serve(mesh, self.base.live());
        core.cache.set_live_values(self.settings.live_values());
        PodSecuritySettings::publish(&core.cache, &self.settings.pod_security);
        // `SettingsSync` reports the issuers that cannot be used.
        crate::settings::sync::trust_issuers(&self.settings, &core.service, &world.clock);
        let sync = SettingsSync {
            base: Arc::new(self.base.clone()),
            started: self.saved.clone(),
            pod_range: place.cluster_cidr.to_string(),
            store: core.registry.store().clone(),
            cache: core.cache.clone(),
            cluster_config: ClusterConfig::new(core.registry.clone()),
            agent: core.agent.clone(),
            service: core.service.clone(),
            clock: world.clock.clone(),
        };
        sync.child()
    }
}
