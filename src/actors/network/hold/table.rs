//! The Service addresses at which this node may hold connections, and the connections that it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::Instant;

use shoal_model::{CollectTree as _, IpFamily, ObjectKey, Timestamp};
use shoal_plan::net::Protocol;
use shoal_plan::net::hold::{CLOSED_FOR, HOLD_TIMEOUT, HeldPort, MAX_HELD, MAX_HELD_PER_SERVICE};
use shoal_plan::net::services::table::{Backends, Changed, Clients, Frontend};
use shoal_runtime::network::services::hold::SynPacket;

#[derive(Default)]
pub struct HoldTable {
    fronts: BTreeMap<Frontend, FrontState>,
    /// By Service, then by the addresses of the client and the Service.
    held: BTreeMap<ObjectKey, BTreeMap<(SocketAddr, SocketAddr), HeldSyn>>,
}

struct FrontState {
    wanted: Arc<Backends>,
    /// Set while the front has endpoints but is still held, because they may not listen yet.
    warming_since: Option<Instant>,
    /// The end of the closure. `None` without a closure, or if it has expired.
    closed_until: Option<Instant>,
}

struct HeldSyn {
    syn: SynPacket,
    front: Frontend,
    since: Instant,
}

impl HoldTable {
    pub fn is_empty(&self) -> bool {
        self.fronts.is_empty() && self.held.is_empty()
    }

    /// Records changed fronts, and returns the changes for the kernel. With `warms`, a held front that gets endpoints
    /// stays held until [`Self::finish_warming`].
    pub fn change(&mut self, changed: &Changed, warms: bool, now: Instant) -> Changed {
        let mut rules = changed.clone();
        for (front, backends) in &mut rules {
            let before = self.fronts.remove(front);
            let Some(wanted) = backends.clone().filter(|backends| backends.hold.is_some()) else { continue };
            let closed_until = match &before {
                Some(before) if closure(&before.wanted) == closure(&wanted) => before.closed_until,
                _ => closure(&wanted).map(|_| now + CLOSED_FOR),
            };
            let was_held = before.filter(|before| warms && before.lacks_endpoints() && !wanted.targets.is_empty());
            let warming_since = was_held.map(|before| before.warming_since.unwrap_or(now));
            let state = FrontState { wanted, warming_since, closed_until };
            *backends = Some(state.rules());
            self.fronts.insert(*front, state);
        }
        rules
    }

    /// The fronts whose endpoints must be probed, with the start of the wait.
    pub fn warming(&self) -> Vec<(Frontend, Arc<Backends>, Instant)> {
        let fronts = self.fronts.iter();
        fronts.filter_map(|(front, state)| Some((*front, Arc::clone(&state.wanted), state.warming_since?))).collect()
    }

    /// Stops holding those of `fronts` that are still warming, and returns the changes for the kernel.
    pub fn finish_warming(&mut self, fronts: &[Frontend]) -> Changed {
        let finish = |front: &Frontend| {
            let state = self.fronts.get_mut(front)?;
            state.warming_since.take().map(|_| (*front, Some(state.rules())))
        };
        fronts.iter().filter_map(finish).collect_tree()
    }

