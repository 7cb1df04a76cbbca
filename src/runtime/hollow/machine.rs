//! The pretended machine: what is on it, and when its containers end.

mod resize;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::Notify;

use super::behaviour::{self, Behaviour};
use super::load::{HollowLoad, Loads, RunningContainer};
use crate::network::PodAttachment;
use crate::stats::NodeStats;
use crate::{
    ContainerId, ContainerSpec, ContainerState, Error, Exit, Image, MachineRoom, Phase, PodRuntimeSpec, PodUsage, Usage,
};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_world::World;
use shoal_world::entropy::Rng;

const SIGKILL: i32 = 9;
pub(super) const SIGTERM: i32 = 15;
/// When a container has written what it writes.
const WRITES_AFTER: Duration = Duration::from_secs(1);

/// How a machine pretends.
#[derive(Debug, Clone)]
pub struct MachineOptions {
    /// Shortest and longest pull.
    pub pull_latency: (Duration, Duration),
    /// Shortest and longest create.
    pub create_latency: (Duration, Duration),
    /// Shortest and longest start.
    pub start_latency: (Duration, Duration),
    /// First address of its pods (a /24 unless `pod_prefix` says otherwise) and prefix length.
    pub pod_cidr: (Ipv4Addr, u8),
    /// The machine's own address, which `hostNetwork` pods have.
    pub node_ip: IpAddr,
    /// Images that are here from the beginning.
    pub images: Vec<String>,
}

impl Default for MachineOptions {
    fn default() -> Self {
        Self {
            pull_latency: (Duration::ZERO, Duration::ZERO),
            create_latency: (Duration::ZERO, Duration::ZERO),
            start_latency: (Duration::ZERO, Duration::ZERO),
            pod_cidr: (Ipv4Addr::new(10, 244, 0, 0), 24),
            node_ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            images: vec!["shoal.local/toolbox:latest".to_owned()],
        }
    }
}

/// A pretended machine. It keeps its state while nodes on it come and go.
pub struct HollowMachine {
    pub(super) options: MachineOptions,
    pub(super) state: Mutex<HollowState>,
    pub(super) room: Mutex<MachineRoom>,
    rng: Mutex<Rng>,
    world: World,
}

#[derive(Default)]
pub(super) struct HollowState {
    pub(super) images: BTreeMap<String, Image>,
    pub(super) sandboxes: BTreeMap<String, PodRuntimeSpec>,
    pub(super) containers: BTreeMap<ContainerId, Container>,
    /// When what runs of a pod is killed.
    pub(super) held: BTreeMap<String, Timestamp>,
    pub(super) attached: BTreeMap<String, (PodAttachment, IpAddr)>,
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) last_address: u32,
    loads: Loads,
    /// The runtime answers no questions about itself and its containers.
    pub(super) away: bool,
    /// Requests for a container's user never complete.
    pub(super) user_hangs: bool,
    pub(super) logs: BTreeMap<PathBuf, VecDeque<(Timestamp, String)>>,
}

pub(super) struct Container {
    spec: ContainerSpec,
    behaviour: Behaviour,
    started: Option<Timestamp>,
    end: Option<End>,
    /// It is killed then, unless that is put off.
    held: Option<Timestamp>,
    changed: Arc<Notify>,
}

/// A known end, perhaps in the future.
#[derive(Clone)]
struct End {
    at: Timestamp,
    exit: Exit,
}

impl Container {
    pub(super) fn wake(&self) {
        self.changed.notify_waiters();
    }

    fn phase(&self, now: Timestamp) -> Phase {
        let started_at = self.started;
        match (self.ending(), started_at) {
            (Some(end), _) if end.at <= now => Phase::Exited { started_at, exit: end.exit },
            (_, Some(started_at)) => Phase::Running { started_at },
            _ => Phase::Created,
        }
    }
}

impl Container {
    /// Its end, by itself or by whoever holds it.
    fn ending(&self) -> Option<End> {
        let killed = self.held.filter(|_| self.started.is_some()).map(|at| killed(SIGKILL, at));
        self.end.clone().into_iter().chain(killed).min_by_key(|end| end.at)
    }

    /// Puts off its end by whoever holds it, where that has not come.
    fn hold(&mut self, until: Option<Timestamp>, now: Timestamp) {
        if self.held.is_some_and(|at| at <= now) {
            self.end = self.ending();
        }
        self.held = until;
        self.wake();
    }
}

impl HollowMachine {
    /// Kills a pod's containers then, unless that is put off before.
    pub(super) fn hold(&self, pod_uid: &str, until: Option<Duration>) {
        let (now, until) = (self.now(), until.map(|until| Timestamp(0) + until));
        let mut state = self.state.lock();
        match until {
            Some(until) => drop(state.held.insert(pod_uid.to_owned(), until)),
            None => drop(state.held.remove(pod_uid)),
        }
        let its = state.containers.iter_mut().filter(|(id, _)| id.pod_uid == pod_uid);
        its.for_each(|(_, container)| container.hold(until, now));
    }

