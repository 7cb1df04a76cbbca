//! Converts, defaults and validates objects as the API server would. A restore writes them without these steps.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::fields::{CRDS, annotation, is_history, remove, skip_flag, strings};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_kube::resource::Resource;
use shoal_kube::schema::{self, Fault};
use shoal_kube::{default, no_effect, validate};
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::scope::is_allocation;
use shoal_plan::write::set_at;

/// Removed API versions whose successors have the same fields with the same meaning.
const RENAMED_VERSIONS: [(&str, &str); 4] = [
    ("batch/v1beta1", "batch/v1"),
    ("autoscaling/v2beta2", "autoscaling/v2"),
    ("node.k8s.io/v1beta1", "node.k8s.io/v1"),
    ("flowcontrol.apiserver.k8s.io/v1beta3", "flowcontrol.apiserver.k8s.io/v1"),
];
/// The oldest release of Gateway API that the built-in proxy supports.
const GATEWAY_API: (u32, u32) = (1, 6);

/// The API versions of a CRD, each as `GROUP/VERSION`.
struct CustomVersions {
    all: Vec<String>,
    /// The storage version, if converting to it needs no webhook.
    storage: Option<String>,
}

pub fn admit(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let definitions = of_resource(objects, CRDS).chain(of_resource(context.target, CRDS));
    let definitions: BTreeMap<String, CustomVersions> =
        definitions.map(|(key, definition)| (key.name.to_string(), CustomVersions::of(definition))).collect();
    for (key, object) in objects.iter_mut().filter(|(key, _)| !is_allocation(key)) {
        let outcome = match definitions.get(&*key.resource) {
            Some(versions) => versions.convert(object),
            None => admit_built_in(key, object, report),
        };
        if let Err(problem) = outcome {
            report.decision(key, format!("{problem}, or add {}", skip_flag(key)));
        }
    }
    definitions.keys().for_each(|name| record_stored_version(objects, name));
    check_gateway_api(objects, report);
}

impl CustomVersions {
    fn of(definition: &Value) -> Self {
        let name = |version: &Value| format!("{}/{}", text(definition, "/spec/group"), text(version, "/name"));
        let versions = list(definition, "/spec/versions");
        let has_webhook = text(definition, "/spec/conversion/strategy") == "Webhook";
        let storage = versions.iter().find(|version| is_true(version, "/storage") && !has_webhook);
        Self { all: versions.iter().map(name).collect(), storage: storage.map(name) }
    }

    fn convert(&self, object: &mut Value) -> Result<(), String> {
        let version = text(object, "/apiVersion");
        if !self.all.iter().any(|known| known == version) {
            return Err(format!("this cluster's CRD lacks the API version {version}; install the source's CRD here"));
        }
        if let Some(storage) = &self.storage {
            set(object, "apiVersion", storage.as_str());
        }
        Ok(())
    }
}

/// Lists the version of the imported objects in their CRD's `storedVersions`, so that it cannot be removed.
fn record_stored_version(objects: &mut ClusterObjects, resource: &str) {
    let first =
        of_resource(objects, resource).next().and_then(|(_, object)| text(object, "/apiVersion").split_once('/'));
    let Some(version) = first.map(|(_, version)| version.to_owned()) else { return };
    let Some(definition) = objects.get_mut(&object_key(CRDS, "", resource)) else { return };
    let mut stored: Vec<String> = strings(definition, "/status/storedVersions").map(str::to_owned).collect();
    if !stored.contains(&version) {
        stored.push(version);
        set_at(definition, &["status", "storedVersions"], stored);
    }
}

fn admit_built_in(key: &ObjectKey, object: &mut Value, report: &mut ImportReport) -> Result<(), String> {
    if let Some((old, new)) = RENAMED_VERSIONS.into_iter().find(|(old, _)| *old == text(object, "/apiVersion")) {
        set(object, "apiVersion", new);
        report.translated(key, format!("converted from the removed API version {old} to {new}"));
    }
    let (version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
    let Some(resource) = Catalog::built_in().by_kind(version, kind) else {
        return Err(format!("Shoal does not serve {kind} in the API version {version}; migrate it on the source"));
    };
    // The field managers are often the largest part of an object, and no step below needs them.
    let managers = remove(object, &["metadata", "managedFields"]);
    let outcome = convert_and_validate(resource, key, object, report);
    if let Some(managers) = managers {
        set_at(object, &["metadata", "managedFields"], managers);
    }
    outcome.map_err(|cause| format!("the object is invalid in Shoal: {cause}; correct it on the source"))
}

fn convert_and_validate(
    resource: &Resource,
    key: &ObjectKey,
    object: &mut Value,
    report: &mut ImportReport,
) -> Result<(), String> {
    // History starts no pods of its own, and it may be older than a validation rule.
    let is_checked = !is_history(key, object);
    for finding in schema::check(resource.type_name, object) {
        if let Fault::WrongType(_) = finding.fault {
            return Err(format!("{} has the wrong type", finding.path));
        }
        if is_checked && !finding.path.starts_with("status.") {
            report.warning(key, format!("{} is dropped, because Shoal does not support the field", finding.path));
        }
    }
    *object = resource.to_storage(object.take());
    let stored = resource.stored_row();
    default::apply(stored, object);
    if stored.rules.counts_generations() && at(object, "/metadata/generation").is_null() {
        set_at(object, &["metadata", "generation"], 1);
    }
    if !is_checked {
        return Ok(());
    }
    no_effect::of(stored, object).into_iter().for_each(|warning| report.warning(key, warning));
    match validate::create(stored, object).first() {
        None => Ok(()),
        // A message can quote the value.
        Some(cause) if &*key.resource == "secrets" => Err(format!("{}: {}", cause.field, cause.reason)),
        Some(cause) => Err(format!("{}: {}", cause.field, cause.message)),
    }
}

fn check_gateway_api(objects: &ClusterObjects, report: &mut ImportReport) {
    let key = object_key(CRDS, "", "gateways.gateway.networking.k8s.io");
    let Some(definition) = objects.get(&key) else { return };
    let version = annotation(definition, "gateway.networking.k8s.io/bundle-version");
    let mut numbers = version.trim_start_matches('v').split('.').filter_map(|part| part.parse::<u32>().ok());
    if numbers.next().zip(numbers.next()).is_some_and(|release| release < GATEWAY_API) {
        let (major, minor) = GATEWAY_API;
        report.warning(&key, format!("this is Gateway API {version}; Shoal's proxy needs {major}.{minor} or later"));
    }
}
