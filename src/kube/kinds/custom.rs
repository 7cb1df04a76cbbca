//! Custom resources: kinds that are made at run time, of CustomResourceDefinitions.

use std::borrow::Cow;
use std::sync::Arc;

use json_patch::jsonptr::PointerBuf;
use serde_json::{Map, Value, json};

use super::{Fields, Rules};
use crate::catalog::Catalog;
use crate::jsonpath::{self, JsonPath};
use crate::object::Object;
use crate::print::Printer;
use crate::print::column::Shown;
use crate::resource::{ALL_VERBS, ObjectType, Resource, Strategy, Subresource, Verb};
use crate::schema::{self, Fault, Finding};
use crate::strategy::Stamp;
use crate::structural::{MergeSchema, Schema, Violation};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use shoal_model::{ResourceId, Revision, intern};

/// What a definition that is being deleted still offers.
const ENDING: &[Verb] =
    &[Verb::Delete, Verb::DeleteCollection, Verb::Get, Verb::List, Verb::Patch, Verb::Update, Verb::Watch];
/// Most findings in the metadata of an object and of those inside of it.
const FINDINGS_MAX: usize = 200;
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The type of a custom resource at one version.
pub struct CustomType {
    schema: Schema,
    /// The schema as its author wrote it.
    written: Value,
    /// Columns beside the name.
    pub(crate) columns: Vec<CustomColumn>,
    /// Where a `Scale` finds its numbers; `None` without that subresource.
    pub scale: Option<ScalePaths>,
    /// Whether stored objects may be of another version.
    pub has_versions: bool,
    /// Objects that were stored before this revision may be of another schema; `None` where the definition has never changed.
    pub changed: Option<Revision>,
    has_status: bool,
}

/// JSON pointers to what a `Scale` shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    /// How many replicas are wanted.
    pub replicas: String,
    /// How many there are.
    pub observed: String,
    /// A label selector as text, where the resource has one.
    pub selector: Option<String>,
}

/// A column that a definition names.
pub(crate) struct CustomColumn {
    pub definition: Value,
    path: JsonPath,
    kind: String,
}

impl CustomColumn {
    fn of(column: &Value) -> Option<Self> {
        let said = |name: &str| text(column, name);
        let definition = json!({
            "name": said("name"), "type": said("type"), "format": said("format"), "description": said("description"),
            "priority": column.get("priority").and_then(Value::as_i64).unwrap_or(0),
        });
        Some(Self { definition, path: JsonPath::parse(said("jsonPath")).ok()?, kind: said("type").to_owned() })
    }

    pub fn cell(&self, shown: Shown<'_>) -> Value {
        let found = self.path.find(shown.object);
        match (found.first(), self.kind.as_str()) {
            (Some(since), "date") => crate::print::age(since.as_str(), shown.now).into(),
            _ => jsonpath::cell(&found, &self.kind),
        }
    }
}

impl CustomType {
    fn of(version: &Value, definition: &Definition<'_>) -> Option<Self> {
        let written =
            version.pointer("/schema/openAPIV3Schema").cloned().unwrap_or_else(|| json!({ "type": "object" }));
        let columns = version.get("additionalPrinterColumns").and_then(Value::as_array);
        let columns: Vec<CustomColumn> = columns.into_iter().flatten().filter_map(CustomColumn::of).collect();
        let age = json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" });
        let scale = version.pointer("/subresources/scale").filter(|scale| scale.is_object());
        Some(Self {
            schema: Schema::compile(&written, "").ok()?,
            written,
            columns: if columns.is_empty() { CustomColumn::of(&age).into_iter().collect() } else { columns },
            scale: scale.and_then(ScalePaths::of),
            has_versions: definition.has_versions,
            changed: definition.changed,
            has_status: version.pointer("/subresources/status").is_some_and(Value::is_object),
        })
    }

