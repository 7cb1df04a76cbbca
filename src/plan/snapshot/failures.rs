//! The inputs that describe node failures: the verdicts of gossip and of the leader, and the failure policy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::{Input, Snapshot};
use crate::cluster::failure_policy::FailurePolicy;
use crate::cluster::settings::LiveValues;
use crate::net::proxy_settings::IngressSettings;

static NO_NODES: LazyLock<Arc<BTreeSet<String>>> = LazyLock::new(Arc::default);

/// The nodes whose node process gossip suspects, including those that keep their traffic.
#[derive(Debug, PartialEq, Eq)]
pub struct SilentNodes(pub BTreeSet<String>);

/// The nodes that were declared dead, and for how long this process has known it.
#[derive(Debug, PartialEq, Eq)]
pub struct DeclaredDead(pub BTreeMap<String, Duration>);

/// The suspected nodes that get no traffic.
struct DoubtedNodes(Arc<BTreeSet<String>>);

/// [`SilentNodes`] after the damping that [`DoubtedNodes`] gets.
struct SuspectedNodes(BTreeSet<String>);

impl Input for SilentNodes {}
impl Input for DeclaredDead {}
impl Input for DoubtedNodes {}
impl Input for SuspectedNodes {}
impl Input for FailurePolicy {}
impl Input for LiveValues {}

impl Snapshot {
    /// Whether gossip suspects the node, which then gets no traffic. A suspicion is not stored and can be withdrawn.
    pub fn doubted(&self, node: &str) -> bool {
        self.doubted_nodes().contains(node)
    }

    /// The nodes that gossip suspects.
    pub fn doubted_nodes(&self) -> &Arc<BTreeSet<String>> {
        self.input::<DoubtedNodes>().map_or(&NO_NODES, |nodes| &nodes.0)
    }

    /// Replaces [`Self::doubted_nodes`]. Returns the nodes for which this is a change.
    pub fn doubt(&mut self, nodes: BTreeSet<String>) -> Vec<String> {
        let changed: Vec<String> = self.doubted_nodes().symmetric_difference(&nodes).cloned().collect();
        self.set_input(DoubtedNodes(Arc::new(nodes)));
        self.note_availability_changes(&changed);
        changed
    }

    /// For how long this process has known that the node was declared dead; zero if it was not. The clock is monotonic,
    /// because the wall clocks of voters can differ.
    pub fn declared_for(&self, node: &str) -> Duration {
        self.input::<DeclaredDead>().and_then(|nodes| nodes.0.get(node)).copied().unwrap_or_default()
    }

    /// The nodes whose node process gossip suspects. Unlike [`Self::doubted_nodes`], the set is not filtered or damped.
    pub fn silent_nodes(&self) -> &BTreeSet<String> {
        self.input::<SilentNodes>().map_or(&NO_NODES, |nodes| &nodes.0)
    }

    /// The nodes that get no new pods and no API clients: the doubted ones, and suspected ones that keep their traffic.
    pub fn unavailable_nodes(&self) -> impl Iterator<Item = &String> {
        self.doubted_nodes().union(self.suspected_nodes())
    }

    /// Whether the node is among [`Self::unavailable_nodes`].
    pub fn is_unavailable(&self, node: &str) -> bool {
        self.doubted(node) || self.suspected_nodes().contains(node)
    }

    /// Replaces the nodes whose node process is suspected. Returns the nodes for which this is a change.
    pub fn suspect(&mut self, nodes: BTreeSet<String>) -> Vec<String> {
        let changed: Vec<String> = self.suspected_nodes().symmetric_difference(&nodes).cloned().collect();
        self.set_input(SuspectedNodes(nodes));
        self.note_availability_changes(&changed);
        changed
    }

    /// The settings of the failure policy; `None` while the cluster is below its feature level.
    pub fn failure_policy(&self) -> Option<&FailurePolicy> {
        let own = self.input::<FailurePolicy>()?;
        Some(self.live_values().map_or(own, |live| &live.failure_policy))
    }

    /// The current cluster settings; `None` on a node that only has the values it was assembled with.
    pub fn live_values(&self) -> Option<&LiveValues> {
        self.input()
    }

    /// The current settings of the built-in proxy, or their defaults.
    pub fn ingress_settings(&self) -> &IngressSettings {
        static DEFAULTS: std::sync::LazyLock<IngressSettings> = std::sync::LazyLock::new(IngressSettings::default);
        self.live_values().map_or(&DEFAULTS, |live| &live.ingress)
    }

    /// Enables the failure policy. [`Self::live_values`] take precedence over `policy`.
    pub fn enable_failure_policy(&mut self, policy: FailurePolicy) {
        self.set_input(policy);
    }

    fn suspected_nodes(&self) -> &BTreeSet<String> {
        self.input::<SuspectedNodes>().map_or(&NO_NODES, |nodes| &nodes.0)
    }

    fn note_availability_changes(&mut self, nodes: &[String]) {
        for node in nodes {
            self.note_offer_change(node.as_str().into(), self.revision);
        }
    }
}
