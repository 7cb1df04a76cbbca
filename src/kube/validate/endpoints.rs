//! Endpoints and endpoint slices: where services lead.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::causes::{Causes, FieldLimits, Limit, Syntax};
use super::field::Field;
use super::syntax;
use crate::address;

const ENDPOINTS_MAX: usize = 1000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;
const HINTS_MAX: usize = 8;
/// The service of the API, in `default`.
const API: &str = "kubernetes";

/// What an address is called, and the node that has it.
const NAMES: FieldLimits =
    &[("hostname", Limit::Given(syntax::label_name)), ("nodeName", Limit::Given(syntax::subdomain_name))];
const PORT: FieldLimits = &[
    ("name", Limit::Text(syntax::label_name)),
    ("protocol", Limit::OneOf(&["SCTP", "TCP", "UDP"])),
    ("appProtocol", Limit::Given(syntax::qualified_name)),
];

/// An address that somebody's service leads to.
pub fn destination(address: &Field, found: &mut Causes) {
    if let Some(parsed) = self::parsed(address, found) {
        address::unfit(parsed).iter().for_each(|complaint| found.invalid(address, complaint));
    }
}

fn parsed(address: &Field, found: &mut Causes) -> Option<IpAddr> {
    let before = found.len();
    found.syntax(address, syntax::ip_address);
    address.text().parse().ok().filter(|_| found.len() == before)
}

/// What leads to the API itself names loopback where a node listens nowhere else. Its controller lets nothing else stand.
fn is_of_the_api(object: &Field) -> bool {
    let meta = object.get("metadata");
    let (labels, name) = (meta.get("labels"), meta.get("name").text());
    let service = Some(labels.entry("kubernetes.io/service-name").text()).filter(|service| !service.is_empty());
    let ours = meta.get("namespace").text() == "default" && service.unwrap_or(name) == API;
    let rest = name.strip_prefix(API).filter(|_| ours);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("-v4-") || rest.starts_with("-v6-"))
}

/// Endpoints, all in one object.
pub fn endpoints(endpoints: &Field, found: &mut Causes) {
    let of_the_api = is_of_the_api(endpoints);
    for subset in endpoints.get("subsets").items() {
        let (ready, waiting, ports) = (subset.get("addresses"), subset.get("notReadyAddresses"), subset.get("ports"));
        if ready.is_empty() && waiting.is_empty() {
            found.required(&subset, "must specify `addresses` or `notReadyAddresses`");
        }
        for address in ready.items().chain(waiting.items()) {
            if !of_the_api {
                destination(&address.get("ip"), found);
            }
            found.limits(&address, NAMES);
        }
        for port in ports.items() {
            let (name, number) = (port.get("name"), port.get("port"));
            if ports.len() > 1 && name.is_empty() {
                found.required(&name, "");
            }
            let value = number.int().unwrap_or(0);
            syntax::port_number(value).iter().for_each(|complaint| found.invalid_as(&number, value, complaint));
            found.limits(&port, PORT);
        }
    }
}

/// A slice of endpoints, all of one family.
pub fn endpoint_slice(slice: &Field, found: &mut Causes) {
    let (family, endpoints, ports) = (slice.get("addressType"), slice.get("endpoints"), slice.get("ports"));
    if family.is_empty() {
        found.required(&family, "");
    } else {
        found.limit(&family, Limit::OneOf(&["FQDN", "IPv4", "IPv6"]));
    }
    if !fits(&endpoints, ENDPOINTS_MAX, found) || !fits(&ports, PORTS_MAX, found) {
        return;
    }
    let mut names = BTreeSet::new();
    for port in ports.items() {
        let name = port.get("name");
        if !names.insert(name.text()) {
            found.duplicate(&name);
        }
        found.limits(&port, PORT);
    }
    let of_the_api = is_of_the_api(slice);
    for endpoint in endpoints.items() {
        addresses(&endpoint.get("addresses"), family.text(), of_the_api, found);
        found.limits(&endpoint, NAMES);
        let hints = endpoint.get("hints");
        self::hints(&hints.get("forZones"), syntax::label_value, found);
        self::hints(&hints.get("forNodes"), syntax::subdomain_name, found);
    }
}

/// The family of a slice stays.
pub fn endpoint_slice_change(old: &Field, new: &Field, found: &mut Causes) {
    let family = new.get("addressType");
    if old.get("addressType").value() != family.value() {
        found.invalid(&family, "field is immutable");
    }
}

fn addresses(addresses: &Field, family: &str, of_the_api: bool, found: &mut Causes) {
    if addresses.is_empty() {
        found.required(addresses, "must contain at least 1 address");
    }
    if !fits(addresses, ADDRESSES_MAX, found) {
        return;
    }
    for address in addresses.items() {
        let text = address.text();
        match family {
            "IPv4" | "IPv6" => {
                let Some(parsed) = parsed(&address, found) else { continue };
                if parsed.is_ipv4() != (family == "IPv4") {
                    // Kubernetes tells this on the list.
                    found.invalid_as(addresses, text, &format!("must be an {family} address"));
                }
                let why = address::unfit(parsed).filter(|_| !of_the_api);
                why.iter().for_each(|complaint| found.invalid(&address, complaint));
            }
            // One label alone is a name that every machine has for itself: `localhost`.
            "FQDN" if !text.trim_end_matches('.').contains('.') => {
                found.invalid(&address, "should be a domain with at least two segments separated by dots");
            }
            "FQDN" => found.syntax(&address, syntax::subdomain_name),
            _ => {}
        }
    }
}

fn hints(hints: &Field, syntax: Syntax, found: &mut Causes) {
    if !fits(hints, HINTS_MAX, found) {
        return;
    }
    let mut names = BTreeSet::new();
    for hint in hints.items() {
        let name = hint.get("name");
        found.syntax(&name, syntax);
        if !names.insert(name.text()) {
            found.duplicate(&name);
        }
    }
}

fn fits(list: &Field, most: usize, found: &mut Causes) -> bool {
    if list.len() > most {
        found.too_many(list, most);
    }
    list.len() <= most
}
