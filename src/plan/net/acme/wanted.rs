//! Groups the TLS hosts of Ingresses and Gateways by Secret, and selects the hosts that an order can contain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::stored::{NAME_PREFIX, NAMESPACE};
use crate::cluster::status::printable;
use crate::{Command, write};
use shoal_kube::object::Object;
use shoal_model::ObjectKey;

/// Maximum number of hosts in one certificate, as at Let's Encrypt.
pub const MAX_HOSTS: usize = 100;
/// Maximum number of objects that get an event about one Secret.
const MAX_NOTIFIED: usize = 8;

/// An Ingress or Gateway, a Secret that it names, and the hosts that it serves with that Secret.
pub type TlsUse = (Arc<Object>, ObjectKey, Vec<String>);

/// The objects that name one TLS Secret, and their hosts.
#[derive(Clone, Default)]
pub struct SecretUsers {
    pub objects: Vec<Arc<Object>>,
    /// In lower case.
    pub hosts: BTreeSet<String>,
}

impl SecretUsers {
    /// Groups `uses` by Secret.
    pub fn group(uses: Vec<TlsUse>) -> BTreeMap<ObjectKey, Self> {
        let mut all = BTreeMap::<ObjectKey, Self>::new();
        for (object, secret, hosts) in uses {
            let users = all.entry(secret).or_default();
            users.hosts.extend(hosts.iter().filter(|host| !host.is_empty()).map(|host| host.to_ascii_lowercase()));
            if users.objects.last().is_none_or(|last| last.key != object.key) {
                users.objects.push(object);
            }
        }
        all
    }

    /// Whether the client may order a certificate for `secret`, if that is missing or its own.
    pub fn may_order(&self, secret: &ObjectKey) -> bool {
        let is_reserved = &*secret.namespace == NAMESPACE && secret.name.starts_with(NAME_PREFIX);
        let is_in_namespace = self.objects.iter().all(|object| object.key.namespace == secret.namespace);
        !is_reserved && is_in_namespace && !self.objects.iter().any(|object| has_other_client(object))
    }

    /// The hosts of the certificate, and a message for each host that it omits.
    pub fn orderable_hosts(&self) -> (BTreeSet<String>, Vec<String>) {
        let mut hosts = BTreeSet::new();
        let mut omitted = Vec::new();
        for host in &self.hosts {
            let excess = (hosts.len() == MAX_HOSTS).then_some("a certificate has at most 100 hosts; use more Secrets");
            match obstacle(host).or(excess) {
                Some(reason) => omitted.push(format!("No certificate is ordered for {}: {reason}", printable(host))),
                None => drop(hosts.insert(host.clone())),
            }
        }
        (hosts, omitted)
    }

    /// One event for each object.
    pub fn events(&self, is_warning: bool, reason: &'static str, message: &str) -> Vec<Command> {
        self.objects.iter().take(MAX_NOTIFIED).map(|object| write::event(object, is_warning, reason, message)).collect()
    }
}

/// Whether cert-manager or a similar client is responsible for an object.
pub fn has_other_client(object: &Object) -> bool {
    let mut names = object.meta.annotations.iter().flat_map(BTreeMap::keys);
    names.any(|name| {
        let prefix = name.split_once('/').map_or("", |(prefix, _)| prefix);
        name == "kubernetes.io/tls-acme" || prefix == "cert-manager.io" || prefix.ends_with(".cert-manager.io")
    })
}

/// Why no server can validate `host`. Names such as `.internal` are left to the server, which may be a private one.
fn obstacle(host: &str) -> Option<&'static str> {
    let is_label = |label: &str| {
        let has_valid_bytes = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        has_valid_bytes && (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
    };
    if host.starts_with("*.") {
        Some("a wildcard needs the DNS-01 challenge, which Shoal does not support; create the Secret yourself")
    } else if host.parse::<IpAddr>().is_ok() || host.len() > 253 || !host.split('.').all(is_label) {
        Some("it is not a DNS name")
    } else if matches!(host.rsplit('.').next(), Some("localhost" | "invalid")) {
        Some("an ACME server cannot reach names in this domain (RFC 6761)")
    } else {
        None
    }
}
