//! Services in nftables. A packet costs one lookup, however many services there are: one map says to which chain an address leads,
//! another one which endpoint it is, by address and a random number below their count.
//!
//! Rooms: `render` the table and its elements, `affinity` clients that keep their endpoint, `conntrack` what the kernel remembers of endpoints that are gone.

mod affinity;
pub(super) mod conntrack;
pub mod hold;
mod render;
mod unanswered;

pub(super) use render::connection_label;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_node::net::Protocol;
use shoal_node::net::frontends::{Backends, Changed, Clients, Frontend};
use shoal_node::net::hold::CLOSED_FOR;
use shoal_world::task::spawn_blocking;

use super::{Cidr, IpRanges};
use crate::Error;
use crate::nft::kept::{Definition, Element, KeptTable};
use conntrack::RemovedBackend;
pub use conntrack::{TrackedConnection, tcp_connections};
use hold::SynTrap;
use unanswered::{Frontends, UnansweredSweeper};

/// Leads what comes for services to their endpoints.
#[async_trait]
pub trait ServiceRules: Send + Sync + 'static {
    /// Takes over what has changed. The first call must tell everything: it takes the place of what an earlier process left.
    ///
    /// # Errors
    /// Where the kernel refuses; the next call makes up for it.
    async fn change(&self, changed: &Changed) -> Result<(), Error>;

    /// Replaces the load balancer pools.
    ///
    /// # Errors
    /// As [`change`](Self::change).
    async fn set_pools(&self, _pools: &[Cidr]) -> Result<(), Error> {
        Ok(())
    }

    /// Prepares the holding of connections. Call it once, before the first change with a hold. `None` without packets.
    ///
    /// # Errors
    /// If the kernel lacks a feature. No change may have a hold then.
    async fn syn_trap(&self) -> Result<Option<Arc<SynTrap>>, Error> {
        Ok(None)
    }

    /// What it was told of, and leads somewhere now.
    fn known(&self) -> Vec<Frontend>;

    /// Looks whether somebody else has changed the rules, and puts them right; gives whether it had to.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn repair(&self) -> Result<bool, Error>;
}

/// What does not change while a node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceOptions {
    /// The table's name, in family `inet`.
    pub table: String,
    /// The bridge that pods are attached to.
    pub bridge: String,
    /// Addresses of all pods.
    pub cluster: IpRanges,
    /// Addresses of services.
    pub services: IpRanges,
    /// Ports that the node itself listens at: no service has them at the node's own addresses.
    pub own_ports: Vec<u16>,
    /// Addresses of load balancers, without the node's own.
    pub pools: Vec<Cidr>,
}

/// The kernel's nftables.
pub struct KernelServices {
    options: ServiceOptions,
    table: KeptTable,
    fronts: Arc<Mutex<Frontends>>,
    unanswered: UnansweredSweeper,
    /// The body of the chain `hold`.
    hold_rule: OnceLock<String>,
}

impl KernelServices {
    /// Changes nothing yet: what an earlier process left leads on.
    pub fn new(options: ServiceOptions) -> Self {
        let table = KeptTable::new(options.table.clone(), render::frame(&options));
        let unanswered = UnansweredSweeper::default();
        Self { options, table, fronts: Arc::default(), unanswered, hold_rule: OnceLock::new() }
    }
}

