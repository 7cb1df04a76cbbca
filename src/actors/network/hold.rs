//! Holds the TCP connections to Services whose workload sleeps, requests the wake-up, and reports idle times.
//!
//! [`ConnectionHolder`] sits between the task `services` and the kernel's rules. It opens no socket and sets no timer
//! until a Service has a hold. `table` has the state, and `calls` the messages.

pub mod calls;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{join_all, try_join3};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::calls::{ActivityCalls, ActivityReport, WakeCalls};
use self::table::HoldTable;
use super::applied::AppliedRules;
use crate::edge_process::traffic::IngressTraffic;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_edge::ingress::hold::is_refusing;
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol as _};
use shoal_model::{Cidr, CollectTree as _, NodeId, ObjectKey, Revision};
use shoal_plan::net::hold::{HeldPort, IdleTracker, NodeActivity, TrafficObservation, WakePolicy};
use shoal_plan::net::services::Services;
use shoal_plan::net::services::table::{Backends, Changed, Frontend};
use shoal_runtime::Error;
use shoal_runtime::network::services::hold::{SynPacket, SynTrap};
use shoal_runtime::network::services::{ServiceRules, TrackedConnection, tcp_connections};
use shoal_store::Store;
use shoal_view::ObjectCache;
use shoal_world::task::{TaskError, spawn_blocking};

/// How often the leader is reminded of held connections, and the timeout of that call.
const WAKE_EVERY: Duration = Duration::from_millis(500);
/// The longest wait for the rules and the edge process to reach the leader's revision.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a Ready pod may refuse connections before the held ones are released anyway.
const WARM_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two probes of such a pod: a twentieth of the wait so far, and at least this.
const MIN_PROBE_PAUSE: Duration = Duration::from_millis(10);
/// The endpoints of one front that are probed.
const MAX_PROBED: usize = 16;
/// How long NetworkPolicies are reused for further connections.
const POLICY_VALID_FOR: Duration = Duration::from_millis(500);

/// The parts of the node that holding needs.
pub struct HoldServices {
    pub cache: Arc<ObjectCache>,
    pub store: Store,
    pub mesh: Mesh,
    /// The kernel's rules.
    pub rules: Arc<dyn ServiceRules>,
    pub applied: Arc<AppliedRules>,
    /// The tables of the edge process, if the node has one.
    pub edge: Option<Arc<AppliedRules>>,
    pub ingress: IngressTraffic,
}

pub struct ConnectionHolder {
    parts: HoldServices,
    /// `Ok(None)` on a node without packets.
    trap: OnceCell<Result<Option<Arc<SynTrap>>, String>>,
    table: Mutex<HoldTable>,
    /// Orders changes of the table and the kernel. It is true while the kernel lacks a change.
    is_behind: tokio::sync::Mutex<bool>,
    /// Locked during an observation, so that observations are in order.
    idle: tokio::sync::Mutex<IdleTracker>,
    started: Instant,
    opened: Notify,
    changed: Notify,
    demanded: Notify,
}

impl ConnectionHolder {
    /// Answers the leader's polls from now on.
    pub fn new(parts: HoldServices) -> Arc<Self> {
        let this = Arc::new(Self {
            parts,
            trap: OnceCell::new(),
            table: Mutex::default(),
            is_behind: tokio::sync::Mutex::default(),
            idle: tokio::sync::Mutex::default(),
            started: Instant::now(),
            opened: Notify::new(),
            changed: Notify::new(),
            demanded: Notify::new(),
        });
        this.parts
            .mesh
            .exports()
            .serve::<ActivityCalls>(ActivityCalls::ACTOR, Arc::new(Reporter(Arc::downgrade(&this))));
        this
    }

    /// The task `hold`.
    pub fn child(self: Arc<Self>) -> Child {
        Task::child("hold", move || {
            let this = Arc::clone(&self);
            async move {
                let trap = loop {
                    match this.trap() {
                        Some(trap) => break trap,
                        None => this.opened.notified().await,
                    }
                };
                try_join3(this.receive(trap), this.release(trap), this.wake(trap)).await.map(drop)
            }
        })
    }

    fn trap(&self) -> Option<&SynTrap> {
        self.trap.get()?.as_ref().ok()?.as_deref()
    }