    /// How its objects are merged.
    pub(crate) fn merge_schema(&self) -> MergeSchema<'_> {
        self.schema.merge_schema()
    }

    /// The schema for the documents. Version 2 cannot say all of it. What all objects have is as in `built_in`, another kind's schema.
    pub(crate) fn published(&self, v2: bool, built_in: &Value) -> Value {
        let mut schema = self.written.clone();
        if v2 && schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true)) {
            // With any property named, clients would refuse all others.
            return json!({ "type": "object" });
        }
        if v2 {
            reduce(&mut schema);
        }
        let Some(fields) = schema.as_object_mut() else { return schema };
        let properties = fields.entry("properties").or_insert_with(|| json!({}));
        if let Some(properties) = properties.as_object_mut() {
            for name in ["apiVersion", "kind", "metadata"] {
                properties.insert(name.into(), crate::json::at(built_in, &format!("/properties/{name}")).clone());
            }
        }
        schema
    }
}

/// Drops what version 2 of `OpenAPI` has no words for. Names of properties are no keywords.
fn reduce(schema: &mut Value) {
    let Some(fields) = schema.as_object_mut() else { return };
    let is_open = ["nullable", "x-kubernetes-preserve-unknown-fields", "x-kubernetes-int-or-string"];
    if is_open.iter().any(|name| fields.get(*name) == Some(&Value::Bool(true))) {
        fields.retain(|name, _| name == "description" || name.starts_with("x-kubernetes-"));
    }
    fields.retain(|name, _| !matches!(name.as_str(), "oneOf" | "anyOf" | "allOf" | "not" | "default"));
    for (name, inner) in fields {
        match name.as_str() {
            "properties" => inner.as_object_mut().into_iter().flatten().for_each(|(_, property)| reduce(property)),
            "items" | "additionalProperties" => reduce(inner),
            _ => {}
        }
    }
}

impl ScalePaths {
    fn of(scale: &Value) -> Option<Self> {
        let pointer = |name: &str| {
            let path = JsonPath::parse(text(scale, name)).ok()?;
            Some(PointerBuf::from_tokens(path.fields()?).to_string())
        };
        let selector = pointer("labelSelectorPath").filter(|path| !path.is_empty());
        Some(Self { replicas: pointer("specReplicasPath")?, observed: pointer("statusReplicasPath")?, selector })
    }
}

/// The storage name of the objects of the CRD `name` (`<plural>.<group>`). `None` if a built-in resource has that name:
/// such a CRD has no objects.
pub fn custom_storage(name: &str) -> Option<&str> {
    let (plural, group) = name.split_once('.')?;
    Catalog::built_in().by_names(group, plural).is_none().then_some(name)
}

/// The resources that a CustomResourceDefinition defines, one for each version that is served, the preferred one first.
/// None before it is established.
pub fn kinds_of(definition: &Object) -> Vec<Arc<Resource>> {
    let Ok(value) = definition.value() else { return Vec::new() };
    if !is_established(&value) {
        return Vec::new();
    }
    let Some(spec) = value.get("spec") else { return Vec::new() };
    let plural = crate::json::text(spec, "/names/plural");
    if custom_storage(&format!("{plural}.{}", text(spec, "group"))).is_none() {
        return Vec::new();
    }
    let versions = spec.get("versions").and_then(Value::as_array);
    let mut versions: Vec<&Value> = versions.into_iter().flatten().collect();
    versions.sort_by_key(|version| std::cmp::Reverse(priority(text(version, "name"))));
    let changed = (definition.meta.generation > Some(1)).then_some(definition.revision);
    let definition =
        Definition { spec, changed, has_versions: versions.len() > 1, is_ending: definition.is_terminating() };
    let is_stored = |version: &Value| version.get("storage") == Some(&Value::Bool(true));
    let stored = versions.iter().find(|version| is_stored(version));
    let Some(stored) = stored.and_then(|version| definition.resource(version, None)) else { return Vec::new() };
    let served = versions.into_iter().filter(|version| version.get("served") == Some(&Value::Bool(true)));
    let resource = |version: &Value| {
        if is_stored(version) {
            Some(Arc::clone(&stored))
        } else {
            definition.resource(version, Some(Arc::clone(&stored)))
        }
    };
    served.filter_map(resource).collect()
}

