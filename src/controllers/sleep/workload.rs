//! Finds the workloads that may scale to zero, their Services, and the reasons why one cannot sleep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{PodTemplateSpec, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::deadline;
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
pub use shoal_model::well_known::SLEEP_AFTER;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Timestamp};
use shoal_plan::cluster::worker_scope::gateway::{GRPC_ROUTES, HTTP_ROUTES, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES};
pub use shoal_plan::net::hold::ASLEEP_ANNOTATION as ASLEEP;
use shoal_plan::net::hold::{ServiceHold, service_hold};
use shoal_plan::net::services::Services;
use shoal_plan::net::{Protocol, ingress};
use shoal_plan::{Snapshot, backend, select};

pub const AUTOSCALERS: ResourceId = ResourceId::new("autoscaling", "horizontalpodautoscalers");
pub const ROUTES: &[ResourceId] = &[HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES, TCP_ROUTES, UDP_ROUTES];

/// A Deployment or StatefulSet that has one of the annotations, or an autoscaler with `minReplicas: 0`.
pub struct Sleeper<'a> {
    pub object: &'a Object,
    pub replicas: i32,
    /// `None` if the annotation is absent or invalid, or if the workload cannot sleep.
    pub sleep_after: Option<Duration>,
    pub asleep_replicas: Option<i32>,
    pub deadline: Option<Timestamp>,
    /// Whether its autoscaler has scaled it to zero.
    pub is_scaled_to_zero: bool,
    /// The Services whose connections are to be held. Not empty if `sleep_after` is set and the workload is not stopped.
    pub services: Vec<(&'a Object, ServiceHold)>,
    /// Event reasons and messages.
    pub warnings: BTreeSet<(&'static str, String)>,
    /// The names of its headless Services.
    headless: Vec<Arc<str>>,
    selector: LabelSelector,
    is_exclusive: bool,
}

/// A HorizontalPodAutoscaler with `minReplicas: 0`.
pub struct ZeroAutoscaler {
    target: ObjectKey,
    is_scaled_to_zero: bool,
    /// It has found the workload scaled to zero by a user.
    is_disabled: bool,
}

/// The fields that Deployments and StatefulSets share.
struct WorkloadSpec {
    replicas: i32,
    selector: LabelSelector,
    template: PodTemplateSpec,
    deletes_claims: bool,
    /// Whether a new pod must not start beside one that is stopping, although the workload's controller would start it.
    is_exclusive: bool,
}

/// All sleepers, in key order.
pub fn find(snapshot: &Snapshot) -> Vec<Sleeper<'_>> {
    let autoscalers = snapshot.list(AUTOSCALERS, None).filter_map(|one| ZeroAutoscaler::read(one));
    let autoscalers: BTreeMap<_, _> = autoscalers.map(|one| (one.target.clone(), one)).collect_tree();
    let workloads = snapshot.list(id::DEPLOYMENTS, None).chain(snapshot.list(id::STATEFUL_SETS, None));
    workloads.filter_map(|object| Sleeper::read(object, autoscalers.get(&object.key), snapshot)).collect()
}

impl<'a> Sleeper<'a> {
    fn read(object: &'a Object, autoscaler: Option<&ZeroAutoscaler>, snapshot: &'a Snapshot) -> Option<Self> {
        let (after, asleep) = (select::annotation(object, SLEEP_AFTER), select::annotation(object, ASLEEP));
        let deadline = deadline::read(object);
        if object.is_terminating() || after.or(asleep).is_none() && deadline.is_none() && autoscaler.is_none() {
            return None;
        }
        let spec = WorkloadSpec::read(object)?;
        let mut sleeper = Self {
            object,
            replicas: spec.replicas,
            sleep_after: None,
            asleep_replicas: asleep.map(|replicas| replicas.parse::<i32>().unwrap_or(1).max(1)),
            is_scaled_to_zero: autoscaler.is_some_and(|one| one.is_scaled_to_zero),
            deadline,
            services: Vec::new(),
            headless: Vec::new(),
            warnings: BTreeSet::new(),
            selector: spec.selector.clone(),
            is_exclusive: spec.is_exclusive,
        };
        let obstacle = sleeper.find_services(&spec, snapshot);
        if let Some(after) = after {
            let invalid = || format!("{SLEEP_AFTER} must be a positive duration such as 30s, 10m or 1h30m");
            match obstacle.map_or_else(|| parse_duration(after).ok_or_else(invalid), Err) {
                Ok(after) => sleeper.sleep_after = Some(after),
                Err(reason) => _ = sleeper.warnings.insert(("SleepBlocked", format!("Staying awake: {reason}"))),
            }
        }
        if let Some(name) = sleeper.headless.first().filter(|_| sleeper.sleep_after.is_some()) {
            let message = format!("Clients of the headless Service {name} neither keep the workload awake nor wake it");
            sleeper.warnings.insert(("SleepIgnoresService", message));
        }
        let is_stopped = sleeper.replicas == 0 && asleep.is_none();
        let can_wake = sleeper.sleep_after.is_some() && !is_stopped
            || autoscaler.is_some_and(|one| !(is_stopped && one.is_disabled));
        if !can_wake {
            sleeper.services.clear();
        }
        Some(sleeper)
    }