    /// Stores the SYNs that NetworkPolicies allow. Other clients time out, as they would with a running pod.
    async fn receive(&self, trap: &SynTrap) -> Result<(), TaskError> {
        let mut policies = (Instant::now(), BTreeMap::new());
        loop {
            let Some((syn, is_from_node)) = trap.receive().await else {
                tokio::task::yield_now().await;
                continue;
            };
            let found = self.table.lock().find(syn.service).map(|(front, port)| (front, port.clone()));
            let Some((front, port)) = found else { continue };
            if policies.0.elapsed() >= POLICY_VALID_FOR {
                policies = (Instant::now(), BTreeMap::new());
            }
            // Policies do not apply between a node and its pods.
            if !is_from_node && !self.is_allowed(&syn, &port, &mut policies.1) {
                continue;
            }
            let mut table = self.table.lock();
            if table.hold(&port.service, front, syn, Instant::now()) {
                self.demanded.notify_one();
            }
            if !table.is_held(&front) {
                self.changed.notify_one();
            }
        }
    }

    fn is_allowed(&self, syn: &SynPacket, port: &HeldPort, policies: &mut BTreeMap<ObjectKey, WakePolicy>) -> bool {
        let snapshot = self.parts.cache.snapshot();
        if snapshot.list(id::NETWORK_POLICIES, None).next().is_none() {
            return true;
        }
        let services = snapshot.projection::<Services>();
        let Some(hold) = services.get(&port.service).and_then(|facts| facts.hold.as_ref()) else { return false };
        let evaluate = || WakePolicy::new(&snapshot, &self.parts.mesh.me().0, &port.service.namespace, hold);
        let policy = policies.entry(port.service.clone()).or_insert_with(evaluate);
        hold.target_ports.get(&*port.name).is_some_and(|target| policy.allows(syn.client.ip(), *target))
    }

    /// Opens the fronts whose new endpoints accept connections or whose closure has expired, and replays their SYNs.
    async fn release(&self, trap: &SynTrap) -> Result<(), TaskError> {
        loop {
            let warming = self.table.lock().warming();
            let targets: BTreeSet<SocketAddr> =
                warming.iter().flat_map(|(_, backends, _)| probed(backends)).collect_tree();
            let probes = targets.into_iter().map(|target| async move { is_refusing(target).await.then_some(target) });
            let refusing: BTreeSet<SocketAddr> = join_all(probes).await.into_iter().flatten().collect_tree();
            let (mut warm, mut pause) = (Vec::new(), None);
            for (front, backends, since) in warming {
                if since.elapsed() < WARM_TIMEOUT && probed(&backends).any(|target| refusing.contains(&target)) {
                    let own = MIN_PROBE_PAUSE.max(since.elapsed() / 20);
                    pause = Some(pause.map_or(own, |other: Duration| other.min(own)));
                } else {
                    warm.push(front);
                }
            }
            for syn in self.open(&warm).await? {
                if let Err(error) = trap.replay(&syn) {
                    tracing::debug!(%error, "failed to replay a held connection; the client will retransmit it");
                }
                tokio::task::coop::consume_budget().await;
            }
            let expiry = self.table.lock().next_expiry();
            match (pause, expiry) {
                (Some(pause), _) => sleep(pause).await,
                (None, Some(expiry)) => _ = timeout_at(expiry, self.changed.notified()).await,
                (None, None) => self.changed.notified().await,
            }
        }
    }

    /// Returns the SYNs to replay. The kernel must have the new rules by then, or it would hold them again.
    async fn open(&self, warm: &[Frontend]) -> Result<Vec<SynPacket>, Error> {
        let mut is_behind = self.is_behind.lock().await;
        let mut changed = self.table.lock().finish_warming(warm);
        changed.append(&mut self.table.lock().expire_closures(Instant::now()));
        if *is_behind || !changed.is_empty() {
            *is_behind = true;
            self.parts.rules.change(&changed).await?;
            *is_behind = false;
        }
        Ok(self.table.lock().take_released())
    }

    /// Reports held connections to the leader, and rejects those that have waited too long.
    async fn wake(&self, trap: &SynTrap) -> Result<(), TaskError> {
        loop {
            let expired = self.table.lock().take_expired(Instant::now());
            for syn in expired {
                // Without the reset, the client times out.
                let _ = trap.reject(&syn);
            }
            let services = self.table.lock().demanded();
            if services.is_empty() {
                self.demanded.notified().await;
                continue;
            }
            if let Some(leader) = self.parts.store.leader() {
                let to = Address::new(&NodeId(leader.into()), WakeCalls::ACTOR);
                if let Err(error) = self.parts.mesh.call::<WakeCalls>(&to, services, WAKE_EVERY).await {
                    tracing::debug!(%error, "failed to report held connections to the leader");
                }
            }
            let _ = timeout(WAKE_EVERY, self.demanded.notified()).await;
        }
    }

    async fn reach(&self, revision: Revision) -> Result<(), String> {
        self.parts.store.applied(revision).await.map_err(|error| error.to_string())?;
        self.parts.cache.reached(revision).await;
        self.parts.applied.reached().await;
        // The first round applies the tables. The second proves that the counters of the first were published.
        for edge in self.parts.edge.iter().chain(&self.parts.edge) {
            edge.reached().await;
        }
        Ok(())
    }

