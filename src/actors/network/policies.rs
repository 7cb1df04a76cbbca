//! The node's rules for network policies: in force before a pod's first packet, and changed with the objects.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use ractor::ActorProcessingErr;
use tokio::net::TcpStream;

use super::applied::{AppliedRules, WakeCause};
use super::boundary::BoundaryNetwork;
use super::drain::ServiceExit;
use super::encryption::PodEncryption;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_model::Revision;
use shoal_plan::cluster::restore;
use shoal_plan::net::policies::peers::PodDirectory;
use shoal_plan::net::policies::{EnforcedPolicies, kept};
use shoal_plan::{Follows, Snapshot};
use shoal_runtime::network::policies::PolicyRules;
use shoal_runtime::network::{PodAttachment, SandboxNetworkRequest, path_test};
use shoal_runtime::{Error, PodAddresses, PodNetwork};
use shoal_view::{ObjectCache, Subscription};

/// How long changes are gathered: a rollout changes many pods at once.
const GATHER: Duration = Duration::from_millis(20);
/// How long a pod waits for its rules before its start counts as failed, and is tried again.
const PATIENCE: Duration = Duration::from_secs(10);
const POLICIES: Follows = Follows::Resources(&[id::NETWORK_POLICIES]);
/// What the rules are made from, where there are policies.
const ALL: Follows = Follows::Resources(&[id::NETWORK_POLICIES, id::NAMESPACES, id::PODS, id::NODES]);

/// Keeps the rules.
pub struct PolicyNetwork {
    node: String,
    dns: Option<IpAddr>,
    cache: Arc<ObjectCache>,
    rules: Arc<dyn PolicyRules>,
    /// Knows the addresses of pods before their status has them.
    network: Arc<dyn PodNetwork>,
    /// Whether rules are in force that were made since this process began: before, nobody knows whether there are policies.
    has_begun: AtomicBool,
    applied: AppliedRules,
}

impl PolicyNetwork {
    /// Rules for the pods of `node`, who know the cluster's DNS by the address `dns`.
    pub fn new(
        node: &str,
        dns: Option<IpAddr>,
        cache: Arc<ObjectCache>,
        rules: Arc<dyn PolicyRules>,
        network: Arc<dyn PodNetwork>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.to_owned(),
            dns,
            cache,
            rules,
            network,
            has_begun: AtomicBool::new(false),
            applied: AppliedRules::default(),
        })
    }

    /// The child `policies` of a supervisor.
    pub fn child(self: Arc<Self>) -> Child {
        Task::child("policies", move || {
            let this = Arc::clone(&self);
            async move { this.run().await }
        })
    }

    async fn run(&self) -> Result<(), ActorProcessingErr> {
        let subscribe = |follows| {
            let wake = Arc::clone(&self.applied.wake);
            self.cache.subscribe(follows, move || wake.notify_one())
        };
        let policies = subscribe(POLICIES);
        let mut whole: Option<Arc<Subscription>> = None;
        let mut last = self.rules.load().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "pods that the local store does not list lose their NetworkPolicy rules");
            EnforcedPolicies::default()
        });
        let (mut is_behind, mut repairs) = (false, super::repairs());
        loop {
            let WakeCause { has_ticked, is_woken } = self.applied.wait_or(&mut repairs).await;
            if has_ticked {
                self.repair().await;
            }
            if !is_woken && !is_behind {
                continue;
            }
            tokio::time::sleep(GATHER).await;
            let turn = self.applied.begin();
            policies.take();
            // An empty replica has no policies, which must not lift those of the previous node process.
            let is_empty = |snapshot: &Snapshot| snapshot.revision() == Revision(0) || restore::is_awaited(snapshot);
            if !policies.has_begun() || is_empty(&self.cache.snapshot()) {
                is_behind = true;
                continue;
            }
            if !self.has_policies() && last.table.pods.is_empty() {
                whole = None;
            } else if whole.is_none() {
                self.cache.keep::<PodDirectory>();
                whole = Some(subscribe(ALL));
            }
            let is_here = |whole: &Arc<Subscription>| {
                whole.take();
                whole.has_begun()
            };
            if !whole.as_ref().is_none_or(is_here) {
                continue;
            }
            let outcome = self.enforce(&mut last).await;
            is_behind = outcome.is_err();
            match outcome {
                Ok(()) => {
                    self.has_begun.store(true, Ordering::SeqCst);
                    self.applied.end(turn);
                }
                Err(error) => {
                    tracing::error!(%error, "failed to sync NetworkPolicy rules; the enforced rules may be out of date")
                }
            }
        }
    }

    async fn repair(&self) {
        match self.rules.repair().await {
            Ok(false) => {}
            Ok(true) => tracing::warn!("restored the NetworkPolicy rules, which another program had changed"),
            Err(error) => tracing::warn!(%error, "failed to check the NetworkPolicy rules"),
        }
    }

    fn has_policies(&self) -> bool {
        self.cache.snapshot().list(id::NETWORK_POLICIES, None).next().is_some()
    }

    /// Enforces the current policies. `last` becomes what the kernel has.
    async fn enforce(&self, last: &mut EnforcedPolicies) -> Result<(), Error> {
        let wanted = kept::enforced(&self.cache.snapshot(), &self.node, self.dns, &self.network.attached_pods(), last);
        self.rules.set(&wanted.table).await?;
        if wanted != *last
            && let Err(error) = self.rules.save(&wanted).await
        {
            tracing::warn!(%error, "failed to record the NetworkPolicy rules for the next node process");
        }
        *last = wanted;
        Ok(())
    }

    /// Returns when the rules for a pod are in force.
    async fn protect(&self, uid: &str) -> Result<(), Error> {
        let in_force = async {
            if !self.has_begun.load(Ordering::SeqCst) {
                self.applied.reached().await;
            }
            if !self.has_policies() {
                return;
            }
            // The objects may come to the cache later than to whoever starts the pod.
            while self.cache.snapshot().by_uid(uid).is_none() {
                tokio::time::sleep(GATHER).await;
            }
            self.applied.reached().await;
        };
        let outcome = tokio::time::timeout(PATIENCE, in_force).await;
        outcome.map_err(|_| Error::System("the pod's NetworkPolicies are not enforced yet".into()))
    }
}

