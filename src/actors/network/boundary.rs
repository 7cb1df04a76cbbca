//! Keeps the node's rules at the boundary of the pod network: in force before a pod's first packet.

use std::sync::Arc;
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::time::{sleep, timeout};

use super::applied::AppliedRules;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_model::Revision;
use shoal_plan::Follows;
use shoal_plan::cluster::{defaults, restore};
use shoal_plan::net::boundary::{boundary, routed_from};
use shoal_plan::net::services::Services;
use shoal_runtime::network::wireguard::Tunnels;
use shoal_runtime::{Error, PodNetwork};
use shoal_view::ObjectCache;

/// A change of the settings counts as a change of the Nodes.
const FOLLOWS: Follows = Follows::Resources(&[id::NAMESPACES, id::NODES, id::SERVICES]);
/// How long a pod waits for the rules before its start fails and is retried.
const RULES_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a static pod waits for the rules. It then starts without them, because it must not depend on the API.
const STATIC_POD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a pod waits for the cache to list it, and the Service rules for the first boundary.
const CACHE_TIMEOUT: Duration = Duration::from_secs(1);
const CACHE_POLL: Duration = Duration::from_millis(2);

/// The task and the handle of those that wait for it.
pub struct BoundaryNetwork {
    cache: Arc<ObjectCache>,
    network: Arc<dyn PodNetwork>,
    tunnels: Arc<dyn Tunnels>,
    is_routed_by_cloud: bool,
    applied: AppliedRules,
}

impl BoundaryNetwork {
    /// Changes nothing yet: the rules of an earlier process stay in force.
    pub fn new(
        cache: Arc<ObjectCache>,
        network: Arc<dyn PodNetwork>,
        tunnels: Arc<dyn Tunnels>,
        is_routed_by_cloud: bool,
    ) -> Arc<Self> {
        Arc::new(Self { cache, network, tunnels, is_routed_by_cloud, applied: AppliedRules::default() })
    }

    /// The child `boundary` of a supervisor.
    pub fn child(self: Arc<Self>) -> Child {
        Task::child("boundary", move || Arc::clone(&self).run())
    }

    /// Delays the Service rules after a boot, so that they do not open the cluster IPs first.
    pub fn delay(self: &Arc<Self>, child: Child) -> Child {
        let this = Arc::clone(self);
        child.after(move || {
            let this = Arc::clone(&this);
            Box::pin(async move {
                let _ = timeout(CACHE_TIMEOUT, this.applied.reached()).await;
            })
        })
    }

    /// Returns when the rules cover a pod that has just been attached.
    pub(super) async fn cover(&self, uid: &str, is_in_api: bool) -> Result<(), Error> {
        if !is_in_api {
            let _ = timeout(STATIC_POD_TIMEOUT, self.applied.reached()).await;
            return Ok(());
        }
        // A cache that has the pod also has the labels that its namespace had when the pod was created.
        let listed = async {
            while self.cache.snapshot().by_uid(uid).is_none() {
                sleep(CACHE_POLL).await;
            }
        };
        let _ = timeout(CACHE_TIMEOUT, listed).await;
        let outcome = timeout(RULES_TIMEOUT, self.applied.reached()).await;
        outcome.map_err(|_| Error::System("the boundary rules of the pod network are not enforced yet".into()))
    }

    /// Updates the rules after a pod was detached.
    pub(super) fn wake(&self) {
        self.applied.wake.notify_one();
    }

    async fn run(self: Arc<Self>) -> Result<(), ActorProcessingErr> {
        self.cache.keep::<Services>();
        let wake = Arc::clone(&self.applied.wake);
        let inbox = self.cache.subscribe(FOLLOWS, move || wake.notify_one());
        let mut retries = super::repairs();
        let mut is_behind = true;
        loop {
            let cause = self.applied.wait_or(&mut retries).await;
            if !cause.is_woken && !is_behind && self.network.has_boundary().await {
                continue;
            }
            let turn = self.applied.begin();
            inbox.take();
            let snapshot = self.cache.snapshot();
            // An empty replica has no labels, which must not lift the rules of the previous node process.
            is_behind = !inbox.has_begun()
                || snapshot.revision() == Revision(0)
                || restore::is_awaited(&snapshot)
                || snapshot.get(&defaults::key()).is_none();
            if is_behind {
                continue;
            }
            self.tunnels.admit_routed(&routed_from(&snapshot));
            let wanted = boundary(&snapshot, &self.network.attached_pods(), self.is_routed_by_cloud);
            if let Err(error) = self.network.set_boundary(wanted).await {
                tracing::error!(%error, "failed to sync the boundary rules of the pod network");
                is_behind = true;
            } else {
                self.applied.end(turn);
            }
        }
    }
}
