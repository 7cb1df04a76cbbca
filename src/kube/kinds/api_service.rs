//! APIService: a group and version of the API, and the server that serves it.

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::{Value, json};

use super::Fields;
use super::plain::Plain;
use crate::default::{existing, part, put};
use crate::json::{at, set};
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::{list, or, text};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::Stamp;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{names, syntax};

const STATUSES: Limit = Limit::MustBe(&["True", "False", "Unknown"]);
const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Service", "The Service that serves this API, or Local if it is built in."),
    Column::text("Available", "Whether the API is available."),
    AGE,
];

/// The built-in groups, each with the `groupPriorityMinimum` that kube-apiserver gives it.
const BUILT_IN_GROUPS: [(&str, i64); 22] = [
    ("", 18_000),
    ("apiregistration.k8s.io", 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("admissionregistration.k8s.io", 16_700),
    ("apiextensions.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("resource.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("storagemigration.k8s.io", 15_800),
];

/// The priority of a built-in group, which no APIService may delegate to another server. `None` for any other group.
pub fn built_in_group_priority(group: &str) -> Option<i64> {
    BUILT_IN_GROUPS.iter().find(|(name, _)| *name == group).map(|(_, priority)| *priority)
}

pub(super) fn kind() -> Resource {
    let rules = Plain {
        defaults,
        status: Some(|| json!({})),
        created: mark_local_available,
        name: names::path_segment,
        validate: service,
        status_change: |_, new, found| {
            let status = new.get("status");
            let conditions = status.get("conditions");
            conditions.items().for_each(|condition| found.limit(&condition.get("status"), STATUSES));
        },
        ..Plain::RULES
    };
    Resource {
        categories: vec!["api-extensions"],
        subresources: vec![Subresource::status("APIService")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<APIService>(Strategy::VERSIONED, rules)
    }
}

fn defaults(service: &mut Fields) {
    if let Some(reached) = part(service, "spec").and_then(|spec| existing(spec, "service")) {
        put(reached, "port", 443);
    }
    part(service, "status");
}

/// As in Kubernetes, a local APIService is available from its creation.
fn mark_local_available(service: &mut Value, stamp: &Stamp) {
    if at(service, "/spec/service").is_null() {
        let available = json!({
            "type": "Available", "status": "True", "lastTransitionTime": stamp.now.rfc3339(),
            "reason": "Local", "message": "Local APIServices are always available",
        });
        set(service, "status", json!({ "conditions": [available] }));
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let service = match text(object, "/spec/service/name") {
        "" => "Local".to_owned(),
        name => format!("{}/{name}", text(object, "/spec/service/namespace")),
    };
    let conditions = list(object, "/status/conditions");
    let available = conditions.iter().find(|condition| text(condition, "/type") == "Available");
    let status = available.map_or(String::new(), |one| match (text(one, "/status"), text(one, "/reason")) {
        (status @ ("True" | ""), _) | (status, "") => or(status, "Unknown").to_owned(),
        (status, reason) => format!("{status} ({reason})"),
    });
    vec![shown.name().into(), service.into(), status.into(), shown.age().into()]
}

fn service(service: &Field, found: &mut Causes) {
    let (metadata, spec) = (service.get("metadata"), service.get("spec"));
    let (group, version, name) = (spec.get("group"), spec.get("version"), metadata.get("name"));
    let wanted = format!("{}.{}", version.text(), group.text());
    if name.text() != wanted {
        found.invalid(&name, &format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
    }
    if group.is_empty() && version.text() != "v1" {
        found.required(&group, "only v1 may have an empty group and it better be legacy kube");
    }
    found.limit(&group, Limit::Text(syntax::subdomain_name));
    found.syntax(&version, names::letter_label);
    for (field, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = spec.get(field);
        if !(1..=most).contains(&priority.int().unwrap_or(0)) {
            found.invalid_as(&priority, priority.int().unwrap_or(0), &format!("must be positive and less than {most}"));
        }
    }
    let (reached, bundle, unsafe_) = (spec.get("service"), spec.get("caBundle"), spec.get("insecureSkipTLSVerify"));
    if !reached.is_set() {
        if !bundle.is_empty() {
            found.invalid(&bundle, "local APIServices may not have a caBundle");
        }
        if unsafe_.is_true() {
            found.invalid(&unsafe_, "local APIServices may not have insecureSkipTLSVerify");
        }
        return;
    }
    // Kubernetes allows this, and the cluster then depends on a pod for the API that it needs to run that pod.
    if built_in_group_priority(group.text()).is_some() {
        found.forbidden(&reached, "a built-in API group cannot be delegated to a service");
    }
    found.limits(&reached, &[("namespace", Limit::Required), ("name", Limit::Required)]);
    let port = reached.get("port");
    let complaints = syntax::port_number(port.int().unwrap_or(0));
    if !complaints.is_empty() {
        found.invalid(&port, &format!("port is not valid: {}", complaints.join(", ")));
    }
    if unsafe_.is_true() && !bundle.is_empty() {
        found.invalid(&unsafe_, "may not be true if caBundle is present");
    }
}
