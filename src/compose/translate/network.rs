//! The DNS names of a service, its resolver, and the NetworkPolicy that stands for its networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};

use super::draft::{ServiceDraft, merge};
use super::names::{is_dns_label, is_dns_name, object_name};
use super::ports::{DeclaredPorts, is_internal, service_port};
use super::upstreams;

/// Nodes read this many entries of `shoal.dev/dns-aliases`.
const MAX_ALIASES: usize = 64;
/// With more exposed ports, a service stays headless: every node has rules for each port of a cluster IP.
const MAX_BALANCED_PORTS: usize = 100;

pub(super) fn translate(draft: &mut ServiceDraft<'_>, ports: &DeclaredPorts) {
    add_service(draft, ports);
    set_resolver(draft);
    let mode = draft.service.get("network_mode");
    match mode.text().as_deref() {
        Some("host") => {
            draft.is_exclusive = true;
            draft.set_pod(json!({ "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet" }));
        }
        Some("none") => add_policy(draft, json!({ "policyTypes": ["Ingress", "Egress"] })),
        None | Some("bridge" | "default") => join_networks(draft, ports),
        // Ignoring it would let traffic bypass a VPN container.
        Some(_) => mode.fail(
            "each service is its own pod and cannot share a network stack; write one Deployment with both containers",
        ),
    }
}

/// A headless Service reaches every port, as in Docker. A cluster IP reaches only declared ports, but stays valid for
/// clients such as nginx, which resolve a name once.
fn add_service(draft: &mut ServiceDraft<'_>, ports: &DeclaredPorts) {
    let mode = draft.service.at("deploy.endpoint_mode");
    let expose = draft.service.get("expose");
    let aliases = aliases(draft);
    let names: Vec<_> = aliases.iter().chain([&draft.name]).map(String::as_str).collect();
    let forwarded = upstreams::find_ports(draft, &names);
    let mut ports = ports.all.clone();
    ports.extend(forwarded.iter().map(|port| ("TCP".to_owned(), *port)));
    let has_address = !mode.accept_if(&["dnsrr"])
        && (1..=MAX_BALANCED_PORTS).contains(&ports.len())
        && (mode.accept_if(&["vip"]) || expose.is_set() || !forwarded.is_empty());
    if has_address && !mode.is_set() {
        let numbers: Vec<_> = ports.iter().map(|(_, port)| port.to_string()).collect();
        draft.service.note(&format!(
            "its name has a stable address and reaches only port {}; list other ports in expose",
            numbers.join(", ")
        ));
    } else if !mode.is_set() {
        upstreams::warn_of_stale_address(draft);
    }
    // Docker resolves unhealthy containers too. A health check that calls its own service depends on that.
    let probe = draft.container.pointer("/readinessProbe/exec/command").map(Value::to_string);
    let calls_itself = |probe: &str| names.iter().any(|name| probe.contains(name));
    let includes_unready = probe.is_some_and(|probe| !has_address || calls_itself(&probe));
    let ports: Vec<_> = ports.iter().filter(|_| has_address).map(|port| service_port(port, port.1)).collect();
    let body = json!({
        "metadata": { "annotations": { "shoal.dev/dns-aliases": (!aliases.is_empty()).then(|| aliases.join(",")) } },
        "spec": {
            "selector": draft.selector(),
            "clusterIP": (!has_address).then_some("None"),
            "publishNotReadyAddresses": includes_unready.then_some(true),
            "ports": ports,
        },
    });
    draft.add_object("v1", "Service", &draft.name.clone(), body);
}

fn aliases(draft: &ServiceDraft<'_>) -> Vec<String> {
    let service = &draft.service;
    let mut names = vec![service.name().to_owned()];
    names.extend(service.get("container_name").text());
    names.extend(service.get("hostname").text());
    names.extend(service.get("networks").children().iter().flat_map(|network| network.get("aliases").texts()));
    for link in draft.root.get("services").children().iter().flat_map(|other| other.get("links").texts()) {
        names.extend(
            link.split_once(':').filter(|(target, _)| *target == service.name()).map(|(_, alias)| alias.to_owned()),
        );
    }
    let names: BTreeSet<_> =
        names.iter().map(|name| name.to_ascii_lowercase()).filter(|name| *name != draft.name).collect();
    if names.len() > MAX_ALIASES {
        service.fail(&format!("a service can have at most {MAX_ALIASES} aliases"));
    }
    names.into_iter().collect()
}

