//! Finds the objects outside a namespace that an import of that namespace needs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::fields::{API_SERVICES, CRDS, RBAC_GROUP, WEBHOOK_CONFIGURATIONS};
use crate::fields::{annotation, owners, selects, strings, template};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

const CLUSTER_ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
/// Fields that name a class, in an object or in one of its templates.
const CLASS_FIELDS: [(&str, &str); 7] = [
    ("/spec/storageClassName", "storageclasses.storage.k8s.io"),
    ("/spec/volumeAttributesClassName", "volumeattributesclasses.storage.k8s.io"),
    ("/spec/volumeSnapshotClassName", "volumesnapshotclasses.snapshot.storage.k8s.io"),
    ("/spec/priorityClassName", "priorityclasses.scheduling.k8s.io"),
    ("/spec/runtimeClassName", "runtimeclasses.node.k8s.io"),
    ("/spec/ingressClassName", "ingressclasses.networking.k8s.io"),
    ("/spec/gatewayClassName", "gatewayclasses.gateway.networking.k8s.io"),
];

/// Returns the keys in `namespace` and those that it needs. The references of excluded objects are not followed.
pub fn needed_by<'a>(
    context: &ImportContext<'a>,
    namespace: &str,
    by_uid: &BTreeMap<&str, &'a ObjectKey>,
    is_excluded: &dyn Fn(&ObjectKey) -> bool,
    report: &mut ImportReport,
) -> BTreeSet<&'a ObjectKey> {
    let mut pending = Vec::new();
    for (key, object) in context.source {
        if *key.namespace == *namespace {
            pending.push((key, object));
        } else if serves(key, object, namespace) {
            let has_namespace = context.target.contains_key(&object_key("namespaces", "", &key.namespace));
            if key.namespace.is_empty() || (key.group_plural().0 == RBAC_GROUP && has_namespace) {
                pending.push((key, object));
            } else if !is_excluded(key) && !context.target.contains_key(key) {
                report.warning(key, format!("namespace {namespace} uses it; import namespace {} too", key.namespace));
            }
        }
    }
    let mut needed = BTreeSet::new();
    while let Some((key, object)) = pending.pop() {
        if needed.insert(key) && !is_excluded(key) {
            let mut keys = references(context.source, key, object);
            let owners = owners(object).iter().filter_map(|owner| by_uid.get(text(owner, "/uid")).copied());
            keys.extend(owners.filter(|owner| owner.namespace.is_empty()).cloned());
            pending.extend(keys.iter().filter_map(|key| context.source.get_key_value(key)));
        }
    }
    needed
}

/// Whether an object outside `namespace` exists for the sake of something in it.
fn serves(key: &ObjectKey, object: &Value, namespace: &str) -> bool {
    let names = |value: &Value, pointer: &str| text(value, pointer) == namespace;
    let refers = match &*key.resource {
        "namespaces" => return *key.name == *namespace,
        "persistentvolumes" if !text(object, "/spec/claimRef/namespace").is_empty() => {
            return names(object, "/spec/claimRef/namespace");
        }
        "volumesnapshotcontents.snapshot.storage.k8s.io" => names(object, "/spec/volumeSnapshotRef/namespace"),
        API_SERVICES => names(object, "/spec/service/namespace"),
        CRDS => names(object, "/spec/conversion/webhook/clientConfig/service/namespace"),
        resource if WEBHOOK_CONFIGURATIONS.contains(&resource) => {
            list(object, "/webhooks").iter().any(|webhook| names(webhook, "/clientConfig/service/namespace"))
        }
        _ => list(object, "/subjects").iter().any(|subject| {
            let account = text(subject, "/name").strip_prefix("system:serviceaccount");
            names(subject, "/namespace") || account.and_then(|rest| rest.split(':').nth(1)) == Some(namespace)
        }),
    };
    refers || annotation(object, "meta.helm.sh/release-namespace") == namespace
}

/// The CRDs, classes and roles that an object refers to. Some of the keys may not exist.
fn references(source: &ClusterObjects, key: &ObjectKey, object: &Value) -> Vec<ObjectKey> {
    let mut keys = vec![object_key(CRDS, "", &key.resource)];
    let parts = list(object, "/spec/volumeClaimTemplates").iter().chain(template(key, object)).chain([object]);
    for part in parts.filter(|part| part.get("spec").is_some()) {
        let named = CLASS_FIELDS.iter().filter(|(field, _)| !text(part, field).is_empty());
        keys.extend(named.map(|(field, resource)| object_key(resource, "", text(part, field))));
    }
    if key.group_plural().0 != RBAC_GROUP {
        return keys;
    }
    match (text(object, "/roleRef/kind"), text(object, "/roleRef/name")) {
        ("ClusterRole", name) => keys.push(object_key(CLUSTER_ROLES, "", name)),
        ("Role", name) => keys.push(ObjectKey::new(id::ROLES, &key.namespace, name)),
        _ => {}
    }
    for selector in list(object, "/aggregationRule/clusterRoleSelectors") {
        let parts = of_resource(source, CLUSTER_ROLES).filter(|(_, role)| selects(selector, role));
        keys.extend(parts.map(|(key, _)| key.clone()));
    }
    // An operator does not start without the CRDs that it watches, even if they have no objects.
    for rule in list(object, "/rules") {
        for group in strings(rule, "/apiGroups").filter(|group| group.contains('.')) {
            keys.extend(strings(rule, "/resources").map(|plural| object_key(CRDS, "", &format!("{plural}.{group}"))));
            if strings(rule, "/resources").any(|plural| plural == "*") {
                let all = of_resource(source, CRDS).filter(|(_, definition)| text(definition, "/spec/group") == group);
                keys.extend(all.map(|(key, _)| key.clone()));
            }
        }
    }
    keys
}
