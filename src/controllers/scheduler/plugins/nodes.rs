//! The nodes of one round as a dense array, and counters by topology domain over it.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Taint;

use super::Reservation;
use crate::scheduler::index::SchedulerIndex;
use crate::scheduler::node::{NodeInfo, NodeState};
use shoal_kube::object::DecodeError;
use shoal_model::CollectTree as _;
use shoal_plan::Snapshot;

/// In name order. Only those that get a pod in this round are copied.
pub(in crate::scheduler) struct Nodes<'s> {
    all: Vec<Cow<'s, NodeState>>,
    with_terms: BTreeSet<usize>,
    topologies: RefCell<BTreeMap<String, Rc<Topology>>>,
    /// The pods that are only nominated to their node, by uid.
    nominated: BTreeSet<String>,
}

/// The domains of one label.
struct Topology {
    /// By node; empty where no node has the label.
    domain_of: Vec<Option<u32>>,
    domains: usize,
}

/// A number for each domain of a topology.
pub(super) struct DomainCounts {
    topology: Rc<Topology>,
    counts: Vec<i64>,
}

impl<'s> Nodes<'s> {
    pub fn read(index: &'s SchedulerIndex, snapshot: &'s Snapshot) -> Result<Self, DecodeError> {
        let all: Vec<_> = index.nodes(snapshot).map(|node| node.map(Cow::Borrowed)).collect::<Result<_, _>>()?;
        let with_terms = all.iter().enumerate().filter(|(_, node)| node.has_terms).map(|(at, _)| at).collect_tree();
        let mut nodes = Self { all, with_terms, topologies: RefCell::default(), nominated: BTreeSet::new() };
        // A node that gossip suspects gets what it would if it were declared dead: nobody new.
        for name in snapshot.unavailable_nodes() {
            let Some(node) = nodes.position(name).and_then(|at| nodes.all.get_mut(at)) else { continue };
            let taint =
                Taint { key: "node.kubernetes.io/unreachable".into(), effect: "NoSchedule".into(), ..Taint::default() };
            Arc::make_mut(&mut node.to_mut().info).taints.push(taint);
        }
        Ok(nodes)
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn position(&self, name: &str) -> Option<usize> {
        self.all.binary_search_by(|node| node.info.name().cmp(name)).ok()
    }

    pub fn name(&self, at: usize) -> &str {
        self.get(at).map_or("", |node| node.info.name())
    }

    pub fn get(&self, at: usize) -> Option<&NodeState> {
        self.all.get(at).map(|node| &**node)
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &NodeState)> {
        self.all.iter().map(|node| &**node).enumerate()
    }

    pub fn infos(&self) -> Vec<&NodeInfo> {
        self.all.iter().map(|node| &*node.info).collect()
    }

    pub fn among<'n>(&'n self, positions: &'n [usize]) -> impl Iterator<Item = (usize, &'n NodeState)> {
        positions.iter().filter_map(|at| Some((*at, self.get(*at)?)))
    }

    /// Shows every pod; or, which is much less work, at least those that have affinity terms.
    pub(super) fn each_pod(&self, all: bool, mut each: impl FnMut(Reservation<'_>)) {
        let positions: Vec<usize> =
            if all { (0..self.count()).collect() } else { self.with_terms.iter().copied().collect() };
        for (at, node) in self.among(&positions) {
            for pod in &node.pods {
                let nominated = !self.nominated.is_empty() && self.nominated.contains(pod.object.uid());
                each(Reservation { at, pod, delta: 1, nominated });
            }
        }
    }

    pub fn reserve(&mut self, Reservation { at, pod, delta, nominated }: Reservation<'_>) {
        let Some(node) = self.all.get_mut(at).map(Cow::to_mut) else { return };
        if delta > 0 {
            node.add(pod.clone());
            self.with_terms.extend(node.has_terms.then_some(at));
            self.nominated.extend(nominated.then(|| pod.object.uid().to_owned()));
        } else {
            node.remove(pod);
            self.nominated.remove(pod.object.uid());
        }
    }

    /// Zero for each domain of a label.
    pub(super) fn counts(&self, key: &str) -> DomainCounts {
        let mut known = self.topologies.borrow_mut();
        let topology = Rc::clone(known.entry(key.to_owned()).or_insert_with(|| Rc::new(self.topology(key))));
        DomainCounts { counts: vec![0; topology.domains], topology }
    }

    fn topology(&self, key: &str) -> Topology {
        let mut numbers: HashMap<&str, u32> = HashMap::new();
        let domains = self.all.iter().map(|node| {
            let next = numbers.len() as u32;
            Some(*numbers.entry(node.info.labels().get(key)?).or_insert(next))
        });
        let domain_of = domains.collect();
        Topology { domain_of: if numbers.is_empty() { Vec::new() } else { domain_of }, domains: numbers.len() }
    }
}

impl DomainCounts {
    /// The number of a node's domain; `None` where the node lacks the label.
    pub fn of(&self, at: usize) -> Option<i64> {
        self.counts.get(self.domain(at)?).copied()
    }

    /// Adds to the number of a node's domain; gives what it is then.
    pub fn add(&mut self, at: usize, delta: i64) -> Option<i64> {
        let count = self.domain(at).and_then(|domain| self.counts.get_mut(domain))?;
        *count += delta;
        Some(*count)
    }

    /// How many domains these nodes are in. Those without the label are one more.
    pub fn domains(&self, nodes: impl Iterator<Item = usize>) -> usize {
        let mut seen = vec![false; self.counts.len() + 1];
        let slots = nodes.map(|at| self.domain(at).unwrap_or(self.counts.len()));
        slots.filter(|slot| seen.get_mut(*slot).is_some_and(|seen| !std::mem::replace(seen, true))).count()
    }

    fn domain(&self, at: usize) -> Option<usize> {
        self.topology.domain_of.get(at)?.map(|domain| domain as usize)
    }
}
