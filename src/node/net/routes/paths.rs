//! Choice between a direct route and the tunnel for one peer, from the replies to probes.
//!
//! A probe counts only if its reply returns on the path that the request took, so both nodes reach the same result. A route
//! changes only when the other path is known to work: silence on both paths changes nothing.

use std::time::Duration;

use shoal_model::{Backoff, Cidr};

use super::{Admitted, Leg, OverlaySettings, RouteTable, mac, tunnel};

/// Shortest interval between two rounds of probes to one peer.
pub const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// Unanswered rounds before the tunnel is tried, and rounds that only the tunnel must answer before it replaces a direct route.
const FALLBACK_ROUNDS: u32 = 3;
/// Unanswered rounds before a peer is reported; they take about 15 s.
const REPORT_ROUNDS: u32 = 9;
/// Interval between probes of a working path: this at least, and `RECHECK_PER_PEER` for each peer.
const RECHECK: Duration = Duration::from_secs(10);
const RECHECK_PER_PEER: Duration = Duration::from_millis(200);

/// The setting `network.routing`: how pods of a node on the same link are reached. Other nodes always need the tunnel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Routing {
    /// Directly if a probe between the pod ranges succeeds, otherwise through the tunnel.
    #[default]
    Auto,
    /// Directly, without waiting for a probe.
    Direct,
    /// Through the tunnel.
    Tunnel,
}

/// How packets travel to a peer's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerPath {
    /// Unencapsulated, with the peer as the next hop.
    Direct,
    /// In VXLAN.
    Tunnel,
}

/// Probe results and the chosen path for one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathState {
    /// `None` until the first probes are answered or have timed out.
    path: Option<PeerPath>,
    /// Whether probes may change `path`.
    is_automatic: bool,
    /// Rounds sent since the last reply on `path`.
    unanswered: u32,
    /// Rounds that the tunnel has answered since the last direct reply.
    tunnel_only: u32,
    /// Whether the tunnel has answered the current round.
    tunnel_answered: bool,
    /// Times since the prober started.
    last_round: Option<Duration>,
    due: Duration,
}

impl PathState {
    /// A peer whose path follows the probes. `installed` is the route that the kernel already has.
    pub fn automatic(installed: Option<PeerPath>) -> Self {
        Self {
            path: installed,
            is_automatic: true,
            unanswered: 0,
            tunnel_only: 0,
            tunnel_answered: false,
            last_round: None,
            due: Duration::ZERO,
        }
    }

    /// A peer with only one possible path. It is probed so that a failure can be reported.
    pub fn fixed(path: PeerPath) -> Self {
        Self { is_automatic: false, ..Self::automatic(Some(path)) }
    }

    /// The path that the route should take.
    pub fn path(&self) -> Option<PeerPath> {
        self.path
    }

    /// The only possible path; `None` if probes choose it.
    pub fn fixed_path(&self) -> Option<PeerPath> {
        self.path.filter(|_| !self.is_automatic)
    }

    /// Whether the tunnel must be ready for probes although the route is direct.
    pub fn needs_standby(&self) -> bool {
        self.is_automatic && self.path == Some(PeerPath::Direct) && self.unanswered > FALLBACK_ROUNDS
    }

    /// Whether no probe on the chosen path has been answered for a long time.
    pub fn is_unreachable(&self) -> bool {
        self.unanswered > REPORT_ROUNDS
    }

    /// When the next round is due.
    pub fn due(&self) -> Duration {
        self.due
    }

    /// Whether this node would send pod traffic on `path`, and so answers probes there.
    pub fn allows(&self, path: PeerPath) -> bool {
        self.is_automatic || self.path == Some(path)
    }

    /// Starts a round and returns the paths to probe. `peers` is the number of all peers.
    pub fn start_round(&mut self, now: Duration, peers: usize) -> Vec<PeerPath> {
        if self.path.is_none() && self.unanswered >= FALLBACK_ROUNDS {
            self.path = Some(PeerPath::Tunnel);
        }
        if std::mem::take(&mut self.tunnel_answered) {
            self.tunnel_only += 1;
        }
        if self.tunnel_only >= FALLBACK_ROUNDS {
            (self.path, self.unanswered, self.tunnel_only) = (Some(PeerPath::Tunnel), 0, 0);
        }
        self.unanswered = self.unanswered.saturating_add(1);
        let interval =
            Backoff::new(MIN_INTERVAL, recheck(peers)).delay(self.unanswered.saturating_sub(FALLBACK_ROUNDS));
        (self.last_round, self.due) = (Some(now), now + interval);
        let uses_tunnel = self.path == Some(PeerPath::Tunnel) || self.needs_standby();
        let paths = [(PeerPath::Direct, self.allows(PeerPath::Direct)), (PeerPath::Tunnel, uses_tunnel)];
        paths.into_iter().filter_map(|(path, is_probed)| is_probed.then_some(path)).collect()
    }

