//! Records of Services, endpoints and pods below the cluster domain.
//!
//! The results follow the `kubernetes` plugin of CoreDNS with `pods insecure`. It answers more names than the Kubernetes DNS
//! specification requires, and workloads rely on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{DnsZone, Known, NameRecord, RecordKind, address_records};
use crate::net::Protocol;
use crate::net::dns_service;
use crate::net::services::SERVICES;
use crate::net::services::facts::{EndpointFacts, ServiceFacts, SliceFacts};
use shoal_model::ObjectKey;

/// The version of the Kubernetes DNS specification.
const SCHEMA_VERSION: &str = "1.1.0";

/// One address and port that a name selects.
struct Target<'a> {
    address: IpAddr,
    /// `None` if the Service or EndpointSlice has no ports.
    port: Option<u16>,
    /// The endpoint, unless the address is a cluster IP or comes from a pod name.
    endpoint: Option<&'a EndpointFacts>,
}

/// The labels in front of a Service's name. An empty label selects everything.
#[derive(Default)]
struct Selector<'a> {
    endpoint: &'a str,
    port: &'a str,
    protocol: &'a str,
}

/// Looks up `name`, which is `domain` or a name below it.
pub(super) fn resolve(zone: &DnsZone, domain: &str, name: &str, kind: RecordKind) -> Known {
    let relative = name.strip_suffix(domain).unwrap_or_default();
    let labels: Vec<&str> = relative.rsplit_terminator('.').collect();
    match (labels.as_slice(), kind) {
        ([], RecordKind::Authority) => Known::Records(vec![NameRecord::Authority]),
        ([], RecordKind::NameServer) => {
            let server = service_name(&dns_service::key(), domain);
            Known::Records(vec![NameRecord::NameServer(server, server_addresses(zone).to_vec())])
        }
        (["dns-version"], RecordKind::Text) => Known::Records(vec![NameRecord::Text(SCHEMA_VERSION.to_owned())]),
        // CoreDNS does not check whether the name of an SOA query exists.
        (_, RecordKind::Authority) | ([] | ["svc" | "pod"], _) => Known::Records(Vec::new()),
        (["dns", "ns"], _) => Known::Records(address_records(server_addresses(zone).iter().copied(), kind)),
        (["svc" | "pod", namespace], _) if zone.namespaces.contains(*namespace) => Known::Records(Vec::new()),
        (["pod", namespace, pod, rest @ ..], _) if rest.len() <= 2 && zone.namespaces.contains(*namespace) => {
            let target = parse_dashed(pod).map(|address| Target { address, port: Some(0), endpoint: None });
            records(target.as_slice(), kind, || format!("{pod}.{namespace}.pod.{domain}"))
        }
        (["svc", namespace, service, rest @ ..], _) => {
            match resolve_service(zone, domain, &ObjectKey::new(SERVICES, namespace, service), rest, kind) {
                Known::Absent => resolve_alias(zone, domain, namespace, relative, kind),
                known => known,
            }
        }
        _ => Known::Absent,
    }
}

fn resolve_service(zone: &DnsZone, domain: &str, key: &ObjectKey, labels: &[&str], kind: RecordKind) -> Known {
    let (Some(service), Some(selector)) = (zone.services.get(key), Selector::parse(labels)) else {
        return Known::Absent;
    };
    if let Some(target) = &service.external_name {
        return if labels.is_empty() { resolve_external_name(target, kind) } else { Known::Absent };
    }
    let targets = if service.headless || !selector.endpoint.is_empty() {
        zone.services.slices(key).flat_map(|slice| selector.endpoint_targets(slice)).collect()
    } else {
        selector.cluster_ip_targets(service)
    };
    records(&targets, kind, || service_name(key, domain))
}

/// Merges the records of all Services with an alias. `relative` is `ALIAS.NAMESPACE.svc.`, and the alias may have dots.
fn resolve_alias(zone: &DnsZone, domain: &str, namespace: &str, relative: &str, kind: RecordKind) -> Known {
    let alias = relative.rsplitn(4, '.').nth(3).unwrap_or_default();
    let mut merged: Option<Vec<NameRecord>> = None;
    for key in zone.services.with_alias(namespace, alias) {
        // An alias does not stand in for a Service that exists and has no endpoints.
        if zone.services.get(&ObjectKey::new(SERVICES, namespace, alias)).is_none()
            && let Known::Records(records) = resolve_service(zone, domain, key, &[], kind)
        {
            merged.get_or_insert_default().extend(records);
        }
    }
    merged.map_or(Known::Absent, Known::Records)
}

fn resolve_external_name(target: &str, kind: RecordKind) -> Known {
    if target.parse::<IpAddr>().is_ok() {
        return Known::Absent;
    }
    match kind {
        RecordKind::V4 | RecordKind::V6 | RecordKind::Alias => {
            Known::Alias(target.trim_end_matches('.').to_ascii_lowercase())
        }
        _ => Known::Records(Vec::new()),
    }
}

