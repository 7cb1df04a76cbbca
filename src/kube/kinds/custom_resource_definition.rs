//! CustomResourceDefinition: the one kind whose objects make kinds.

use std::collections::BTreeSet;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use super::custom::{add_causes, custom_storage, is_established, lasting_names};
use super::{Fields, Rules, definition_columns, definition_rules};
use crate::default::{existing, items, part, put, put_over_zero};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::Stamp;
use crate::structural::Schema;
use crate::validate::ca_bundle::established_ca_bundle;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::warnings::Warnings;
use crate::validate::{definition, syntax};
use shoal_model::CollectTree as _;
use shoal_model::intern;

/// Keeps a definition until its objects are gone.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";
/// Without it nobody defines kinds of Kubernetes' own groups.
const APPROVAL: &str = "api-approved.kubernetes.io";

pub(super) fn kind() -> Resource {
    Resource {
        short_names: vec!["crd", "crds"],
        categories: vec!["api-extensions"],
        printer: definition_columns::printer(),
        subresources: vec![Subresource::status("CustomResourceDefinition")],
        ..Resource::of::<CustomResourceDefinition>(Strategy::VERSIONED, DefinitionRules)
    }
}

struct DefinitionRules;

impl Rules for DefinitionRules {
    fn apply_defaults(&self, object: &mut Fields) {
        let Some(spec) = part(object, "spec") else { return };
        put(spec, "conversion", json!({ "strategy": "None" }));
        if let Some(Value::Object(service)) =
            spec.get_mut("conversion").and_then(|conversion| conversion.pointer_mut("/webhook/clientConfig/service"))
        {
            put(service, "port", 443);
        }
        if let Some(names) = part(spec, "names") {
            let kind = names.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
            if !kind.is_empty() {
                put_over_zero(names, "singular", kind.to_lowercase());
                put_over_zero(names, "listKind", format!("{kind}List"));
            }
        }
        let stored = items(spec, "versions")
            .find(|version| version.get("storage").is_some_and(|is| is == true))
            .and_then(|version| version.get("name").cloned());
        if let Some((status, stored)) = existing(object, "status").zip(stored) {
            put(status, "storedVersions", json!([stored]));
        }
    }

    fn prepare_create(&self, object: &mut Value, _stamp: &Stamp) {
        let stored = storage_version(object).to_owned();
        if let Some(fields) = object.as_object_mut() {
            let names = json!({ "kind": "", "plural": "" });
            fields.insert("status".into(), json!({ "acceptedNames": names, "storedVersions": [stored] }));
        }
    }

    /// Every version that was ever stored is remembered until somebody says that none of it is left.
    fn prepare_update(&self, subresource: Option<&str>, _old: &Value, new: &mut Value) {
        if subresource == Some("status")
            && let Some(status) = new.as_object_mut().and_then(|new| part(new, "status"))
        {
            // Kubernetes returns this structure even if the client omitted it.
            put(status, "acceptedNames", json!({ "kind": "", "plural": "" }));
        }
        let stored = storage_version(new).to_owned();
        let Some(status) = new.as_object_mut().filter(|_| subresource.is_none()).and_then(|new| part(new, "status"))
        else {
            return;
        };
        put(status, "storedVersions", json!([]));
        let versions = status.get_mut("storedVersions").and_then(Value::as_array_mut);
        if let Some(versions) = versions.filter(|versions| !versions.iter().any(|one| *one == *stored)) {
            versions.push(stored.into());
        }
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn finalizer(&self) -> Option<&'static str> {
        Some(CLEANUP)
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        let spec = object.get("spec");
        let (group, names, versions) = (spec.get("group"), spec.get("names"), spec.get("versions"));
        names_of(object, &group, &names, found);
        found.limit(&spec.get("scope"), Limit::Choice(&["Cluster", "Namespaced"]));

        let stored = versions.items().filter(|version| version.get("storage").is_true()).count();
        if stored != 1 {
            found.invalid_whole(&versions, "must have exactly one version marked as storage version");
        }
        let mut work_left = Some(shoal_cel::pattern::COMPILE_WORK_MAX);
        versions.items().for_each(|version| self::version(&version, &mut work_left, found));
        definition::spec(&spec, found);
        let names = lasting_names(spec.value());
        if found.is_empty() && !intern::has_room(names.iter().map(String::as_str)) {
            let most = intern::MAX_BYTES >> 20;
            found.forbidden(
                &spec.get("names"),
                &format!(
                    "the names of the CustomResourceDefinitions created since this node started exceed {most} MiB; \
                     restart the node to serve more"
                ),
            );
        }
        found.limit(&spec.get("conversion").get("strategy"), Limit::Choice(&["None", "Webhook"]));
        stored_versions(object, &versions, found);
    }

