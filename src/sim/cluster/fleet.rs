//! The machines of a run: which of them run, and how they are driven and looked at.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::history::{FinalReplica, Reign};
use super::keys::KeyHolder;
use super::life::{Seat, live};
use super::quorum_driver::{NEAR, TERMS};
use super::site::{Process, ProcessView, Site};
use super::workload::{Shared, Wanted, name_of, value_in};
use crate::mesh::authority::Authorities;
use crate::mesh::fabric::SimFabric;
use crate::mesh::machine::Machine;
use crate::mesh::net::{SimNet, Slot};
use crate::mesh::time::{Hand, SimTime};
use crate::nodes::census::Census;
use crate::nodes::pod_audit::PodAudit;
use crate::nodes::pod_host::PodHost;
use crate::storage::audit::StorageAudit;
use shoal_mesh::gossip;
use shoal_mesh::handle::{Mesh, MeshParts};
use shoal_mesh::member::Meta;
use shoal_mesh::router::ActorRouter;
use shoal_model::{CollectTree as _, NodeId, Scope};
use shoal_plan::cluster::quorum;
use shoal_store::{FIRST_VOTER, ReplicaRole, Store, WORKER};
use shoal_world::World;
use shoal_world::entropy::{Rng, SeededEntropy};

/// Alarms that are kept; more say nothing new.
const ALARMS: usize = 20;

/// All machines.
pub struct Fleet {
    /// What decides everything.
    pub seed: u64,
    /// Between them.
    pub net: SimNet,
    /// The run's time.
    pub hand: Hand,
    /// What all lives share.
    pub shared: Shared,
    /// By number.
    pub sites: Vec<Site>,
    /// Those that hold no replica now.
    pub workers: BTreeSet<Slot>,
    /// Who signs.
    pub authorities: Authorities,
    /// Numbers of replicas that were given so far.
    pub replicas: u64,
    /// Who looks at the pods of whole nodes.
    pub census: Option<Census>,
    /// Detects harm to those pods.
    pub pod_audit: PodAudit,
    /// Who looks at their volumes, where they have some.
    pub storage: Option<StorageAudit>,
    rng: Rng,
}

impl Fleet {
    /// Machines on which nothing runs yet.
    pub fn new(seed: u64, hand: Hand, shared: Shared, sites: Vec<Site>, authorities: Authorities) -> Self {
        let rng = Rng::seed_from_u64(seed ^ 0x0063_6c75_7374);
        let (net, replicas) = (SimNet::new(seed), FIRST_VOTER - 1);
        let census = sites.iter().any(|site| site.body.is_some()).then(Census::default);
        Self {
            seed,
            net,
            hand,
            shared,
            sites,
            workers: BTreeSet::new(),
            authorities,
            replicas,
            census,
            pod_audit: PodAudit::default(),
            storage: None,
            rng,
        }
    }

    /// A number that no replica has had.
    pub fn next_replica(&mut self) -> u64 {
        self.replicas += 1;
        self.replicas
    }

    /// Starts the process on a machine, with what its disk holds.
    pub fn boot(&mut self, slot: Slot) -> Result<(), String> {
        let at = self.hand.at();
        let peers: Vec<_> = self.sites.iter().map(|site| (Some(site.name.clone()), site.at)).collect();
        let raft_id = self.shared.wanted.lock().get(&slot).map_or(WORKER, |wanted| wanted.raft_id);
        let nodes = self.sites.len();
        let Some(site) = self.sites.get_mut(slot).filter(|site| !site.is_up()) else { return Ok(()) };
        site.begin();
        let seed = self.seed ^ (slot as u64).rotate_left(40) ^ site.life.rotate_left(20);
        let machine = Machine::start(seed, Arc::clone(&site.clock), at).map_err(|error| error.to_string())?;
        self.net.boot(slot, site.at, site.life, site.papers.clone(), Arc::clone(&site.clock));
        let entropy = Arc::new(SeededEntropy::new(seed));
        let world = World { clock: site.clock.clone(), entropy, disk: site.disk.boot(), tasks: Default::default() };
        let (parts, view) = (parts(site, &self.net, peers, world.clone()), ProcessView::default());
        let (exports, tasks) = (parts.exports.clone(), world.tasks.clone());
        let keys = machine.inside(|| {
            let (mesh, task) = Mesh::new(parts);
            let (net, authorities) = (self.net.clone(), self.authorities.clone());
            let keys = KeyHolder { slot, net, authorities, mesh: mesh.clone() };
            let lease = Seat {
                slot,
                nodes,
                life: site.life,
                name: site.name.clone(),
                raft_id,
                has_workers: !self.workers.is_empty(),
                known: site.known.map(|(known, _)| known),
                mesh,
                keys: keys.clone(),
                world,
                clock: Arc::clone(&site.clock),
                view: view.clone(),
                body: site.body.clone(),
                shared: self.shared.clone(),
                seed,
            };
            machine.begin(async move { drop(task.run_with(gossip::drive).await) });
            machine.begin(live(lease));
            keys
        });
        site.process = Some(Process { machine, exports, view, keys, tasks, leads: false });
        self.shared.edges.set_running(slot, true);
        self.shared.trace.note(format!("n{slot} starts (start {}) as replica {raft_id}", site.life));
        Ok(())
    }

