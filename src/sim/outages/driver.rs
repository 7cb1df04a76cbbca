//! Time control and expectations for scripted outages.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;

use crate::cluster::fleet::Fleet;
use crate::cluster::run::{SLICE, pass};
use crate::cluster::site::Site;
use crate::cluster::storm::Storm;
use crate::mesh::net::Slot;
use crate::mesh::time::SimTime;
use crate::nodes::census;
use crate::nodes::users::{UNFENCED_SET, WEB, WEB_REPLICAS};
use shoal_model::CollectTree as _;
use shoal_runtime::ContainerId;
use shoal_world::entropy::Rng;

/// An outage of Shoal alone deletes no pod and restarts no container, except for fenced pods.
pub const PODS_STAY: &str = "INV-O1 pods-outlive-outages";
/// The cluster keeps or regains a leader and accepts writes.
pub const AVAILABLE: &str = "INV-O2 cluster-is-available";
/// The death of a machine is handled within the documented times.
pub const TIMELY: &str = "INV-O3 failover-is-timely";
/// The ready endpoints of a Service are its running pods.
const ENDPOINTS: &str = "INV-O7 endpoints-match-running-pods";

/// Maximum time for the cluster to become healthy after it starts or an outage ends.
const HEALTHY_WITHIN: Duration = Duration::from_secs(90);
/// How long the cluster runs undisturbed before an outage. The pod audit trusts a node only after such a period.
const STEADY_FOR: Duration = Duration::from_secs(15);
/// Interval between health checks, which read every object.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// Containers by machine, with the names of their pods.
pub type Containers = BTreeSet<(Slot, ContainerId, String)>;

/// The cluster as an outage controls it.
pub struct OutageDriver<'a> {
    pub fleet: &'a mut Fleet,
    /// Injects nothing here, but restarts a process that exits.
    pub storm: &'a mut Storm,
    pub rng: Rng,
}

impl OutageDriver<'_> {
    pub fn now(&self) -> SimTime {
        self.fleet.hand.at()
    }

    pub fn slots(&self) -> std::ops::Range<Slot> {
        0..self.fleet.sites.len()
    }

    pub fn site(&mut self, slot: Slot) -> Result<&mut Site, String> {
        self.fleet.sites.get_mut(slot).ok_or_else(|| format!("there is no machine {slot}"))
    }

    pub fn wait(&mut self, duration: Duration) -> Result<(), String> {
        let until = self.now() + duration;
        pass(self.fleet, self.storm, until)
    }

    pub fn wait_random(&mut self, range_ms: std::ops::Range<u64>) -> Result<(), String> {
        let duration = Duration::from_millis(self.rng.random_range(range_ms));
        self.wait(duration)
    }

    /// Advances time until `holds` is true. It is a violation of `invariant` if that takes past `deadline`.
    pub fn expect_by(
        &mut self,
        deadline: SimTime,
        invariant: &str,
        what: &str,
        holds: impl Fn(&Fleet) -> bool,
    ) -> Result<(), String> {
        while !holds(self.fleet) {
            if self.now() >= deadline {
                return Err(format!("{invariant}: expected by {deadline:?}: {what}"));
            }
            self.wait(SLICE)?;
        }
        self.fleet.shared.trace.note(format!("as expected: {what}"));
        Ok(())
    }

    /// Expects that every running node acknowledges a new API write within `limit`.
    pub fn expect_writes(&mut self, limit: Duration) -> Result<(), String> {
        let since = self.now();
        self.expect_by(since + limit, AVAILABLE, "every running node acknowledges a write", |fleet| {
            let history = fleet.shared.history.lock();
            let recent = || history.api_patches.iter().rev().take_while(|patch| patch.answered >= since);
            let mut running = fleet.sites.iter().filter(|site| site.is_up() && !site.frozen);
            running.all(|site| recent().any(|patch| patch.node == site.slot && patch.sent >= since))
        })
    }

    /// Waits until all members are in sync and all pods are ready, then for [`STEADY_FOR`].
    pub fn wait_until_healthy(&mut self) -> Result<(), String> {
        let deadline = self.now() + HEALTHY_WITHIN;
        loop {
            let mut problems = census::unsettled(self.fleet);
            problems.extend(self.fleet.pod_audit.declared.iter().map(|node| format!("{node} is declared dead")));
            problems.extend((!self.fleet.is_whole()).then(|| "the replicas are not in sync".to_owned()));
            problems.extend((web_pods(self.fleet).len() != WEB_REPLICAS).then(|| format!("{WEB} is incomplete")));
            if problems.is_empty() {
                self.wait(STEADY_FOR)?;
                self.expect_endpoints()?;
                // The random part varies the phase of the outage against the periodic timers.
                return self.wait_random(0..1_000);
            }
            if self.now() >= deadline {
                return Err(format!("{AVAILABLE}: not healthy within {HEALTHY_WITHIN:?}: {problems:?}"));
            }
            self.wait(HEALTH_INTERVAL)?;
        }
    }

    /// Expects that the Services lead to all running pods of their workloads, and to no others.
    pub fn expect_endpoints(&mut self) -> Result<(), String> {
        self.expect_by(self.now() + Duration::from_secs(3), ENDPOINTS, "the endpoints are the running pods", |fleet| {
            [WEB, UNFENCED_SET].iter().all(|service| census::has_exact_endpoints(fleet, service))
        })
    }

    /// The machine of the only leader.
    pub fn leader(&self) -> Result<Slot, String> {
        leader(self.fleet).ok_or_else(|| format!("{AVAILABLE}: no single leader at {:?}", self.now()))
    }

    /// A random machine other than the leader's.
    pub fn follower(&mut self) -> Result<Slot, String> {
        let machines = self.fleet.sites.len();
        Ok((self.leader()? + self.rng.random_range(1..machines)) % machines)
    }

    /// The running containers of pods that are neither fenced nor being deleted.
    pub fn unfenced_containers(&self) -> Containers {
        let containers = self.fleet.pod_audit.containers().filter(|(_, _, pod)| !pod.fenced && !pod.deleted);
        containers.map(|(slot, id, pod)| (slot, id.clone(), pod.name.clone())).collect_tree()
    }

    /// Expects that all of `before` still run once the cluster is healthy again.
    pub fn expect_survivors(&mut self, before: &Containers) -> Result<(), String> {
        self.wait_until_healthy()?;
        let after = self.unfenced_containers();
        match before.difference(&after).next() {
            Some((slot, id, pod)) => Err(format!("{PODS_STAY}: pod {pod} ({id}) on n{slot} was deleted or restarted")),
            None => Ok(()),
        }
    }

    /// Expects that the number of declarations is still `before`.
    pub fn expect_no_declaration(&self, before: usize) -> Result<(), String> {
        match self.fleet.pod_audit.declarations.saturating_sub(before) {
            0 => Ok(()),
            count => Err(format!("{AVAILABLE}: running nodes were declared dead {count} times")),
        }
    }
}

/// The machine of the leader, if exactly one running process leads.
pub fn leader(fleet: &Fleet) -> Option<Slot> {
    let name = fleet.leader()?.raft_id();
    fleet.sites.iter().find(|site| site.store().is_some_and(|store| store.raft_id() == name)).map(|site| site.slot)
}

/// The machine of each running pod of the rolling Deployment that is not being deleted.
pub fn web_pods(fleet: &Fleet) -> Vec<Slot> {
    let pods = fleet.pod_audit.containers().filter(|(_, _, pod)| pod.name.starts_with(WEB) && !pod.deleted);
    pods.map(|(slot, ..)| slot).collect()
}