/// Whether a definition was found fit to be served once.
pub fn is_established(definition: &Value) -> bool {
    let conditions = definition.pointer("/status/conditions").and_then(Value::as_array).into_iter().flatten();
    conditions.into_iter().any(|one| text(one, "type") == "Established" && text(one, "status") == "True")
}

/// What all versions of a definition share.
struct Definition<'v> {
    spec: &'v Value,
    has_versions: bool,
    changed: Option<Revision>,
    is_ending: bool,
}

impl Definition<'_> {
    /// `None` where there is no room for more names, or the schema is none.
    fn resource(&self, version: &Value, stored_as: Option<Arc<Resource>>) -> Option<Arc<Resource>> {
        let names = self.spec.get("names")?;
        let (group, kind) = (intern(text(self.spec, "group"))?, intern(text(names, "kind"))?);
        let name = intern(text(version, "name"))?;
        let custom = Arc::new(CustomType::of(version, self)?);
        let mut subresources = Vec::new();
        subresources.extend(custom.scale.as_ref().map(|_| Subresource::scale()));
        subresources.extend(custom.has_status.then(|| Subresource::status(kind)));
        Some(Arc::new(Resource {
            id: ResourceId::new(group, intern(text(names, "plural"))?),
            version: name,
            kind,
            list_kind: text(names, "listKind").to_owned(),
            singular: text(names, "singular").to_owned(),
            short_names: texts(names.get("shortNames")),
            categories: texts(names.get("categories")),
            namespaced: text(self.spec, "scope") == "Namespaced",
            verbs: if self.is_ending { ENDING } else { ALL_VERBS },
            subresources,
            type_name: intern(&type_name(group, name, kind))?,
            stored_as,
            deprecation: deprecation(version, &format!("{group}/{name} {kind}")),
            no_effect: None,
            conversion: None,
            strategy: Strategy::VERSIONED,
            selectable: selectable(version),
            printer: Printer::custom(Arc::clone(&custom)),
            rules: Arc::new(CustomRules(Arc::clone(&custom))),
            object_type: ObjectType::Custom(custom),
        }))
    }
}

/// The names in a definition's specification that stay in memory for as long as the process lives.
pub(super) fn lasting_names(spec: &Value) -> Vec<String> {
    let (group, names) = (text(spec, "group"), spec.get("names"));
    let own = ["plural", "kind", "shortNames", "categories"].into_iter().filter_map(|name| names?.get(name));
    let mut found: Vec<String> = own.flat_map(strings).collect();
    for version in spec.get("versions").and_then(Value::as_array).into_iter().flatten() {
        let name = text(version, "name");
        found.push(type_name(group, name, names.map(|names| text(names, "kind")).unwrap_or_default()));
        found.push(name.to_owned());
        let fields = version.get("selectableFields").and_then(Value::as_array).into_iter().flatten();
        found.extend(fields.map(|field| field_path(field).to_owned()));
    }
    found.push(group.to_owned());
    found
}

fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// `org.example.v1.Widget`.
fn type_name(group: &str, version: &str, kind: &str) -> String {
    let reversed: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.{kind}", reversed.join("."))
}

fn deprecation(version: &Value, what: &str) -> Option<Cow<'static, str>> {
    let own = text(version, "deprecationWarning");
    let warning = if own.is_empty() { format!("{what} is deprecated") } else { own.to_owned() };
    (version.get("deprecated") == Some(&Value::Bool(true))).then(|| warning.into())
}

fn text<'v>(value: &'v Value, name: &str) -> &'v str {
    value.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn texts(list: Option<&Value>) -> Vec<&'static str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).filter_map(intern).collect()
}

fn selectable(version: &Value) -> Vec<&'static str> {
    let fields = version.get("selectableFields").and_then(Value::as_array).into_iter().flatten();
    fields.filter_map(|field| intern(field_path(field))).collect()
}

fn field_path(selectable: &Value) -> &str {
    text(selectable, "jsonPath").trim_start_matches('.')
}

