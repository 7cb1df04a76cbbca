//! What the plugins say of all nodes for one group of equal pods. After a placement only the node that got the pod is judged anew.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use rand::{Rng, RngExt as _};

use super::devices::fit::DeviceFit;
use super::node::NodeState;
use super::plugins::{DYNAMIC_RESOURCES, Inputs, Nodes, PLUGINS, Plugin, Reservation};

pub(super) struct Evaluation<'s> {
    pub inputs: Inputs<'s>,
    /// Pods of one group share an evaluation only if their claims need the same.
    pub devices: Option<Rc<DeviceFit<'s>>>,
    plugins: Vec<Active<'s>>,
    /// The nodes that are looked at, in order: all, unless the pod names some.
    asked: Vec<usize>,
    /// Those of them that pass the filters that look at one node alone, and the weighted sums of such scores.
    passing: Vec<usize>,
    scores: Vec<i64>,
    diagnosis: OnceCell<Diagnosis>,
}

struct Active<'s> {
    name: &'static str,
    weight: i64,
    plugin: Box<dyn Plugin + 's>,
}

/// Why nodes do not fit.
#[derive(Default)]
pub(super) struct Diagnosis {
    /// By plugin: how many nodes it was the first to refuse.
    pub refused: Vec<(&'static str, usize)>,
    /// By plugin and reason.
    pub reasons: Vec<((&'static str, String), usize)>,
    /// Nodes that might fit without their pods of lower priority.
    pub preemptible: Vec<usize>,
    /// How many others might fit with fewer pods, and have none of lower priority.
    pub without_victims: usize,
}

impl<'s> Evaluation<'s> {
    pub fn new(inputs: Inputs<'s>, devices: Option<Rc<DeviceFit<'s>>>, nodes: &Nodes<'s>) -> Self {
        let asked: Vec<usize> = match inputs.demand.named_nodes() {
            Some(names) => names.into_iter().filter_map(|name| nodes.position(name)).collect(),
            None => (0..nodes.count()).collect(),
        };
        let plugins = PLUGINS.iter().filter_map(|row| {
            let weight = inputs.profile.weights.get(row.name).copied().unwrap_or(row.weight).into();
            let plugin: Box<dyn Plugin + 's> = match &devices {
                Some(fit) if row.name == DYNAMIC_RESOURCES => Box::new(Rc::clone(fit)),
                _ => (row.prepare)(inputs, nodes, &asked)?,
            };
            Some(Active { name: row.name, weight, plugin })
        });
        let plugins: Vec<_> = plugins.collect();
        let (passing, scores) =
            nodes.among(&asked).filter_map(|(at, node)| Some((at, alone(&plugins, at, node)?))).unzip();
        Self { inputs, devices, plugins, asked, passing, scores, diagnosis: OnceCell::new() }
    }

    /// Takes note of a change that `nodes` shows already.
    pub fn reserve(&mut self, change: Reservation<'_>, nodes: &Nodes<'_>) {
        self.suppose(change, nodes);
        self.diagnosis.take();
        let Some(node) = nodes.get(change.at).filter(|_| self.asked.binary_search(&change.at).is_ok()) else { return };
        match (self.passing.binary_search(&change.at), alone(&self.plugins, change.at, node)) {
            (Ok(position), Some(score)) => self.scores.get_mut(position).into_iter().for_each(|known| *known = score),
            (Ok(position), None) => {
                self.passing.remove(position);
                self.scores.remove(position);
            }
            (Err(position), Some(score)) => {
                self.passing.insert(position, change.at);
                self.scores.insert(position, score);
            }
            (Err(_), None) => {}
        }
    }

    /// Tells only the plugins, for [`fits`](Self::fits). The change must be undone before anything else is asked.
    pub fn suppose(&mut self, change: Reservation<'_>, nodes: &Nodes<'_>) {
        self.plugins.iter_mut().for_each(|active| active.plugin.reserve(change, nodes));
    }

    pub fn fits(&self, at: usize, node: &NodeState) -> bool {
        self.plugins.iter().all(|active| active.plugin.filter(at, node).is_none())
    }

    /// See [`Plugin::before_binding`].
    pub fn before_binding(&self, node: &NodeState) -> Option<Vec<shoal_plan::Command>> {
        self.plugins.iter().find_map(|active| active.plugin.before_binding(node))
    }

    /// The feasible nodes, and their total scores.
    pub fn totals(&self, nodes: &Nodes<'_>) -> (Cow<'_, [usize]>, Cow<'_, [i64]>) {
        let (mut feasible, mut totals) = (Cow::Borrowed(&*self.passing), Cow::Borrowed(&*self.scores));
        for Active { plugin, .. } in self.plugins.iter().filter(|active| active.plugin.spans_nodes()) {
            let kept =
                nodes.among(&feasible).zip(&*totals).filter(|((at, node), _)| plugin.filter(*at, node).is_none());
            let kept: (Vec<_>, Vec<_>) = kept.map(|((at, _), total)| (at, *total)).unzip();
            (feasible, totals) = (kept.0.into(), kept.1.into());
        }
        for active in &self.plugins {
            if let Some(ranks) = active.plugin.rank(&feasible) {
                totals.to_mut().iter_mut().zip(ranks).for_each(|(total, rank)| *total += active.weight * rank);
            }
        }
        (feasible, totals)
    }

    /// The node with the highest score; among equals, the next from a random position.
    pub fn best(&self, nodes: &Nodes<'_>, rng: &mut dyn Rng) -> Option<usize> {
        let (feasible, totals) = self.totals(nodes);
        let highest = totals.iter().copied().max()?;
        let from = rng.random_range(0..totals.len());
        let position = (from..totals.len()).chain(0..from).find(|position| totals.get(*position) == Some(&highest))?;
        feasible.get(position).copied()
    }

    /// Each scoring plugin with what it adds to the totals of the feasible nodes.
    pub fn parts(&self, feasible: &[usize], nodes: &Nodes<'_>) -> Vec<(&'static str, Vec<i64>)> {
        let part = |Active { name, weight, plugin }: &Active<'_>| {
            let ranks = plugin.rank(feasible).unwrap_or_else(|| vec![0; feasible.len()]);
            (
                *name,
                nodes
                    .among(feasible)
                    .zip(ranks)
                    .map(|((_, node), rank)| weight * (plugin.score(node) + rank))
                    .collect(),
            )
        };
        self.plugins.iter().filter(|active| active.weight > 0).map(part).collect()
    }

    pub fn diagnosis(&self, nodes: &Nodes<'_>) -> &Diagnosis {
        self.diagnosis.get_or_init(|| self.diagnose(nodes))
    }

    /// Visits the position of each node that a filter rejects, with the first such filter and each of its reasons.
    /// A pod that names its nodes is not evaluated on the others, so they are not visited.
    pub fn visit_rejections(&self, nodes: &Nodes<'_>, visit: &mut dyn FnMut(usize, &'static str, &str)) {
        for (at, node) in nodes.among(&self.asked) {
            if let Some(active) = self.plugins.iter().find(|active| active.plugin.filter(at, node).is_some()) {
                active.plugin.reasons(at, node, &mut |reason| visit(at, active.name, reason));
            }
        }
    }

