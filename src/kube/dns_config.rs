//! The ConfigMap `kube-system/cluster-dns`: static records, rewrites and stub domains of cluster DNS.
//!
//! The API server rejects a ConfigMap with an invalid line. Nodes use the same parser and skip such lines, because a ConfigMap
//! may have been stored by a release that did not validate it.

use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::warnings::Warnings;
use shoal_model::dns_config::DnsConfig;

/// Namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// Name of the ConfigMap. It has no `shoal-` prefix, because a restore skips ConfigMaps with that prefix.
pub const NAME: &str = "cluster-dns";

/// ConfigMaps that configure the DNS servers of other distributions.
const IGNORED_CONFIG_MAPS: [&str; 3] = ["coredns", "coredns-custom", "kube-dns"];

/// Rejects invalid entries if `object` is the DNS ConfigMap.
pub(crate) fn validate(object: &Field, found: &mut Causes) {
    if system_name(object) != Some(NAME) {
        return;
    }
    let data = object.get("data");
    let (_, invalid) = DnsConfig::parse(data.entries().map(|(key, value)| (key, value.text())));
    for entry in invalid {
        found.invalid_as(&data.entry(&entry.key), entry.text, &entry.reason);
    }
    let binary_data = object.get("binaryData");
    if !binary_data.is_empty() {
        found.forbidden(&binary_data, "cluster DNS reads only data; save the entries as UTF-8 text");
    }
}

/// Warns if `object` is the DNS configuration of another distribution.
pub(crate) fn warn(object: &Field, found: &mut Warnings) {
    if let Some(name) = system_name(object).filter(|name| IGNORED_CONFIG_MAPS.contains(name)) {
        found.add(format!(
            "ConfigMap {NAMESPACE}/{name} has no effect on cluster DNS, which is built into Shoal; put static records, \
             rewrites and stub domains in the ConfigMap {NAMESPACE}/{NAME} (keys hosts, rewrites, stubDomains)"
        ));
    }
}

/// The name of an object in `kube-system`.
fn system_name<'v>(object: &Field<'v, '_>) -> Option<&'v str> {
    let metadata = object.get("metadata");
    (metadata.get("namespace").text() == NAMESPACE).then(|| metadata.get("name").text())
}