    async fn activity(&self, revision: Revision) -> Result<NodeActivity, String> {
        let late = |_| "its Service rules or its edge process are not up to date".to_owned();
        timeout(REPORT_TIMEOUT, self.reach(revision)).await.map_err(late)??;
        if let Some(Err(error)) = self.trap.get() {
            return Err(error.clone());
        }
        let mut idle = self.idle.lock().await;
        let ingress = self.parts.ingress.read().ok_or("its edge process does not report")?;
        let mut connections = Vec::new();
        if self.trap().is_some() {
            let ports = self.table.lock().ports();
            let dump = spawn_blocking(move || tcp_connections(&ports)).await;
            connections = dump.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        }
        let mut observations = self.observe(&connections);
        for backend in ingress.backends {
            if let Some(seen) =
                observations.get_mut(&ObjectKey::new(id::SERVICES, &backend.namespace, &backend.service))
            {
                seen.requests += backend.requests;
                seen.is_busy |= backend.in_flight > 0;
            }
        }
        for service in self.parts.ingress.take_used_services()? {
            observations.entry(service).and_modify(|seen| seen.is_busy = true);
        }
        Ok(idle.observe(self.started.elapsed(), observations))
    }

    fn observe(&self, connections: &[TrackedConnection]) -> BTreeMap<ObjectKey, TrafficObservation> {
        let services = self.parts.cache.snapshot().projection::<Services>();
        let table = self.table.lock();
        let mut busy = table.demanded();
        // An idle report would confirm a closure that no longer holds.
        busy.extend(table.reopened(Instant::now()).cloned());
        let start = |service| TrafficObservation { is_busy: busy.contains(service), ..Default::default() };
        let keys = table.services();
        let mut observations: BTreeMap<_, _> =
            keys.iter().map(|service| (service.clone(), start(service))).collect_tree();
        for connection in connections {
            let Some((_, port)) = table.find(connection.service) else { continue };
            let Some(seen) = observations.get_mut(&port.service) else { continue };
            if connection.is_open {
                // The entry of a connection to a pod that vanished stays for days.
                let mut endpoints = services.behind(&port.service, &port.name);
                seen.is_busy = seen.is_busy || endpoints.any(|one| one.endpoint.address == connection.endpoint);
            } else {
                seen.closed.insert(connection.id);
            }
        }
        observations
    }
}

#[async_trait]
impl ServiceRules for ConnectionHolder {
    async fn change(&self, changed: &Changed) -> Result<(), Error> {
        let has_hold = changed.values().flatten().any(|backends| backends.hold.is_some());
        if !has_hold && self.table.lock().is_empty() {
            return self.parts.rules.change(changed).await;
        }
        let open = || async {
            let trap = self.parts.rules.syn_trap().await;
            trap.inspect_err(|error| tracing::warn!(%error, "cannot hold connections; no workload will sleep"))
                .map_err(|error| format!("it cannot hold connections: {error}"))
        };
        if self.trap.get_or_init(open).await.is_err() {
            let plain = |backends: &Arc<Backends>| Arc::new(Backends { hold: None, ..Backends::clone(backends) });
            let changed = changed.iter().map(|(front, backends)| (*front, backends.as_ref().map(plain))).collect_tree();
            return self.parts.rules.change(&changed).await;
        }
        self.opened.notify_one();
        let mut is_behind = self.is_behind.lock().await;
        let changed = self.table.lock().change(changed, self.trap().is_some(), Instant::now());
        *is_behind = true;
        self.parts.rules.change(&changed).await?;
        *is_behind = false;
        self.changed.notify_one();
        Ok(())
    }

    async fn set_pools(&self, pools: &[Cidr]) -> Result<(), Error> {
        self.parts.rules.set_pools(pools).await
    }

    fn known(&self) -> Vec<Frontend> {
        self.parts.rules.known()
    }

    async fn repair(&self) -> Result<bool, Error> {
        self.parts.rules.repair().await
    }
}

/// Answers the leader. The reference is weak because the holder owns the mesh, which owns this handler.
struct Reporter(std::sync::Weak<ConnectionHolder>);

#[async_trait]
impl Handler<ActivityCalls> for Reporter {
    async fn handle(&self, _from: &NodeId, revision: Revision) -> Result<Result<ActivityReport, String>, Rejection> {
        let activity = self.0.upgrade().ok_or(Rejection::Busy)?.activity(revision).await;
        Ok(activity.map(|NodeActivity { idle }| ActivityReport { idle, is_complete: true }))
    }
}

fn probed(backends: &Backends) -> impl Iterator<Item = SocketAddr> {
    backends.targets.iter().take(MAX_PROBED).map(|target| SocketAddr::from(*target))
}
