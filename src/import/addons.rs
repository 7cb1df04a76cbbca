//! Handles common add-ons that cannot simply move: MetalLB, GitOps controllers and local image sources.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::Value;

use crate::distribution::{self, METALLB};
use crate::fields::{annotation, is_history, label, owners, strings, template, template_pointer};
use crate::objects::{ClusterObjects, ImportContext, key_text, object_key, of_resource, of_resource_mut};
use crate::report::ImportReport;
use shoal_kube::json::{list, text};
use shoal_model::ObjectKey;
use shoal_plan::cluster::settings;
use shoal_plan::write::set_at;

const ADDRESS_REQUEST: &str = "metallb.io/loadBalancerIPs";
const APPLICATIONS: &str = "applications.argoproj.io";
/// Flux's resources, and the labels with which each writes its namespace and name on the objects that it manages.
const FLUX: [(&str, &str, &str); 2] = [
    (
        "kustomizations.kustomize.toolkit.fluxcd.io",
        "kustomize.toolkit.fluxcd.io/namespace",
        "kustomize.toolkit.fluxcd.io/name",
    ),
    ("helmreleases.helm.toolkit.fluxcd.io", "helm.toolkit.fluxcd.io/namespace", "helm.toolkit.fluxcd.io/name"),
];

/// Makes Services request their MetalLB addresses from Shoal's pools. Returns the speakers to stop on the source.
pub fn replace_metallb(
    context: &ImportContext<'_>,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) -> Vec<ObjectKey> {
    let pools: Vec<_> = of_resource(context.source, "ipaddresspools.metallb.io").collect();
    let Some(&(pool, _)) = pools.iter().find(|(key, _)| !context.options.skip.contains(*key)) else {
        return Vec::new();
    };
    let mut is_used = false;
    for (key, service) in of_resource_mut(objects, "services") {
        let entries = list(service, "/status/loadBalancer/ingress").iter();
        let addresses = entries.filter_map(|entry| entry.get("ip")?.as_str()).collect::<Vec<_>>().join(",");
        if addresses.is_empty() || !text(service, "/spec/loadBalancerClass").is_empty() {
            continue;
        }
        is_used = true;
        if text(service, "/spec/loadBalancerIP").is_empty() && annotation(service, ADDRESS_REQUEST).is_empty() {
            report.translated(key, format!("requests its MetalLB address {addresses} from Shoal's pools"));
            set_at(service, &["metadata", "annotations", ADDRESS_REQUEST], addresses);
        }
    }
    let ranges = pools.iter().flat_map(|(_, pool)| strings(pool, "/spec/addresses"));
    let mut ranges = ranges.collect::<Vec<_>>().join(",");
    ranges.retain(|c| c.is_ascii_hexdigit() || ".:/-,".contains(c));
    let settings = context.target.get(&settings::key());
    if is_used && settings.is_none_or(|settings| text(settings, "/data/network.load_balancer_pools").is_empty()) {
        report.decision(
            pool,
            format!("Shoal replaces MetalLB; run `shoal config set network.load_balancer_pools {ranges}`"),
        );
    } else {
        let advice = format!("Services keep their addresses only if network.load_balancer_pools includes {ranges}");
        report.warning(pool, format!("{advice}; Shoal's proxy does not take over the address of Traefik"));
    }
    for (key, _) in of_resource(context.source, "bgppeers.metallb.io") {
        report.warning(key, "Shoal announces addresses only on the nodes' subnet, not by BGP");
    }
    let keeps_services = |key: &ObjectKey| matches!(&*key.resource, "services" | "namespaces");
    if context.options.namespace.is_some() || context.options.skip.iter().any(keeps_services) {
        report.warning(pool, "MetalLB keeps running on the source; check that only one cluster announces each address");
        return Vec::new();
    }
    let speakers = of_resource(context.source, "daemonsets.apps")
        .filter(|(key, object)| distribution::component(context, key, object) == Some(METALLB));
    speakers.map(|(key, _)| key.clone()).collect()
}

/// Suspends the objects of Flux and Argo CD that would install a left-out workload or revert a translation.
pub fn suspend_gitops(
    context: &ImportContext<'_>,
    selected: &BTreeSet<ObjectKey>,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) {
    let translated: BTreeSet<&ObjectKey> = report.translated.iter().map(|entry| &entry.key).collect();
    let differs = |key: &ObjectKey, object: &Value| {
        let is_workload = template_pointer(key).is_some();
        let is_revertible = is_workload
            || matches!(
                key.group_plural().1,
                "persistentvolumes" | "storageclasses" | "networkpolicies" | "helmcharts"
            );
        let stays = is_workload && !selected.contains(key) && !context.target.contains_key(key);
        context.options.skip.contains(key)
            || (owners(object).is_empty() && (stays || (is_revertible && translated.contains(key))))
    };
    let (mut managers, mut names) = (BTreeMap::new(), BTreeMap::new());
    for (key, object) in context.source.iter().filter(|(key, object)| differs(key, object)) {
        names.insert([text(object, "/kind"), &*key.namespace, &*key.name], key);
        for (resource, namespace, name) in FLUX {
            managers.insert(object_key(resource, label(object, namespace), label(object, name)), key);
        }
    }
    for (key, application) in of_resource(context.source, APPLICATIONS) {
        let mut entries = list(application, "/status/resources").iter();
        let managed =
            entries.find_map(|entry| names.get(&["/kind", "/namespace", "/name"].map(|field| text(entry, field))));
        managers.extend(managed.map(|managed| (key.clone(), *managed)));
    }
    for (key, managed) in managers {
        let Some(object) = objects.get_mut(&key) else { continue };
        let remedy = if &*key.resource == APPLICATIONS {
            set_at(object, &["metadata", "annotations", "argocd.argoproj.io/skip-reconcile"], "true");
            "remove its annotation argocd.argoproj.io/skip-reconcile"
        } else {
            set_at(object, &["spec", "suspend"], true);
            "resume it with `flux resume`"
        };
        let cause = format!("it manages {}, which is left out or translated", key_text(managed));
        report.warning(&key, format!("imported suspended, because {cause}; update Git, then {remedy}"));
    }
}

/// Warns of images that exist only on the source's nodes, or in a registry that the import stops.
pub fn check_images(objects: &ClusterObjects, report: &mut ImportReport) {
    let rules =
        of_resource(objects, "ingresses.networking.k8s.io").flat_map(|(_, ingress)| list(ingress, "/spec/rules"));
    let hosts: BTreeSet<&str> = rules.map(|rule| text(rule, "/host")).chain(["localhost"]).collect();
    let is_local =
        |host: &str| hosts.contains(host) || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    for (key, object) in objects.iter().filter(|(key, object)| !is_history(key, object)) {
        let Some(pod) = template(key, object) else { continue };
        for container in list(pod, "/spec/initContainers").iter().chain(list(pod, "/spec/containers")) {
            let image = text(container, "/image");
            let registry = image.split_once('/').and_then(|(registry, _)| registry.split(':').next());
            if text(container, "/imagePullPolicy") == "Never" || registry.is_some_and(is_local) {
                report
                    .warning(key, format!("the image {image} may not be available; load it with `shoal image import`"));
            }
        }
    }
}
