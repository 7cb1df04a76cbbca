//! Pods, and the templates of pods in workloads. Rooms hold the parts of a spec; `change` says what an update may do.
//!
//! Source of the rules, their order and their words: `pkg/apis/core/validation` of Kubernetes 1.36, with its defaults of
//! feature gates.

mod annotations;
mod change;
mod containers;
mod env;
pub(crate) mod ephemeral;
mod legacy_volumes;
mod mounts;
mod network;
mod probes;
mod projected;
pub(crate) mod resize;
pub(crate) mod resources;
pub(crate) mod scheduling;
mod security;
pub(crate) mod status;
mod system;
pub(crate) mod volumes;

use std::collections::{BTreeMap, BTreeSet};

pub use self::containers::each as each_container;
use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{meta, syntax};

/// What the containers of a pod are checked against.
pub struct Context<'v> {
    /// Volumes that can be mounted.
    volumes: volumes::Volumes<'v>,
    /// Claims of devices, by name.
    claims: BTreeSet<&'v str>,
    /// Time to end.
    grace_seconds: Option<i64>,
    /// Name of the operating system; empty where the pod does not say.
    os: &'v str,
    restart_policy: &'v str,
    /// Whether users are those of the host.
    host_users: bool,
}

const POLICIES: FieldLimits = &[
    ("restartPolicy", Limit::OneOf(&["Always", "OnFailure", "Never"])),
    ("dnsPolicy", Limit::OneOf(&["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"])),
];
const NAMES: FieldLimits = &[
    ("serviceAccountName", Limit::Text(syntax::subdomain_name)),
    ("nodeName", Limit::Text(syntax::subdomain_name)),
    ("activeDeadlineSeconds", Limit::Between(1, i32::MAX as i64)),
    ("hostname", Limit::Text(syntax::label_name)),
    ("subdomain", Limit::Text(syntax::label_name)),
];
const CLASSES: FieldLimits = &[
    ("priorityClassName", Limit::Text(syntax::subdomain_name)),
    ("runtimeClassName", Limit::Given(syntax::subdomain_name)),
    ("preemptionPolicy", Limit::OneOf(&["PreemptLowerPriority", "Never"])),
];

/// A pod, new or not.
pub fn pod(pod: &Field, found: &mut Causes) {
    let (meta, spec) = (pod.get("metadata"), pod.get("spec"));
    annotations::annotations(&meta, &spec, found);
    self::spec(&spec, meta.get("name").text(), found);
    if spec.get("serviceAccountName").is_empty() {
        for volume in spec.get("volumes").items() {
            for source in volume.get("projected").get("sources").items() {
                let token = source.get("serviceAccountToken");
                if token.is_set() {
                    found.forbidden(&token, "must not be specified when serviceAccountName is not set");
                }
            }
        }
    }
    for list in ["containers", "initContainers"] {
        spec.get(list).items().for_each(|container| containers::trimmed_image(&container, found));
    }
}

/// What a new pod may not have yet.
pub fn new_pod(pod: &Field, found: &mut Causes) {
    let (meta, spec) = (pod.get("metadata"), pod.get("spec"));
    let (ephemeral, node) = (spec.get("ephemeralContainers"), spec.get("nodeName"));
    if !ephemeral.is_empty() {
        found.forbidden(&ephemeral, "cannot be set on create");
    }
    if !node.is_empty() && !spec.get("schedulingGates").is_empty() {
        found.forbidden(&node, "cannot be set until all schedulingGates have been cleared");
    }
    annotations::agree_with_fields(&meta, &spec, found);
}

/// What may change of a pod.
pub fn changed_pod(old: &Field, new: &Field, found: &mut Causes) {
    changed_annotations(old, new, found);
    change::change(&old.get("spec"), &new.get("spec"), found);
}

/// Rejects changes to the AppArmor and mirror annotations. Subresources need this too, because Pod Security ignores
/// them and a node reads the AppArmor annotation whenever it starts a container.
pub fn changed_annotations(old: &Field, new: &Field, found: &mut Causes) {
    annotations::change(&old.get("metadata"), &new.get("metadata"), found);
}