/// A pod network whose pods are attached only when their policies are in force, and end when no service leads to them.
pub struct GuardedNetwork {
    /// The network.
    pub inner: Arc<dyn PodNetwork>,
    /// Who keeps the rules, once that is known.
    pub guards: Arc<OnceLock<Guards>>,
}

/// Whom a pod waits for.
pub struct Guards {
    /// At its beginning.
    pub policies: Arc<PolicyNetwork>,
    /// At its beginning, too.
    pub boundary: Arc<BoundaryNetwork>,
    /// Before it gets an address, if encryption is required.
    pub encryption: PodEncryption,
    /// At its end.
    pub exit: ServiceExit,
}

#[async_trait]
impl PodNetwork for GuardedNetwork {
    async fn attach(&self, pod: &PodAttachment) -> Result<PodAddresses, Error> {
        // This includes static pods. A pod that is already attached has the routes of the previous node process.
        if let Some(guards) =
            self.guards.get().filter(|guards| !pod.host_network && guards.encryption.lacks_node_routes())
            && !self.inner.attached().await?.contains(&pod.pod_uid)
        {
            let routed = tokio::time::timeout(PATIENCE, guards.encryption.wait_for_node_routes()).await;
            routed.map_err(|_| Error::System("the encrypted routes to other nodes are not set yet".into()))?;
        }
        let attached = self.inner.attach(pod).await?;
        // The namespace of the pod network test has no Pod object for a policy to select.
        // A static pod cannot wait for the API. Policies apply once its mirror pod has the address.
        let is_static = shoal_plan::pod::static_pod::is_static_uid(&pod.pod_uid);
        let has_policies = !pod.host_network && !is_static && !path_test::is_running(&pod.pod_uid);
        if let Some(guards) = self.guards.get().filter(|_| !pod.host_network) {
            let policies = async { if has_policies { guards.policies.protect(&pod.pod_uid).await } else { Ok(()) } };
            tokio::try_join!(policies, guards.boundary.cover(&pod.pod_uid, has_policies))?;
        }
        Ok(attached)
    }

    async fn prepare_sandbox(&self, request: &SandboxNetworkRequest<'_>) -> Result<Vec<String>, Error> {
        self.inner.prepare_sandbox(request).await
    }

    async fn leave_services(&self, pod_uid: &str) {
        if let Some(guards) = self.guards.get() {
            guards.exit.leave(pod_uid).await;
        }
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        let outcome = self.inner.detach(pod_uid).await;
        if let Some(guards) = self.guards.get() {
            guards.boundary.wake();
            guards.policies.applied.wake.notify_one();
        }
        outcome
    }

    async fn repair(&self) -> Result<(), Error> {
        self.inner.repair().await
    }

    async fn repair_rules(&self) -> Result<(), Error> {
        self.inner.repair_rules().await
    }

    async fn attached(&self) -> Result<Vec<String>, Error> {
        let mut uids = self.inner.attached().await?;
        uids.retain(|uid| !path_test::is_running(uid));
        Ok(uids)
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, Error> {
        self.inner.connect(pod_uid, port).await
    }
}
