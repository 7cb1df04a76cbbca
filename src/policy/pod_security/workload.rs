//! The parts of pods and workloads that Pod Security looks at.

use serde_json::Value;

use super::message::Offenders;
use super::standard::StandardVersion;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::ResourceId;

const POD_TEMPLATES: ResourceId = ResourceId::new("", "podtemplates");

/// A pod or a pod template under one version of the standards.
pub struct CheckedPod<'a> {
    pub annotations: &'a Value,
    pub spec: &'a Value,
    /// Init, regular and ephemeral containers, in this order.
    pub containers: Vec<&'a Value>,
    pub version: StandardVersion,
}

impl<'a> CheckedPod<'a> {
    pub fn new(pod: &'a Value, version: StandardVersion) -> Self {
        let spec = at(pod, "/spec");
        let lists = ["/initContainers", "/containers", "/ephemeralContainers"];
        let containers = lists.into_iter().flat_map(|pointer| list(spec, pointer)).collect();
        Self { annotations: at(pod, "/metadata/annotations"), spec, containers, version }
    }

    /// The containers whose value at `pointer` is forbidden. A missing value is passed as null.
    pub fn offending_containers(&self, pointer: &str, is_forbidden: impl Fn(&Value) -> bool) -> Offenders<'a> {
        let offending = self.containers.iter().copied().filter(|container| is_forbidden(at(container, pointer)));
        Offenders { containers: offending.map(|container| text(container, "/name")).collect(), ..Offenders::default() }
    }

    /// Like [`Self::offending_containers`], for a field that the pod's own `securityContext` has too.
    pub fn offenders(&self, pointer: &str, is_forbidden: impl Fn(&Value) -> bool) -> Offenders<'a> {
        let has_pod = is_forbidden(at(self.spec, pointer));
        Offenders { has_pod, ..self.offending_containers(pointer, is_forbidden) }
    }

    /// The containers in which `find` finds forbidden values, with those values.
    pub fn offending_values<I: IntoIterator<Item = &'a str>>(&self, find: impl Fn(&'a Value) -> I) -> Offenders<'a> {
        let mut offenders = Offenders::default();
        for container in self.containers.iter().copied() {
            let mut values = find(container).into_iter().peekable();
            if values.peek().is_some() {
                offenders.containers.push(text(container, "/name"));
                offenders.values.extend(values);
            }
        }
        offenders
    }

    /// The pod and containers whose seccomp or AppArmor profile at `pointer` does not confine them.
    pub fn unconfined(&self, pointer: &str) -> Offenders<'a> {
        let forbidden_type = |holder: &'a Value| {
            let profile = at(holder, pointer);
            let kind = text(profile, "/type");
            (!profile.is_null() && !matches!(kind, "RuntimeDefault" | "Localhost")).then_some(kind)
        };
        let mut offenders = self.offending_values(forbidden_type);
        offenders.has_pod = forbidden_type(self.spec).is_some();
        offenders.values.extend(forbidden_type(self.spec));
        offenders
    }

    /// Whether the checks of Linux-only fields are skipped.
    pub fn is_exempt_as_windows(&self) -> bool {
        self.version.is_at_least(25) && text(self.spec, "/os/name") == "windows"
    }

    /// Whether the checks that a user namespace makes unnecessary are skipped.
    pub fn is_exempt_by_user_namespace(&self) -> bool {
        self.version.is_at_least(35) && at(self.spec, "/hostUsers").as_bool() == Some(false)
    }
}

/// Whether the objects of `resource` are pods or have a pod template.
pub fn has_pod_template(resource: ResourceId) -> bool {
    template_pointer(resource).is_some()
}

/// The pod itself, or the pod template of a workload.
pub fn pod_template(resource: ResourceId, object: &Value) -> Option<&Value> {
    object.pointer(template_pointer(resource)?).filter(|template| template.is_object())
}

/// Whether an update of a pod is checked. Only a new container or image is, so that a pod which violates a later policy
/// can still be labeled, finalized and deleted.
pub fn is_significant_update(old: &Value, new: &Value) -> bool {
    let images = |pod, pointer| list(pod, pointer).iter().map(|container| text(container, "/image"));
    let differs = |pointer| images(old, pointer).ne(images(new, pointer));
    let is_known = |container: &Value| {
        let is_same = |known: &Value| ["/name", "/image"].iter().all(|key| text(known, key) == text(container, key));
        list(old, "/spec/ephemeralContainers").iter().any(is_same)
    };
    differs("/spec/containers")
        || differs("/spec/initContainers")
        || !list(new, "/spec/ephemeralContainers").iter().all(is_known)
}

fn template_pointer(resource: ResourceId) -> Option<&'static str> {
    match resource {
        id::PODS => Some(""),
        POD_TEMPLATES => Some("/template"),
        id::REPLICATION_CONTROLLERS
        | id::REPLICA_SETS
        | id::DEPLOYMENTS
        | id::STATEFUL_SETS
        | id::DAEMON_SETS
        | id::JOBS => Some("/spec/template"),
        id::CRON_JOBS => Some("/spec/jobTemplate/spec/template"),
        _ => None,
    }
}
