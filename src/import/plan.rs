//! Builds the plan of an import. The same inputs always give the same plan.

use std::collections::BTreeSet;

use crate::fields::uid;
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use crate::volumes::{self, VolumeImport};
use crate::{addons, admission, distribution, dns, existing, helm, networks, placement, policies, select, services};
use crate::{traefik, webhooks, workloads};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::scope::is_allocation;

/// What an import writes and copies. It must not be carried out if its report is blocked.
pub struct ImportPlan {
    /// The objects to write. If the target has a key, the value is a merged object with the target's UID.
    pub objects: ClusterObjects,
    /// Webhook configurations to create once the Services that they call have ready endpoints.
    pub deferred_webhooks: ClusterObjects,
    pub volumes: Vec<VolumeImport>,
    /// The keys of the source objects that move, including their pods and objects that an earlier run imported.
    /// MetalLB's speakers count too, because their addresses move.
    pub selected: BTreeSet<ObjectKey>,
    pub report: ImportReport,
}

/// Decides what to import, and in which form.
pub fn plan(context: &ImportContext<'_>) -> ImportPlan {
    let mut report = ImportReport::default();
    let (mut objects, mut selected) = select::select(context, &mut report);

    // Translators see the objects of earlier runs too, so that a repeated import generates the same objects.
    helm::translate(context, &mut objects, &mut report);
    dns::translate(context, &mut objects, &mut report);
    traefik::translate(context, &mut objects, &mut report);
    let volumes = volumes::translate(context, &mut objects, &mut report);
    select::drop_unused(context, &mut objects, &mut report);
    apply_options(context, &mut objects, &mut report);
    // A translator can replace an object of the distribution.
    report.left_out.retain(|entry| !objects.contains_key(&entry.key));
    existing::reconcile(context, &mut objects, &mut report);

    let speakers = addons::replace_metallb(context, &mut objects, &mut report);
    workloads::reset(&mut objects, &mut report);
    placement::adapt(context, &mut objects, &mut report);
    policies::adapt(context, &mut objects, &mut report);
    services::allocate(context, &mut objects, &mut report);
    addons::suspend_gitops(context, &selected, &mut objects, &mut report);
    addons::check_images(&objects, &mut report);
    existing::identify(context, &mut objects);
    admission::admit(context, &mut objects, &mut report);
    let mut deferred_webhooks = webhooks::defer(context, &selected, &mut objects, &mut report);
    existing::repair_owners(context, &selected, &mut objects, &mut deferred_webhooks, &mut report);

    selected.extend(speakers);
    add_notes(context, &objects, &mut report);
    for key in objects.keys().chain(deferred_webhooks.keys()).filter(|key| !is_allocation(key)) {
        *report.imported.entry(key.resource.to_string()).or_default() += 1;
    }
    // Several rules or webhooks of one object often give the same message.
    for entries in [&mut report.translated, &mut report.warnings, &mut report.decisions] {
        entries.dedup();
    }
    ImportPlan { objects, deferred_webhooks, volumes, selected, report }
}

/// Applies `--skip` to generated objects, and rejects options that name nothing.
fn apply_options(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let ImportContext { source, target, options } = *context;
    for key in options.skip.iter().collect::<BTreeSet<_>>() {
        let is_unlisted = &*key.name == "*" && of_resource(source, &key.resource).next().is_none();
        // Without a generated Ingress, its requests could reach a route with fewer restrictions.
        if !key.is(id::INGRESSES) && objects.remove(key).is_some() {
            report.left_out(key, "excluded by --skip");
        } else if !source.contains_key(key) && !is_unlisted {
            report.decision(key, "--skip names no object of the source; write it as in deployments.apps/shop/web");
        }
    }
    let namespace = options.namespace.as_ref().map(|name| object_key("namespaces", "", name));
    if let Some(key) = namespace.filter(|key| !source.contains_key(key)) {
        report.decision(&key, "the source has no such namespace; check --namespace");
    }
    for key in options.node_map.values().map(|name| object_key("nodes", "", name)) {
        if !target.contains_key(&key) {
            report.decision(&key, "this cluster has no such node; check --map-node");
        }
    }
    let system = object_key("namespaces", "", "kube-system");
    if source.get(&system).zip(target.get(&system)).is_some_and(|(old, new)| uid(old) == uid(new)) {
        report.decision(&system, "the source is this cluster, or was restored from the same backup; check --from");
    }
}

fn add_notes(context: &ImportContext<'_>, objects: &ClusterObjects, report: &mut ImportReport) {
    let files: BTreeSet<&str> = objects.values().filter_map(distribution::addon).collect();
    let files: Vec<&str> = files.into_iter().filter(|name| !matches!(*name, "runtimes" | "local-storage")).collect();
    if !files.is_empty() {
        let files = files.join(", ");
        report.note(format!("The objects of these k3s manifests are imported, but the files are not: {files}."));
    }
    let dns =
        |cluster: &ClusterObjects| networks::service_addresses(cluster, "kube-system", "kube-dns").first().copied();
    if let Some((old, new)) = dns(context.source).zip(dns(context.target)).filter(|(old, new)| old != new) {
        let (old, new) = (old.network(), new.network());
        report
            .note(format!("Cluster DNS moves from {old} to {new}. Update any configuration that has the old address."));
    }
    if context.options.namespace.is_some() {
        report.note("Operators and webhooks that run in other namespaces are not imported.");
    }
}

#[cfg(test)]
mod tests;
