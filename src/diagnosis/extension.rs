//! Links admission webhooks, conversion webhooks and aggregated APIs to the workloads that serve them.

use std::cell::OnceCell;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodStatus;
use serde::Deserialize;
use serde_json::Value;

use crate::checks::{Checks, Members};
use crate::facts::{Facts, Lookup, SHORT_GRACE, created, is_status_ready};
use crate::kinds::reference;
use crate::wire::{ApplicationState, Defect, ObjectRef, PathLink};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

const MUTATING: ResourceId = ResourceId::new("admissionregistration.k8s.io", "mutatingwebhookconfigurations");
const VALIDATING: ResourceId = ResourceId::new("admissionregistration.k8s.io", "validatingwebhookconfigurations");
pub(crate) const SOURCES: [ResourceId; 4] = [MUTATING, VALIDATING, id::API_SERVICES, id::CUSTOM_RESOURCE_DEFINITIONS];

pub(crate) const FAILED_CALL: &str = "failed calling webhook";
pub(crate) const WEBHOOK_UNAVAILABLE: &str = "WebhookUnavailable";
pub(crate) const WEBHOOK_CURE: &str = "Repair the admission webhook's Service and pods.";
const LOCKOUT_CURE: &str = "The webhook blocks its own pods. Exclude their namespace with its namespaceSelector, or run \
    `shoal admission bypass --for 10m`, during which the pods of all workloads skip failing webhooks.";
/// Controllers retry a rejected write, so an older event is about a failure that has ended.
const MAX_EVENT_AGE: Duration = Duration::from_mins(10);
/// Maximum number of extensions in the evidence of one fault.
const MAX_EVIDENCE: usize = 10;

/// The extensions that the caller may list. They are read only if an application is not healthy.
pub(crate) struct ApiExtensions<'a> {
    facts: &'a Facts<'a>,
    all: OnceCell<Vec<ApiExtension>>,
}

/// A server behind a Service, without which some API requests fail.
struct ApiExtension {
    /// Such as `APIService v1.example.com`.
    title: String,
    /// A part of the error of such a request.
    symptom: String,
    reason: &'static str,
    service: ObjectKey,
}

/// A CustomResourceDefinition without its schemas, which can have megabytes.
#[derive(Deserialize)]
struct DefinitionOutline {
    spec: DefinitionSpec,
}

#[derive(Deserialize)]
struct DefinitionSpec {
    group: String,
    #[serde(default)]
    conversion: Value,
}

impl<'a> ApiExtensions<'a> {
    pub fn new(facts: &'a Facts<'a>) -> Self {
        Self { facts, all: OnceCell::new() }
    }

    /// Runs after all other checks, because it adds to their faults.
    pub fn check(&self, members: &Members<'_>, checks: &mut Checks) {
        let is_symptom = |fault: &Defect| matches!(fault.reason.as_str(), "RolloutStalled" | "DeletionStuck");
        if checks.state() <= ApplicationState::Progressing
            && checks.faults.iter().all(is_symptom)
            && let Some(fault) = blocked_write(self.facts, members)
        {
            checks.report(fault);
        }
        for fault in &mut checks.faults {
            self.name_server(members, fault);
        }
        // A server that is still starting has no fault.
        if matches!(checks.state(), ApplicationState::Broken | ApplicationState::Asleep) {
            for fault in members.services.iter().filter_map(|service| self.outage(service)) {
                checks.report(fault);
            }
        }
    }

    /// If an extension causes `fault`, adds its Service and its workload.
    fn name_server(&self, members: &Members<'_>, fault: &mut Defect) {
        let Some(extension) = self.all().iter().find(|one| fault.message.contains(&one.symptom)) else { return };
        let ObjectKey { namespace, name, .. } = &extension.service;
        fault.evidence.push(format!("Service {namespace}/{name} serves the {}.", extension.title));
        match self.facts.get(id::SERVICES, namespace, name) {
            Lookup::Hidden => {}
            Lookup::Missing => {
                fault.evidence.push("The Service does not exist.".into());
                fault.cure = format!("Install the add-on again, or remove the {}.", extension.title);
            }
            Lookup::Found(service) => {
                let server = self.facts.selected_workloads(service).first().copied().unwrap_or(service);
                let ObjectRef { kind, name, .. } = reference(&server.key);
                if self.lacks_ready_pod(service) {
                    fault.evidence.push(format!("{kind} {namespace}/{name} has no ready pod."));
                }
                let command = format!("shoal why -n {namespace} {}/{name}", kind.to_lowercase());
                let is_own = members.workloads.iter().any(|workload| workload.key == server.key);
                fault.cure = if is_own && fault.link == PathLink::Admission {
                    LOCKOUT_CURE.into()
                } else {
                    format!("Repair {kind} {namespace}/{name}. `{command}` checks it.")
                };
            }
        }
    }

