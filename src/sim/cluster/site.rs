//! A machine of the cluster: its disk, its clock, and the process on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::keys::KeyHolder;
use crate::mesh::authority::Papers;
use crate::mesh::fleet::address;
use crate::mesh::machine::Machine;
use crate::mesh::net::Slot;
use crate::mesh::time::{NodeClock, SimTime};
use crate::nodes::pod_host::PodHost;
use crate::quiet::NodeControllers;
use shoal_actors::cluster::feed::follower::Follower;
use shoal_api::server::service::Service;
use shoal_mesh::router::ActorRouter;
use shoal_model::NodeId;
use shoal_store::{Error, Known, Store};
use shoal_view::ObjectCache;
use shoal_world::disk::sim::{Faults, SimDisk};
use shoal_world::task::Tasks;

/// How often a node writes down how far its store is: sooner than a real one, so that a run sees what that is for.
const REMEMBERS_EVERY: Duration = Duration::from_secs(2);

/// A machine and what is on it.
pub struct Site {
    /// Its number.
    pub slot: Slot,
    /// The node's name.
    pub name: NodeId,
    /// Where it listens.
    pub at: SocketAddr,
    /// Starts of its process so far.
    pub life: u64,
    /// Its wall clock.
    pub clock: Arc<NodeClock>,
    /// Its certificate and what it trusts.
    pub papers: Papers,
    /// Its disk.
    pub disk: SimDisk,
    /// Where its pods run, where there are any.
    pub body: Option<PodHost>,
    /// What its disk does to it.
    pub faults: Faults,
    /// The disk has said that it holds what it does not.
    pub lied: bool,
    /// The disk may have failed a sync or been full in this life.
    pub failing: bool,
    /// A task was made to panic, so the process may exit.
    pub panic_injected: bool,
    /// Somebody damaged the disk, or put back an old copy of it.
    pub tampered: bool,
    /// The disk as it was a while ago, and the last revision on it.
    pub copy: Option<(SimDisk, u64)>,
    /// What the node remembers of its store outside of it, and since when.
    pub known: Option<(Known, SimTime)>,
    /// The process is stopped.
    pub frozen: bool,
    /// The whole machine sleeps: its pods, too, and the clock that waits are measured by.
    pub asleep: bool,
    /// The process runs only in a slice of time in so many.
    pub starved: Option<u32>,
    /// The process, where it runs.
    pub process: Option<Process>,
}

/// A process.
pub struct Process {
    /// Its runtime.
    pub machine: Machine,
    /// What it exports, which holds its store.
    pub exports: ActorRouter,
    /// What it shows of itself.
    pub view: ProcessView,
    /// Its mesh, and whether it has the authority's key.
    pub keys: KeyHolder,
    /// Its supervised tasks.
    pub tasks: Tasks,
    /// Whether it led when it was last looked at.
    pub leads: bool,
}

/// What a process shows of itself to the run. Cheap to clone.
#[derive(Clone, Default)]
pub struct ProcessView(Arc<Mutex<Shown>>);

#[derive(Default)]
struct Shown {
    store: Option<Store>,
    follower: Option<Arc<Follower>>,
    node: Option<NodeHandles>,
    ended: Option<Error>,
}

/// The parts of a started node that a run inspects.
#[derive(Clone)]
pub struct NodeHandles {
    /// Its API.
    pub service: Arc<Service>,
    /// Its object cache.
    pub cache: Arc<ObjectCache>,
    pub controllers: NodeControllers,
}

impl ProcessView {
    /// The store is open.
    pub fn open(&self, store: Store) {
        self.0.lock().store = Some(store);
    }

    /// The process is a worker's.
    pub fn follow(&self, follower: Arc<Follower>) {
        self.0.lock().follower = Some(follower);
    }

    /// What keeps a worker's copy.
    pub fn follower(&self) -> Option<Arc<Follower>> {
        self.0.lock().follower.clone()
    }

    /// Records that the node has started.
    pub fn started(&self, node: NodeHandles) {
        self.0.lock().node = Some(node);
    }

