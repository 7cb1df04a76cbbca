//! Adapts NetworkPolicies that name Traefik's pods or the source's addresses.
//!
//! Peers that select CoreDNS by its labels need no change, because Shoal applies them to its own DNS.

use serde_json::{Value, json};

use crate::distribution::is_bundled_traefik;
use crate::fields::{items_mut, selects, strings};
use crate::networks::{node_addresses, pod_ranges, service_addresses};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource_mut};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, text};
use shoal_model::{Cidr, ObjectKey};
use shoal_plan::net::policies::proxy;
use shoal_plan::write::set_at;

/// Something that has other addresses in the target.
struct AddressChange {
    subject: &'static str,
    old: Vec<Cidr>,
    new: Vec<Cidr>,
    /// Whether a rule that allows all old addresses is extended to the new ones. Otherwise it gets a warning.
    is_translated: bool,
}

pub fn adapt(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let change = |subject, is_translated, read: fn(&ClusterObjects) -> Vec<Cidr>| AddressChange {
        subject,
        old: read(context.source),
        new: read(context.target),
        is_translated,
    };
    let changes = [
        change("pods", true, pod_ranges),
        change("DNS", true, |cluster| service_addresses(cluster, "kube-system", "kube-dns")),
        change("API", true, |cluster| service_addresses(cluster, "default", "kubernetes")),
        change("nodes", false, node_addresses),
    ];
    for (key, policy) in of_resource_mut(objects, "networkpolicies.networking.k8s.io") {
        for (rules, side) in [("/spec/ingress", "from"), ("/spec/egress", "to")] {
            for peers in items_mut(policy, rules).filter_map(|rule| rule.get_mut(side)?.as_array_mut()) {
                changes.iter().for_each(|change| change.apply(key, peers, report));
                if side == "from" && !context.options.keep_traefik {
                    admit_proxy(context, key, peers, report);
                }
            }
        }
    }
}

/// Adds the built-in proxy to the peers of an ingress rule that admits the bundled Traefik.
fn admit_proxy(context: &ImportContext<'_>, key: &ObjectKey, peers: &mut Vec<Value>, report: &mut ImportReport) {
    let traefik = context.source.get_key_value(&object_key("deployments.apps", proxy::NAMESPACE, "traefik"));
    let Some((_, traefik)) = traefik.filter(|(key, object)| is_bundled_traefik(context, key, object)) else { return };
    let admits = |cluster: &ClusterObjects, pod: &Value| {
        let namespace = cluster.get(&object_key("namespaces", "", proxy::NAMESPACE));
        peers.iter().filter(|peer| peer.get("ipBlock").is_none()).any(|peer| {
            let is_in_namespace = match peer.get("namespaceSelector") {
                Some(selector) => namespace.is_some_and(|namespace| selects(selector, namespace)),
                None => &*key.namespace == proxy::NAMESPACE,
            };
            is_in_namespace && selects(at(peer, "/podSelector"), pod)
        })
    };
    let labels = json!({ (proxy::LABEL): proxy::NAME });
    let identity = json!({ "metadata": { "labels": labels } });
    if admits(context.source, at(traefik, "/spec/template")) && !admits(context.target, &identity) {
        peers.push(json!({
            "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": proxy::NAMESPACE } },
            "podSelector": { "matchLabels": labels },
        }));
        report.translated(key, "admits Shoal's proxy in place of Traefik; change its manifest or chart too");
    }
}

impl AddressChange {
    fn apply(&self, key: &ObjectKey, peers: &mut Vec<Value>, report: &mut ImportReport) {
        let subject = self.subject;
        for &new in &self.new {
            let old: Vec<Cidr> = self.old.iter().copied().filter(|old| old.family() == new.family()).collect();
            if old.is_empty() {
                continue;
            }
            // A block such as "everything except the pod range" must not start to allow the pods.
            for peer in peers.iter_mut().filter(|peer| allows(peer, new) && block(peer) != Some(new)) {
                if old.iter().all(|old| exceptions(peer).any(|except| except.covers(*old))) {
                    let mut except = list(peer, "/ipBlock/except").to_vec();
                    except.push(new.to_string().into());
                    set_at(peer, &["ipBlock", "except"], except);
                    report.translated(key, format!("an ipBlock also excludes this cluster's {subject} at {new}"));
                }
            }
            let is_allowed = |range: &Cidr| peers.iter().any(|peer| allows(peer, *range));
            let is_partly_allowed = |range: &Cidr| {
                let overlapping = |peer: &&Value| block(peer).is_some_and(|block| block.overlaps(*range));
                peers.iter().filter(overlapping).any(|peer| !exceptions(peer).any(|except| except.covers(*range)))
            };
            if is_allowed(&new) {
                continue;
            }
            if self.is_translated && old.iter().all(is_allowed) {
                peers.push(json!({ "ipBlock": { "cidr": new.to_string() } }));
                report.translated(key, format!("an ipBlock also allows this cluster's {subject} at {new}"));
            } else if old.iter().any(is_partly_allowed) {
                report
                    .warning(key, format!("an ipBlock allows the source's {subject}, but not this cluster's at {new}"));
            }
        }
    }
}

fn block(peer: &Value) -> Option<Cidr> {
    text(peer, "/ipBlock/cidr").parse().ok()
}

fn exceptions(peer: &Value) -> impl Iterator<Item = Cidr> {
    strings(peer, "/ipBlock/except").filter_map(|range| range.parse().ok())
}

fn allows(peer: &Value, range: Cidr) -> bool {
    block(peer).is_some_and(|block| block.covers(range)) && !exceptions(peer).any(|except| except.overlaps(range))
}