    fn diagnose(&self, nodes: &Nodes<'_>) -> Diagnosis {
        let (mut found, mut reasons) = (Diagnosis::default(), Vec::new());
        if let unasked @ 1.. = nodes.count() - self.asked.len() {
            found.refused.push(("NodeAffinity", unasked));
            reasons.push((("NodeAffinity", "node(s) didn't satisfy plugin(s) [NodeAffinity]"), unasked));
        }
        // A pod has one reason for each extended resource, so `reasons` can be too long to search.
        let mut positions: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        let priority = self.inputs.demand.footprint.priority;
        for (at, node) in nodes.among(&self.asked) {
            let first = self.plugins.iter().find_map(|active| Some((active, active.plugin.filter(at, node)?)));
            let Some((active, unfit)) = first else { continue };
            tally(&mut found.refused, active.name);
            active.plugin.reasons(at, node, &mut |reason| {
                let position = *positions.entry((active.name, reason)).or_insert(reasons.len());
                match reasons.get_mut(position) {
                    Some((_, count)) => *count += 1,
                    None => reasons.push(((active.name, reason), 1)),
                }
            });
            if unfit.curable && node.pods.iter().any(|pod| pod.footprint.priority < priority) {
                found.preemptible.push(at);
            } else {
                found.without_victims += usize::from(unfit.curable);
            }
        }
        found.reasons = reasons.into_iter().map(|((name, reason), count)| ((name, reason.to_owned()), count)).collect();
        found
    }
}

/// The sum of the scores that depend on one node alone; `None` where such a filter refuses it.
fn alone(plugins: &[Active<'_>], at: usize, node: &NodeState) -> Option<i64> {
    let passes = plugins.iter().all(|active| active.plugin.spans_nodes() || active.plugin.filter(at, node).is_none());
    passes.then(|| plugins.iter().map(|active| active.weight * active.plugin.score(node)).sum())
}

fn tally<T: PartialEq>(counts: &mut Vec<(T, usize)>, item: T) {
    match counts.iter_mut().find(|(known, _)| *known == item) {
        Some((_, count)) => *count += 1,
        None => counts.push((item, 1)),
    }
}
