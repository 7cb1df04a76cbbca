//! Node events for the lasting faults in the driver's report.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::executor::Executor;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::net::tunnels::{TunnelPath, TunnelReport};
use shoal_view::ObjectCache;

/// A fault is recorded if two checks at this interval find it. This is also the timeout of a write.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of faults that have an event at one time.
const MAX_FAULTS: usize = 5;

/// The reason and message of an event.
type Fault = (&'static str, String);

/// Records each fault once, until it has ended.
pub(super) async fn record(mut reports: watch::Receiver<TunnelReport>, cache: &ObjectCache, agent: &dyn Executor) {
    let mut earlier = BTreeSet::new();
    let mut recorded = BTreeSet::new();
    while reports.changed().await.is_ok() {
        let name = reports.borrow().node.clone();
        let nodes = cache.snapshot().nodes().clone();
        let found = faults(&reports.borrow(), &|node| nodes.get(node).is_some_and(|entry| entry.ready));
        recorded.retain(|fault: &Fault| found.contains(fault));
        for fault in &found {
            let node = cache.snapshot().get(&ObjectKey::new(id::NODES, "", &name)).cloned();
            let Some(node) = node.filter(|_| earlier.contains(fault) && !recorded.contains(fault)) else { continue };
            let event = shoal_plan::event(&node, true, fault.0, fault.1.clone());
            if let Ok(Ok(_)) = timeout(CHECK_INTERVAL, agent.execute(&format!("system:node:{name}"), 0, event)).await {
                recorded.insert(fault.clone());
            }
        }
        earlier = found;
        sleep(CHECK_INTERVAL).await;
    }
}

/// A fault of this node explains those of its paths, and a node that is not Ready has events of its own.
fn faults(report: &TunnelReport, is_ready: &dyn Fn(&str) -> bool) -> BTreeSet<Fault> {
    if let Some(problem) = &report.problem {
        return BTreeSet::from([("WireGuardFailed", problem.clone())]);
    }
    let faults = report.peers.iter().filter(|peer| is_ready(&peer.node)).filter_map(|peer| {
        let is_up = matches!(peer.path, TunnelPath::Direct | TunnelPath::Relayed);
        let reason = if is_up { "NodeAddressShared" } else { "WireGuardPeerUnreachable" };
        Some((reason, format!("node {}: {}", peer.node, peer.problem.as_ref()?)))
    });
    faults.take(MAX_FAULTS).collect_tree()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::net::tunnels::PeerTunnel;

    #[test]
    fn encryption_events_are_limited_and_name_the_cause() {
        let down = |nth: u8| PeerTunnel {
            node: format!("n{nth}"),
            path: TunnelPath::Down,
            problem: Some("blocked".into()),
            ..PeerTunnel::default()
        };
        let mut report = TunnelReport { peers: (0..20).map(down).collect(), ..TunnelReport::default() };
        assert_eq!(faults(&report, &|_| true).len(), MAX_FAULTS);
        let expected = BTreeSet::from([("WireGuardPeerUnreachable", "node n9: blocked".to_owned())]);
        assert_eq!(faults(&report, &|node| node == "n9"), expected);
        report.problem = Some("no device".into());
        assert_eq!(faults(&report, &|_| true), BTreeSet::from([("WireGuardFailed", "no device".to_owned())]));
    }
}
