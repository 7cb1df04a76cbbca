//! Warns of the conditions under which an import succeeds, but the application is not served afterwards.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::objects::{ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{at, is_true, text};
use shoal_model::ObjectKey;

/// Reports outdated copies of the `selected` objects, and ports that the source keeps on a shared machine.
pub fn report(context: &ImportContext<'_>, selected: &BTreeSet<ObjectKey>, report: &mut ImportReport) {
    for key in selected.iter().filter(|key| &*key.resource != "replicasets.apps") {
        let problem = context.target.get(key).and_then(|copy| divergence(context.source.get(key)?, copy));
        if let Some(problem) = problem {
            report.warning(key, problem);
        }
    }
    let mut shared = BTreeSet::new();
    for (key, pod) in of_resource(context.source, "pods") {
        if &*key.namespace == "kube-system" && key.name.starts_with("svclb-") {
            shared.insert(object_key("nodes", "", text(pod, "/spec/nodeName")));
        }
    }
    for key in shared {
        let Some(boot) = context.source.get(&key).map(boot_id).filter(|boot| !boot.is_empty()) else { continue };
        if of_resource(context.target, "nodes").any(|(_, node)| boot_id(node) == boot) {
            report.warning(
                &key,
                "k3s' ServiceLB keeps the ports of its LoadBalancer Services, such as 80 and 443, on this machine; \
                 after the last import, run k3s-killall.sh so that the traffic reaches Shoal",
            );
        }
    }
}

/// Compares an object with the copy that an earlier import made. A repeat does not change that copy.
fn divergence(original: &Value, copy: &Value) -> Option<&'static str> {
    let differs = |pointer: &&str| at(original, pointer) != at(copy, pointer);
    // Shoal issues its own tokens, and Helm rewrites a release when it is superseded.
    let is_rewritten = matches!(text(original, "/type"), "kubernetes.io/service-account-token" | "helm.sh/release.v1");
    if differs(&"/metadata/uid") || is_rewritten {
        return None;
    }
    if is_stopped(copy) && !is_stopped(original) {
        return Some("its copy in Shoal is scaled to zero or suspended; after the import, start that copy");
    }
    // Other fields can differ because the import has translated them.
    ["/data", "/binaryData", "/spec/template/spec/containers/0/image"]
        .iter()
        .any(differs)
        .then_some("its copy in Shoal has other data or another image, and is not updated")
}

fn is_stopped(workload: &Value) -> bool {
    at(workload, "/spec/replicas").as_u64() == Some(0) || is_true(workload, "/spec/suspend")
}

fn boot_id(node: &Value) -> &str {
    text(node, "/status/nodeInfo/bootID")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn repeated_import_warns_of_stopped_and_outdated_copies() {
        for (original, copy, is_reported) in [
            (json!({ "spec": { "replicas": 2 } }), json!({ "spec": { "replicas": 0 } }), true),
            (json!({ "spec": { "replicas": 2 } }), json!({ "spec": { "replicas": 3 } }), false),
            (json!({ "spec": { "suspend": true } }), json!({ "spec": { "suspend": true } }), false),
            (json!({ "data": { "a": "1" } }), json!({ "data": { "a": "2" } }), true),
            (json!({ "data": { "a": "1" } }), json!({ "metadata": { "uid": "other" } }), false),
        ] {
            assert_eq!(super::divergence(&original, &copy).is_some(), is_reported, "{original} {copy}");
        }
    }
}