/// How Kubernetes ranks versions: `v2`, `v1`, `v1beta2`, `v1alpha1`, and then others by name.
fn priority(name: &str) -> (u8, u64, u64, std::cmp::Reverse<String>) {
    let other = || (0, 0, 0, std::cmp::Reverse(name.to_owned()));
    let Some(rest) = name.strip_prefix('v') else { return other() };
    let digits = rest.len() - rest.trim_start_matches(|letter: char| letter.is_ascii_digit()).len();
    let (major, rest) = rest.split_at(digits);
    let Ok(major) = major.parse::<u64>() else { return other() };
    let same = || std::cmp::Reverse(String::new());
    let minor = |rank: u8, text: &str| text.parse().map_or_else(|_| other(), |minor| (rank, major, minor, same()));
    match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
        _ if rest.is_empty() => (3, major, 0, same()),
        (Some(text), _) => minor(2, text),
        (_, Some(text)) => minor(1, text),
        _ => other(),
    }
}

struct CustomRules(Arc<CustomType>);

impl Rules for CustomRules {
    fn check(&self, _resource: &Resource, body: &Value) -> Vec<Finding> {
        let mut found = Vec::new();
        for (path, pointer) in self.0.schema.metadata(body) {
            let within = |found: Finding| Finding { path: format!("{path}.{}", found.path), ..found };
            let findings = body.pointer(&pointer).into_iter().flat_map(|metadata| schema::check(OBJECT_META, metadata));
            found.extend(findings.take(FINDINGS_MAX - found.len()).map(within));
        }
        let unknown = self.0.schema.prune(&mut body.clone());
        found.extend(unknown.into_iter().map(|path| Finding { path, fault: Fault::Unknown }));
        found
    }

    fn normalize(&self, _resource: &Resource, object: &mut Value) {
        self.0.schema.prune(object);
        for (_, pointer) in self.0.schema.metadata(object) {
            if let Some(metadata) = object.pointer_mut(&pointer) {
                schema::normalize(OBJECT_META, metadata, true);
            }
        }
    }

    fn apply_defaults(&self, object: &mut Fields) {
        let mut whole = Value::Object(std::mem::take(object));
        self.0.schema.apply_defaults(&mut whole);
        if let Value::Object(fields) = whole {
            *object = fields;
        }
    }

    fn prepare_create(&self, object: &mut Value, _stamp: &Stamp) {
        if let Some(fields) = object.as_object_mut().filter(|_| self.0.has_status) {
            fields.remove("status");
        }
    }

    /// A write of the status changes nothing else, labels and annotations neither.
    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource != Some("status") {
            return;
        }
        let status = new.get("status").cloned();
        let mut next = old.clone();
        if let Some(fields) = next.as_object_mut() {
            fields.remove("status");
            fields.extend(status.map(|status| ("status".to_owned(), status)));
        }
        *new = next;
    }

    fn counts_generations(&self) -> bool {
        true
    }

    fn is_new_generation(&self, old: &Value, new: &Value) -> bool {
        let none = Map::new();
        let counts = |(name, _): &(&String, &Value)| *name != "metadata" && !(self.0.has_status && *name == "status");
        let fields = |object: &'_ Value| object.as_object().unwrap_or(&none).clone();
        let (old, new) = (fields(old), fields(new));
        !old.iter().filter(counts).eq(new.iter().filter(counts))
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        for violation in self.0.schema.validate(object.value()) {
            found.add(|| cause(violation));
        }
    }
}

/// A violation as a cause of a `Status`.
pub(super) fn cause(violation: Violation) -> crate::status::Cause {
    let Violation { path, kind, message } = violation;
    crate::status::Cause { reason: kind.reason(), message, field: path }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One that is counted and not kept would count again at each write, and in the end keep a definition from being deleted.
    #[test]
    fn the_names_that_count_are_those_that_are_kept() {
        let spec = json!({
            "group": "example.org",
            "names": { "plural": "things", "kind": "Thing", "listKind": "ThingList", "singular": "thing", "shortNames": ["th"] },
            "versions": [{ "name": "v1", "selectableFields": [{ "jsonPath": ".spec.color" }] }],
        });
        let expected = ["things", "Thing", "th", "org.example.v1.Thing", "v1", "spec.color", "example.org"];
        assert_eq!(lasting_names(&spec), expected);
    }
}
