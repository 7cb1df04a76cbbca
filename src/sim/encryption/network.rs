//! Delivers packets between simulated WireGuard devices by their keys and allowed IPs. Sessions and NAT are not modelled.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use shoal_model::Cidr;
use shoal_runtime::hollow::HollowTunnels;

#[derive(Default)]
pub(super) struct TunnelNetwork {
    /// The pod range and the tunnels of each machine.
    pub machines: Vec<(Cidr, Arc<HollowTunnels>)>,
    /// Senders and receivers between which WireGuard's packets are dropped.
    pub blocked: BTreeSet<(usize, usize)>,
}

impl TunnelNetwork {
    /// Whether a packet and its reply both arrive.
    pub fn connects(&self, source: IpAddr, target: IpAddr) -> bool {
        self.deliver(source, target).and(self.deliver(target, source)).is_some()
    }

    fn deliver(&self, source: IpAddr, target: IpAddr) -> Option<()> {
        let owner = |address: IpAddr| self.machines.iter().position(|(pods, _)| pods.contains(address));
        let receiver = owner(target)?;
        let first = self.hop(owner(source)?, source, target)?;
        (first == receiver || self.hop(first, source, target)? == receiver).then_some(())
    }

    fn hop(&self, from: usize, source: IpAddr, target: IpAddr) -> Option<usize> {
        let to = self.lookup(from, target)?;
        (self.lookup(to, source)? == from && !self.blocked.contains(&(from, to))).then_some(to)
    }

    /// The machine whose key the device of `machine` uses for `address`.
    fn lookup(&self, machine: usize, address: IpAddr) -> Option<usize> {
        let key = self.machines.get(machine)?.1.state.lock().peer_for(address)?;
        self.machines.iter().position(|(_, tunnels)| tunnels.state.lock().key == Some(key))
    }
}
