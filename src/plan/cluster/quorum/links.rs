//! Which replicas reach each other without a relay, according to their own reports.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The path between two replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkKind {
    /// Both report a connection without a relay.
    Direct,
    /// Both respond to the leader, and at least one reports a relay or no connection.
    Indirect,
    /// One runs a release without reports.
    Unreported,
}

/// The last known path between two replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerLink {
    pub kind: LinkKind,
    /// For how long every survey has found this kind.
    pub age: Duration,
}

/// A replica's response to a survey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkReport {
    /// For each peer of the request, whether the connection is direct; `None` without a connection.
    Peers(Vec<Option<bool>>),
    /// Its release has no reports.
    Unsupported,
    /// It did not respond, or was not asked.
    Missing,
}

impl LinkReport {
    /// Whether the connection to the peer at `index` is direct; `None` if none is reported.
    pub fn is_direct(&self, index: usize) -> Option<bool> {
        match self {
            Self::Peers(peers) => *peers.get(index)?,
            Self::Unsupported | Self::Missing => None,
        }
    }
}

/// The links between the replicas of the last survey, by Raft ID.
#[derive(Debug, Default)]
pub struct LinkTable(BTreeMap<u64, BTreeMap<u64, PeerLink>>);

impl LinkTable {
    /// Records a survey that ended `elapsed` after the previous one. `reports` and their peers have the order of `ids`.
    ///
    /// A report affects only the links of its sender.
    pub fn record(&mut self, ids: &[u64], reports: &[LinkReport], elapsed: Duration) {
        let before = std::mem::take(&mut self.0);
        let all = || ids.iter().zip(reports).enumerate();
        for (index, (id, report)) in all() {
            for (peer_index, (peer, peer_report)) in all().filter(|(other, _)| *other != index) {
                let known = before.get(id).and_then(|links| links.get(peer));
                let ends = [report.is_direct(peer_index), peer_report.is_direct(index)];
                let found = match (report, peer_report) {
                    (LinkReport::Missing, _) | (_, LinkReport::Missing) => None,
                    (LinkReport::Unsupported, _) | (_, LinkReport::Unsupported) => Some(LinkKind::Unreported),
                    _ if ends == [Some(true); 2] => Some(LinkKind::Direct),
                    _ => Some(LinkKind::Indirect),
                };
                let confirmed = known.filter(|known| Some(known.kind) == found);
                let age = confirmed.map_or(Duration::ZERO, |known| known.age + elapsed);
                if let Some(kind) = found.or(known.map(|known| known.kind)) {
                    self.0.entry(*id).or_default().insert(*peer, PeerLink { kind, age });
                }
            }
        }
    }

    /// The links of one replica.
    pub fn of(&self, id: u64) -> BTreeMap<u64, PeerLink> {
        self.0.get(&id).cloned().unwrap_or_default()
    }
}

/// A node without which some nodes cannot reach each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OnlyLink {
    pub node: String,
    /// The pairs for which it is the only possible relay.
    pub between: Vec<[String; 2]>,
}

impl std::fmt::Display for OnlyLink {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let pairs: Vec<String> = self.between.iter().map(|pair| pair.join(" and ")).collect();
        let pairs = pairs.join(", ");
        write!(out, "{} is the only link between {pairs}; connect them, or add a node that both reach", self.node)
    }
}

/// Finds the relayed pairs that have one direct peer in common. `reports` are those of the first of `nodes`.
pub fn only_links(nodes: &[String], reports: &[LinkReport]) -> Vec<OnlyLink> {
    let mut found: Vec<OnlyLink> = Vec::new();
    let all = || nodes.iter().zip(reports).enumerate();
    for (index, (name, report)) in all() {
        for (peer_index, (peer, peer_report)) in all().skip(index + 1) {
            if ![report.is_direct(peer_index), peer_report.is_direct(index)].contains(&Some(false)) {
                continue;
            }
            let is_common = |at| [report.is_direct(at), peer_report.is_direct(at)] == [Some(true); 2];
            let mut relays = nodes.iter().enumerate().filter(|(at, _)| is_common(*at));
            let (Some((_, relay)), None) = (relays.next(), relays.next()) else { continue };
            let pair = [name.clone(), peer.clone()];
            match found.iter_mut().find(|link| link.node == *relay) {
                Some(link) => link.between.push(pair),
                None => found.push(OnlyLink { node: relay.clone(), between: vec![pair] }),
            }
        }
    }
    found
}