    fn validate_create(&self, object: &Field, found: &mut Causes) {
        definition_rules::validate(None, object, found);
    }

    fn validate_part(&self, _subresource: &str, _old: &Field, new: &Field, found: &mut Causes) {
        definition::names(&new.get("status").get("acceptedNames"), found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        definition_rules::validate(Some(old.value()), new, found);
        if is_established(old.value()) {
            established_ca_bundle(old.value(), new.value(), found);
        }
        let (old, new) = (old.get("spec"), new.get("spec"));
        let (names_before, names) = (old.get("names"), new.get("names"));
        for (before, after) in [
            (old.get("group"), new.get("group")),
            (old.get("scope"), new.get("scope")),
            (names_before.get("plural"), names.get("plural")),
            (names_before.get("kind"), names.get("kind")),
        ] {
            if before.value() != after.value() {
                found.invalid(&after, "field is immutable");
            }
        }
    }

    fn warn_on_update(&self, _old: &Field, new: &Field, found: &mut Warnings) {
        definition_rules::warn(new, found);
    }
}

fn storage_version(definition: &Value) -> &str {
    let versions = definition.pointer("/spec/versions").and_then(Value::as_array).into_iter().flatten();
    let mut stored = versions.filter(|version| version.get("storage") == Some(&Value::Bool(true)));
    stored.next().and_then(|version| version.get("name")).and_then(Value::as_str).unwrap_or_default()
}

fn names_of(object: &Field, group: &Field, names: &Field, found: &mut Causes) {
    let metadata = object.get("metadata");
    let (name, plural) = (metadata.get("name"), names.get("plural"));
    let expected = format!("{}.{}", plural.text(), group.text());
    if name.text() != expected {
        found.invalid(&name, "must be spec.names.plural+\".\"+spec.group");
    }
    if group.text().contains('.') && custom_storage(&expected).is_none() {
        found.invalid(&name, "must not be the name of a built-in resource");
    }
    if group.is_empty() {
        found.required(group, "");
    } else {
        found.syntax(group, syntax::subdomain_name);
        if !group.text().contains('.') && syntax::subdomain_name(group.text()).is_empty() {
            found.invalid(group, "should be a domain with at least one dot");
        }
    }
    let is_protected = ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|own| group.text().strip_suffix(own).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')));
    let annotations = metadata.get("annotations");
    if is_protected && annotations.entry(APPROVAL).is_empty() {
        let why = "protected groups must have approval annotation \"api-approved.kubernetes.io\", see https://github.com/kubernetes/enhancements/pull/1111";
        found.required(&annotations.entry(APPROVAL), why);
    }
    ["plural", "singular", "kind", "listKind"].iter().for_each(|name| found.limit(&names.get(name), Limit::Required));
    definition::names(names, found);
}

/// `work_left` becomes `None` if the regular expressions exceed their limit, which `definition_rules` reports.
fn version(version: &Field, work_left: &mut Option<usize>, found: &mut Causes) {
    found.limit(&version.get("name"), Limit::Name(definition::label));
    let outer = version.get("schema");
    let schema = outer.get("openAPIV3Schema");
    if !schema.is_set() {
        return found.required(&schema, "");
    }
    match work_left.as_mut().and_then(|left| Schema::compile_within(schema.value(), &schema.path(), left)) {
        Some(Ok(_)) => {}
        Some(Err(violations)) => add_causes(violations, found),
        None => *work_left = None,
    }
}

fn stored_versions(object: &Field, versions: &Field, found: &mut Causes) {
    let status = object.get("status");
    let has_storage = versions.items().any(|version| version.get("storage").is_true());
    let names: BTreeSet<&str> = versions.items().map(|version| version.get("name").text()).collect_tree();
    for stored in status.get("storedVersions").items() {
        let name = stored.text();
        if name.is_empty() && !has_storage {
            found.invalid_as(&status.get("storedVersions"), Value::Null, "must have at least one stored version");
        } else if !names.contains(name) {
            found.invalid(&stored, &format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            ));
        }
    }
}