    /// Records a reply that arrived on the path of its request.
    pub fn on_reply(&mut self, path: PeerPath, now: Duration, peers: usize) {
        if self.is_automatic && path == PeerPath::Direct {
            self.path = Some(path);
        }
        if self.path == Some(path) {
            (self.unanswered, self.tunnel_only, self.tunnel_answered) = (0, 0, false);
            self.due = now + recheck(peers);
        } else if self.needs_standby() {
            self.tunnel_answered = true;
            self.hurry();
        }
    }

    /// Records a probe from the peer. If it suggests that a path has started to work, the next round is brought forward: with
    /// strict `rp_filter`, no traffic passes while the two nodes disagree.
    pub fn on_request(&mut self, path: PeerPath) {
        if self.allows(path) && (self.path != Some(path) || self.unanswered > 0) {
            self.hurry();
        }
    }

    fn hurry(&mut self) {
        self.due = self.due.min(self.last_round.map_or(Duration::ZERO, |last| last + MIN_INTERVAL));
    }
}

impl RouteTable {
    /// The path of the route to a peer's pods, if there is a route.
    pub fn path_to(&self, pods: Cidr) -> Option<PeerPath> {
        self.routes.get(&pods).map(|hop| if hop.leg == Leg::Tunnel { PeerPath::Tunnel } else { PeerPath::Direct })
    }

    /// Prepares the tunnel to a peer on a link with this `mtu`, without routing through it, so that it can be probed.
    pub fn add_standby(&mut self, settings: &OverlaySettings, peer: &Admitted, mtu: u32) {
        self.neighbours.insert(peer.endpoint, mac(peer.endpoint));
        self.forwards.insert(mac(peer.endpoint), peer.address);
        self.tunnel = self.tunnel.take().into_iter().chain(tunnel(settings, mtu)).min_by_key(|tunnel| tunnel.mtu);
    }
}

fn recheck(peers: usize) -> Duration {
    RECHECK.max(RECHECK_PER_PEER * u32::try_from(peers).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::PeerPath::{Direct, Tunnel};
    use super::*;

    /// Runs `rounds` rounds in which the paths of `working` answer.
    fn run(state: &mut PathState, rounds: u32, working: &[PeerPath]) {
        for _ in 0..rounds {
            let now = state.due();
            for path in state.start_round(now, 2).into_iter().filter(|path| working.contains(path)) {
                state.on_reply(path, now, 2);
            }
        }
    }

    #[test]
    fn path_follows_the_replies() {
        let cases: [(Option<PeerPath>, &[PeerPath], PeerPath, bool); 9] = [
            (None, &[Direct], Direct, false),
            (None, &[Direct, Tunnel], Direct, false),
            (None, &[Tunnel], Tunnel, false),
            (None, &[], Tunnel, true),
            (Some(Direct), &[Direct], Direct, false),
            (Some(Direct), &[Tunnel], Tunnel, false),
            (Some(Direct), &[], Direct, true),
            (Some(Tunnel), &[Direct, Tunnel], Direct, false),
            (Some(Tunnel), &[], Tunnel, true),
        ];
        for (installed, working, path, is_unreachable) in cases {
            let mut state = PathState::automatic(installed);
            run(&mut state, 20, working);
            assert_eq!(
                (state.path(), state.is_unreachable()),
                (Some(path), is_unreachable),
                "{installed:?} {working:?}"
            );
        }
    }

    #[test]
    fn new_peer_has_no_route_until_the_first_probes_time_out() {
        let mut state = PathState::automatic(None);
        run(&mut state, FALLBACK_ROUNDS, &[Tunnel]);
        assert_eq!(state.path(), None);
        run(&mut state, 1, &[Tunnel]);
        assert_eq!(state.path(), Some(Tunnel));
    }

    #[test]
    fn direct_route_survives_an_outage_after_which_the_tunnel_answers_first() {
        let mut state = PathState::automatic(Some(Direct));
        run(&mut state, 20, &[]);
        run(&mut state, 1, &[Tunnel]);
        assert_eq!((state.path(), state.needs_standby()), (Some(Direct), true));
        run(&mut state, 1, &[Direct, Tunnel]);
        assert_eq!((state.path(), state.needs_standby(), state.is_unreachable()), (Some(Direct), false, false));
    }

    #[test]
    fn fixed_path_is_reported_but_never_changed() {
        for (path, other) in [(Direct, Tunnel), (Tunnel, Direct)] {
            let mut state = PathState::fixed(path);
            run(&mut state, 20, &[other]);
            state.on_reply(other, Duration::ZERO, 2);
            assert_eq!((state.path(), state.is_unreachable(), state.allows(other)), (Some(path), true, false));
        }
    }

    #[test]
    fn direct_probe_from_a_tunnelled_peer_brings_the_next_round_forward() {
        let mut state = PathState::automatic(Some(Tunnel));
        run(&mut state, 1, &[Tunnel]);
        state.on_request(Tunnel);
        assert_eq!(state.due(), RECHECK);
        state.on_request(Direct);
        assert_eq!(state.due(), MIN_INTERVAL);
    }
}
