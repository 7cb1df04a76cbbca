//! The health verdict at the top of `shoal status`.

use serde::{Deserialize, Serialize};

use super::admission::is_metrics_api;
use super::{QuorumContact, RaftRole, StatusReport};

/// Maximum number of names in one reason.
const MAX_NAMES: usize = 8;

/// The overall state of the cluster, as one node sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ClusterHealth {
    Healthy,
    /// Writes are refused.
    NoQuorum,
    /// Something needs attention. Also stands for a state that only a newer release knows.
    #[default]
    #[serde(other)]
    Degraded,
}

/// The overall state and its reasons.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthVerdict {
    pub health: ClusterHealth,
    /// One sentence for each problem, the most severe first. Empty if the cluster is healthy.
    pub reasons: Vec<String>,
}

impl HealthVerdict {
    /// Adds problems. Without a quorum they are ignored, because they derive from stale Node objects.
    pub fn degrade(&mut self, reasons: &[String]) {
        if !reasons.is_empty() && self.health != ClusterHealth::NoQuorum {
            self.health = ClusterHealth::Degraded;
            self.reasons.extend_from_slice(reasons);
        }
    }
}

/// Evaluates a report.
pub fn verdict(report: &StatusReport) -> HealthVerdict {
    if report.removed {
        // A removed node reaches no quorum either, but `shoal recover` would split the cluster.
        let reason = format!(
            "node {} was removed from the cluster; `shoal down` stops its containers, \
             and it can join again after `shoal down --reset`, which keeps its local volumes",
            report.quorum.me
        );
        return HealthVerdict { health: ClusterHealth::Degraded, reasons: vec![reason] };
    }
    if let QuorumContact::Lost { seconds } = report.contact {
        // The Node objects are stale without a quorum.
        let reasons = [no_quorum(report, seconds), local_problems(report)].concat();
        return HealthVerdict { health: ClusterHealth::NoQuorum, reasons };
    }
    let mut extensions = report.admission.problems();
    for (name, why) in &report.unavailable_apis {
        let effect = if is_metrics_api(name) { "" } else { " and blocks namespace deletion" };
        extensions.push(format!("APIService {name} is unavailable{effect}: {why}"));
    }
    let reasons = [quorum_problems(report), local_problems(report), extensions, cluster_problems(report)].concat();
    let health = if reasons.is_empty() { ClusterHealth::Healthy } else { ClusterHealth::Degraded };
    HealthVerdict { health, reasons }
}

fn no_quorum(report: &StatusReport, seconds: u64) -> Vec<String> {
    let quorum = &report.quorum;
    let state = format!("no quorum for {seconds} s: writes are refused, running pods keep running");
    if !report.missing_addresses.is_empty() {
        // The other voters may be running, and `shoal recover` would split the cluster.
        return vec![state];
    }
    let down = quorum.voters_down();
    if quorum.failure_tolerance().is_some() {
        let advice = "a majority of the voters responds but has no leader: check their logs, disks and network";
        return vec![state, advice.to_owned()];
    }
    let advice = "start the voters that are down, or repair the network; only if they are permanently lost, run `shoal \
         recover` on a remaining voter or standby";
    [Some(state), listed(&format!("voters that {} cannot reach", quorum.me), down), Some(advice.to_owned())]
        .into_iter()
        .flatten()
        .collect()
}

fn quorum_problems(report: &StatusReport) -> Vec<String> {
    let quorum = &report.quorum;
    if quorum.me.is_empty() {
        return vec!["the state of the quorum is unknown: only administrators can read it".to_owned()];
    }
    let at_risk = if quorum.failure_tolerance() == Some(0) { "; one more loss ends the quorum" } else { "" };
    let standbys = quorum.replicas.iter().filter(|one| one.standing == RaftRole::Learner);
    let standbys_down = standbys.filter(|one| one.reachable == Some(false)).map(|one| one.node.as_str());
    let problems = [
        (report.contact == QuorumContact::Unconfirmed || quorum.leader.is_none())
            .then(|| "no leader is confirmed: an election is in progress, or the voters are slow".to_owned()),
        listed("voters down", quorum.voters_down()).map(|down| down + at_risk),
        report.detached.then(|| {
            format!(
                "node {} does not follow the leader: check its disk, and that `shoal members` on the leader lists it",
                quorum.me
            )
        }),
        listed("standbys down", standbys_down),
        quorum.changing_voters.then(|| "the voters are being changed".to_owned()),
    ];
    problems.into_iter().flatten().collect()
}

