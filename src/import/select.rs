//! Chooses the objects that move, and reports why each other object stays behind.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::fields::{CRDS, annotation, is_finished, label, owners, skip_flag, strings, template, token_account, uid};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use crate::{distribution, scope};
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::pods::{controller, is_terminating};
use shoal_plan::cluster::restore::scope::is_allocation;
use shoal_plan::storage::local::PROVISIONER;

/// Why an object is not imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exclusion {
    Skipped,
    Terminating,
    Distribution(&'static str),
    /// State that describes the source cluster, or that the target computes.
    Derived,
    /// A pod that moves by being replaced.
    ControlledPod,
    StaticPod,
    LocalSnapshot,
}

impl Exclusion {
    fn message(self) -> &'static str {
        match self {
            Self::Skipped => "excluded by --skip",
            Self::Terminating => "being deleted on the source",
            Self::Distribution(component) => component,
            Self::Derived => "state that each cluster maintains for itself",
            Self::ControlledPod => "pods are left to their controllers",
            Self::StaticPod => "a static pod, defined by a file on its node",
            Self::LocalSnapshot => "the data of local snapshots is not copied",
        }
    }
}

type Exclusions<'a> = BTreeMap<&'a ObjectKey, Exclusion>;

/// Returns copies of the objects to import, and the keys of all that move. The latter include controlled pods.
pub fn select(context: &ImportContext<'_>, report: &mut ImportReport) -> (ClusterObjects, BTreeSet<ObjectKey>) {
    let by_uid: BTreeMap<&str, &ObjectKey> = context.source.iter().map(|(key, object)| (uid(object), key)).collect();
    let excluded = exclusions(context, &by_uid);
    let namespace = context.options.namespace.as_deref();
    let scope =
        namespace.map(|name| scope::needed_by(context, name, &by_uid, &|key| excluded.contains_key(key), report));
    let (mut objects, mut selected) = (Vec::new(), Vec::new());
    for (key, object) in context.source.iter().filter(|(key, _)| scope.as_ref().is_none_or(|all| all.contains(key))) {
        let exclusion = excluded.get(key).copied();
        if matches!(exclusion, None | Some(Exclusion::ControlledPod)) {
            selected.push(key.clone());
        }
        match exclusion {
            Some(exclusion) => report_exclusion(key, object, exclusion, report),
            None => objects.push((key.clone(), object.clone())),
        }
    }
    (objects.into_iter().collect(), selected.into_iter().collect())
}

fn report_exclusion(key: &ObjectKey, object: &Value, exclusion: Exclusion, report: &mut ImportReport) {
    let problem = match exclusion {
        Exclusion::Terminating if key.is(id::PERSISTENT_VOLUME_CLAIMS) && !has_pod_owner(object) => {
            "the claim is being deleted, so the source may delete its data when its pods stop; save the data"
        }
        Exclusion::Distribution(_) if distribution::is_plugin_policy(key) => {
            "Shoal does not enforce this kind of policy; write a NetworkPolicy in its place"
        }
        _ => return report.left_out(key, exclusion.message()),
    };
    report.decision(key, format!("{problem}, then add {}", skip_flag(key)));
}