    /// A machine with nothing on it but the images of `options`. Call inside the runtime whose time it follows.
    pub fn new(options: MachineOptions, world: World) -> Arc<Self> {
        let rng = Mutex::new(world.entropy.fork());
        let room = Mutex::new(MachineRoom { free_memory: u64::MAX, free_processes: (1, 1) });
        let machine = Arc::new(Self { options, state: Mutex::default(), room, rng, world });
        for name in &machine.options.images {
            super::images::put(&machine, name);
        }
        machine
    }

    /// What a loss of power leaves: images and logs; containers, sandboxes and addresses are gone.
    pub fn reboot(&self) {
        let gone = {
            let mut state = self.state.lock();
            state.sandboxes.clear();
            state.held.clear();
            state.attached.clear();
            state.addresses.clear();
            std::mem::take(&mut state.containers)
        };
        gone.values().for_each(Container::wake);
    }

    /// Ends a pod's sandbox from outside, and every container in it, as the loss of whoever holds them does.
    pub fn lose(&self, pod_uid: &str) {
        let now = self.now();
        let mut state = self.state.lock();
        state.sandboxes.remove(pod_uid);
        for (_, container) in state.containers.iter_mut().filter(|(id, _)| id.pod_uid == pod_uid) {
            if matches!(container.phase(now), Phase::Running { .. }) {
                container.end = Some(killed(SIGKILL, now));
            }
            container.wake();
        }
    }

    /// Ends a container from outside, as an operator's `kill -9` would; false where it does not run.
    pub fn kill(&self, id: &ContainerId) -> bool {
        self.signal(id, SIGKILL).is_ok()
    }

    /// Every container that is here, in order.
    pub fn containers(&self) -> Vec<ContainerState> {
        let now = self.world.clock.now();
        let state = self.state.lock();
        state
            .containers
            .values()
            .map(|container| ContainerState {
                id: container.spec.id.clone(),
                printed_id: format!("hollow://{}", container.spec.id),
                image_id: container.spec.image_id.clone(),
                phase: container.phase(now),
                labels: container.spec.labels.clone(),
            })
            .collect()
    }

    /// Sets what the machine has left. At first it has enough of everything.
    pub fn set_room(&self, room: MachineRoom) {
        *self.room.lock() = room;
    }

    /// What a pod uses, by the scripts of its containers: memory and one process each.
    pub(super) fn usage(&self, pod_uid: &str) -> PodUsage {
        let (now, state) = (self.now(), self.state.lock());
        let its = state.containers.iter().filter(|(id, _)| id.pod_uid == pod_uid);
        let running = its.filter(|(_, one)| matches!(one.phase(now), Phase::Running { .. }));
        let containers: BTreeMap<String, Usage> = running
            .map(|(id, one)| {
                (id.container.clone(), Usage { cpu_nanos: 0, memory_bytes: one.behaviour.memory, processes: 1 })
            })
            .collect_tree();
        let sum = |part: fn(&Usage) -> u64| containers.values().map(part).sum();
        let whole =
            Usage { cpu_nanos: 0, memory_bytes: sum(|one| one.memory_bytes), processes: sum(|one| one.processes) };
        PodUsage { whole, containers }
    }

    /// Sets the usage of each running container of a pod from now on, in place of `HOLLOW_CPU` and `HOLLOW_MEMORY`.
    pub fn set_load(&self, pod_uid: &str, load: HollowLoad) {
        let now = self.now();
        let HollowState { containers, sandboxes, loads, .. } = &mut *self.state.lock();
        loads.retain(|uid| sandboxes.contains_key(uid));
        loads.set(pod_uid, load, &running_containers(containers, now), now);
    }

    /// Makes the usage counters unreadable, or readable again.
    pub fn set_stats_failing(&self, is_failing: bool) {
        self.state.lock().loads.is_failing = is_failing;
    }

    pub(super) fn stats(&self) -> Result<NodeStats, Error> {
        let now = self.now();
        let HollowState { containers, loads, .. } = &mut *self.state.lock();
        if loads.is_failing {
            return Err(Error::System("failed to read the usage of pods: simulated failure".to_owned()));
        }
        Ok(loads.stats(&running_containers(containers, now), now))
    }

    /// Bytes that a pod's containers have written, by their scripts.
    pub(super) fn disk_usage(&self, pod_uid: &str) -> BTreeMap<String, u64> {
        let (now, state) = (self.now(), self.state.lock());
        let its = state.containers.values().filter(|one| one.spec.id.pod_uid == pod_uid);
        let has_written = |one: &Container| one.started.is_some_and(|at| now.since(at) >= WRITES_AFTER);
        its.filter(|one| has_written(one))
            .map(|one| (one.spec.id.container.clone(), one.behaviour.writes))
            .collect_tree()
    }