    /// Ends the process on a machine without a word; its disk keeps what was written, and its containers and
    /// its edge process run on.
    pub fn kill(&mut self, slot: Slot) {
        self.net.crash(slot);
        let Some(site) = self.sites.get_mut(slot) else { return };
        site.disk.kill();
        if let Some(process) = site.process.take() {
            process.kill();
            site.asleep = false;
            self.shared.trace.note(format!("n{slot} is killed"));
        }
    }

    /// The power goes: the process ends, and its disk loses what it did not yet hold.
    pub fn lose_power(&mut self, slot: Slot) {
        if let Some(site) = self.sites.get(slot) {
            site.disk.crash(&mut self.rng);
            site.body.iter().for_each(PodHost::lose_power);
            self.pod_audit.power_lost(slot);
            self.shared.edges.set_running(slot, false);
            self.shared.trace.note(format!("n{slot} loses power"));
        }
        self.kill(slot);
    }

    /// Ends every process, after the run.
    pub fn end_all(&mut self) {
        (0..self.sites.len()).for_each(|slot| self.kill(slot));
    }

    /// Lets every process run from `from` to `to`: in a random order, the stopped ones not at all, the starved ones now and
    /// then.
    pub fn drive(&mut self, from: SimTime, to: SimTime) -> Result<(), String> {
        let mut order: Vec<Slot> = (0..self.sites.len()).collect();
        order.shuffle(&mut self.rng);
        for slot in order {
            let Some(site) = self.sites.get_mut(slot).filter(|site| !site.frozen) else { continue };
            if site.starved.is_some_and(|one_in| self.rng.random_range(0..one_in.max(1)) != 0) {
                continue;
            }
            if let Some(process) = &mut site.process {
                let _span = tracing::error_span!("n", slot).entered();
                process.machine.drive(from, to).map_err(|error| format!("INV-C0 no-panic: {}: {error}", site.name))?;
            }
        }
        Ok(())
    }

    /// Looks at every process: gives those that have ended by themselves, with what their store said, and writes down who
    /// leads.
    pub fn look(&mut self) -> Vec<(Slot, shoal_store::Error)> {
        let mut ended = Vec::new();
        let now = self.hand.at();
        for site in &mut self.sites {
            site.remember(now);
            let life = (site.slot, site.life);
            let Some(process) = &mut site.process else { continue };
            if let Some(cause) = process.view.ended() {
                ended.push((site.slot, cause));
                continue;
            }
            let Some(store) = process.view.store() else { continue };
            let alarms = store.alarms();
            if !alarms.is_empty() && !site.tampered {
                let mut history = self.shared.history.lock();
                history.alarms.extend(alarms.into_iter().map(|alarm| format!("n{}: {alarm}", site.slot)));
                history.alarms.dedup();
                history.alarms.truncate(ALARMS);
            }
            let leads = store.leads();
            if leads && !process.leads {
                let (term, replica, last) = (store.stats().term, store.raft_id(), store.log_end());
                self.shared.trace.note(format!("n{} leads in term {term}", site.slot));
                let mut history = self.shared.history.lock();
                let older = history.log.iter().rev().find(|(_, entry)| (entry.term, entry.leader) < (term, replica));
                let applied = older.map_or(0, |(index, _)| *index);
                history.reigns.push(Reign { term, replica, life, last, applied });
            }
            process.leads = leads;
        }
        self.move_watches();
        ended
    }

    /// A watch whose node is gone goes on elsewhere.
    fn move_watches(&mut self) {
        let up: Vec<Slot> = self.with_replicas().filter(|site| site.is_up()).map(|site| site.slot).collect();
        for on in self.shared.followed_on.lock().iter_mut().filter(|on| !up.contains(on)) {
            *on = up.get(self.rng.random_range(0..up.len().max(1))).copied().unwrap_or(*on);
        }
    }