    /// The node, once it has started.
    pub fn node(&self) -> Option<NodeHandles> {
        self.0.lock().node.clone()
    }

    /// The process can do nothing more.
    pub fn end(&self, cause: Error) {
        self.0.lock().ended = Some(cause);
    }

    /// The store, where it is open.
    pub fn store(&self) -> Option<Store> {
        self.0.lock().store.clone()
    }

    /// Why the process can do nothing more.
    pub fn ended(&self) -> Option<Error> {
        self.0.lock().ended.clone()
    }

    fn clear(&self) {
        let mut shown = self.0.lock();
        (shown.store, shown.follower, shown.node) = (None, None, None);
    }
}

impl Site {
    /// A machine on which nothing runs yet; `seed` decides what its disk does.
    pub fn new(slot: Slot, seed: u64, clock: Arc<NodeClock>, papers: Papers) -> Self {
        Self {
            slot,
            name: NodeId(format!("n{slot}").as_str().into()),
            at: address(slot, 0),
            life: 0,
            clock,
            papers,
            disk: usual_disk(seed ^ (slot as u64).rotate_left(48)),
            body: None,
            faults: usual(),
            lied: false,
            failing: false,
            panic_injected: false,
            tampered: false,
            copy: None,
            known: None,
            frozen: false,
            asleep: false,
            starved: None,
            process: None,
        }
    }

    /// The node writes down how far its store is, now and then.
    pub fn remember(&mut self, now: SimTime) {
        let due = self.known.is_none_or(|(_, at)| now >= at + REMEMBERS_EVERY);
        if let Some(store) = self.store().filter(|_| due) {
            self.known = Some((store.known(), now));
        }
    }

    /// An emptied store, under the number that it had.
    pub fn wipe(&mut self, seed: u64) {
        self.disk = usual_disk(seed);
        (self.faults, self.tampered) = (usual(), true);
    }

    /// A stopped process goes on, or a machine that sleeps wakes up.
    pub fn go_on(&mut self, at: SimTime) {
        if let Some(process) = self.process.as_mut().filter(|_| self.asleep) {
            process.machine.wake(at);
        }
        (self.frozen, self.asleep) = (false, false);
    }

    /// Whether a process runs on it.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The store of its process, where it is open.
    pub fn store(&self) -> Option<Store> {
        self.process.as_ref().and_then(|process| process.view.store())
    }

    /// The node in its process, once that has started.
    pub fn node(&self) -> Option<NodeHandles> {
        self.process.as_ref().and_then(|process| process.view.node())
    }

    /// Changes what the disk does from now on.
    pub fn set_faults(&mut self, faults: Faults) {
        self.lied |= faults.sync_lies > 0.0;
        self.failing |= fails(&faults);
        self.disk.set_faults(faults.clone());
        self.faults = faults;
    }

    /// A process begins; what the disk did to the last one is no excuse any more.
    pub fn begin(&mut self) {
        self.life += 1;
        self.failing = fails(&self.faults);
        (self.frozen, self.asleep, self.starved) = (false, false, None);
    }

    /// An empty disk instead of the one that was there.
    pub fn replace_disk(&mut self, seed: u64) {
        self.disk = usual_disk(seed);
        self.faults = usual();
        (self.lied, self.tampered, self.copy, self.known) = (false, false, None, None);
    }
}

/// A sound disk: not at once.
pub fn usual() -> Faults {
    let takes = (Duration::from_micros(100), Duration::from_millis(4));
    Faults { sync_takes: takes, queue_takes: takes, ..Faults::default() }
}

fn fails(faults: &Faults) -> bool {
    faults.sync_fails > 0.0 || faults.capacity < u64::MAX
}

fn usual_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.set_faults(usual());
    disk
}

impl Process {
    /// Ends it where it stands. Tell the network first.
    pub fn kill(self) {
        let Self { machine, exports, view, keys, tasks, .. } = self;
        machine.inside(|| {
            // The exports hold the store, which holds the mesh, which holds the exports.
            exports.withdraw_all();
            view.clear();
            std::mem::drop((exports, keys, tasks));
        });
        machine.kill();
    }
}
