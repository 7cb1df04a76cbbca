//! Translates `coredns-custom`, and additions to the Corefile, into the ConfigMap `kube-system/cluster-dns`.
//!
//! Entries that the target already has take precedence. `corefile` reads the directives.

mod corefile;
#[cfg(test)]
mod tests;

use self::corefile::{Corefile, DnsEntry};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use serde_json::{Value, json};
use shoal_kube::dns_config::{NAME, NAMESPACE};
use shoal_kube::json::{at, list, set, text};
use shoal_model::ObjectKey;
use shoal_model::dns_config::{DnsConfig, NamePatterns};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const REMEDY: &str = "edit the ConfigMap kube-system/cluster-dns after the import";

/// The ConfigMap `cluster-dns` while entries are added.
struct Merge {
    /// The entries from before the import.
    existing: DnsConfig,
    data: BTreeMap<&'static str, String>,
    /// The key and line of each entry that was considered.
    seen: BTreeSet<(&'static str, String)>,
    added: usize,
}

/// Replaces `coredns-custom` with `cluster-dns`. An import of one namespace does not change the cluster's DNS.
pub fn translate(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let own_key = object_key("configmaps", NAMESPACE, NAME);
    let mut config_map = objects.get(&own_key).or(context.target.get(&own_key)).cloned().unwrap_or_else(
        || json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": NAME, "namespace": NAMESPACE } }),
    );
    let mut merge = Merge::new(&config_map);
    for name in ["coredns-custom", "coredns"] {
        let key = object_key("configmaps", NAMESPACE, name);
        let Some(source) = context.source.get(&key).filter(|_| !context.options.skip.contains(&key)) else { continue };
        if context.options.namespace.as_deref().is_some_and(|namespace| namespace != NAMESPACE) {
            if name == "coredns-custom" {
                report.warning(&key, format!("not translated with --namespace; if the pods need its names, {REMEDY}"));
            }
            continue;
        }
        let was_selected = objects.remove(&key).is_some();
        let before = merge.added;
        for mut entry in read_entries(&key, source, report).into_iter().chain(added_node_hosts(context, source)) {
            let stale = retarget(context, objects, &mut entry);
            if let Some(problem) = merge.add(&entry).err().or(stale) {
                report.warning(&key, format!("{problem}; {REMEDY}"));
            }
        }
        let count = merge.added - before;
        if count > 0 {
            report.translated(&key, format!("becomes entries of the ConfigMap {NAMESPACE}/{NAME} ({count} new)"));
        } else if was_selected {
            report.left_out(&key, format!("it adds no entry to the ConfigMap {NAMESPACE}/{NAME}"));
        }
    }
    if merge.added > 0 {
        merge.data.retain(|_, lines| !lines.is_empty());
        set(&mut config_map, "data", json!(merge.data));
        objects.insert(own_key, config_map);
    }
}

impl Merge {
    fn new(config_map: &Value) -> Self {
        let mut data = BTreeMap::new();
        for key in ["hosts", "rewrites", "stubDomains"] {
            data.insert(key, text(config_map, &format!("/data/{key}")).to_owned());
        }
        let (existing, _) = DnsConfig::parse(data.iter().map(|(key, lines)| (*key, lines.as_str())));
        Self { existing, data, seen: BTreeSet::new(), added: 0 }
    }

