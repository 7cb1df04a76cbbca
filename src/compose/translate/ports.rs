//! Publishes the ports and host names of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::draft::{ServiceDraft, merge};
use super::keys::ModelKey;
use super::names::{HOST_LABEL, PORT_LABEL, is_dns_name, object_name};

/// A range in `expose` can have thousands of ports.
const MAX_LISTED_PORTS: usize = 100;
/// The labels that limit the redirect to HTTPS. They become annotations of the Ingress.
const REDIRECT_LABELS: [&str; 2] = ["nginx.ingress.kubernetes.io/ssl-redirect", "shoal.dev/allow-http-writes"];

/// A protocol in upper case, and a port number.
pub(super) type ProtocolPort = (String, u16);

/// The container ports of a service.
#[derive(Default)]
pub(super) struct DeclaredPorts {
    pub all: BTreeSet<ProtocolPort>,
    /// Open to every client.
    pub public: BTreeSet<ProtocolPort>,
    /// Open to the proxy.
    pub proxied: Option<u16>,
}

/// `taken` has the service and target of each port that the project publishes on all addresses.
pub(super) fn translate(draft: &mut ServiceDraft<'_>, taken: &mut BTreeMap<ProtocolPort, String>) -> DeclaredPorts {
    let mut ports = DeclaredPorts { all: read_exposed(&draft.service), ..DeclaredPorts::default() };
    let mut fixed = Vec::new();
    let mut random = BTreeSet::new();
    let is_unpublished = is_internal(draft) || draft.service.get("network_mode").accept_if(&["host", "none"]);
    for key in draft.service.get("ports").children() {
        let Some((target, published, address)) = read_port(&key) else {
            key.fail("expected an IP address, and ports from 1 to 65535");
            continue;
        };
        ports.all.insert(target.clone());
        if is_unpublished {
            key.warn("ignored, as in Docker: the service has the host's network, none, or only internal ones");
            continue;
        }
        if !address.is_some_and(|address| address.is_loopback()) {
            ports.public.insert(target.clone());
        }
        if key.get("mode").text().is_some_and(|mode| mode == "host") || address.is_some() {
            add_host_port(draft, &key, &target, published.unwrap_or(target.1), address);
        } else if let Some(published) = published {
            let port = (target.0.clone(), published);
            let owner = format!("{}:{}", draft.service.name(), target.1);
            match taken.insert(port.clone(), owner.clone()) {
                None => fixed.push(service_port(&port, target.1)),
                Some(other) if other == owner => {}
                Some(other) => key.fail(&format!("port {published} is already published for {other}")),
            }
        } else {
            random.insert(target);
        }
    }
    // Node ports would open ports that the file does not name.
    add_service(draft, "published", &fixed, json!({ "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false }));
    let random: Vec<_> = random.iter().map(|port| service_port(port, port.1)).collect();
    add_service(draft, "random", &random, json!({ "type": "NodePort" }));
    ports.proxied = add_ingress(draft, &ports.all);
    ports.all.extend(ports.proxied.map(|port| ("TCP".to_owned(), port)));
    // The diagnosis reports a Service whose target is missing from a container's list of ports.
    if draft.container.get("ports").is_some() {
        for (protocol, port) in ports.all.iter().take(MAX_LISTED_PORTS) {
            if !is_declared(draft, protocol, *port) {
                draft.set_container(json!({ "ports": [{ "containerPort": port, "protocol": protocol }] }));
            }
        }
    }
    ports
}

/// Whether the service has networks, and all are internal.
pub(super) fn is_internal(draft: &ServiceDraft<'_>) -> bool {
    let networks = draft.service.get("networks").children();
    let internal =
        networks.iter().filter(|network| draft.root.get("networks").get(network.name()).get("internal").is_true());
    !networks.is_empty() && internal.count() == networks.len()
}

pub(super) fn service_port((protocol, port): &ProtocolPort, target: u16) -> Value {
    let name = format!("{}-{port}", protocol.to_ascii_lowercase());
    json!({ "name": name, "protocol": protocol, "port": port, "targetPort": target })
}

/// Returns the target, the published port unless any will do, and the address unless it is a wildcard.
fn read_port(key: &ModelKey<'_>) -> Option<(ProtocolPort, Option<u16>, Option<IpAddr>)> {
    let protocol = key.get("protocol").text().map_or("TCP".to_owned(), |protocol| protocol.to_ascii_uppercase());
    let target = *parse_range(&key.get("target").text()?)?.start();
    let published = match key.get("published").text().as_deref() {
        None | Some("" | "0") => None,
        Some(range) => Some(*parse_range(range)?.start()),
    };
    let address = match key.get("host_ip").text().as_deref() {
        None | Some("") => None,
        Some(address) => Some(address.trim_matches(['[', ']']).parse::<IpAddr>().ok()?.to_canonical()),
    };
    Some(((protocol, target), published, address.filter(|address| !address.is_unspecified())))
}

fn read_exposed(service: &ModelKey<'_>) -> BTreeSet<ProtocolPort> {
    let mut ports = BTreeSet::new();
    for key in service.get("expose").children() {
        let text = key.text().unwrap_or_default().to_ascii_uppercase();
        let (range, protocol) = text.split_once('/').unwrap_or((&text, "TCP"));
        match parse_range(range) {
            Some(range) => ports.extend(range.map(|port| (protocol.to_owned(), port))),
            None => key.warn("ignored: expected a port or a range of ports"),
        }
    }
    ports
}

fn add_host_port(
    draft: &mut ServiceDraft<'_>,
    key: &ModelKey<'_>,
    target: &ProtocolPort,
    port: u16,
    address: Option<IpAddr>,
) {
    let (protocol, target) = target;
    // Server-side apply identifies a container's ports by these two fields.
    if is_declared(draft, protocol, *target) {
        return key.warn("ignored: a container port can be bound to only one address and port of its node");
    }
    if let Some(address) = address {
        key.note(&format!(
            "open only at {address} of the node that runs the service; from elsewhere, use kubectl port-forward"
        ));
    }
    draft.is_exclusive = true;
    let port = json!({ "containerPort": target, "protocol": protocol, "hostPort": port, "hostIP": address });
    draft.set_container(json!({ "ports": [port] }));
}

fn is_declared(draft: &ServiceDraft<'_>, protocol: &str, port: u16) -> bool {
    let mut known = draft.container.get("ports").and_then(Value::as_array).into_iter().flatten();
    known.any(|other| other["containerPort"] == port && other["protocol"] == protocol)
}

/// Returns the container port behind the host names.
fn add_ingress(draft: &mut ServiceDraft<'_>, declared: &BTreeSet<ProtocolPort>) -> Option<u16> {
    let labels = draft.service.get("labels");
    let key = labels.get(HOST_LABEL);
    let text = key.text()?.to_ascii_lowercase();
    let hosts: BTreeSet<_> = text.split(',').map(str::trim).collect();
    if !hosts.iter().all(|host| is_dns_name(host) && host.parse::<IpAddr>().is_err()) {
        key.fail("expected host names separated by commas, such as shop.example.com");
    }
    let mut candidates = declared.iter().filter(|(protocol, _)| protocol == "TCP").map(|(_, port)| *port);
    let port = match labels.get(PORT_LABEL).text() {
        Some(port) => port.parse().ok().filter(|port| *port > 0),
        None => candidates.next().filter(|_| candidates.next().is_none()),
    };
    let Some(port) = port else {
        key.fail(&format!("set the label {PORT_LABEL} to the container port that serves HTTP"));
        return None;
    };
    // The Service with the service's own name may include pods that are not ready.
    let backend = add_service(draft, "ingress", &[service_port(&("TCP".to_owned(), port), port)], json!({}));
    let backend = json!({ "service": { "name": backend, "port": { "number": port } } });
    let http = json!({ "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] });
    let rules: Vec<_> = hosts.iter().map(|host| json!({ "host": host, "http": http })).collect();
    let name = draft.name.clone();
    let spec = json!({ "tls": [{ "hosts": hosts, "secretName": format!("{name}-tls") }], "rules": rules });
    let annotations: Value =
        REDIRECT_LABELS.into_iter().filter_map(|name| Some((name, read_switch(&labels.get(name))?))).collect();
    draft.add_object(
        "networking.k8s.io/v1",
        "Ingress",
        &name,
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    );
    Some(port)
}

fn read_switch(key: &ModelKey<'_>) -> Option<String> {
    let value = key.text()?.to_ascii_lowercase();
    if !["true", "false"].contains(&value.as_str()) {
        key.fail("expected true or false");
    }
    Some(value)
}

/// Adds a Service if it has ports, and returns its name.
fn add_service(draft: &mut ServiceDraft<'_>, suffix: &str, ports: &[Value], mut spec: Value) -> String {
    let name = object_name(&format!("{}-{suffix}", draft.service.name()));
    if !ports.is_empty() {
        merge(&mut spec, json!({ "selector": draft.selector(), "ports": ports }));
        draft.add_object("v1", "Service", &name, json!({ "spec": spec }));
    }
    name
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| *range.start() > 0 && !range.is_empty())
}
