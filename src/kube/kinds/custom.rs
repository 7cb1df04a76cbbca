//! Custom resources: kinds that are made at run time, of CustomResourceDefinitions.

mod openapi_v2;
mod published;
mod scale_paths;
mod spec_version;
mod version_order;
mod versioning;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};

pub use self::scale_paths::ScalePaths;
pub use self::spec_version::SpecVersion;
pub use self::version_order::priority as version_rank;
pub use self::versioning::Versioning;
use super::{Fields, Rules};
use crate::catalog::Catalog;
use crate::compressed::CompressedBytes;
use crate::jsonpath::{self, JsonPath};
use crate::print::Printer;
use crate::print::column::Shown;
use crate::resource::{ALL_VERBS, ObjectType, Resource, Strategy, Subresource, Verb};
use crate::schema::{self, Fault, Finding};
use crate::strategy::Stamp;
use crate::structural::{MergeSchema, Schema, Violation};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use shoal_model::{CollectTree as _, ResourceId, SharedSort as _, intern};

/// What a definition that is being deleted still offers.
const ENDING: &[Verb] =
    &[Verb::Delete, Verb::DeleteCollection, Verb::Get, Verb::List, Verb::Patch, Verb::Update, Verb::Watch];
/// Most findings in the metadata of an object and of those inside of it.
const FINDINGS_MAX: usize = 200;
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The type of a custom resource at one version.
#[derive(shoal_model::ThreadSafe)]
pub struct CustomType {
    pub(crate) schema: Arc<Schema>,
    /// The schemas of all versions, served or not. A stored object may be of any of them.
    schemas: Arc<BTreeMap<String, Arc<Schema>>>,
    /// The schema as its author wrote it, in JSON. `None` in rows that are not published.
    written: Option<CompressedBytes>,
    /// Columns beside the name.
    pub(crate) columns: Vec<CustomColumn>,
    /// Where a `Scale` finds its numbers; `None` without that subresource.
    pub scale: Option<ScalePaths>,
    /// Whether stored objects may be of another version.
    pub has_versions: bool,
    /// Its versions and their conversion.
    pub versioning: Versioning,
    /// The `spec` that defines it.
    pub spec: SpecVersion,
    has_status: bool,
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
        let columns = version.get("additionalPrinterColumns").and_then(Value::as_array);
        let columns: Vec<CustomColumn> = columns.into_iter().flatten().filter_map(CustomColumn::of).collect();
        let age = json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" });
        let scale = version.pointer("/subresources/scale").filter(|scale| scale.is_object());
        let compress = || CompressedBytes::new(&serde_json::to_vec(&*schema_of(version)).ok()?).ok();
        Some(Self {
            schema: Arc::clone(definition.schemas.get(text(version, "name"))?),
            schemas: Arc::clone(&definition.schemas),
            written: if definition.is_published { compress() } else { None },
            columns: if columns.is_empty() { CustomColumn::of(&age).into_iter().collect() } else { columns },
            scale: scale.and_then(ScalePaths::of),
            has_versions: definition.has_versions,
            versioning: definition.versioning.clone(),
            spec: definition.version.clone(),
            has_status: version.pointer("/subresources/status").is_some_and(Value::is_object),
        })
    }

    /// Prunes and defaults a stored object by the schema of its own `apiVersion`, if that version is still defined.
    pub(crate) fn normalize_stored(&self, object: &mut Value) {
        let version = text(object, "apiVersion").rsplit('/').next();
        if let Some(schema) = version.and_then(|version| self.schemas.get(version)) {
            normalize(schema, object);
            schema.apply_defaults(object);
        }
    }

    /// Restores the default of `status`, which a create discards with the client's status. Kubernetes applies it at
    /// every read, so validation and admission do not see it. Storing it lets reads use the bytes as they are.
    pub fn default_status(&self, object: &mut Value) {
        self.schema.restore_default(object, "status");
    }

    /// The schema of this version, if it has validation rules.
    pub fn schema_with_rules(&self) -> Option<&Schema> {
        Some(&*self.schema).filter(|schema| schema.has_rules())
    }

    /// Describes the validation rules that do not compile, in the first version that has any.
    pub fn uncompiled_rules(&self) -> Option<String> {
        self.schemas.iter().find_map(|(version, schema)| {
            schema.rule_faults().describe_uncompiled(&format!("version {version}: openAPIV3Schema"))
        })
    }

    /// Whether the definition has a version of this name, served or not.
    pub fn has_version(&self, name: &str) -> bool {
        self.schemas.contains_key(name)
    }

    /// How its objects are merged.
    pub(crate) fn merge_schema(&self) -> MergeSchema<'_> {
        self.schema.merge_schema()
    }

    /// The schema for the documents. Version 2 cannot say all of it. What all objects have is as in `built_in`, another kind's schema.
    pub(crate) fn published(&self, v2: bool, built_in: &Value) -> Value {
        published::schema(self.written.as_ref(), v2, built_in)
    }
}