    /// Every spec that was created and not removed: what invariants look at.
    pub fn specs(&self) -> Vec<ContainerSpec> {
        self.state.lock().containers.values().map(|container| container.spec.clone()).collect()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.world.clock.now()
    }

    pub(super) fn draw(&self, (low, high): (Duration, Duration)) -> Duration {
        if high <= low {
            return low;
        }
        self.rng.lock().random_range(low..=high)
    }

    pub(super) fn create(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let behaviour = behaviour::of(spec);
        let mut state = self.state.lock();
        if state.containers.contains_key(&spec.id) {
            return Ok(());
        }
        if !state.sandboxes.contains_key(&spec.id.pod_uid) {
            return Err(Error::SandboxGone(spec.id.pod_uid.clone()));
        }
        if !state.images.contains_key(&spec.image_id) {
            return Err(Error::NotFound(format!("image {}", spec.image_id)));
        }
        if let Some(reason) = &behaviour.fail_create {
            return Err(Error::Create(reason.clone()));
        }
        let container = Container {
            spec: spec.clone(),
            behaviour,
            started: None,
            end: None,
            held: state.held.get(&spec.id.pod_uid).copied(),
            changed: Arc::new(Notify::new()),
        };
        state.containers.insert(spec.id.clone(), container);
        Ok(())
    }

    pub(super) fn start_latency(&self, id: &ContainerId) -> Result<Duration, Error> {
        let scripted = {
            let state = self.state.lock();
            state.containers.get(id).ok_or_else(|| missing(id))?.behaviour.start
        };
        Ok(scripted.unwrap_or_else(|| self.draw(self.options.start_latency)))
    }

    pub(super) fn start(&self, id: &ContainerId) -> Result<(), Error> {
        let now = self.world.clock.now();
        let mut state = self.state.lock();
        if !state.sandboxes.contains_key(&id.pod_uid) {
            return Err(Error::SandboxGone(id.pod_uid.clone()));
        }
        let container = state.containers.get_mut(id).ok_or_else(|| missing(id))?;
        if let Some(reason) = &container.behaviour.fail_start {
            return Err(Error::Start(reason.clone()));
        }
        if container.started.is_some() {
            return Ok(());
        }
        container.started = Some(now);
        container.end = container.behaviour.ends_after.map(|after| scripted_end(&container.behaviour, now + after));
        container.wake();
        let (path, lines) = (container.spec.log_path.clone(), container.behaviour.prints.clone());
        super::logs::append(&mut state, &path, now, lines);
        Ok(())
    }

    pub(super) fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        let now = self.world.clock.now();
        let mut state = self.state.lock();
        let container = state.containers.get_mut(id).ok_or_else(|| missing(id))?;
        if !matches!(container.phase(now), Phase::Running { .. }) {
            return Ok(());
        }
        let after = match signal {
            SIGKILL => Duration::ZERO,
            SIGTERM => match container.behaviour.term {
                Some(after) => after,
                None => return Ok(()),
            },
            _ => return Ok(()),
        };
        let sooner = container.ending().is_none_or(|end| now + after < end.at);
        if sooner {
            container.end = Some(killed(signal, now + after));
            container.wake();
        }
        Ok(())
    }

    /// Where a container is, and when it ends where that is known.
    pub(super) fn phase(&self, id: &ContainerId) -> Result<(Phase, Option<Timestamp>), Error> {
        let state = self.state.lock();
        let container = state.containers.get(id).ok_or_else(|| missing(id))?;
        if !state.sandboxes.contains_key(&id.pod_uid) {
            return Err(Error::SandboxGone(id.pod_uid.clone()));
        }
        Ok((container.phase(self.world.clock.now()), container.ending().map(|end| end.at)))
    }

    pub(super) fn changes(&self, id: &ContainerId) -> Result<Arc<Notify>, Error> {
        let state = self.state.lock();
        Ok(Arc::clone(&state.containers.get(id).ok_or_else(|| missing(id))?.changed))
    }
}

fn running_containers(containers: &BTreeMap<ContainerId, Container>, now: Timestamp) -> Vec<RunningContainer<'_>> {
    let running = containers.values().filter_map(|container| match container.phase(now) {
        Phase::Running { started_at } => Some((&container.spec, container.behaviour.memory, started_at)),
        _ => None,
    });
    running.collect()
}

fn scripted_end(behaviour: &Behaviour, at: Timestamp) -> End {
    let (code, signal) = if behaviour.oom { (128 + SIGKILL, Some(SIGKILL)) } else { (behaviour.exit_code, None) };
    End { at, exit: Exit { code, signal, oom_killed: behaviour.oom, finished_at: at } }
}

fn killed(signal: i32, at: Timestamp) -> End {
    End { at, exit: Exit { code: 128 + signal, signal: Some(signal), oom_killed: false, finished_at: at } }
}

fn missing(id: &ContainerId) -> Error {
    Error::NotFound(format!("container {id}"))
}