fn exclusions<'a>(context: &ImportContext<'a>, by_uid: &BTreeMap<&str, &'a ObjectKey>) -> Exclusions<'a> {
    let containers = of_resource(context.source, "namespaces").chain(of_resource(context.source, CRDS));
    // A CRD's name contains a dot and a namespace's cannot, so one map holds both.
    let containers: BTreeMap<&str, Exclusion> =
        containers.filter_map(|(key, object)| Some((&*key.name, withdrawal(context, key, object)?))).collect();
    let mut excluded = Exclusions::new();
    let mut dependents: BTreeMap<&ObjectKey, Vec<&ObjectKey>> = BTreeMap::new();
    for (key, object) in context.source {
        let definition = containers.get(&*key.resource).filter(|_| key.resource.contains('.'));
        let inherited = containers.get(&*key.namespace).or(definition).copied();
        let exclusion = withdrawal(context, key, object).or(inherited).or_else(|| classify(context, key, object));
        excluded.extend(exclusion.map(|exclusion| (key, exclusion)));
        if let Some(parent) = parent(context.source, by_uid, key, object) {
            dependents.entry(parent).or_default().push(key);
        }
    }
    // An entry changes at most twice, so a cycle of owners ends.
    let mut pending: Vec<_> = excluded.iter().map(|(key, exclusion)| (*key, *exclusion)).collect();
    while let Some((parent, exclusion)) = pending.pop() {
        for &key in dependents.get(parent).into_iter().flatten() {
            let is_open = excluded.get(key).is_none_or(|own| *own == Exclusion::ControlledPod);
            if let Some(exclusion) = inherit(context.source, parent, exclusion, key).filter(|_| is_open) {
                excluded.insert(key, exclusion);
                pending.push((key, exclusion));
            }
        }
    }
    excluded
}

/// Whether the user has skipped or deleted an object.
fn withdrawal(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> Option<Exclusion> {
    if context.options.skip.contains(key) {
        return Some(Exclusion::Skipped);
    }
    // A deleted volume stays in use for as long as its claim exists.
    let is_bound = key.is(id::PERSISTENT_VOLUMES) && text(object, "/status/phase") == "Bound";
    (is_terminating(object) && !is_bound).then_some(Exclusion::Terminating)
}

fn classify(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> Option<Exclusion> {
    if is_derived(context.source, key, object) {
        return Some(Exclusion::Derived);
    }
    if let Some(component) = distribution::component(context, key, object) {
        return Some(Exclusion::Distribution(component));
    }
    match &*key.resource {
        "pods" if !annotation(object, "kubernetes.io/config.mirror").is_empty() => Some(Exclusion::StaticPod),
        "pods" if controller(object).is_some() => {
            // An operator, or a Job that has not counted the pod yet, would run a missing finished pod again.
            let is_built_in = |owner: &Value| matches!(text(owner, "/apiVersion"), "v1" | "apps/v1" | "batch/v1");
            let is_uncounted = strings(object, "/metadata/finalizers").any(|name| name.ends_with("/job-tracking"));
            let is_needed = is_finished(key, object) && (is_uncounted || !owners(object).iter().any(is_built_in));
            (!is_needed).then_some(Exclusion::ControlledPod)
        }
        "volumesnapshotcontents.snapshot.storage.k8s.io" if text(object, "/spec/driver") == PROVISIONER => {
            Some(Exclusion::LocalSnapshot)
        }
        _ => None,
    }
}

fn is_derived(source: &ClusterObjects, key: &ObjectKey, object: &Value) -> bool {
    match key.group_plural() {
        ("", "nodes" | "events" | "componentstatuses") => true,
        ("", "configmaps") => &*key.name == "kube-root-ca.crt",
        ("", "endpoints") => {
            let service = source.get(&ObjectKey::new(id::SERVICES, &key.namespace, &key.name));
            let selector = service.and_then(|service| at(service, "/spec/selector").as_object());
            selector.is_some_and(|selector| !selector.is_empty())
                || !annotation(object, "control-plane.alpha.kubernetes.io/leader").is_empty()
        }
        ("discovery.k8s.io", _) => matches!(
            label(object, "endpointslice.kubernetes.io/managed-by"),
            "endpointslice-controller.k8s.io" | "endpointslicemirroring-controller.k8s.io"
        ),
        ("coordination.k8s.io" | "events.k8s.io" | "metrics.k8s.io" | "history.shoal.dev", _) => true,
        ("internal.apiserver.k8s.io" | "storagemigration.k8s.io", _) => true,
        ("storage.k8s.io", "csinodes" | "volumeattachments" | "csistoragecapacities") => true,
        ("certificates.k8s.io", "certificatesigningrequests" | "podcertificaterequests") => true,
        ("networking.k8s.io", "servicecidrs") | ("resource.k8s.io", "resourceslices") => true,
        _ => is_allocation(key),
    }
}

/// The object without which `object` has no purpose.
fn parent<'a>(
    source: &'a ClusterObjects,
    by_uid: &BTreeMap<&str, &'a ObjectKey>,
    key: &ObjectKey,
    object: &Value,
) -> Option<&'a ObjectKey> {
    let with_uid = |uid: &str| by_uid.get(uid).copied().filter(|_| !uid.is_empty());
    let named = |resource: &str, namespace: &str, name: &str| {
        source.get_key_value(&object_key(resource, namespace, name)).map(|(key, _)| key)
    };
    if let Some(account) = token_account(key, object) {
        return named("serviceaccounts", &key.namespace, account);
    }
    match (&*key.resource, owners(object)) {
        ("persistentvolumes", _) => with_uid(text(object, "/spec/claimRef/uid")),
        ("endpoints", _) => named("services", &key.namespace, &key.name),
        ("endpointslices.discovery.k8s.io", _) => {
            named("services", &key.namespace, label(object, "kubernetes.io/service-name"))
        }
        ("volumesnapshots.snapshot.storage.k8s.io", _) => {
            let content = text(object, "/status/boundVolumeSnapshotContentName");
            named("volumesnapshotcontents.snapshot.storage.k8s.io", "", content)
        }
        // Their objects may be the user's, whatever happens to their owner.
        ("namespaces" | CRDS, _) => None,
        (_, [only]) => with_uid(text(only, "/uid")),
        _ => with_uid(controller(object)?),
    }
}