fn schema_of(version: &Value) -> Cow<'_, Value> {
    version.pointer("/schema/openAPIV3Schema").map_or_else(|| Cow::Owned(json!({ "type": "object" })), Cow::Borrowed)
}

/// The storage name of the objects of the CRD `name` (`<plural>.<group>`). `None` if a built-in resource has that name:
/// such a CRD has no objects.
pub fn custom_storage(name: &str) -> Option<&str> {
    let (plural, group) = name.split_once('.')?;
    Catalog::built_in().by_names(group, plural).is_none().then_some(name)
}

/// The resources that the `spec` of an established CustomResourceDefinition defines, one for each served version, the
/// preferred one first. `is_ending` is set while the definition is being deleted.
pub(crate) fn kinds_of(spec: &Value, version: &SpecVersion, is_ending: bool) -> Vec<Arc<Resource>> {
    let plural = crate::json::text(spec, "/names/plural");
    if custom_storage(&format!("{plural}.{}", text(spec, "group"))).is_none() {
        return Vec::new();
    }
    let versions = spec.get("versions").and_then(Value::as_array);
    let mut versions: Vec<&Value> = versions.into_iter().flatten().collect();
    versions.shared_sort_by_key(|version| std::cmp::Reverse(version_rank(text(version, "name"))));
    let compile = |version: &&Value| {
        Some((text(version, "name").to_owned(), Schema::compile_shared(&schema_of(version), "schema").ok()?))
    };
    let schemas = Arc::new(versions.iter().filter_map(compile).collect_tree());
    let has_versions = versions.len() > 1;
    let versioning = Versioning::of(spec);
    let unlisted = Definition { spec, version, schemas, has_versions, is_ending, versioning, is_published: false };
    let rows = versions.iter().filter(|_| has_versions).filter_map(|version| unlisted.resource(version, None));
    let versioning = unlisted.versioning.with_rows(rows.collect());
    let definition = Definition { versioning, is_published: true, ..unlisted };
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
    version: &'v SpecVersion,
    schemas: Arc<BTreeMap<String, Arc<Schema>>>,
    is_ending: bool,
    versioning: Versioning,
    /// Unset while [`Versioning::rows`] are built.
    is_published: bool,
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

fn normalize(schema: &Schema, object: &mut Value) {
    schema.prune(object);
    for (_, pointer) in schema.metadata(object) {
        if let Some(metadata) = object.pointer_mut(&pointer) {
            schema::normalize(OBJECT_META, metadata, true);
        }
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
        normalize(&self.0.schema, object);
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
        let [old, new] = [old, new].map(|object| object.as_object().unwrap_or(&none));
        !old.iter().filter(counts).eq(new.iter().filter(counts))
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        add_causes(self.0.schema.validate(object.value()), found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        let (old, new) = (old.value(), new.value());
        // A change of metadata defeats ratcheting at the root. That must not keep finalizers on a deleted object.
        let is_terminating = old.pointer("/metadata/deletionTimestamp").is_some();
        if !is_terminating || self.is_new_generation(old, new) {
            add_causes(self.0.schema.validate_update(old, new), found);
        }
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        add_causes(self.0.schema.validate_status_update(old.value(), new.value()), found);
    }
}

pub(super) fn add_causes(violations: Vec<Violation>, found: &mut Causes) {
    violations.into_iter().for_each(|violation| found.add(|| violation.into()));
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