    /// Appends an entry unless it is present. Fails if it is invalid, or if its name has another entry.
    fn add(&mut self, entry: &DnsEntry) -> Result<(), String> {
        let DnsConfig { hosts, rewrites, stub_domains, .. } = &self.existing;
        // `matches_existing` is `None` if the name has no entry yet.
        let (key, line, matches_existing) = match entry {
            DnsEntry::Host { name, address } => {
                let same = find(hosts, name).map(|addresses| addresses.contains(address));
                ("hosts", format!("{address} {name}"), same.or(find(rewrites, name).map(|_| false)))
            }
            DnsEntry::Rewrite { name, target } => {
                let same = find(rewrites, name).map(|other| other == target);
                ("rewrites", format!("{name} {target}"), same.or(find(hosts, name).map(|_| false)))
            }
            DnsEntry::Stub { servers, .. } if servers.is_empty() => return Ok(()),
            DnsEntry::Stub { domain, servers } => {
                let same = stub_domains.get(domain.trim_end_matches('.')).map(|others| others == servers);
                let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
                ("stubDomains", format!("{domain} {}", servers.join(" ")), same)
            }
        };
        if matches_existing == Some(true) || !self.seen.insert((key, line.clone())) {
            return Ok(());
        }
        if matches_existing == Some(false) {
            return Err(format!("{line:?} is not added to {key}: Shoal already has another entry for the name"));
        }
        let lines = self.data.entry(key).or_default();
        // A host cannot conflict with earlier lines, and block lists have thousands of them.
        let earlier = if key == "hosts" { "" } else { lines.as_str() };
        let (_, invalid) = DnsConfig::parse([(key, earlier), (key, line.as_str())]);
        if let Some(invalid) = invalid.last() {
            return Err(format!("{line:?} is not added to {key}: {}", invalid.reason.trim_start_matches("line 1: ")));
        }
        if !lines.is_empty() && !lines.ends_with('\n') {
            lines.push('\n');
        }
        lines.push_str(&line);
        lines.push('\n');
        self.added += 1;
        Ok(())
    }
}

/// Reads the files that CoreDNS loads, and warns about the directives that have no equivalent.
fn read_entries(key: &ObjectKey, config_map: &Value, report: &mut ImportReport) -> Vec<DnsEntry> {
    let mut entries = Vec::new();
    for (name, content) in at(config_map, "/data").as_object().into_iter().flatten() {
        let is_override = match (&*key.name, name.rsplit('.').next()) {
            ("coredns-custom", Some("override")) => true,
            ("coredns-custom", Some("server")) | ("coredns", Some("Corefile")) => false,
            _ => continue,
        };
        let Some(file) = Corefile::read(content.as_str().unwrap_or_default(), is_override) else {
            report.warning(key, format!("{name} is not translated because its braces do not match; {REMEDY}"));
            continue;
        };
        for (line, plugin) in file.unsupported {
            let problem = format!("{name}, line {line}: this {plugin:?} directive has no equivalent in Shoal");
            report.warning(key, format!("{problem}; if you need it, run a DNS server and add it as a stub domain"));
        }
        entries.extend(file.entries);
    }
    entries
}

/// The entries that a user added to `NodeHosts`. k3s keeps them beside those of its nodes.
fn added_node_hosts(context: &ImportContext<'_>, config_map: &Value) -> Vec<DnsEntry> {
    let (config, _) = DnsConfig::parse([("hosts", text(config_map, "/data/NodeHosts"))]);
    let mut entries = Vec::new();
    for (name, addresses) in config.hosts.exact {
        let node = object_key("nodes", "", &name);
        let is_node = context.source.contains_key(&node) || context.target.contains_key(&node);
        if !is_node && !has_node_address(context.source, &name) {
            entries.extend(addresses.into_iter().map(|address| DnsEntry::Host { name: name.clone(), address }));
        }
    }
    entries
}

/// Points an entry at the new cluster. Returns a problem if it still refers to a part of the source that is not imported.
fn retarget(context: &ImportContext<'_>, objects: &ClusterObjects, entry: &mut DnsEntry) -> Option<String> {
    let traefik = object_key("services", NAMESPACE, "traefik");
    let is_traefik_replaced = !objects.contains_key(&traefik) && !context.target.contains_key(&traefik);
    let cluster_ip = |key: &ObjectKey| context.source.get(key).map_or("", |service| text(service, "/spec/clusterIP"));
    match entry {
        DnsEntry::Host { name, address } => {
            let address = address.to_string();
            let is_old_node = has_node_address(context.source, &address) && !has_node_address(context.target, &address);
            let is_stale = is_old_node || (is_traefik_replaced && cluster_ip(&traefik) == address);
            is_stale.then(|| format!("{name} resolves to {address}, which belongs to the old cluster"))
        }
        DnsEntry::Rewrite { name, target } => {
            if let Some(mapped) = context.options.node_map.get(target.as_str()) {
                target.clone_from(mapped);
                return None;
            }
            let node = object_key("nodes", "", target);
            let is_old_node = context.source.contains_key(&node) && !context.target.contains_key(&node);
            let is_stale = is_old_node || (is_traefik_replaced && target.starts_with("traefik.kube-system.svc."));
            let mut nodes = of_resource(context.target, "nodes");
            // The built-in proxy has no Service. It listens on the node.
            if is_stale && let (Some((only, _)), None) = (nodes.next(), nodes.next()) {
                *target = only.name.to_string();
                return None;
            }
            is_stale.then(|| format!("{name} is rewritten to {target}, which must become the name of a Shoal node"))
        }
        DnsEntry::Stub { servers, .. } => {
            // A server block forwards to CoreDNS itself to resolve a rewritten name, which Shoal does without an entry.
            let own = cluster_ip(&object_key("services", NAMESPACE, "kube-dns"));
            servers.retain(|server| !server.ip().is_loopback() && own.parse::<IpAddr>().ok() != Some(server.ip()));
            None
        }
    }
}

fn has_node_address(cluster: &ClusterObjects, address: &str) -> bool {
    let mut addresses = of_resource(cluster, "nodes").flat_map(|(_, node)| list(node, "/status/addresses"));
    addresses.any(|entry| text(entry, "/address") == address)
}

fn find<'a, T>(patterns: &'a NamePatterns<T>, name: &str) -> Option<&'a T> {
    match name.strip_prefix("*.") {
        Some(domain) => patterns.wildcards.get(domain),
        None => patterns.exact.get(name),
    }
}
