//! The task `api-address`: holds the floating API address while this node is its holder.

mod forward;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::service::Service as Task;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_api::request::drain::ApiDrain;
use shoal_api::server::listen::ConnectionSender;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::Life;
use shoal_model::{NodeId, ObjectKey};
use shoal_plan::cluster::settings::NodeSettingsReport;
use shoal_plan::net::services::announce::api_address_holder;
use shoal_runtime::network::balancer::LinkAddresses;
use shoal_store::Store;
use shoal_view::ObjectCache;

/// The interval at which the holder is determined.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the holder renews and announces the address.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long the address stays where it is without a leader, so that an election moves it only once.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// The dependencies of the task.
#[derive(Clone)]
pub struct ApiAddress {
    /// This node's name.
    pub node: String,
    /// The setting `api.address`.
    pub live: LiveSettings,
    /// The replicas and the leader.
    pub store: Store,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// Which node processes respond.
    pub mesh: Mesh,
    /// The node's link.
    pub link: Arc<LinkAddresses>,
    /// Serves the connections to the address if the API does not listen there.
    pub api: ConnectionSender,
    /// The graceful shutdown of the API.
    pub drain: Arc<ApiDrain>,
    /// Publishes the address that this node holds.
    pub held: watch::Sender<Option<IpAddr>>,
    /// Cancelled when a stopping process no longer waits for a successor.
    pub handover_ended: CancellationToken,
}

impl ApiAddress {
    /// The task as a child of the node's supervisor.
    pub fn child(self) -> Child {
        Task::child("api-address", move || self.clone().run())
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        self.held.send_replace(None);
        let settings = self.live.current();
        tokio::select! {
            result = self.hold() => result,
            result = forward::run(self.held.subscribe(), settings.listen, &self.api, &self.drain) => Ok(result?),
        }
    }

    async fn hold(&self) -> Result<(), ActorProcessingErr> {
        let mut changes = self.live.subscribe();
        let mut held: Option<IpAddr> = None;
        let mut renew_at = Instant::now();
        let mut leader_seen_at = Instant::now();
        let mut last_error = None;
        loop {
            let address = changes.borrow_and_update().api.address;
            let leader = self.store.leader().filter(|leader| self.is_alive(leader));
            if leader.is_some() {
                leader_seen_at = Instant::now();
            }
            let wanted = if leader.is_none() && leader_seen_at.elapsed() < ELECTION_WAIT {
                address.filter(|_| held == address)
            } else {
                address.filter(|address| self.is_holder(*address, leader.as_deref()))
            };
            // A process that stops keeps the address until the successor has announced it.
            let is_handing_over = self.drain.closing().is_cancelled() && !self.handover_ended.is_cancelled();
            if let Some(address) = held.take_if(|held| wanted != Some(*held) && !is_handing_over) {
                self.link.release_floating(address).await?;
                tracing::info!(%address, "released the floating API address");
            }
            if let Some(address) = wanted.filter(|_| Instant::now() >= renew_at) {
                renew_at = Instant::now() + RENEW_INTERVAL;
                let port = self.live.current().listen.port();
                if held.is_none()
                    && last_error.is_none()
                    && let Err(error) = self.link.suppress_refusals(address, port).await
                {
                    tracing::warn!(%address, %error, "failed to add a rule; connections are refused during a failover");
                }
                let error = self.link.renew_floating(address).await.err().map(|error| error.to_string());
                match &error {
                    None if held.replace(address).is_none() => {
                        tracing::info!(%address, "holding the floating API address");
                    }
                    Some(text) if error != last_error => {
                        tracing::warn!(%address, error = text, "failed to hold api.address");
                    }
                    _ => {}
                }
                last_error = error;
            }
            self.held.send_if_modified(|published| std::mem::replace(published, held) != held);
            match address {
                Some(_) => sleep(CHECK_INTERVAL).await,
                None => changes.changed().await?,
            }
        }
    }

    fn is_alive(&self, node: &str) -> bool {
        let view = self.mesh.view();
        let life = view.borrow().members.get(&NodeId(node.into())).map(|member| member.life);
        node == self.node || life == Some(Life::Alive)
    }

    fn is_holder(&self, address: IpAddr, leader: Option<&str>) -> bool {
        let snapshot = self.cache.snapshot();
        let is_able = |name: &str| {
            let node = snapshot.get(&ObjectKey::new(id::NODES, "", name));
            node.and_then(|node| NodeSettingsReport::of(node)).is_some_and(|report| report.can_hold_api_address)
        };
        let replicas = self.store.members();
        let names = replicas.iter().map(|replica| replica.node.as_str());
        let candidates: Vec<&str> = names.filter(|name| self.is_alive(name) && is_able(name)).collect();
        api_address_holder(&snapshot, address, leader, &candidates) == Some(self.node.as_str())
    }
}