    /// The closure that all its Services have.
    pub fn closure(&self) -> Option<Timestamp> {
        let mut closures = self.services.iter().map(|(service, _)| service_hold(service)?.closure());
        let first = closures.next()?;
        first.filter(|_| closures.all(|other| other == first))
    }

    /// The pods that it owns, directly or through a ReplicaSet, and that have not ended.
    pub fn owned_pods<'s>(&self, snapshot: &'s Snapshot) -> Vec<&'s Arc<Object>> {
        let mut owned: Vec<_> = snapshot.owned_by(self.object.uid()).collect();
        for set in snapshot.owned_by(self.object.uid()).filter(|one| one.key.is(id::REPLICA_SETS)) {
            owned.extend(snapshot.owned_by(set.uid()));
        }
        owned.retain(|one| one.key.is(id::PODS) && !one.is_ended_pod());
        owned
    }

    /// Fails if a route of Gateway API leads to one of its headless Services, where nothing can be held.
    pub fn check_routes(&self, snapshot: &Snapshot) -> Result<(), String> {
        if self.headless.is_empty() {
            return Ok(());
        }
        for route in ROUTES.iter().flat_map(|kind| snapshot.list(*kind, None)) {
            let body = route.value().unwrap_or_default();
            for backend in list(&body, "/spec/rules").iter().flat_map(|rule| list(rule, "/backendRefs")) {
                let namespace = at(backend, "/namespace").as_str().unwrap_or(&route.key.namespace);
                let name = text(backend, "/name");
                if *namespace == *self.object.key.namespace && self.headless.iter().any(|own| **own == *name) {
                    return Err(format!("Service {name} is headless and the backend of a Gateway API route"));
                }
            }
        }
        Ok(())
    }

    /// Whether one of its Services has an endpoint that is not terminating.
    pub fn has_endpoints(&self, snapshot: &Snapshot) -> bool {
        let services = snapshot.projection::<Services>();
        let slices = self.services.iter().flat_map(|(service, _)| services.slices(&service.key));
        slices.flat_map(|slice| &slice.endpoints).any(|endpoint| !endpoint.terminating)
    }

    /// A pod from before the sleep that must stop before the workload wakes. With `is_late`, no further pod will stop.
    pub fn blocking_pod<'s>(&self, snapshot: &'s Snapshot, is_late: bool) -> Option<&'s Arc<Object>> {
        if !self.is_exclusive || self.replicas > 0 {
            return None;
        }
        let mut pods = snapshot.list(id::PODS, Some(&self.object.key.namespace));
        pods.find(|pod| {
            !pod.is_ended_pod() && (!is_late || pod.is_terminating()) && select::matches(&self.selector, pod)
        })
    }

    /// Why no pod serves, from the status of one pod or else of the workload.
    pub fn unready_reason(&self, snapshot: &Snapshot) -> String {
        if let Some(pod) = self.blocking_pod(snapshot, false) {
            return format!("the previous pod {} has not stopped", pod.key.name);
        }
        let Some(pod) = self.pods(snapshot).find(|pod| select::matches(&self.selector, pod)) else {
            let workload = self.object.value().unwrap_or_default();
            let failure = condition(&workload, "ReplicaFailure", "True");
            return failure.map_or_else(|| "no pod was created".to_owned(), describe);
        };
        let body = pod.value().unwrap_or_default();
        let containers = ["/status/initContainerStatuses", "/status/containerStatuses"].map(|at| list(&body, at));
        let waiting = containers.into_iter().flatten().map(|one| at(one, "/state/waiting")).find(|one| one.is_object());
        let cause = condition(&body, "PodScheduled", "False").or(waiting).or(condition(&body, "Ready", "False"));
        let cause = cause.map_or_else(|| "it is not an endpoint of the Service port".to_owned(), describe);
        format!("pod {}: {cause}", pod.key.name)
    }

    /// Fills in `services` and `headless`. Returns the first reason why the workload cannot sleep.
    fn find_services(&mut self, spec: &WorkloadSpec, snapshot: &'a Snapshot) -> Option<String> {
        let labels = spec.template.metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = self.pods(snapshot).partition(|pod| select::matches(&self.selector, pod));
        let deletion = "persistentVolumeClaimRetentionPolicy.whenScaled is Delete, so sleeping would delete its data";
        let mut obstacle = spec.deletes_claims.then(|| deletion.to_owned());
        for object in snapshot.list(id::SERVICES, Some(&self.object.key.namespace)) {
            let Ok(service) = object.view::<Service>() else { continue };
            let Some(selector) = backend::selector(&service).map(|map| select::of_map(Some(map))) else { continue };
            let selects_template = selector.matches_with(|key| labels.get(key).map(String::as_str));
            if !selects_template && !own.iter().any(|pod| select::matches(&selector, pod)) {
                continue;
            }
            let problem = if backend::is_headless(&service) {
                self.headless.push(Arc::clone(&object.key.name));
                is_ingress_backend(&object.key, snapshot, |_| true).then_some("is headless and an Ingress backend")
            } else if selects_template {
                self.services.push((&**object, hold(&service, &labels, &spec.template)));
                let is_shared = others.iter().any(|pod| select::matches(&selector, pod));
                is_shared.then_some("also selects pods of another workload").or(bypass(&object.key, snapshot))
            } else {
                Some("selects its pods by a label that is not in the pod template")
            };
            obstacle = obstacle.or(problem.map(|problem| format!("Service {} {problem}", object.key.name)));
        }
        let unreachable = || "no Service with a cluster IP selects its pods, so nothing could wake it".to_owned();
        obstacle.or(self.services.is_empty().then(unreachable))
    }

    /// The live pods of its namespace.
    fn pods<'s>(&self, snapshot: &'s Snapshot) -> impl Iterator<Item = &'s Arc<Object>> + use<'s> {
        let pods = snapshot.list(id::PODS, Some(&self.object.key.namespace));
        pods.filter(|pod| !pod.is_terminating() && !pod.is_ended_pod())
    }
}

