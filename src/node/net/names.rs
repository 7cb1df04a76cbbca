//! The names that cluster DNS answers itself, from a query to records.
//!
//! `service` finds the records of Services and pods as the `kubernetes` plugin of CoreDNS does, and `reverse` finds PTR records.
//! This file applies the static records, rewrites and stub domains of [`DnsConfig`] around them.

mod reverse;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::services::Services;
use super::services::delta::ServiceDelta;
use reverse::EndpointIndex;
use shoal_model::CollectTree as _;
use shoal_model::dns_config::{DnsConfig, NamePatterns};

/// The addresses of nodes by name.
pub type NodeHosts = BTreeMap<Arc<str>, Vec<IpAddr>>;

/// The type of a query.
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
    /// `CNAME`.
    Alias,
    /// `NS`.
    NameServer,
    /// `SOA`.
    Authority,
    /// Any other type, including `ANY`. Cluster names have no such records.
    Other,
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// The query must be forwarded.
    Foreign,
    /// The name does not exist (NXDOMAIN).
    Absent,
    /// The name exists. The list is empty if it has no record of the requested type (NODATA).
    Records(Vec<NameRecord>),
    /// The name is a CNAME for this target.
    Alias(String),
}

/// A record. Names have no trailing dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameRecord {
    /// `A` or `AAAA`.
    Address(IpAddr),
    /// `SRV`.
    Service {
        /// The port.
        port: u16,
        /// The share of this record, in percent.
        weight: u16,
        /// The host name.
        target: String,
        /// Addresses of `target` for the additional section. Only the first record of a target has them.
        addresses: Vec<IpAddr>,
    },
    /// `PTR`.
    Pointer(String),
    /// `TXT`.
    Text(String),
    /// `NS`, with the server's addresses.
    NameServer(String, Vec<IpAddr>),
    /// The `SOA` record of the cluster domain.
    Authority,
}

/// Everything that cluster DNS answers from. A clone shares all tables.
#[derive(Clone, Default)]
pub struct DnsZone {
    services: Arc<Services>,
    endpoints: EndpointIndex,
    namespaces: Arc<BTreeSet<Arc<str>>>,
    nodes: Arc<NodeHosts>,
    config: Arc<DnsConfig>,
}

impl DnsZone {
    /// Replaces all Services.
    pub fn replace_services(&mut self, services: Arc<Services>) {
        self.endpoints = EndpointIndex::default();
        for (key, _) in services.all() {
            self.endpoints.update(key, &Services::default(), &services);
        }
        self.services = services;
    }

    /// Moves to `services`, which differ from the current ones by `deltas`.
    pub fn update_services(&mut self, services: Arc<Services>, deltas: &[ServiceDelta]) {
        let changed = deltas.iter().map(|(ServiceDelta::Service(key, _) | ServiceDelta::Slice(key, ..))| key);
        for key in changed.collect_tree::<BTreeSet<_>>() {
            self.endpoints.update(key, &self.services, &services);
        }
        self.services = services;
    }

    /// Replaces the names of the namespaces.
    pub fn set_namespaces(&mut self, namespaces: BTreeSet<Arc<str>>) {
        self.namespaces = Arc::new(namespaces);
    }

    /// Replaces the names and addresses of the nodes.
    pub fn set_nodes(&mut self, nodes: NodeHosts) {
        self.nodes = Arc::new(nodes);
    }

    /// The records of the node `name`; `None` if there is no such node, or if `kind` is not `A` or `AAAA`.
    pub fn node_records(&self, name: &str, kind: RecordKind) -> Option<Vec<NameRecord>> {
        let addresses = self.nodes.get(name).filter(|_| matches!(kind, RecordKind::V4 | RecordKind::V6))?;
        Some(address_records(addresses.iter().copied(), kind))
    }

    /// Replaces the static records, rewrites and stub domains.
    pub fn set_config(&mut self, config: DnsConfig) {
        self.config = Arc::new(config);
    }

    /// The static records, rewrites and stub domains.
    pub fn config(&self) -> &DnsConfig {
        &self.config
    }

    /// The name to resolve in place of `name`, if a rewrite applies. The result is not rewritten again.
    pub fn rewrite(&self, domain: &str, name: &str) -> Option<String> {
        if let Some(target) = self.config.rewrites.exact.get(name) {
            return Some(target.clone());
        }
        let (suffix, target) = self.wildcard(&self.config.rewrites, domain, name)?;
        if self.config.hosts.exact.contains_key(name) {
            return None;
        }
        match target.strip_prefix("*.") {
            Some(target) => Some(format!("{}{target}", name.strip_suffix(suffix)?)),
            None => Some(target.clone()),
        }
    }

    /// Looks up `name`, which is in lower case and has no trailing dot. `domain` is the cluster domain.
    pub fn resolve(&self, domain: &str, name: &str, kind: RecordKind) -> Known {
        let hosts = &self.config.hosts;
        let wildcard = || self.wildcard(hosts, domain, name).map(|(_, addresses)| addresses);
        if let Some(addresses) = hosts.exact.get(name).or_else(wildcard) {
            return Known::Records(address_records(addresses.iter().copied(), kind));
        }
        if !is_within(name, domain) {
            // A node name with a dot is forwarded first, so that a node cannot hide a name of an outside domain.
            if !name.contains('.')
                && !self.config.stub_domains.contains_key(name)
                && let Some(records) = self.node_records(name, kind)
            {
                return Known::Records(records);
            }
            let address = reverse::address_of(name).filter(|_| kind == RecordKind::Pointer);
            return address.map_or(Known::Foreign, |address| reverse::resolve(self, domain, address));
        }
        let stub_domain = self.config.stub_domain_of(name);
        if stub_domain.is_some_and(|stub_domain| self.may_capture(stub_domain, domain, name)) {
            return Known::Foreign;
        }
        service::resolve(self, domain, name, kind)
    }

    fn wildcard<'a, T>(&self, patterns: &'a NamePatterns<T>, domain: &str, name: &'a str) -> Option<(&'a str, &'a T)> {
        patterns.wildcard_of(name).filter(|(suffix, _)| self.may_capture(suffix, domain, name))
    }

    /// Whether a wildcard or stub domain `suffix` applies to `name`. It never hides a cluster name. A suffix above the cluster
    /// domain, such as `local`, does not reach into it, because it would capture every name that a search path produces.
    fn may_capture(&self, suffix: &str, domain: &str, name: &str) -> bool {
        !is_within(name, domain)
            || (is_within(suffix, domain) && service::resolve(self, domain, name, RecordKind::V4) == Known::Absent)
    }
}

/// Whether `name` is `domain` or a name below it.
pub fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

/// One record for each distinct address of the requested family.
fn address_records(addresses: impl Iterator<Item = IpAddr>, kind: RecordKind) -> Vec<NameRecord> {
    let kind_of = |address: &IpAddr| if address.is_ipv4() { RecordKind::V4 } else { RecordKind::V6 };
    let mut addresses: Vec<IpAddr> = addresses.filter(|address| kind_of(address) == kind).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.into_iter().map(NameRecord::Address).collect()
}