    fn with_replicas(&self) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(|site| !self.workers.contains(&site.slot))
    }

    /// Whether whole nodes run here.
    pub fn is_of_whole_nodes(&self) -> bool {
        self.sites.iter().any(|site| site.body.is_some())
    }

    /// The store that leads, where one does that all others that run know of.
    pub fn leader(&self) -> Option<Store> {
        let leads = |site: &&Site| site.process.as_ref().is_some_and(|process| process.leads) && !site.frozen;
        let mut leaders = self.sites.iter().filter(leads);
        let first = leaders.next()?.store();
        if leaders.next().is_some() { None } else { first }
    }

    /// Whether the cluster has exactly the members that are wanted, all of them hold nearly everything, and no change of voters
    /// is under way: its old half may be a single one. Every voter has the authority's key: one without it could lead, and no
    /// replica that begins anew would believe it.
    pub fn is_whole(&self) -> bool {
        self.is_whole_of(&self.shared.wanted.lock())
    }

    /// The same, with the members that are wanted.
    pub fn is_whole_of(&self, wanted: &BTreeMap<Slot, Wanted>) -> bool {
        let Some(leader) = self.leader() else { return false };
        let members = leader.members();
        let stay = wanted.values().filter(|one| !one.leaving).count();
        let voters = members.iter().filter(|member| member.standing != ReplicaRole::Learner).count();
        let near = |member: &shoal_store::Replica| member.lag.is_some_and(|lag| lag < NEAR);
        let known = |one: &Wanted| members.iter().any(|member| member.raft_id == one.raft_id && near(member));
        // A leader that slept, or whose last change of voters nobody else has yet, knows less than it thinks.
        let voting = |members: &[shoal_store::Replica]| -> BTreeMap<u64, bool> {
            members.iter().map(|member| (member.raft_id, member.standing != ReplicaRole::Learner)).collect_tree()
        };
        let all = voting(&members);
        let agrees = |site: &Site| {
            site.store().is_some_and(|store| store.configurations().len() == 1 && voting(&store.members()) == all)
        };
        let settled = self.with_replicas().all(agrees);
        let may_lead = |(slot, one): (&Slot, &Wanted)| {
            all.get(&one.raft_id) != Some(&true) || self.sites.get(*slot).is_some_and(|site| site.papers.live.votes())
        };
        settled
            && wanted.iter().all(may_lead)
            && members.len() == wanted.len()
            && voters == quorum::wanted(stay, TERMS.voters_max)
            && wanted.values().all(known)
    }

    /// Whether somebody tampered with a disk, or it lied.
    pub fn is_marked(&self, slot: Slot) -> bool {
        self.sites.get(slot).is_some_and(|site| site.lied || site.tampered)
    }

    /// Whether the replica on a machine votes, as the leader knows; `None` where nobody leads.
    pub fn votes(&self, slot: Slot) -> Option<bool> {
        let raft_id = self.shared.wanted.lock().get(&slot)?.raft_id;
        let members = self.leader()?.members();
        members.iter().find(|member| member.raft_id == raft_id).map(|member| member.standing != ReplicaRole::Learner)
    }

    /// How a replica stands.
    pub fn replica(&self, slot: Slot) -> Option<FinalReplica> {
        let store = self.sites.get(slot)?.store().filter(|store| !store.is_worker())?;
        let records = store.list(&Scope::ALL, None, None, 0).ok()?.records;
        let object = |record: &Arc<shoal_store::Record>| {
            (name_of(&record.key), (record.modified.0, value_in(&record.key, &record.value)))
        };
        let members = store.members();
        Some(FinalReplica {
            objects: records.iter().map(object).collect_tree(),
            events: crate::nodes::events::listed(&store, None).ok()?,
            members: members
                .iter()
                .map(|member| (member.raft_id, member.standing != ReplicaRole::Learner))
                .collect_tree(),
            leader: store.leader(),
        })
    }
}

fn parts(site: &Site, net: &SimNet, peers: Vec<(Option<NodeId>, std::net::SocketAddr)>, world: World) -> MeshParts {
    MeshParts {
        me: site.name.clone(),
        generation: site.life,
        fabric: Arc::new(SimFabric::new(net.clone(), site.slot, site.life, site.at, Arc::clone(&site.clock))),
        exports: ActorRouter::default(),
        meta: Meta { version: 1, addresses: vec![site.at], protocol: 1, release: "0.1.0".into(), ..Meta::default() },
        peers: peers.into_iter().filter(|(_, at)| *at != site.at).collect(),
        world,
    }
}