    /// When the next closure expires.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.fronts.values().filter_map(|state| state.closed_until).min()
    }

    /// Ends the closures that have expired, and returns the changes for the kernel.
    pub fn expire_closures(&mut self, now: Instant) -> Changed {
        let expired = self.fronts.iter_mut().filter_map(|(front, state)| {
            state.closed_until.take_if(|until| *until <= now).map(|_| (*front, Some(state.rules())))
        });
        expired.collect_tree()
    }

    /// The Services that accept connections again although they are marked as closed.
    pub fn reopened(&self, now: Instant) -> impl Iterator<Item = &ObjectKey> {
        let open = self.fronts.values().filter(move |state| state.closed_until.is_none_or(|until| until <= now));
        open.filter_map(|state| state.wanted.hold.as_ref()).filter_map(|port| port.closure.and(Some(&port.service)))
    }

    /// The front that a connection to `address` meets, which is that of a node port if no other matches.
    pub fn find(&self, address: SocketAddr) -> Option<(Frontend, &HeldPort)> {
        [address.ip(), IpFamily::of(address.ip()).unspecified()].into_iter().find_map(|ip| {
            let front = Frontend { clients: Clients::Any, address: ip, protocol: Protocol::Tcp, port: address.port() };
            Some((front, self.fronts.get(&front)?.wanted.hold.as_ref()?))
        })
    }

    /// Stores a SYN, unless a limit is reached; the client's retransmission then takes the place of the replay.
    /// Returns whether it is the Service's only one.
    pub fn hold(&mut self, service: &ObjectKey, front: Frontend, syn: SynPacket, now: Instant) -> bool {
        // The first SYN is always stored, or a flood for other Services would keep this one asleep.
        if self.held.contains_key(service) && self.held.values().map(BTreeMap::len).sum::<usize>() >= MAX_HELD {
            return false;
        }
        let held = self.held.entry(service.clone()).or_default();
        let is_first = held.is_empty();
        let key = (syn.client, syn.service);
        let since = held.remove(&key).map_or(now, |earlier| earlier.since);
        if held.len() < MAX_HELD_PER_SERVICE {
            held.insert(key, HeldSyn { syn, front, since });
        }
        is_first
    }

    /// Whether the kernel holds new connections at a front.
    pub fn is_held(&self, front: &Frontend) -> bool {
        self.both(front).into_iter().flatten().any(FrontState::is_held)
    }

    /// Removes the SYNs of fronts that are no longer held, and returns those to replay.
    pub fn take_released(&mut self) -> Vec<SynPacket> {
        let fronts: BTreeSet<Frontend> =
            self.held.values().flat_map(BTreeMap::values).map(|one| one.front).collect_tree();
        let open: BTreeSet<Frontend> = fronts.into_iter().filter(|front| !self.is_held(front)).collect_tree();
        // A replayed packet counts as one from inside the cluster. If externalTrafficPolicy gives outside clients other
        // endpoints, only the client's retransmission takes the right path.
        let is_replayed = |table: &Self, front: &Frontend| match table.both(front) {
            [Some(any), Some(inside)] => any.wanted.targets == inside.wanted.targets,
            _ => true,
        };
        let replayed: BTreeSet<Frontend> = open.iter().filter(|front| is_replayed(self, front)).copied().collect_tree();
        let released = self.take(|one| open.contains(&one.front));
        released.into_iter().filter(|one| replayed.contains(&one.front)).map(|one| one.syn).collect()
    }

    /// Removes the SYNs that have waited too long.
    pub fn take_expired(&mut self, now: Instant) -> Vec<SynPacket> {
        self.take(|one| now >= one.since + HOLD_TIMEOUT).into_iter().map(|one| one.syn).collect()
    }

    /// The Services with held connections.
    pub fn demanded(&self) -> Vec<ObjectKey> {
        self.held.keys().cloned().collect()
    }

    /// The Services whose connections this node would hold.
    pub fn services(&self) -> BTreeSet<ObjectKey> {
        self.fronts.values().filter_map(|state| Some(state.wanted.hold.as_ref()?.service.clone())).collect_tree()
    }

    /// The ports of all fronts.
    pub fn ports(&self) -> BTreeSet<u16> {
        self.fronts.keys().map(|front| front.port).collect_tree()
    }

    fn take(&mut self, is_taken: impl Fn(&HeldSyn) -> bool) -> Vec<HeldSyn> {
        let mut taken = Vec::new();
        self.held.retain(|_, held| {
            taken.extend(held.extract_if(.., |_, one| is_taken(one)).map(|(_, one)| one));
            !held.is_empty()
        });
        taken
    }

    /// The states of a front for all clients, and for those inside the cluster.
    fn both(&self, front: &Frontend) -> [Option<&FrontState>; 2] {
        [Clients::Any, Clients::Cluster].map(|clients| self.fronts.get(&Frontend { clients, ..*front }))
    }
}

impl FrontState {
    fn is_held(&self) -> bool {
        self.closed_until.is_some() || self.lacks_endpoints()
    }

    fn lacks_endpoints(&self) -> bool {
        self.warming_since.is_some() || self.wanted.is_held()
    }

    /// The backends for the kernel.
    fn rules(&self) -> Arc<Backends> {
        let mut backends = Backends::clone(&self.wanted);
        if self.warming_since.is_some() {
            backends.targets.clear();
        }
        if let Some(port) = &mut backends.hold {
            port.closure = self.closed_until.and(port.closure);
        }
        Arc::new(backends)
    }
}