    /// The fault of a Service that extensions need and that has no ready pod.
    fn outage(&self, service: &Object) -> Option<Defect> {
        let mut served = self.all().iter().filter(|one| one.service == service.key);
        let first = served.next().filter(|_| self.lacks_ready_pod(service))?;
        let object = reference(&service.key);
        let message = format!("{object} has no ready pod, so requests that need the {} fail.", first.title);
        let cure = "Start or repair the Service's pods. If the add-on is no longer used, uninstall it completely.";
        let mut fault = Defect::new(PathLink::Admission, first.reason, object, message, cure);
        fault.evidence.extend(served.take(MAX_EVIDENCE).map(|one| format!("It also serves the {}.", one.title)));
        Some(fault)
    }

    /// False if the caller may not list pods, or if the Service's endpoints do not come from a selector.
    fn lacks_ready_pod(&self, service: &Object) -> bool {
        let pods = self.facts.selected_pods(service);
        let mut statuses = pods.iter().filter_map(|pod| pod.typed_status::<PodStatus>().ok().flatten());
        self.facts.can_read(id::PODS, &service.key.namespace)
            && service.value().is_ok_and(|body| at(&body, "/spec/selector").is_object())
            && !statuses.any(|status| is_status_ready(&status))
    }

    fn all(&self) -> &[ApiExtension] {
        self.all.get_or_init(|| read_extensions(self.facts))
    }
}

fn read_extensions(facts: &Facts<'_>) -> Vec<ApiExtension> {
    let mut all = Vec::new();
    let mut add = |service: &Value, reason: &'static str, title: String, symptom: String| {
        if service.is_object() {
            let service = ObjectKey::new(id::SERVICES, text(service, "/namespace"), text(service, "/name"));
            all.push(ApiExtension { title, symptom, reason, service });
        }
    };
    for configuration in [MUTATING, VALIDATING].into_iter().flat_map(|resource| facts.list(resource, None)) {
        let body = configuration.value().unwrap_or_default();
        for webhook in list(&body, "/webhooks") {
            if text(webhook, "/failurePolicy") != "Ignore" && !list(webhook, "/rules").is_empty() {
                let name = text(webhook, "/name");
                let title = format!("webhook {name} of {}", reference(&configuration.key));
                add(
                    at(webhook, "/clientConfig/service"),
                    WEBHOOK_UNAVAILABLE,
                    title,
                    format!("{FAILED_CALL} {name:?}"),
                );
            }
        }
    }
    for api in facts.list(id::API_SERVICES, None) {
        let body = api.value().unwrap_or_default();
        let title = format!("APIService {}", api.key.name);
        let symptom = format!("{title} is unavailable");
        add(at(&body, "/spec/service"), "ApiServiceUnavailable", title, symptom);
    }
    for definition in facts.list(id::CUSTOM_RESOURCE_DEFINITIONS, None) {
        if definition.mentions("\"clientConfig\"")
            && let Ok(DefinitionOutline { spec }) = definition.decode::<DefinitionOutline>()
        {
            let title = format!("conversion webhook of {}", definition.key.name);
            let symptom = format!("conversion webhook for {}/", spec.group);
            add(at(&spec.conversion, "/webhook/clientConfig/service"), WEBHOOK_UNAVAILABLE, title, symptom);
        }
    }
    all
}

/// A binding, an update or a deletion that waits for a webhook. Only events report these.
fn blocked_write(facts: &Facts<'_>, members: &Members<'_>) -> Option<Defect> {
    // A later pod, or one that is being deleted, shows that the workload's controller makes progress again.
    let is_leaving = |pod: &Object| pod.is_terminating() && pod.meta.finalizers.as_ref().is_none_or(Vec::is_empty);
    let progress = members.pods.iter().map(|pod| if is_leaving(pod) { facts.input.now } else { created(pod) });
    let progress = progress.max().unwrap_or_default();
    let mut writers = members.workloads.clone();
    for workload in &members.workloads {
        writers.extend(facts.controlled(workload, id::REPLICA_SETS));
    }
    writers.extend(members.pods.iter().copied().filter(|pod| pod.pod_node().is_none()));
    writers.into_iter().filter(|writer| facts.age(writer) >= SHORT_GRACE).find_map(|writer| {
        let event = facts.warnings(writer).first().filter(|event| event.message.contains(FAILED_CALL))?;
        let is_current = writer.key.is(id::PODS) || event.at > progress;
        let object = reference(&writer.key);
        let message = format!("{object} waits for an admission webhook: {}", event.message);
        let fault = Defect::new(PathLink::Admission, WEBHOOK_UNAVAILABLE, object, message, WEBHOOK_CURE);
        (is_current && facts.input.now.since(event.at) < MAX_EVENT_AGE).then_some(fault)
    })
}

#[cfg(test)]
mod tests;
