//! The status of a ResourceClaim: its allocation, its consumers, and what drivers say of its devices.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;

use super::{
    REQUESTS_MAX, RequestNames, TOLERATIONS_MAX, binding, configuration, parameters, pool_name, referred, request_name,
    request_names,
};
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, names, selector, syntax};
use shoal_model::CollectTree as _;

const CONSUMERS_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const ADDRESSES_MAX: usize = 16;
const CONSUMER: FieldLimits = &[("resource", Limit::Required), ("name", Limit::Required), ("uid", Limit::Required)];
const NETWORK: FieldLimits = &[("interfaceName", Limit::Bytes(256)), ("hardwareAddress", Limit::Bytes(128))];

/// A write of the status.
pub fn status(old: &Field, new: &Field, found: &mut Causes) {
    let (before, status) = (old.get("status"), new.get("status"));
    let (consumers, allocation) = (status.get("reservedFor"), status.get("allocation"));
    consumers.items().for_each(|consumer| found.limits(&consumer, CONSUMER));
    amounts::distinct(&consumers, CONSUMERS_MAX, |consumer| crate::json::text(consumer, "/uid"), found);
    let allocated: BTreeSet<_> = allocation.get("devices").get("results").items().map(|one| key(&one)).collect_tree();
    let mut seen = BTreeSet::new();
    for device in status.get("devices").items() {
        identity(&device, found);
        if !allocated.contains(&key(&device)) {
            found.invalid_as(&device, key(&device).to_vec(), "must be an allocated device in the claim");
        }
        report(&device, found);
        if !seen.insert(key(&device)) {
            found.duplicate_as(&device, key(&device).to_vec());
        }
    }
    let known: HashSet<_> = before.get("reservedFor").items().map(|known| known.value()).collect();
    let is_new = |one: Field| !known.contains(one.value());
    if !consumers.is_empty() && !allocation.is_set() {
        found.forbidden(&consumers, "may not be specified when `allocated` is not set");
    } else if new.get("metadata").get("deletionTimestamp").is_set() && consumers.items().any(is_new) {
        found.forbidden(
            &consumers,
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
        );
    }
    if before.get("allocation").is_set() && allocation.is_set() {
        amounts::immutable(&before.get("allocation"), &allocation, found);
    } else {
        self::allocation(&allocation, &request_names(&new.get("spec")), found);
    }
}

fn allocation(allocation: &Field, known: &RequestNames, found: &mut Causes) {
    let devices = allocation.get("devices");
    found.limits(&devices, &[("results", Limit::Items(REQUESTS_MAX)), ("config", Limit::Items(2 * REQUESTS_MAX))]);
    for result in devices.get("results").items() {
        request_name(&result.get("request"), known, found);
        identity(&result, found);
        binding(&result, found);
        // Kubernetes accepts any values here: `validateDeviceRequestAllocationResult` skips the tolerations, and their
        // declarative rules are not enforced.
        found.limit(&result.get("tolerations"), Limit::Items(TOLERATIONS_MAX));
    }
    for config in devices.get("config").items() {
        found.limit(&config.get("source"), Limit::Choice(&["FromClaim", "FromClass"]));
        referred(&config.get("requests"), known, found);
        configuration(&config, found);
    }
    selector::nodes(&allocation.get("nodeSelector"), found);
}

fn key<'v>(device: &Field<'v, '_>) -> [&'v str; 4] {
    ["driver", "pool", "device", "shareID"].map(|name| device.get(name).text())
}

fn identity(device: &Field, found: &mut Causes) {
    names::driver(&device.get("driver"), found);
    pool_name(&device.get("pool"), found);
    found.limits(device, &[("device", Limit::Name(syntax::label_name)), ("shareID", Limit::Given(uuid))]);
}

fn report(device: &Field, found: &mut Causes) {
    let (conditions, data, network) = (device.get("conditions"), device.get("data"), device.get("networkData"));
    found.limit(&conditions, Limit::Items(CONDITIONS_MAX));
    amounts::conditions(&conditions, found);
    if data.is_set() {
        parameters(data, found);
    }
    found.limits(&network, NETWORK);
    network.get("ips").items().for_each(|address| found.syntax(&address, interface_address));
    amounts::distinct(&network.get("ips"), ADDRESSES_MAX, amounts::itself, found);
}

fn uuid(text: &str) -> Vec<String> {
    const FORM: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    let fits = |pair| matches!(pair, (b'x', b'0'..=b'9' | b'a'..=b'f') | (b'-', b'-'));
    if text.len() != FORM.len() {
        vec![format!("error validating uid: invalid UUID length: {}", text.len())]
    } else if FORM.bytes().zip(text.bytes()).all(fits) {
        Vec::new()
    } else {
        vec![format!("uid must be in RFC 4122 normalized form, `{FORM}` with lowercase hexadecimal characters")]
    }
}

fn interface_address(text: &str) -> Vec<String> {
    let parsed = text.split_once('/').and_then(|(ip, bits)| ip.parse::<IpAddr>().ok().zip(bits.parse::<u8>().ok()));
    match parsed
        .filter(|(ip, bits)| *bits <= if ip.is_ipv4() { 32 } else { 128 })
        .map(|(ip, bits)| format!("{ip}/{bits}"))
    {
        None => vec!["must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned()],
        Some(canonical) if canonical != text => vec![format!("must be in canonical form ({canonical:?})")],
        Some(_) => Vec::new(),
    }
}
