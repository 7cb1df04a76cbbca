//! PTR records of static hosts, cluster IPs and ready endpoints.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use imbl::OrdSet;

use super::service::{endpoint_label, service_name};
use super::{DnsZone, Known, NameRecord};
use crate::net::services::facts::EndpointFacts;
use crate::net::services::{SERVICES, Services};
use shoal_model::{CollectTree as _, ObjectKey};

/// The Services that have a ready endpoint at an address.
#[derive(Clone, Default)]
pub(super) struct EndpointIndex(OrdSet<(IpAddr, ObjectKey)>);

impl EndpointIndex {
    /// Applies the difference between two versions of one Service.
    pub fn update(&mut self, service: &ObjectKey, before: &Services, after: &Services) {
        let addresses = |services: &Services| -> BTreeSet<IpAddr> {
            ready_endpoints(services, service).map(|endpoint| endpoint.address).collect_tree()
        };
        let (before, after) = (addresses(before), addresses(after));
        for address in before.difference(&after) {
            self.0.remove(&(*address, service.clone()));
        }
        for address in after.difference(&before) {
            self.0.insert((*address, service.clone()));
        }
    }

    fn services_at(&self, address: IpAddr) -> impl Iterator<Item = &ObjectKey> {
        let first = (address, ObjectKey::new(SERVICES, "", ""));
        self.0.range(first..).take_while(move |(indexed, _)| *indexed == address).map(|(_, service)| service)
    }
}

/// The names of an address. Queries for unknown addresses are forwarded.
pub(super) fn resolve(zone: &DnsZone, domain: &str, address: IpAddr) -> Known {
    let names = if let Some(names) = zone.config.host_names.get(&address) {
        names.clone()
    } else if let Some(service) = zone.services.at(address) {
        vec![service_name(service, domain)]
    } else {
        endpoint_names(zone, domain, address)
    };
    if names.is_empty() { Known::Foreign } else { Known::Records(names.into_iter().map(NameRecord::Pointer).collect()) }
}

/// Names with a hostname come first: most clients use only the first PTR record, and expect the pod's own FQDN.
fn endpoint_names(zone: &DnsZone, domain: &str, address: IpAddr) -> Vec<String> {
    let mut names = BTreeSet::new();
    for service in zone.endpoints.services_at(address) {
        for endpoint in ready_endpoints(&zone.services, service).filter(|endpoint| endpoint.address == address) {
            let name = format!("{}.{}", endpoint_label(endpoint), service_name(service, domain));
            names.insert((endpoint.hostname.is_none(), name));
        }
    }
    names.into_iter().map(|(_, name)| name).collect()
}

/// The ready endpoints of a Service. EndpointSlices that have no Service are left out.
fn ready_endpoints<'a>(services: &'a Services, service: &'a ObjectKey) -> impl Iterator<Item = &'a EndpointFacts> {
    let exists = services.get(service).is_some();
    services.slices(service).flat_map(|slice| &slice.endpoints).filter(move |endpoint| exists && endpoint.ready)
}

/// The address of a complete name below `in-addr.arpa` or `ip6.arpa`.
pub(super) fn address_of(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<&str> = octets.rsplit('.').collect();
        return octets.join(".").parse().ok().map(IpAddr::V4);
    }
    let nibbles = name.strip_suffix(".ip6.arpa")?;
    let is_nibble = |label: &str| matches!(label.as_bytes(), [digit] if digit.is_ascii_hexdigit());
    let digits: String = nibbles.rsplit('.').collect();
    if digits.len() != 32 || !nibbles.split('.').all(is_nibble) {
        return None;
    }
    u128::from_str_radix(&digits, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into())
}
