//! Allocates pool addresses, with MetalLB's annotations for requesting and sharing them.
//!
//! The conditions for sharing follow MetalLB's `internal/allocator`. Unlike MetalLB, the controller
//! keeps no state, and a request that cannot be granted leaves a Service the address that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;

use super::offer::{self, Assignment, Offer};
use shoal_kube::json::{list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, IpFamily};
use shoal_plan::cluster::registration::internal_addresses;
use shoal_plan::net::services::balancer::{self, POOL_CLASS, reason};
use shoal_plan::pending_status::PendingStatuses;
use shoal_plan::{Command, Snapshot, backend, select, write};

/// The annotation with the requested addresses: its current name, then its deprecated one.
const REQUEST: [&str; 2] = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];
/// The annotation with the sharing key, likewise.
const SHARING_KEY: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];
/// Addresses of a pool that are considered.
const MAX_ADDRESSES: u32 = 65_536;
/// Characters of a request that events and the condition quote; two IPv6 addresses fit.
const MAX_QUOTED: usize = 128;

/// The allocation for one Service.
pub struct Allocation<'a> {
    pools: &'a [Cidr],
    own: Holder<'a>,
    /// The addresses in the Service's status.
    current: Vec<IpAddr>,
    families: Vec<IpFamily>,
    /// The other Services at each address.
    holders: BTreeMap<IpAddr, Vec<Holder<'a>>>,
    /// The addresses of nodes, and those that a write for a deleted Service still reserves.
    reserved: BTreeSet<IpAddr>,
    /// False while a replica may run 0.1.0, whose controller would take a shared address from either Service.
    can_share: bool,
}

/// A Service that has or wants an address.
#[derive(Clone)]
struct Holder<'a> {
    object: &'a Object,
    service: Arc<Service>,
}

impl<'a> Allocation<'a> {
    /// Collects the addresses that are in use.
    pub fn new(pools: &'a [Cidr], object: &'a Object, snapshot: &'a Snapshot) -> Result<Self, DecodeError> {
        let mut reserved: BTreeSet<_> =
            snapshot.list(id::NODES, None).flat_map(|node| internal_addresses(node)).collect_tree();
        let mut holders: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for other in snapshot.list(id::SERVICES, None).filter(|other| other.key != object.key) {
            let holder = Holder::new(other)?;
            for address in offer::addresses(&holder.service) {
                holders.entry(address).or_default().push(holder.clone());
            }
        }
        let pending = snapshot.input::<PendingStatuses>().into_iter().flat_map(|pending| &pending.0);
        for (key, status) in pending.filter(|(key, _)| **key != object.key) {
            let points = list(status, "/loadBalancer/ingress").iter();
            for address in points.filter_map(|point| text(point, "/ip").parse::<IpAddr>().ok()) {
                match snapshot.get(key) {
                    Some(other) => holders.entry(address).or_default().push(Holder::new(other)?),
                    None => reserved.extend([address]),
                }
            }
        }
        let own = Holder::new(object)?;
        Ok(Self {
            pools,
            current: offer::addresses(&own.service),
            families: backend::families(&own.service),
            own,
            holders,
            reserved,
            // The failure policy came with the first feature level above that of 0.1.0.
            can_share: snapshot.failure_policy().is_some(),
        })
    }