fn set_resolver(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    match service.get("hostname").text() {
        Some(name) if is_dns_label(&name) => draft.set_pod(json!({ "hostname": name })),
        Some(name) => {
            let label = object_name(name.split('.').next().unwrap_or_default());
            service
                .get("hostname")
                .warn(&format!("the name resolves, but the container's host name is the DNS label {label}"));
            draft.set_pod(json!({ "hostname": label }));
        }
        None => {}
    }
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for key in service.get("extra_hosts").children() {
        match key.text().unwrap_or_default().to_ascii_lowercase().split_once('=') {
            Some((name, address)) if is_dns_name(name) && address.parse::<IpAddr>().is_ok() => {
                hosts.entry(address.to_owned()).or_default().push(name.to_owned());
            }
            _ => key.warn("ignored: only a DNS name with an IP address is supported, and host-gateway is not"),
        }
    }
    for (address, names) in hosts {
        draft.set_pod(json!({ "hostAliases": [{ "ip": address, "hostnames": names }] }));
    }
    if service.get("dns").is_set() {
        service
            .get("dns")
            .warn("ignored: cluster DNS resolves the services, and forwards other names to the node's servers");
    }
    draft.set_pod(json!({ "dnsConfig": { "searches": service.get("dns_search").texts() } }));
    for option in service.get("dns_opt").texts() {
        let mut parts = option.splitn(2, ':');
        draft.set_pod(json!({ "dnsConfig": { "options": [{ "name": parts.next(), "value": parts.next() }] } }));
    }
}

fn join_networks(draft: &mut ServiceDraft<'_>, ports: &DeclaredPorts) {
    let mut names = BTreeSet::new();
    for key in draft.service.get("networks").children() {
        let network = draft.root.get("networks").get(key.name());
        network.get("driver").accept_if(&["bridge", "overlay"]);
        network.get("attachable").accept();
        if network.get("external").is_true() {
            network.note("an external network connects only the projects of this namespace");
        }
        names.insert(network.get("name").text().unwrap_or_else(|| format!("{}_{}", draft.project.name, key.name())));
    }
    // A rule without peers would admit every client.
    if names.is_empty() {
        names.insert("bridge".to_owned());
    }
    let mut peers = Vec::new();
    for name in names {
        let labels = json!({ format!("network.compose.shoal.dev/{}", object_name(&name)): "true" });
        merge(&mut draft.template, json!({ "metadata": { "labels": labels } }));
        peers.push(json!({ "podSelector": { "matchLabels": labels } }));
    }
    let mut ingress = vec![json!({ "from": peers })];
    if !ports.public.is_empty() {
        let open = ports.public.iter().map(|(protocol, port)| json!({ "protocol": protocol, "port": port }));
        ingress.push(json!({ "ports": open.collect::<Vec<_>>() }));
    }
    if let Some(port) = ports.proxied {
        let proxy = system_pods("app.kubernetes.io/name", "shoal-ingress");
        ingress.push(json!({ "from": [proxy], "ports": [{ "protocol": "TCP", "port": port }] }));
    }
    let mut spec = json!({ "policyTypes": ["Ingress"], "ingress": ingress });
    if is_internal(draft) {
        peers.push(system_pods("k8s-app", "kube-dns"));
        merge(&mut spec, json!({ "policyTypes": ["Egress"], "egress": [{ "to": peers }] }));
    }
    add_policy(draft, spec);
}

fn add_policy(draft: &mut ServiceDraft<'_>, mut spec: Value) {
    merge(&mut spec, json!({ "podSelector": { "matchLabels": draft.selector() } }));
    draft.add_object("networking.k8s.io/v1", "NetworkPolicy", &draft.name.clone(), json!({ "spec": spec }));
}

fn system_pods(label: &str, value: &str) -> Value {
    json!({
        "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } },
        "podSelector": { "matchLabels": { label: value } },
    })
}
