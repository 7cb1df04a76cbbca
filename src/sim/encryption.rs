//! The scenario `encryption`: the real driver and engine of each node, on simulated devices with a delayed directory.
//!
//! Encryption is turned on, off and on without faults. Then a node joins, faults occur while keys rotate, and the node
//! is removed. Finally the setting changes during faults.

mod network;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::run::{Breach, TAIL};
use crate::trace::Trace;
use network::TunnelNetwork;
use shoal_actors::cluster::neighbours::PlainRoutes;
use shoal_actors::network::encryption::{DriverChannels, TunnelDriver, TunnelInputs, guard_at_start};
use shoal_model::{Cidr, Timestamp};
use shoal_plan::net::wireguard::{TunnelKey, TunnelMessage, TunnelNode, TunnelProbe, TunnelRecord, TunnelStage};
use shoal_runtime::hollow::HollowTunnels;
use shoal_runtime::network::wireguard::PrivateKey;
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::{Rng, SeededEntropy};
use shoal_world::task::spawn_bounded;

/// The names that `SHOAL_MUTANT` accepts.
pub const PLANTED_FAULTS: [&str; 3] = ["skip-guard-at-start", "trust-stale-directory", "skip-plain-routes"];

const TICK: Duration = Duration::from_millis(100);
const FAULTY_TICKS: u32 = 2400;
const SETTLE_TICKS: u32 = 1800;
const REMOVAL_TICKS: u32 = 50;
const VOTERS: u8 = 2;
const FIRST_NODES: u8 = 4;
const KEY_ROTATION: Duration = Duration::from_secs(40);
const MAX_QUEUED: usize = 64;

type Outcome = Result<(), String>;

/// A node process, and the far ends of its driver's channels.
struct Process {
    task: JoinHandle<()>,
    inputs: watch::Sender<Arc<TunnelInputs>>,
    inbox: mpsc::Sender<(String, TunnelMessage)>,
    outbox: mpsc::Receiver<(String, TunnelMessage)>,
    record: watch::Receiver<Option<Option<TunnelRecord>>>,
}

struct Machine {
    /// Its entry in the directory.
    node: TunnelNode,
    pod: IpAddr,
    driver: TunnelDriver,
    tunnels: Arc<HollowTunnels>,
    process: Option<Process>,
    /// The copy of the cluster's state that the next process starts with.
    saved: TunnelInputs,
    /// Whether it reaches neither the mesh nor the quorum.
    is_isolated: bool,
}

struct Cluster {
    machines: Vec<Machine>,
    network: Arc<Mutex<TunnelNetwork>>,
    is_enabled: bool,
    /// The invariant of the current phase.
    check: fn(&Cluster) -> Outcome,
    world: World,
    rng: Rng,
    trace: Trace,
}

/// Runs a seed, and returns a summary and the trace.
pub fn run(seed: u64) -> (Result<String, Breach>, String) {
    let runtime = match crate::life::builder(seed).build() {
        Ok(runtime) => runtime,
        Err(error) => return (Err(Breach { what: error.to_string(), tail: String::new() }), String::new()),
    };
    runtime.block_on(async {
        let world = World {
            clock: Arc::new(VirtualClock::starting_at(Timestamp(1_000_000))),
            entropy: Arc::new(SeededEntropy::new(seed)),
            disk: SimDisk::new(seed).boot(),
            tasks: Default::default(),
        };
        let mut cluster = Cluster {
            machines: Vec::new(),
            network: Arc::default(),
            is_enabled: false,
            check: Cluster::check_compatible,
            rng: world.entropy.fork(),
            trace: Trace::new(world.clock.clone()),
            world,
        };
        let outcome = cluster.run().await.map_err(|what| Breach { what, tail: cluster.trace.tail(TAIL) });
        let trace = cluster.trace.text();
        (outcome.map(|()| format!("{} events", trace.lines().count())), trace)
    })
}

impl Cluster {
    async fn run(&mut self) -> Outcome {
        for index in 0..FIRST_NODES {
            self.join(index).await?;
        }
        for is_enabled in [true, false, true] {
            self.is_enabled = is_enabled;
            self.settle("a switch", SETTLE_TICKS, &Self::is_settled).await?;
        }
        self.check = Self::check_guarded;
        self.join(FIRST_NODES).await?;
        self.storm(false).await?;
        self.network.lock().blocked.insert((2, 3));
        self.settle("a relayed path", SETTLE_TICKS, &Self::is_settled).await?;
        let keys: Vec<_> = self.machines.iter().map(Machine::key).collect();
        let is_rotated = |this: &Self| this.is_settled() && this.machines.iter().all(|one| !keys.contains(&one.key()));
        self.settle("a rotation of all keys", SETTLE_TICKS, &is_rotated).await?;
        let removed = self.machines.pop().and_then(|machine| machine.key()).unwrap_or_default();
        let is_revoked =
            |this: &Self| this.machines.iter().all(|one| !one.tunnels.state.lock().peers.contains_key(&removed));
        self.settle("the removal of a node", REMOVAL_TICKS, &is_revoked).await?;
        self.check = |_| Ok(());
        self.storm(true).await?;
        self.is_enabled = false;
        self.settle("the last switch", SETTLE_TICKS, &Self::is_settled).await
    }

