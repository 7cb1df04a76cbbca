//! Containers of a pod: names, images, ports, restart policies, and which fields each kind of container may have.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Context, env, mounts, probes, resources, security};
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;
use shoal_model::CollectTree as _;

type Names<'a> = BTreeSet<&'a str>;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
/// Restart rules of a container, and exit codes of a rule.
const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

const IMAGE: FieldLimits =
    &[("image", Limit::Required), ("terminationMessagePolicy", Limit::OneOf(&["File", "FallbackToLogsOnError"]))];
const PULL: FieldLimits = &[("imagePullPolicy", Limit::OneOf(&["Always", "IfNotPresent", "Never"]))];
const EPHEMERAL_HAS_NOT: &[&str] = &[
    "ports",
    "resources",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
];

/// All containers of a pod's spec.
pub fn containers(spec: &Field, pod: &Context, found: &mut Causes) {
    let (regular, init) = (spec.get("containers"), spec.get("initContainers"));
    let mut names = Names::new();
    main(&regular, pod, &mut names, found);
    for container in init.items() {
        before(&container.indexed(), pod, &mut names, found);
    }
    let others = names.clone();
    for container in spec.get("ephemeralContainers").items() {
        ephemeral(&container, pod, &others, &mut names, found);
    }
}

fn main<'v>(containers: &Field<'v, '_>, pod: &Context, names: &mut Names<'v>, found: &mut Causes) {
    if containers.is_empty() {
        return found.required(containers, "");
    }
    for container in containers.items() {
        let container = container.indexed();
        any(&container, pod, found);
        unique(&container, names, found);
        probes::hooks_and_probes(&container, pod, found);
        restarts(&container, found);
    }
    let mut taken = BTreeSet::new();
    for container in containers.items() {
        host_ports(&container, &mut taken, found);
    }
}

/// An init container; one that restarts always is a sidecar, which lives as long as the others.
fn before<'v>(container: &Field<'v, '_>, pod: &Context, names: &mut Names<'v>, found: &mut Causes) {
    any(container, pod, found);
    restarts(container, found);
    unique(container, names, found);
    // They run one after the other, so that they may have the same ports.
    host_ports(container, &mut BTreeSet::new(), found);
    if is_sidecar(container) {
        return probes::hooks_and_probes(container, pod, found);
    }
    for name in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
        let field = container.get(name);
        if field.is_set() {
            found.forbidden(&field, "may not be set for init containers without restartPolicy=Always");
        }
    }
    for policy in container.get("resizePolicy").items() {
        let restart = policy.get("restartPolicy");
        if restart.text() == "RestartContainer" {
            found.invalid(&restart, "must not be set to 'RestartContainer' for non-sidecar initContainers");
        }
    }
}

/// Whether an init container is one that lives as long as the pod.
pub fn is_sidecar(container: &Field) -> bool {
    container.get("restartPolicy").text() == "Always"
}

fn ephemeral<'v>(container: &Field<'v, '_>, pod: &Context, others: &Names, names: &mut Names<'v>, found: &mut Causes) {
    any(container, pod, found);
    trimmed_image(container, found);
    unique(container, names, found);
    let target = container.get("targetContainerName");
    if !target.is_empty() && !others.contains(target.text()) {
        found.not_found(&target);
    }
    for name in EPHEMERAL_HAS_NOT {
        let field = container.get(name);
        if !field.is_empty() {
            found.forbidden(&field, "cannot be set for an Ephemeral Container");
        }
    }
    for mount in container.get("volumeMounts").items() {
        for name in ["subPath", "subPathExpr"] {
            let field = mount.get(name);
            if !field.is_empty() {
                found.forbidden(&field, "cannot be set for an Ephemeral Container");
            }
        }
    }
}

/// What holds for containers of every kind.
fn any(container: &Field, pod: &Context, found: &mut Causes) {
    let name = container.get("name");
    found.limit(&name, if name.is_empty() { Limit::Required } else { Limit::Name(syntax::label_name) });
    found.limits(container, IMAGE);
    ports(&container.get("ports"), found);
    env::variables(container, found);
    mounts::mounts(container, pod, found);
    found.limits(container, PULL);
    resources::of_container(&container.get("resources"), pod, found);
    resources::resize_policy(&container.get("resizePolicy"), pod, found);
    security::of_container(&container.get("securityContext"), pod, found);
}