impl<'a> Selector<'a> {
    /// `labels` are in reverse order.
    fn parse(labels: &[&'a str]) -> Option<Self> {
        let without_underscore = |label: &'a str| label.strip_prefix('_').unwrap_or(label);
        match *labels {
            [] => Some(Self::default()),
            [endpoint] => Some(Self { endpoint, ..Self::default() }),
            [protocol, port] => {
                Some(Self { endpoint: "", port: without_underscore(port), protocol: without_underscore(protocol) })
            }
            _ => None,
        }
    }

    fn cluster_ip_targets(&self, service: &ServiceFacts) -> Vec<Target<'static>> {
        let ports = self.ports(service.ports.iter().map(|port| (&*port.name, port.protocol, port.port)));
        let targets_of = |port| service.addresses.iter().map(move |&address| Target { address, port, endpoint: None });
        ports.into_iter().flat_map(targets_of).collect()
    }

    fn endpoint_targets<'s>(&self, slice: &'s SliceFacts) -> Vec<Target<'s>> {
        let ports = self.ports(slice.ports.iter().map(|port| (&*port.name, port.protocol, port.port)));
        let named_address = parse_dashed(self.endpoint);
        let is_named = |endpoint: &EndpointFacts| match &endpoint.hostname {
            Some(hostname) => **hostname == *self.endpoint,
            None => named_address == Some(endpoint.address) && endpoint_label(endpoint) == self.endpoint,
        };
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.ready);
        let selected = ready.filter(|endpoint| self.endpoint.is_empty() || is_named(endpoint));
        let targets_of = |endpoint: &'s EndpointFacts| {
            ports.iter().map(move |&port| Target { address: endpoint.address, port, endpoint: Some(endpoint) })
        };
        selected.flat_map(targets_of).collect()
    }

    /// The selected port numbers. An object without ports has the single entry `None`, so that its addresses resolve.
    fn ports<'p>(&self, ports: impl ExactSizeIterator<Item = (&'p str, Protocol, u16)>) -> Vec<Option<u16>> {
        if ports.len() == 0 && self.port.is_empty() && self.protocol.is_empty() {
            return vec![None];
        }
        let matches = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
        let selected =
            ports.filter(|(name, protocol, _)| matches(self.port, name) && matches(self.protocol, protocol.name()));
        selected.map(|(_, _, number)| Some(number)).collect()
    }
}

/// The records of a name that selects `targets`. A name without targets does not exist.
fn records(targets: &[Target<'_>], kind: RecordKind, base_name: impl FnOnce() -> String) -> Known {
    if targets.is_empty() {
        return Known::Absent;
    }
    Known::Records(match kind {
        RecordKind::Service => srv_records(targets, &base_name()),
        _ => address_records(targets.iter().map(|target| target.address), kind),
    })
}

fn srv_records(targets: &[Target<'_>], base_name: &str) -> Vec<NameRecord> {
    let weight = u16::try_from(100 / targets.len().max(1)).unwrap_or(1).max(1);
    // A dual-stack pod with a hostname is one host with two addresses.
    let mut hosts: BTreeMap<String, (BTreeSet<u16>, BTreeSet<IpAddr>)> = BTreeMap::new();
    for target in targets {
        let Some(port) = target.port else { continue };
        let host = match target.endpoint {
            Some(endpoint) => format!("{}.{base_name}", endpoint_label(endpoint)),
            None => base_name.to_owned(),
        };
        let (ports, addresses) = hosts.entry(host).or_default();
        ports.insert(port);
        addresses.insert(target.address);
    }
    let mut records = Vec::new();
    for (host, (ports, mut addresses)) in hosts {
        for port in ports {
            let addresses = std::mem::take(&mut addresses).into_iter().collect();
            records.push(NameRecord::Service { port, weight, target: host.clone(), addresses });
        }
    }
    records
}

/// The cluster IPs of the Service `kube-dns`.
fn server_addresses(zone: &DnsZone) -> &[IpAddr] {
    zone.services.get(&dns_service::key()).map_or_default(|service| service.addresses.as_slice())
}

pub(super) fn service_name(key: &ObjectKey, domain: &str) -> String {
    format!("{}.{}.svc.{domain}", key.name, key.namespace)
}

/// The label of an endpoint below its Service: the hostname, or else the address with dashes.
pub(super) fn endpoint_label(endpoint: &EndpointFacts) -> String {
    if let Some(hostname) = &endpoint.hostname {
        return hostname.to_string();
    }
    let label = endpoint.address.to_string().replace(['.', ':'], "-");
    // A host name must not end with a dash.
    if label.ends_with('-') { label + "0" } else { label }
}

/// The address of a label such as `10-244-0-5` or `fd00--5`.
fn parse_dashed(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    v4.or_else(|_| label.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6)).ok()
}