    async fn join(&mut self, index: u8) -> Outcome {
        let range = |third: u8, prefix: u8| Cidr::new([10, 244, third, 0].into(), prefix).ok_or("an invalid range");
        let pods = range(index, 24)?;
        let network = Arc::downgrade(&self.network);
        let tunnels = Arc::new(HollowTunnels::new(Box::new(move |probe: &TunnelProbe| {
            network.upgrade().is_some_and(|network| network.lock().connects(probe.source, probe.target))
        })));
        self.network.lock().machines.push((pods, tunnels.clone()));
        let node = TunnelNode {
            name: format!("n{index}"),
            addresses: vec![[192, 0, 2, index + 1].into()],
            pod_cidrs: vec![pods],
            is_voter: index < VOTERS,
            ..TunnelNode::default()
        };
        let driver = TunnelDriver {
            node: node.name.clone(),
            cluster_cidr: range(0, 16)?.into(),
            pod_cidr: pods.into(),
            port: 51843,
            tunnels: tunnels.clone(),
            plain: watch::Sender::new(PlainRoutes::Requested),
            has_routed: Arc::default(),
            reports: watch::Sender::default(),
            world: self.world.clone(),
        };
        let saved = TunnelInputs { is_enabled: self.is_enabled, ..TunnelInputs::default() };
        let pod = [10, 244, index, 9].into();
        let mut machine = Machine { node, pod, driver, tunnels, process: None, saved, is_isolated: false };
        machine.start().await;
        machine.install_plain_routes();
        self.machines.push(machine);
        (self.check)(self)
    }

    async fn storm(&mut self, changes_setting: bool) -> Outcome {
        for _ in 0..FAULTY_TICKS {
            if changes_setting && self.rng.random_ratio(1, 150) {
                self.is_enabled = !self.is_enabled;
                self.trace.note(format!("encryption is set to {}", self.is_enabled));
            }
            if self.rng.random_ratio(1, 20) {
                self.inject_fault();
            }
            self.tick().await?;
        }
        self.heal();
        self.settle("the recovery from faults", SETTLE_TICKS, &Self::is_settled).await
    }

