//! The cluster's DNS names, from a question to records, as Kubernetes' specification of DNS-based service discovery (1.1) has them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::services::Services;
use super::services::facts::{EndpointFacts, PortFacts, ServiceFacts};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The version of the specification.
const VERSION: &str = "1.1.0";

/// The type of records that are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// `A`.
    V4,
    /// `AAAA`.
    V6,
    /// `SRV`.
    Service,
    /// `PTR`.
    Pointer,
    /// `TXT`.
    Text,
    /// Any other: the cluster's names have none of it.
    Other,
}

/// What is known of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// It is none of the cluster's: others may know it.
    Foreign,
    /// There is no such name.
    Absent,
    /// There is, with these records; none where it has none of the kind.
    Records(Vec<NameRecord>),
    /// It stands for another name.
    Alias(String),
}

/// A record of a name; names have no dot at their end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameRecord {
    /// An address.
    Address(IpAddr),
    /// A port, the name of where it is, and the addresses of that name.
    Service {
        /// The port.
        port: u16,
        /// The name.
        target: String,
        /// Its addresses.
        addresses: Vec<IpAddr>,
    },
    /// A name for an address.
    Pointer(String),
    /// A text.
    Text(String),
}

/// Answers a question about `name`, which is in lower case and has no dot at its end.
pub fn resolve(services: &Services, domain: &str, name: &str, kind: RecordKind) -> Known {
    if let Some(address) = reversed(name) {
        return pointers(services, domain, address, kind);
    }
    let Some(inside) = name.strip_suffix(domain) else { return Known::Foreign };
    if inside.is_empty() {
        return Known::Records(Vec::new());
    }
    let Some(inside) = inside.strip_suffix('.') else { return Known::Foreign };
    let labels: Vec<&str> = inside.rsplit('.').collect();
    match labels.as_slice() {
        ["dns-version"] => of_kind(kind == RecordKind::Text, || NameRecord::Text(VERSION.to_owned())),
        ["svc" | "pod"] => Known::Records(Vec::new()),
        [_, namespace] if !services.has_namespace(namespace) => Known::Absent,
        ["svc" | "pod", _] => Known::Records(Vec::new()),
        ["pod", _, pod] => of_pod(pod, kind),
        ["svc", namespace, service, rest @ ..] => {
            let key = ObjectKey::new(id::SERVICES, namespace, service);
            let Some(facts) = services.get(&key) else { return Known::Absent };
            let name = format!("{service}.{namespace}.svc.{domain}");
            of_service(&Service { services, key, facts, name }, rest, kind)
        }
        _ => Known::Absent,
    }
}

fn of_kind(fits: bool, record: impl FnOnce() -> NameRecord) -> Known {
    Known::Records(if fits { vec![record()] } else { Vec::new() })
}

/// `10-244-0-5`: whoever has the address, whether or not there is such a pod.
fn of_pod(name: &str, kind: RecordKind) -> Known {
    match dashed(name) {
        Some(address) => of_kind(holds(kind, address), || NameRecord::Address(address)),
        None => Known::Absent,
    }
}

fn dashed(name: &str) -> Option<IpAddr> {
    let v4 = name.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    v4.or_else(|_| name.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6)).ok()
}

fn holds(kind: RecordKind, address: IpAddr) -> bool {
    kind == if address.is_ipv4() { RecordKind::V4 } else { RecordKind::V6 }
}

/// A service that a name is about.
struct Service<'a> {
    services: &'a Services,
    key: ObjectKey,
    facts: &'a ServiceFacts,
    /// Its whole name.
    name: String,
}

