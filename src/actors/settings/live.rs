//! The settings of a running node, which change when an administrator changes a cluster setting.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use super::NodeSettings;
use shoal_plan::cluster::liveness::decide_after;
use shoal_plan::cluster::settings::LiveValues;

/// A handle to the current settings of a node. Clones share one value.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct LiveSettings(Arc<watch::Sender<Arc<NodeSettings>>>);

impl LiveSettings {
    /// Creates a handle that is independent of every other.
    pub fn new(settings: &NodeSettings) -> Self {
        Self(Arc::new(watch::Sender::new(detach(settings))))
    }

    /// The settings in force. They have been validated.
    pub fn current(&self) -> Arc<NodeSettings> {
        self.0.borrow().clone()
    }

    /// A receiver that is notified after each change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<NodeSettings>> {
        self.0.subscribe()
    }

    /// Replaces the settings, and notifies subscribers if they differ.
    pub fn publish(&self, settings: &NodeSettings) {
        self.0.send_if_modified(|current| {
            let is_changed = **current != *settings;
            if is_changed {
                *current = detach(settings);
            }
            is_changed
        });
    }
}

impl fmt::Debug for LiveSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LiveSettings")
    }
}

/// A snapshot must not hold the handle that holds it.
fn detach(settings: &NodeSettings) -> Arc<NodeSettings> {
    Arc::new(NodeSettings { live: LiveSlot::default(), ..settings.clone() })
}

/// Holds the [`LiveSettings`] that all clones of a [`NodeSettings`] share. Comparisons ignore it.
#[derive(Debug, Clone, Default)]
pub struct LiveSlot(Arc<OnceLock<LiveSettings>>);

impl PartialEq for LiveSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LiveSlot {}

impl NodeSettings {
    /// The handle to the current settings of the node that was started with these.
    pub fn live(&self) -> LiveSettings {
        self.live.0.get_or_init(|| LiveSettings::new(self)).clone()
    }

    /// The settings that controllers and admission read from the snapshot.
    pub fn live_values(&self) -> LiveValues {
        let control = &self.control;
        LiveValues {
            failure_policy: control.failure_policy(),
            pools: self.network.load_balancer_pools.clone(),
            routed_from: self.network.routed_from.clone(),
            ingress: self.ingress.clone(),
            acme: self.acme.clone(),
            decide_after: decide_after(control.declare_after),
            quorum: control.quorum(),
            standbys: control.standbys.into(),
            replace_before_eviction: control.replace_before_eviction,
            replace_standby_after: control.replace_standby_after,
        }
    }

    /// The URL of the API for clients on other machines: the floating address if there is one, otherwise this node.
    pub fn api_url_for_others(&self) -> String {
        let own = if self.listen.ip().is_unspecified() { self.address } else { self.listen.ip() };
        format!("https://{}", SocketAddr::new(self.api.address.unwrap_or(own), self.listen.port()))
    }
}