fn closure(backends: &Backends) -> Option<Timestamp> {
    backends.hold.as_ref()?.closure
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_kube::resource::id;

    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 5);
    const FRONT: Frontend =
        Frontend { clients: Clients::Any, address: std::net::IpAddr::V4(ADDRESS), protocol: Protocol::Tcp, port: 80 };

    fn service() -> ObjectKey {
        ObjectKey::new(id::SERVICES, "shop", "web")
    }

    fn endpoints(count: usize) -> Changed {
        closed(count, None)
    }

    fn closed(count: usize, closure: Option<i64>) -> Changed {
        let hold = Some(HeldPort { service: service(), name: "".into(), closure: closure.map(Timestamp) });
        let backends = Backends { targets: vec![([10, 244, 0, 9].into(), 8080); count], hold, ..Backends::default() };
        [(FRONT, Some(Arc::new(backends)))].into()
    }

    fn syn(port: u16) -> SynPacket {
        let ip = [0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6, 0, 0, 10, 244, 0, 2];
        let rest = [0, 80, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 2, 0, 0, 0, 0, 0, 0];
        SynPacket::parse(&[&ip[..], &ADDRESS.octets(), &port.to_be_bytes(), &rest].concat()).unwrap()
    }

    #[test]
    fn held_connections_are_released_when_the_closure_expires() {
        let (mut table, now) = (HoldTable::default(), Instant::now());
        let end = now + CLOSED_FOR;
        assert_eq!(table.change(&closed(1, Some(1)), true, now), closed(1, Some(1)));
        table.hold(&service(), FRONT, syn(1), now);
        table.change(&closed(2, Some(1)), true, now + CLOSED_FOR / 2);
        assert_eq!((table.take_released(), table.next_expiry(), table.reopened(now).count()), (vec![], Some(end), 0));
        assert_eq!(table.expire_closures(end), endpoints(2));
        assert_eq!((table.take_released(), table.reopened(end).count()), (vec![syn(1)], 1));
        assert_eq!(table.change(&closed(1, Some(1)), true, end), endpoints(1));
        assert_eq!(table.change(&closed(1, Some(2)), true, end), closed(1, Some(2)));
    }

    #[test]
    fn held_connections_are_released_once_when_the_endpoints_are_warm() {
        let (mut table, now) = (HoldTable::default(), Instant::now());
        table.change(&endpoints(0), true, now);
        assert_eq!(table.find(syn(1).service).map(|(front, _)| front), Some(FRONT));
        assert_eq!([1, 2, 1].map(|port| table.hold(&service(), FRONT, syn(port), now)), [true, false, false]);
        assert_eq!(table.change(&endpoints(1), true, now), endpoints(0));
        assert_eq!((table.take_released(), table.demanded()), (vec![], vec![service()]));
        assert_eq!(table.finish_warming(&[FRONT]), endpoints(1));
        assert_eq!((table.take_released(), table.demanded()), (vec![syn(1), syn(2)], vec![]));
        assert_eq!(table.change(&endpoints(2), true, now), endpoints(2));
    }

    #[test]
    fn held_connections_are_limited_in_number_and_time() {
        let (mut table, now) = (HoldTable::default(), Instant::now());
        table.change(&endpoints(0), true, now);
        for port in 0..5000 {
            table.hold(&service(), FRONT, syn(port), now);
        }
        // A retransmission does not extend the time.
        table.hold(&service(), FRONT, syn(0), now + HOLD_TIMEOUT / 2);
        assert_eq!(table.take_expired(now + HOLD_TIMEOUT / 2), []);
        assert_eq!(table.take_expired(now + HOLD_TIMEOUT).len(), MAX_HELD_PER_SERVICE);
        assert_eq!(table.demanded(), []);
    }

    #[test]
    fn held_connections_of_other_services_do_not_prevent_a_wake_up() {
        let (mut table, now) = (HoldTable::default(), Instant::now());
        for other in 0..5 {
            let other = ObjectKey::new(id::SERVICES, "shop", &format!("other-{other}"));
            for port in 0..4000 {
                table.hold(&other, FRONT, syn(port), now);
            }
        }
        assert_eq!([1, 2].map(|port| table.hold(&service(), FRONT, syn(port), now)), [true, false]);
        assert_eq!(table.take_expired(now + HOLD_TIMEOUT).len(), MAX_HELD + 1);
    }
}