fn of_service(service: &Service<'_>, rest: &[&str], kind: RecordKind) -> Known {
    if let Some(name) = &service.facts.external_name {
        let plain = name.trim_end_matches('.').to_ascii_lowercase();
        return if rest.is_empty() { Known::Alias(plain) } else { Known::Absent };
    }
    match rest {
        [] if kind == RecordKind::Service => Known::Records(service.ports(|_| true)),
        [] => Known::Records(service.addresses(kind)),
        [protocol, port] => {
            let names = port.strip_prefix('_').zip(protocol.strip_prefix('_'));
            let Some((port, protocol)) = names else { return Known::Absent };
            let records = service.ports(|one| *one.name == *port && one.protocol.name() == protocol);
            if records.is_empty() && !service.facts.ports.iter().any(|one| *one.name == *port) {
                return Known::Absent;
            }
            Known::Records(if kind == RecordKind::Service { records } else { Vec::new() })
        }
        [endpoint] if service.facts.headless => {
            let found = service.endpoints().filter(|one| label(one) == *endpoint).map(|one| one.address);
            let found: Vec<IpAddr> = found.collect();
            let fits = found.iter().filter(|address| holds(kind, **address));
            let records = fits.map(|address| NameRecord::Address(*address)).collect();
            if found.is_empty() { Known::Absent } else { Known::Records(records) }
        }
        _ => Known::Absent,
    }
}

impl Service<'_> {
    /// Endpoints that are to be found by name, each once.
    fn endpoints(&self) -> impl Iterator<Item = &EndpointFacts> {
        self.services.slices(&self.key).flat_map(|slice| &slice.endpoints).filter(|one| one.ready)
    }

    fn addresses(&self, kind: RecordKind) -> Vec<NameRecord> {
        let mut all: Vec<IpAddr> = if self.facts.headless {
            self.endpoints().map(|one| one.address).collect()
        } else {
            self.facts.addresses.clone()
        };
        all.retain(|address| holds(kind, *address));
        all.sort_unstable();
        all.dedup();
        all.into_iter().map(NameRecord::Address).collect()
    }

    fn ports(&self, wanted: impl Fn(&PortFacts) -> bool) -> Vec<NameRecord> {
        let ports = self.facts.ports.iter().filter(|port| wanted(port));
        if !self.facts.headless {
            let record = |port: &PortFacts| NameRecord::Service {
                port: port.port,
                target: self.name.clone(),
                addresses: self.facts.addresses.clone(),
            };
            return ports.map(record).collect();
        }
        let reached = ports.flat_map(|port| self.services.behind(&self.key, &port.name));
        // A dual-stack pod with a host name is one target with two addresses.
        let mut targets: BTreeMap<(u16, String), Vec<IpAddr>> = BTreeMap::new();
        for one in reached.filter(|one| one.endpoint.ready) {
            let target = format!("{}.{}", label(one.endpoint), self.name);
            targets.entry((one.port, target)).or_default().push(one.endpoint.address);
        }
        targets.into_iter().map(|((port, target), addresses)| NameRecord::Service { port, target, addresses }).collect()
    }
}

/// What an endpoint is called below its service.
fn label(endpoint: &EndpointFacts) -> String {
    let address = || endpoint.address.to_string().replace(['.', ':'], "-");
    endpoint.hostname.as_deref().map_or_else(address, str::to_owned)
}

fn pointers(services: &Services, domain: &str, address: IpAddr, kind: RecordKind) -> Known {
    let name = |key: &ObjectKey| format!("{}.{}.svc.{domain}", key.name, key.namespace);
    let own = services.at(address).map(name);
    let named = services.named(address).map(|(key, hostname)| format!("{hostname}.{}", name(key)));
    let names: Vec<NameRecord> = own.into_iter().chain(named).map(NameRecord::Pointer).collect();
    match names {
        names if names.is_empty() => Known::Foreign,
        _ if kind != RecordKind::Pointer => Known::Records(Vec::new()),
        names => Known::Records(names),
    }
}

/// The address that a name below `in-addr.arpa` or `ip6.arpa` is about.
fn reversed(name: &str) -> Option<IpAddr> {
    if let Some(v4) = name.strip_suffix(".in-addr.arpa") {
        let parts: Vec<&str> = v4.rsplit('.').collect();
        return parts.join(".").parse().ok().map(IpAddr::V4);
    }
    let digits: String = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    let whole = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    whole.then(|| u128::from_str_radix(&digits, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into())).flatten()
}

#[cfg(test)]
mod tests;