/// The exclusion that `key` takes from its excluded parent. `None` means that it is imported without the parent.
fn inherit(source: &ClusterObjects, parent: &ObjectKey, exclusion: Exclusion, key: &ObjectKey) -> Option<Exclusion> {
    let is_inherited = match exclusion {
        Exclusion::Skipped | Exclusion::LocalSnapshot => true,
        // A replacement pod needs its own ephemeral claims. Other dependents of a pod may hold the user's data.
        _ if parent.is(id::PODS) => {
            let is_claim = key.is(id::PERSISTENT_VOLUME_CLAIMS) || key.is(id::RESOURCE_CLAIMS);
            return (is_claim && controller(source.get(key)?).is_some()).then_some(Exclusion::Derived);
        }
        Exclusion::Terminating => !strings(source.get(parent)?, "/metadata/finalizers").any(|name| name == "orphan"),
        Exclusion::Distribution(_) => &*parent.resource != "addons.k3s.cattle.io" && !parent.is(id::CLUSTER_ROLES),
        _ => key.is(id::PERSISTENT_VOLUMES),
    };
    is_inherited.then_some(exclusion)
}

fn has_pod_owner(object: &Value) -> bool {
    owners(object).iter().any(|owner| text(owner, "/kind") == "Pod")
}

/// Removes the RuntimeClasses and Gateway API CRDs that k3s installs, unless an imported object uses them.
pub fn drop_unused(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    const GATEWAY_GROUP: &str = ".gateway.networking.";
    let pods = of_resource(context.source, "pods");
    let templates = objects.iter().chain(pods).filter_map(|(key, object)| template(key, object));
    let runtimes: BTreeSet<&str> = templates.map(|template| text(template, "/spec/runtimeClassName")).collect();
    let has_gateways = context.options.keep_traefik || objects.keys().any(|key| key.resource.contains(GATEWAY_GROUP));
    let classes = of_resource(objects, "runtimeclasses.node.k8s.io")
        .filter(|(key, class)| distribution::addon(class) == Some("runtimes") && !runtimes.contains(&*key.name));
    let definitions = of_resource(objects, CRDS).filter(|(key, definition)| {
        !has_gateways && key.name.contains(GATEWAY_GROUP) && distribution::is_bundled_traefik(context, key, definition)
    });
    let unused: Vec<ObjectKey> = classes.chain(definitions).map(|(key, _)| key.clone()).collect();
    for key in unused {
        objects.remove(&key);
        report.left_out(&key, "part of the old distribution, and not in use");
    }
}