    /// For each family with a pool: the address that the Service requests, or has, or may share, or
    /// the first free one.
    pub fn offer(&self) -> Offer {
        let field = self.own.service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref());
        match (field.and_then(|field| field.parse().ok()), requested(self.own.object)) {
            (Some(address), annotation) => self.offer_for_field(address, annotation),
            (None, Some(annotation)) => self.offer_for_annotation(annotation),
            (None, None) => self.assign(&[]),
        }
    }

    fn offer_for_field(&self, address: IpAddr, annotation: Option<&str>) -> Offer {
        let mut offer = match self.check_request(address) {
            Ok(()) => self.assign(&[address]),
            Err(cause) => self.fail(cause),
        };
        if annotation.is_some_and(|annotation| parse_request(annotation) != Ok(vec![address])) {
            let message = format!("{} is ignored because spec.loadBalancerIP is set; remove one of them", REQUEST[0]);
            offer.events.push(self.warn("AddressRequestIgnored", message));
        }
        offer
    }

    fn offer_for_annotation(&self, annotation: &str) -> Offer {
        let request = parse_request(annotation).and_then(|addresses| {
            addresses.iter().try_for_each(|address| self.check_request(*address))?;
            Ok(addresses)
        });
        let has_address = self.current.iter().any(|address| self.check_request(*address).is_ok());
        let is_met = request.as_ref().is_ok_and(|request| request.iter().all(|one| self.current.contains(one)));
        // Earlier releases ignored the annotation, so clients may depend on another address by now.
        let quoted = quote(annotation);
        let was_kept = balancer::condition(&self.own.service)
            .is_some_and(|(reason, message)| reason == reason::KEPT && message.starts_with(&quoted));
        if has_address && !is_met && (was_kept || offer::predates_upgrade(&self.own.service)) {
            return self.keep(&quoted);
        }
        match request {
            Ok(addresses) => self.assign(&addresses),
            Err(cause) if has_address => {
                let mut offer = self.assign(&[]);
                offer.events.push(self.warn("AllocationFailed", format!("{cause}; the Service keeps its address")));
                offer
            }
            Err(cause) => self.fail(cause),
        }
    }

    /// Keeps the addresses until the annotation changes.
    fn keep(&self, quoted: &str) -> Offer {
        let message = format!(
            "{quoted} in {} predates the upgrade that added support for it, so the Service keeps its address; to move \
             the Service, change the annotation, or remove it and add it again",
            REQUEST[0]
        );
        let mut offer = self.assign(&[]);
        offer.events.push(self.warn("AddressRequestIgnored", message.clone()));
        offer.assignment = offer.assignment.map(|assigned| Assignment { reason: reason::KEPT, message, ..assigned });
        offer
    }

    fn assign(&self, requested: &[IpAddr]) -> Offer {
        let choose = |family: &IpFamily| {
            let pools = self.pools.iter().filter(|pool| pool.family() == *family);
            let all = pools.flat_map(|pool| (0..MAX_ADDRESSES).map_while(|offset| pool.nth(offset)));
            let shared = self.holders.keys().filter(|_| self.own.sharing_key().is_some());
            let mut candidates = requested.iter().chain(&self.current).chain(shared).copied().chain(all);
            candidates.find(|address| family.has(*address) && self.check(*address).is_ok())
        };
        let addresses: Vec<IpAddr> = self.families.iter().filter_map(choose).collect();
        if addresses.is_empty() {
            return self.fail("network.load_balancer_pools has no free address".to_owned());
        }
        let conflict = addresses.iter().find_map(|address| self.conflict(*address));
        let event = conflict.map(|cause| self.warn("AddressInUse", format!("{cause}; both keep the address")));
        let assignment = Assignment { addresses, reason: reason::POOL, ..Assignment::default() };
        Offer { assignment: Some(assignment), events: event.into_iter().collect() }
    }

    fn check_request(&self, address: IpAddr) -> Result<(), String> {
        self.check(address)?;
        if self.families.contains(&IpFamily::of(address)) {
            Ok(())
        } else {
            Err(format!("{address} does not match the Service's ipFamilies"))
        }
    }

    /// Whether the Service may have `address`, or why not.
    fn check(&self, address: IpAddr) -> Result<(), String> {
        if !self.pools.iter().any(|pool| pool.contains(address)) {
            return Err(format!("{address} is not in any pool of network.load_balancer_pools"));
        }
        if self.reserved.contains(&address) {
            return Err(format!("{address} is already allocated"));
        }
        if self.current.contains(&address) && !self.has_stopped_sharing(address) {
            return Ok(());
        }
        if !self.can_share && self.own.sharing_key().is_some() && self.holders.contains_key(&address) {
            return Err(format!("{address} is already allocated, and cannot be shared until all nodes are upgraded"));
        }
        self.conflict(address).map_or(Ok(()), Err)
    }

    /// Sharing needs a key on both Services, so the one without a key has withdrawn. After any other
    /// edit it is unknown which Service has changed, and neither may lose its address to the other.
    fn has_stopped_sharing(&self, address: IpAddr) -> bool {
        let stays =
            |other: &Holder<'_>| other.sharing_key().is_some() || offer::is_older(other.object, self.own.object);
        self.own.sharing_key().is_none() && self.holders.get(&address).is_some_and(|all| all.iter().any(stays))
    }

    fn conflict(&self, address: IpAddr) -> Option<String> {
        self.holders.get(&address)?.iter().find_map(|other| {
            let cause = self.own.conflict_with(other)?;
            let key = &other.object.key;
            Some(format!("{address} is already allocated to Service {}/{}, and {cause}", key.namespace, key.name))
        })
    }

    fn fail(&self, cause: String) -> Offer {
        Offer::refusal(self.own.object, "AllocationFailed", cause)
    }

    fn warn(&self, reason: &'static str, message: String) -> Command {
        write::event(self.own.object, true, reason, message)
    }
}