impl ZeroAutoscaler {
    /// `None` for other autoscalers and other objects.
    pub fn read(object: &Object) -> Option<Self> {
        if !object.key.is(AUTOSCALERS) || !object.mentions(r#""minReplicas":0"#) {
            return None;
        }
        let body = object.value().ok().filter(|body| *at(body, "/spec/minReplicas") == 0)?;
        let target = at(&body, "/spec/scaleTargetRef");
        let resource = match (text(target, "/apiVersion").split_once('/')?.0, text(target, "/kind")) {
            ("apps", "Deployment") => id::DEPLOYMENTS,
            ("apps", "StatefulSet") => id::STATEFUL_SETS,
            _ => return None,
        };
        let inactive = condition(&body, "ScalingActive", "False");
        Some(Self {
            target: ObjectKey::new(resource, &object.key.namespace, text(target, "/name")),
            is_scaled_to_zero: condition(&body, "ScaledToZero", "True").is_some(),
            is_disabled: inactive.is_some_and(|one| text(one, "/reason") == "ScalingDisabled"),
        })
    }
}

impl WorkloadSpec {
    fn read(object: &Object) -> Option<Self> {
        if object.key.is(id::DEPLOYMENTS) {
            let spec = object.view::<Deployment>().ok()?.spec.clone();
            // Two database servers on one data directory corrupt it. `Recreate` prevents that only in a rollout.
            let recreates = spec.strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("Recreate"));
            let has_claim = (spec.template.spec.iter().flat_map(|pod| pod.volumes.iter().flatten()))
                .any(|volume| volume.persistent_volume_claim.is_some());
            return Some(Self {
                replicas: spec.replicas.unwrap_or(1),
                selector: select::of_object(&spec.selector),
                template: spec.template,
                deletes_claims: false,
                is_exclusive: recreates || has_claim,
            });
        }
        let spec = object.view::<StatefulSet>().ok()?.spec.clone();
        let retention = spec.persistent_volume_claim_retention_policy;
        Some(Self {
            replicas: spec.replicas.unwrap_or(1),
            selector: select::of_object(&spec.selector),
            template: spec.template,
            deletes_claims: retention.is_some_and(|policy| policy.when_scaled.as_deref() == Some("Delete")),
            is_exclusive: false,
        })
    }
}