    fn inject_fault(&mut self) {
        let index = self.rng.random_range(0..self.machines.len());
        let other = self.rng.random_range(0..self.machines.len());
        let faults =
            ["kill", "reboot", "lost key", "old store", "lost device", "full disk", "isolation", "blocked port"];
        let Some(&fault) = faults.get(self.rng.random_range(0..faults.len() + 2)) else { return self.heal() };
        let Some(machine) = self.machines.get_mut(index) else { return };
        self.trace.note(format!("n{index}: {fault}"));
        if matches!(fault, "kill" | "reboot" | "lost key" | "old store") {
            machine.process = None;
        }
        let mut state = machine.tunnels.state.lock();
        match fault {
            "reboot" => state.reboot(),
            "lost key" => {
                state.stored.iter_mut().for_each(|stored| stored.key = PrivateKey::generate(&*self.world.entropy));
            }
            "old store" => {
                machine.saved.is_enabled = false;
                machine.saved.nodes.iter_mut().for_each(|node| node.record = None);
            }
            "lost device" => state.delete_device(),
            "full disk" => state.is_disk_full = true,
            "isolation" => machine.is_isolated = true,
            "blocked port" => self.network.lock().blocked.extend([(index, other)]),
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.trace.note("links and disks are repaired");
        self.network.lock().blocked.clear();
        for machine in &mut self.machines {
            machine.is_isolated = false;
            machine.tunnels.state.lock().is_disk_full = false;
        }
    }

    async fn settle(&mut self, goal: &str, ticks: u32, is_done: &dyn Fn(&Self) -> bool) -> Outcome {
        self.trace.note(format!("waiting for {goal}"));
        for _ in 0..ticks {
            self.tick().await?;
            if is_done(self) {
                return Ok(());
            }
        }
        self.machines.iter().for_each(|machine| self.trace.note(format!("{:?}", *machine.driver.reports.borrow())));
        Err(format!("INV-E3: {goal} did not complete"))
    }

    /// Restarts processes, and passes on records, directories and messages, each after a random delay.
    async fn tick(&mut self) -> Outcome {
        let current = Arc::new(TunnelInputs {
            host_ports: shoal_plan::net::wireguard::PortRanges::default(),
            is_enabled: self.is_enabled,
            key_rotation: KEY_ROTATION,
            endpoint: None,
            nodes: self.machines.iter().map(|machine| machine.node.clone()).collect(),
            is_current: true,
        });
        let mut messages = Vec::new();
        for machine in &mut self.machines {
            if self.rng.random_ratio(1, 20) {
                machine.install_plain_routes();
                if machine.process.as_ref().is_none_or(|process| process.task.is_finished()) {
                    machine.start().await;
                }
            }
            let Some(process) = &mut machine.process else { continue };
            while let Ok((to, message)) = process.outbox.try_recv() {
                if !machine.is_isolated && self.rng.random_ratio(19, 20) {
                    messages.push((machine.node.name.clone(), to, message));
                }
            }
            if machine.is_isolated || self.rng.random_ratio(1, 2) {
                continue;
            }
            process.inputs.send_if_modified(|known| std::mem::replace(known, current.clone()) != current);
            machine.saved = TunnelInputs { is_current: false, ..(*current).clone() };
            let record = process.record.borrow().clone();
            if let Some(record) = record.filter(|record| *record != machine.node.record) {
                self.trace.note(format!("{} publishes {record:?}", machine.node.name));
                machine.node.record = record;
            }
        }
        for (from, to, message) in messages {
            let receiver = self.machines.iter().find(|machine| machine.node.name == to && !machine.is_isolated);
            if let Some(process) = receiver.and_then(|machine| machine.process.as_ref()) {
                let _ = process.inbox.try_send((from, message));
            }
        }
        tokio::time::sleep(TICK).await;
        (self.check)(self)
    }

    fn check_guarded(&self) -> Outcome {
        match self.machines.iter().find(|one| one.process.is_some() && one.stage() != TunnelStage::Require) {
            Some(machine) => Err(format!("INV-E1: {} allows plain text", machine.node.name)),
            None => Ok(()),
        }
    }

    fn check_compatible(&self) -> Outcome {
        for (from, to) in self.pairs() {
            let is_routed =
                from.tunnels.state.lock().routes.iter().any(|way| way.is_encrypted && way.node == to.node.name);
            let is_accepted = if is_routed || from.stage() == TunnelStage::Require {
                to.key().is_some()
            } else {
                to.stage() != TunnelStage::Require && *from.driver.plain.borrow() == PlainRoutes::Installed
            };
            if !is_accepted {
                return Err(format!("INV-E2: {} sends packets that {} cannot receive", from.node.name, to.node.name));
            }
        }
        Ok(())
    }

    fn is_settled(&self) -> bool {
        let stage = if self.is_enabled { TunnelStage::Require } else { TunnelStage::Off };
        let has_stage = |one: &Machine| one.stage() == stage && one.node.stage() == stage;
        self.machines
            .iter()
            .all(|one| one.process.is_some() && has_stage(one) && one.key().is_some() == self.is_enabled)
            && self.pairs().all(|(from, to)| self.network.lock().connects(from.pod, to.pod) == self.is_enabled)
    }

    fn pairs(&self) -> impl Iterator<Item = (&Machine, &Machine)> {
        let all = self.machines.iter().flat_map(move |from| self.machines.iter().map(move |to| (from, to)));
        all.filter(|(from, to)| from.pod != to.pod)
    }
}

impl Machine {
    /// Fails silently if the disk is full; a later tick tries again.
    async fn start(&mut self) {
        let driver = self.driver.clone();
        let Ok(plain) = guard_at_start(&*driver.tunnels, self.saved.is_enabled, &driver.world).await else { return };
        driver.plain.send_replace(plain);
        let inputs = watch::Sender::new(Arc::new(self.saved.clone()));
        let (inbox, received) = mpsc::channel(MAX_QUEUED);
        let (sent, outbox) = mpsc::channel(MAX_QUEUED);
        let (published, record) = watch::channel(None);
        let channels = DriverChannels { inputs: inputs.subscribe(), inbox: received, outbox: sent, record: published };
        let task = spawn_bounded(async move { drop(driver.run(channels).await) });
        self.process = Some(Process { task, inputs, inbox, outbox, record });
    }

    fn install_plain_routes(&self) {
        self.driver.plain.send_modify(PlainRoutes::confirm);
    }

    fn stage(&self) -> TunnelStage {
        self.tunnels.state.lock().stage
    }

    fn key(&self) -> Option<TunnelKey> {
        self.tunnels.state.lock().key
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.task.abort();
    }
}