fn unique<'v>(container: &Field<'v, '_>, names: &mut Names<'v>, found: &mut Causes) {
    let name = container.get("name");
    if !names.insert(name.text()) {
        found.duplicate(&name);
    }
}

/// Images of pods, unlike those of templates, have no spaces around them.
pub fn trimmed_image(container: &Field, found: &mut Causes) {
    let image = container.get("image");
    if image.text().trim() != image.text() {
        found.invalid(&image, "must not have leading or trailing whitespace");
    }
}

fn ports(ports: &Field, found: &mut Causes) {
    let mut names = Names::new();
    for port in ports.items() {
        let (name, number) = (port.get("name"), port.get("containerPort"));
        if !name.is_empty() {
            let before = found.len();
            found.syntax(&name, syntax::port_name);
            if found.len() == before && !names.insert(name.text()) {
                found.duplicate(&name);
            }
        }
        if number.int().unwrap_or(0) == 0 {
            found.required(&number, "");
        }
        for port in [number, port.get("hostPort")] {
            let value = port.int().unwrap_or(0);
            if value != 0 {
                syntax::port_number(value).iter().for_each(|complaint| found.invalid(&port, complaint));
            }
        }
        found.limit(&port.get("protocol"), Limit::OneOf(PROTOCOLS));
    }
}

/// Ports of the host, which no two containers can have at a time.
fn host_ports(container: &Field, taken: &mut BTreeSet<String>, found: &mut Causes) {
    for port in container.get("ports").items() {
        let host = port.get("hostPort");
        let number = host.int().unwrap_or(0);
        if number == 0 {
            continue;
        }
        let place = format!("{}/{}/{number}", port.get("protocol").text(), port.get("hostIP").text());
        if !taken.insert(place.clone()) {
            found.duplicate_as(&host, place);
        }
    }
}

fn restarts(container: &Field, found: &mut Causes) {
    let (policy, rules) = (container.get("restartPolicy"), container.get("restartPolicyRules"));
    if policy.is_set() {
        found.limit(&policy, Limit::OneOf(&["Always", "Never", "OnFailure"]));
    } else if !rules.is_empty() {
        found.required(&policy, "must specify restartPolicy when restart rules are used");
    }
    if rules.len() > RULES_MAX {
        found.too_many(&rules, RULES_MAX);
    }
    for rule in rules.items() {
        found.limit(&rule.get("action"), Limit::MustBe(&["Restart", "RestartAllContainers"]));
        let codes = rule.get("exitCodes");
        if !codes.is_set() {
            found.required(&codes, "must be specified");
            continue;
        }
        found.limit(&codes.get("operator"), Limit::MustBe(&["In", "NotIn"]));
        if codes.get("values").len() > EXIT_CODES_MAX {
            found.too_many(&codes.get("values"), EXIT_CODES_MAX);
        }
    }
}

/// Ports of pods in the host's network: those of the container and of the host are one.
pub fn in_host_network(spec: &Field, is_pod: bool, found: &mut Causes) {
    for container in spec.get("containers").items() {
        for port in container.get("ports").items() {
            let (host, own) = (port.get("hostPort"), port.get("containerPort"));
            let number = host.int().unwrap_or(0);
            // A template may leave it to the pod's defaults.
            if (is_pod || number != 0) && Some(number) != own.int() {
                found.invalid_as(&host, number, "must match `containerPort` when `hostNetwork` is true");
            }
        }
    }
}

/// Visits every container of a spec, in Kubernetes' order.
pub fn each<'v>(spec: &Field<'v, '_>, mut visit: impl FnMut(&Field<'v, '_>)) {
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in spec.get(list).items() {
            visit(&container);
        }
    }
}

/// The names of all containers of a pod's spec.
pub fn names<'v>(spec: &Field<'v, '_>) -> BTreeSet<&'v str> {
    let lists = ["initContainers", "containers", "ephemeralContainers"].map(|list| spec.get(list).value());
    let containers = lists.into_iter().filter_map(Value::as_array).flatten();
    containers.filter_map(|container| container.get("name")?.as_str()).collect_tree()
}