/// Problems of the responding node.
fn local_problems(report: &StatusReport) -> Vec<String> {
    let (quorum, me) = (&report.quorum, &report.quorum.me);
    let failing = report.tasks.iter().filter(|task| task.failing).map(|task| task.name.as_str());
    let is_cut_off = quorum.worker.as_ref().is_some_and(|worker| worker.follows.is_none());
    let missing = report.missing_addresses.iter().map(String::as_str);
    let problems = [
        listed(&format!("the host of {me} no longer has the node's address"), missing).map(|problem| {
            problem + "; restore it, or restart the node, with --join HOST:PORT if the other nodes have moved too"
        }),
        quorum.disk.full.then(|| format!("the disk of {me} is full")),
        listed(&format!("failing tasks on {me}"), failing),
        is_cut_off.then(|| format!("worker {me} receives no updates from a replica")),
    ];
    let alarms = quorum.alarms.iter().map(|alarm| format!("alarm: {alarm}"));
    alarms.chain(problems.into_iter().flatten()).collect()
}

fn cluster_problems(report: &StatusReport) -> Vec<String> {
    let quorum = &report.quorum;
    let not_ready = report.nodes.iter().filter(|node| !node.ready).map(|node| node.name.as_str());
    let pressed = report.nodes.iter().filter(|node| !node.pressure.is_empty());
    let pressed: Vec<String> = pressed.map(|node| format!("{} ({})", node.name, node.pressure.join(", "))).collect();
    let failing = quorum.actors.iter().filter(|actor| actor.failures.is_some_and(|failures| failures > 0));
    let is_registered = quorum.me.is_empty() || report.nodes.iter().any(|node| node.name == quorum.me);
    let dead = report.members.get("dead").copied().unwrap_or_default();
    let unreadable = quorum.unreadable.count;
    let problems = [
        report.restoring.then(|| {
            let scope = report.restoring_namespace.as_ref().map(|name| format!(" of namespace {name}"));
            format!(
                "a restore{} is unfinished; if no `shoal restore` is running, run it again with the same backup, \
                 or repeat the interrupted `shoal import`",
                scope.unwrap_or_default()
            )
        }),
        report.backups.as_ref().and_then(|backups| backups.problem.clone()),
        failed_manifests(report),
        (!is_registered).then(|| format!("node {} has no Node object", quorum.me)),
        // A dead member's Node stays Ready until the leader declares it.
        (dead > not_ready.clone().count()).then(|| format!("dead members: {dead}; `shoal members` lists them")),
        listed("nodes not ready", not_ready),
        listed("nodes under pressure", pressed.iter().map(String::as_str)),
        listed("failing controllers", failing.map(|actor| actor.name.as_str())),
        (unreadable > 0).then(|| format!("objects that cannot be decoded: {unreadable}")),
    ];
    problems.into_iter().flatten().collect()
}

fn failed_manifests(report: &StatusReport) -> Option<String> {
    let nodes = report.manifests.iter().flat_map(|manifests| &manifests.nodes);
    let files = nodes.flat_map(|(node, one)| one.failures.keys().map(move |name| format!("{name} on {node}")));
    listed("manifests that failed to apply", files.collect::<Vec<_>>().iter().map(String::as_str))
}

/// `label: a, b and 3 more`; `None` without names.
fn listed<'a>(label: &str, names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut names = names.into_iter();
    let shown: Vec<&str> = names.by_ref().take(MAX_NAMES).collect();
    let more = match names.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!shown.is_empty()).then(|| format!("{label}: {}{more}", shown.join(", ")))
}