impl<'a> Holder<'a> {
    fn new(object: &'a Object) -> Result<Self, DecodeError> {
        Ok(Self { object, service: object.view()? })
    }

    fn sharing_key(&self) -> Option<&'a str> {
        let class = self.service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_deref());
        let may_share = class.is_none_or(|class| class == POOL_CLASS) && !balancer::is_served_by_proxy(&self.service);
        annotation(self.object, SHARING_KEY).filter(|_| may_share)
    }

    /// Why the two cannot share an address.
    fn conflict_with(&self, other: &Self) -> Option<String> {
        if balancer::is_served_by_proxy(&self.service) || balancer::is_served_by_proxy(&other.service) {
            return Some("an address of the built-in proxy cannot be shared".to_owned());
        }
        if self.sharing_key().is_none() || self.sharing_key() != other.sharing_key() {
            return Some(format!("the Services do not have the same key in {}", SHARING_KEY[0]));
        }
        if let Some(port) = offer::ports(&self.service).intersection(&offer::ports(&other.service)).next() {
            return Some(format!("both Services use port {}", offer::port_name(*port)));
        }
        (self.local_selector() != other.local_selector()).then(|| {
            "with externalTrafficPolicy Local, both Services need that policy and the same selector".to_owned()
        })
    }

    /// The selector that decides which nodes may hold the address; `None` if any node may.
    fn local_selector(&self) -> Option<&BTreeMap<String, String>> {
        let selector = self.service.spec.as_ref()?.selector.as_ref();
        selector.filter(|selector| offer::is_local(&self.service) && !selector.is_empty())
    }
}

/// The value of the annotation that requests addresses.
pub fn requested(object: &Object) -> Option<&str> {
    annotation(object, REQUEST)
}

/// As in MetalLB, an empty value under the current name overrides the deprecated name.
fn annotation<'a>(object: &'a Object, names: [&str; 2]) -> Option<&'a str> {
    names.into_iter().find_map(|name| select::annotation(object, name)).filter(|value| !value.is_empty())
}

fn parse_request(value: &str) -> Result<Vec<IpAddr>, String> {
    let addresses: Result<Vec<IpAddr>, _> = value.split(',').map(|part| part.trim().parse()).collect();
    match addresses.as_deref() {
        Ok([one]) => Ok(vec![*one]),
        Ok([first, second]) if first.is_ipv4() != second.is_ipv4() => Ok(vec![*first, *second]),
        _ => Err(format!("invalid {} {}: expected one IP address, or one of each family", REQUEST[0], quote(value))),
    }
}

fn quote(value: &str) -> String {
    format!("{:?}", value.chars().take(MAX_QUOTED).collect::<String>())
}
