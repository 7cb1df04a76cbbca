//! Checks that webhooks and APIServices will have a pod, and defers the webhooks that would keep it from starting.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::fields::{API_SERVICES, CRDS, WEBHOOK_CONFIGURATIONS};
use crate::fields::{has_labels, is_history, selects, skip_flag, strings, template};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;

/// The requests that start a pod, as API group, resource and operation.
const STARTUP_REQUESTS: [(&str, &str, &str); 4] = [
    ("", "pods", "CREATE"),
    ("", "pods/binding", "CREATE"),
    ("apps", "replicasets", "CREATE"),
    ("apps", "replicasets", "UPDATE"),
];

/// The target as it will be after the import.
struct Backends<'a> {
    objects: &'a ClusterObjects,
    target: &'a ClusterObjects,
    /// The namespace and template of each workload that will have pods.
    templates: Vec<(&'a str, &'a Value)>,
}

/// A webhook that rejects requests until its pod runs.
struct RequiredWebhook<'a> {
    configuration: &'a ObjectKey,
    webhook: &'a Value,
    namespace: &'a Value,
    pod: &'a Value,
}

/// Removes and returns the webhook configurations that must be created after their backends are ready.
pub fn defer(
    context: &ImportContext<'_>,
    selected: &BTreeSet<ObjectKey>,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) -> ClusterObjects {
    // An operator's pods have no template among the objects.
    let moving_pods = of_resource(context.source, "pods").filter(|(key, _)| selected.contains(*key));
    let templates = objects.iter().chain(context.target).chain(moving_pods).filter_map(|(key, object)| {
        let template = template(key, object)?;
        let has_pods = !is_history(key, object) && at(object, "/spec/replicas").as_u64() != Some(0);
        has_pods.then_some((&*key.namespace, template))
    });
    let backends = Backends { objects: &*objects, target: context.target, templates: templates.collect() };
    for (key, api) in of_resource(objects, API_SERVICES) {
        backends.check(key, at(api, "/spec/service"), true, report);
    }
    for (key, definition) in of_resource(objects, CRDS) {
        let has_objects = of_resource(objects, &key.name).next().is_some();
        backends.check(key, at(definition, "/spec/conversion/webhook/clientConfig/service"), has_objects, report);
    }
    let deferred = deadlocked(backends.check_webhooks(report));
    for key in &deferred {
        let consequence = "pods that start before then are not checked or changed by it";
        report.warning(key, format!("it would block its own pod, so it is created once that is ready; {consequence}"));
    }
    deferred.iter().filter_map(|key| objects.remove_entry(key)).collect()
}

impl<'a> Backends<'a> {
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<&'a Value> {
        let key = object_key(resource, namespace, name);
        self.objects.get(&key).or_else(|| self.target.get(&key))
    }

    fn check_webhooks(&self, report: &mut ImportReport) -> Vec<RequiredWebhook<'a>> {
        let mut required = Vec::new();
        for (key, object) in WEBHOOK_CONFIGURATIONS.into_iter().flat_map(|name| of_resource(self.objects, name)) {
            for webhook in list(object, "/webhooks") {
                let service = at(webhook, "/clientConfig/service");
                let is_required = text(webhook, "/failurePolicy") != "Ignore";
                let pod = self.check(key, service, is_required, report).filter(|_| is_required);
                if let Some((pod, namespace)) = pod.zip(self.get("namespaces", "", text(service, "/namespace"))) {
                    required.push(RequiredWebhook { configuration: key, webhook, namespace, pod });
                }
            }
        }
        required
    }

    /// Returns the pod template behind a Service reference, and reports if it is missing.
    /// A URL or a Service without a selector has none and needs none.
    fn check(
        &self,
        key: &ObjectKey,
        reference: &Value,
        is_required: bool,
        report: &mut ImportReport,
    ) -> Option<&'a Value> {
        let (namespace, name) = (text(reference, "/namespace"), at(reference, "/name").as_str()?);
        let problem = match self.get("services", namespace, name) {
            None => "is neither imported nor in this cluster",
            Some(service) => {
                let selector = service.pointer("/spec/selector")?;
                let mut templates = self.templates.iter().copied();
                if let Some((_, pod)) = templates.find(|(own, pod)| *own == namespace && has_labels(pod, selector)) {
                    return Some(pod);
                }
                "would have no pod"
            }
        };
        let message = format!("it calls Service {namespace}/{name}, which {problem}");
        if is_required {
            report.decision(key, format!("{message}; import or start its workload, or add {}", skip_flag(key)));
        } else {
            report.warning(key, message);
        }
        None
    }
}

/// The configurations with a webhook that blocks its own pod, directly or through other webhooks.
fn deadlocked(mut webhooks: Vec<RequiredWebhook<'_>>) -> BTreeSet<ObjectKey> {
    let direct = webhooks.iter().filter(|webhook| webhook.blocks(webhook));
    let mut keys: BTreeSet<ObjectKey> = direct.map(|webhook| webhook.configuration.clone()).collect();
    webhooks.retain(|webhook| !keys.contains(webhook.configuration) && webhook.intercepts_startup());
    // A webhook that blocks no other, or that no other blocks, is not on a cycle.
    while let Some(index) = webhooks.iter().position(|webhook| {
        !webhooks.iter().any(|other| other.blocks(webhook)) || !webhooks.iter().any(|other| webhook.blocks(other))
    }) {
        webhooks.swap_remove(index);
    }
    keys.extend(webhooks.iter().map(|webhook| webhook.configuration.clone()));
    keys
}

impl RequiredWebhook<'_> {
    /// Whether this webhook is called when the pod of `other` starts. Match conditions are assumed to be true.
    fn blocks(&self, other: &Self) -> bool {
        self.intercepts_startup()
            && selects(at(self.webhook, "/namespaceSelector"), other.namespace)
            && selects(at(self.webhook, "/objectSelector"), other.pod)
    }

    fn intercepts_startup(&self) -> bool {
        list(self.webhook, "/rules").iter().filter(|rule| text(rule, "/scope") != "Cluster").any(|rule| {
            let has = |field: &str, wanted: &str| {
                strings(rule, field).any(|name| ["*", wanted].contains(&name.trim_end_matches("/*")))
            };
            STARTUP_REQUESTS.iter().any(|(group, resource, operation)| {
                has("/apiGroups", group) && has("/resources", resource) && has("/operations", operation)
            })
        })
    }
}