/// How traffic of a Service could get past the nodes' rules, where it is counted and held.
fn bypass(service: &ObjectKey, snapshot: &Snapshot) -> Option<&'static str> {
    let facts = Arc::clone(snapshot.projection::<Services>().get(service)?);
    if facts.ports.iter().any(|port| port.protocol != Protocol::Tcp) {
        Some("has a UDP or SCTP port, and only TCP can be held")
    } else if facts.is_delegated {
        Some("is implemented by another service proxy")
    } else if facts.health_port.is_some() {
        Some("is a LoadBalancer with externalTrafficPolicy: Local, which gets no traffic without pods")
    } else {
        is_ingress_backend(service, snapshot, |object| !ingress::is_ours(object, snapshot))
            .then_some("is a backend of another Ingress controller, which connects to pods directly")
    }
}

fn is_ingress_backend(service: &ObjectKey, snapshot: &Snapshot, counts: impl Fn(&Object) -> bool) -> bool {
    snapshot.list(id::INGRESSES, Some(&service.namespace)).any(|object| {
        let Ok(view) = object.view::<Ingress>() else { return false };
        let mut backends = view.spec.iter().flat_map(ingress::backend::all).filter_map(|one| one.service.as_ref());
        backends.any(|one| *one.name == *service.name) && counts(object)
    })
}

fn hold(service: &Service, labels: &BTreeMap<String, String>, template: &PodTemplateSpec) -> ServiceHold {
    let containers =
        template.spec.iter().flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let pod_ports: BTreeMap<String, u16> = ports
        .filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"))
        .filter_map(|port| Some((port.name.clone()?, u16::try_from(port.container_port).ok()?)))
        .collect_tree();
    let targets = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).filter_map(|port| {
        let number = match &port.target_port {
            Some(IntOrString::String(name)) => *pod_ports.get(name)?,
            Some(IntOrString::Int(number)) => u16::try_from(*number).ok()?,
            None => u16::try_from(port.port).ok()?,
        };
        Some((port.name.clone().unwrap_or_default(), number))
    });
    let target_ports = targets.collect_tree();
    ServiceHold { closed: false, closed_at: None, pod_labels: labels.clone(), pod_ports, target_ports }
}

/// Parses whole hours, minutes and seconds, as in `1h30m`.
fn parse_duration(text: &str) -> Option<Duration> {
    let mut seconds = 0_u64;
    for part in text.split_inclusive(['h', 'm', 's']) {
        let units = [('h', 3600), ('m', 60), ('s', 1)];
        let (digits, unit) = units.into_iter().find_map(|(name, unit)| Some((part.strip_suffix(name)?, unit)))?;
        seconds = seconds.checked_add(digits.parse::<u64>().ok()?.checked_mul(unit)?)?;
    }
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

fn condition<'v>(object: &'v Value, name: &str, status: &str) -> Option<&'v Value> {
    list(object, "/status/conditions").iter().find(|one| text(one, "/type") == name && text(one, "/status") == status)
}

fn describe(state: &Value) -> String {
    match text(state, "/message") {
        "" => text(state, "/reason").to_owned(),
        message => format!("{}: {message}", text(state, "/reason")),
    }
}