/// The template that a workload makes its pods of.
pub fn template(template: &Field, found: &mut Causes) {
    let (meta, spec) = (template.get("metadata"), template.get("spec"));
    // Kubernetes leaves `metadata` out of these paths.
    let (labels, annotations) = (template.get("labels"), template.get("annotations"));
    meta::labels_as(&meta.get("labels"), &labels, found);
    meta::annotations_as(&meta.get("annotations"), &annotations, found);
    annotations::annotations(&meta, &spec, found);
    self::spec(&spec, "", found);
    annotations::agree_with_fields(&meta, &spec, found);
    let ephemeral = spec.get("ephemeralContainers");
    if !ephemeral.is_empty() {
        found.forbidden(&ephemeral, "ephemeral containers not allowed in pod template");
    }
}

/// A pod's spec. `pod` is the pod's name, empty in a template.
fn spec(spec: &Field, pod: &str, found: &mut Causes) {
    let spec = &spec.indexed();
    let is_pod = !pod.is_empty();
    let context = Context {
        volumes: volumes::volumes(&spec.get("volumes"), pod, found),
        claims: claims(&spec.get("resourceClaims"), found),
        grace_seconds: spec.get("terminationGracePeriodSeconds").int(),
        os: spec.get("os").get("name").text(),
        restart_policy: spec.get("restartPolicy").text(),
        host_users: !spec.get("hostUsers").is_false(),
    };
    containers::containers(spec, &context, found);
    resources::of_pod(spec, &context, found);
    if spec.get("hostNetwork").is_true() {
        containers::in_host_network(spec, is_pod, found);
    }
    found.limits(spec, POLICIES);
    meta::labels(&spec.get("nodeSelector"), found);
    security::of_pod(spec, found);
    scheduling::affinity(&spec.get("affinity"), is_pod, found);
    network::dns(spec, found);
    for gate in spec.get("readinessGates").items() {
        found.syntax(&gate.get("conditionType"), syntax::qualified_name);
    }
    scheduling::gates(&spec.get("schedulingGates"), found);
    scheduling::spread(&spec.get("topologySpreadConstraints"), is_pod, found);
    system::host_processes(spec, found);
    system::own_users(spec, found);
    network::hostname_override(spec, found);
    found.limits(spec, NAMES);
    scheduling::tolerations(&spec.get("tolerations"), found);
    network::host_aliases(&spec.get("hostAliases"), found);
    found.limits(spec, CLASSES);
    resources::overhead(&spec.get("overhead"), found);
    system::system(spec, found);
    files_of_variables(spec, found);
}

/// Claims of devices: each has a name of its own, and one source.
fn claims<'v>(claims: &Field<'v, '_>, found: &mut Causes) -> BTreeSet<&'v str> {
    let mut names = BTreeSet::new();
    for claim in claims.items() {
        let name = claim.get("name");
        if name.is_empty() {
            found.required(&name, "");
        } else if names.insert(name.text()) {
            found.syntax(&name, syntax::label_name);
        } else {
            found.duplicate(&name);
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"].map(|source| claim.get(source));
        match sources.iter().filter(|source| source.is_set()).count() {
            0 => found.invalid(&claim, "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
            1 => {}
            _ => {
                let why = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                found.invalid(&claim, why);
            }
        }
        for source in sources.iter().filter(|source| source.is_set()) {
            found.syntax(source, syntax::subdomain_name);
        }
    }
    names
}

/// Variables that are read from a file are read from a volume that the pod's own containers write.
fn files_of_variables(spec: &Field, found: &mut Causes) {
    let volumes = spec.get("volumes");
    let mut of_pods: BTreeMap<&str, bool> = BTreeMap::new();
    for volume in volumes.items() {
        of_pods.entry(volume.get("name").text()).or_insert(volume.get("emptyDir").is_set());
    }
    containers::each(spec, |container| {
        for variable in container.get("env").items() {
            let source = variable.get("valueFrom");
            if !source.is_set() {
                continue;
            }
            let reference = source.get("fileKeyRef");
            let name = reference.get("volumeName");
            match of_pods.get(name.text()) {
                _ if !reference.is_set() => {}
                None => found.not_found(&name),
                Some(false) => found.invalid(&name, "referenced volume must be of type emptyDir"),
                Some(true) => {}
            }
        }
    });
}