#[async_trait]
impl ServiceRules for KernelServices {
    async fn change(&self, changed: &Changed) -> Result<(), Error> {
        let (mut removed, mut added) = (BTreeSet::new(), BTreeSet::new());
        let mut definitions = BTreeMap::new();
        let mut gone = BTreeSet::new();
        let mut closed = Vec::new();
        let mut is_sweep_due = false;
        {
            let mut fronts = self.fronts.lock();
            if fronts.is_empty() {
                // The rules of an earlier process may have had other endpoints.
                is_sweep_due = true;
                definitions = render::usual(&self.options);
            }
            for (front, lead) in changed {
                let before = match lead {
                    Some(lead) => fronts.insert(*front, Arc::clone(lead)),
                    None => fronts.remove(front),
                };
                gone.extend(lost(front, before.as_deref(), lead.as_deref()));
                removed.extend(before.iter().flat_map(|lead| render::elements(front, lead)));
                if let Some(lead) = lead {
                    let closure = render::closure(lead);
                    if closure.is_some() && closure != before.as_deref().and_then(render::closure) {
                        closed.push(render::closed_element(front));
                    }
                    added.extend(render::elements(front, lead));
                    definitions.extend(render::definitions(&self.options, front, lead));
                    let hold = self.hold_rule.get().filter(|_| lead.hold.is_some());
                    definitions.extend(hold.map(|rule| (Definition::Chain(0, "hold".to_owned()), rule.clone())));
                }
            }
        }
        let out: Vec<Element> = removed.difference(&added).cloned().collect();
        let new: Vec<Element> = added.difference(&removed).cloned().collect();
        if !closed.is_empty() {
            self.table.add_expiring(closed, CLOSED_FOR).await;
        }
        self.table.change(&out, &new, definitions).await?;
        is_sweep_due |= gone.iter().any(|lost| lost.protocol == Protocol::Tcp);
        // Established TCP connections may finish. A UDP flow keeps its endpoint until its conntrack entry is deleted.
        gone.retain(|lost| lost.is_sticky || lost.protocol == Protocol::Udp);
        let forgotten = forget(&self.options.table, gone).await;
        // Until its clients are forgotten, session affinity still sends new connections to a removed endpoint.
        if is_sweep_due {
            self.unanswered.request(&self.fronts);
        }
        forgotten
    }

    async fn set_pools(&self, pools: &[Cidr]) -> Result<(), Error> {
        self.table.set_frame(render::frame(&ServiceOptions { pools: pools.to_vec(), ..self.options.clone() })).await
    }

    async fn syn_trap(&self) -> Result<Option<Arc<SynTrap>>, Error> {
        let trap = SynTrap::open()?;
        crate::nft::apply(&trap.trial(&self.options.table)).await?;
        self.hold_rule.get_or_init(|| trap.rule());
        Ok(Some(Arc::new(trap)))
    }

    fn known(&self) -> Vec<Frontend> {
        self.fronts.lock().keys().copied().collect()
    }

    async fn repair(&self) -> Result<bool, Error> {
        self.table.repair().await
    }
}

/// Writes the table with one Service that has session affinity and a source range. It leaves connections alone.
pub(super) async fn write_sample(options: &ServiceOptions) -> Result<(), Error> {
    let pods = options.cluster.primary();
    let address = options.services.primary().network();
    let frontend = Frontend { clients: Clients::Any, address, protocol: Protocol::Tcp, port: 80 };
    let backends =
        Backends { targets: vec![(pods.network(), 80)], sticky: Some(60), sources: vec![pods], ..Backends::default() };
    let elements: Vec<Element> = render::elements(&frontend, &backends).into_iter().collect();
    let table = KeptTable::new(options.table.clone(), render::frame(options));
    table.change(&[], &elements, render::definitions(options, &frontend, &backends)).await
}

async fn forget(table: &str, gone: BTreeSet<RemovedBackend>) -> Result<(), Error> {
    if gone.is_empty() {
        return Ok(());
    }
    affinity::forget_clients(table, &gone).await?;
    let forgotten = spawn_blocking(move || conntrack::forget(&gone)).await;
    forgotten.map_err(|error| Error::System(format!("failed to delete stale conntrack entries: {error}")))?
}

fn lost(front: &Frontend, before: Option<&Backends>, now: Option<&Backends>) -> Vec<RemovedBackend> {
    let is_sticky = before.is_some_and(|lead| lead.sticky.is_some());
    let lost =
        |target| RemovedBackend { protocol: front.protocol, target, front: (front.address, front.port), is_sticky };
    let had = before.map(|lead| &*lead.targets).unwrap_or_default();
    let has = now.map(|lead| &*lead.targets).unwrap_or_default();
    let gone = had.iter().filter(|target| has.binary_search(target).is_err()).map(|target| lost(Some(*target)));
    let begins = had.is_empty() && !has.is_empty() && front.protocol == Protocol::Udp;
    gone.chain(begins.then(|| lost(None))).collect()
}
