//! The types as a compact graph, compiled once from their schemas.

use std::collections::HashMap;
use std::sync::OnceLock;

use serde_json::Value;

use super::roots;
use super::zero::{ZeroForm, ZeroForms};
use crate::facts::{self, Facts};
use crate::json;
use crate::resource::{Resource, TABLE};
use shoal_model::SharedSort as _;

/// All types.
pub(crate) struct Graph {
    types: Vec<Type>,
    names: HashMap<Box<str>, u16>,
    /// By the resource of the keys that objects are stored under.
    stored: HashMap<String, (&'static Resource, u16)>,
}

/// An object type.
pub(crate) struct Type {
    /// Full schema name.
    pub name: Box<str>,
    /// Fields, sorted by name.
    fields: Vec<SchemaField>,
    /// Where each field is, by the hash of its name: one more than its place, or nothing. Half of it is empty at least.
    slots: Box<[u16]>,
    /// Times without which no decoder makes a value of this type; of every other field there is a value that stands for "unset".
    pub times: Vec<Box<str>>,
    /// The fields that are [`ZeroForm::Written`].
    pub written: Vec<Box<str>>,
    /// How it merges.
    pub facts: &'static Facts,
    /// `apiVersion` and `kind` of its objects, where it is a resource's.
    head: Option<[String; 2]>,
}

/// A field.
pub(crate) struct SchemaField {
    name: Box<str>,
    /// What it holds.
    pub node: Node,
    /// Whether the schema requires it.
    pub required: bool,
    /// What is stored for its zero value.
    pub zero: ZeroForm,
    /// How it merges.
    pub facts: &'static Facts,
}

/// What a field, an item or a value holds.
#[derive(Clone)]
pub(crate) enum Node {
    /// An object type.
    Object(u16),
    /// A list of these.
    List(Box<Node>),
    /// A map to these.
    Map(Box<Node>),
    /// A scalar.
    Leaf(Leaf),
}

/// Scalars, and what is not looked into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaf {
    String,
    /// Base64 text.
    Bytes,
    Bool,
    Int32,
    Int64,
    Float,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    /// An object with unknown fields.
    AnyObject,
    Any,
}

/// The graph; built at the first call.
pub(crate) fn graph() -> &'static Graph {
    static GRAPH: OnceLock<Graph> = OnceLock::new();
    GRAPH.get_or_init(Graph::compile)
}

impl Graph {
    /// A type by its full name.
    pub fn by_name(&self, name: &str) -> Option<&Type> {
        self.names.get(name).and_then(|id| self.by_id(*id))
    }

    /// The type that is stored under keys of a resource.
    pub fn by_resource(&self, resource: &str) -> Option<(&'static Resource, &Type)> {
        self.stored.get(resource).and_then(|(row, id)| Some((*row, self.by_id(*id)?)))
    }

    /// A type by its number.
    pub fn by_id(&self, id: u16) -> Option<&Type> {
        self.types.get(usize::from(id))
    }

    fn compile() -> Self {
        let definitions = roots::definitions();
        let objects = definitions.iter().filter(|(_, schema)| schema.get("properties").is_some());
        let names: HashMap<Box<str>, u16> =
            objects.clone().zip(0..).map(|((name, _), id)| (name.as_str().into(), id)).collect();
        let zeros = ZeroForms::read();
        let types = objects.map(|(name, schema)| Type::compile(name, schema, &names, &zeros)).collect();
        let rows = TABLE.iter().filter(|row| row.stored_as.is_none());
        let stored = rows.filter_map(|row| Some((row.id.to_string(), (&**row, *names.get(row.type_name)?)))).collect();
        Self { types, names, stored }
    }
}

impl SchemaField {
    /// The field's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Type {
    /// A field by its name.
    pub fn field(&self, name: &str) -> Option<&SchemaField> {
        let mut slot = hash(name);
        loop {
            // An empty slot ends the search.
            let place = usize::from(*self.slots.get(slot & (self.slots.len() - 1))?).checked_sub(1)?;
            let entry = self.fields.get(place)?;
            if json::is_same(&entry.name, name) {
                return Some(entry);
            }
            slot += 1;
        }
    }

    /// What a field says in every object of the type, so that no decoder takes another text.
    pub fn fixed(&self, field: &str) -> Option<&str> {
        let [api_version, kind] = self.head.as_ref()?;
        match field {
            "apiVersion" => Some(api_version),
            "kind" => Some(kind),
            _ => None,
        }
    }

    /// Every field, by name.
    pub fn fields(&self) -> impl Iterator<Item = &SchemaField> {
        self.fields.iter()
    }

    /// The name of the Go struct, as its errors print it.
    pub fn go_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or(&self.name)
    }

    fn compile(name: &str, schema: &Value, names: &HashMap<Box<str>, u16>, zeros: &ZeroForms) -> Self {
        let required: Vec<&str> =
            schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let properties = schema["properties"].as_object().into_iter().flatten();
        let mut fields: Vec<SchemaField> = properties
            .map(|(field, schema)| {
                let (node, required) = (Node::compile(schema, names), required.contains(&field.as_str()));
                let zero = zeros.of(name, field, &node, required);
                SchemaField { name: field.as_str().into(), node, required, zero, facts: facts::of(name, field) }
            })
            .collect();
        fields.shared_sort_by(|a, b| a.name.cmp(&b.name));
        let is_time = |entry: &&SchemaField| matches!(entry.node, Node::Leaf(Leaf::Time | Leaf::MicroTime));
        let times =
            fields.iter().filter(|entry| entry.required).filter(is_time).map(|entry| entry.name.clone()).collect();
        let row = TABLE.iter().find(|row| row.type_name == name);
        let head = row.map(|row| [row.api_version(), row.kind.to_owned()]);
        let slots = slots(&fields);
        let written =
            fields.iter().filter(|entry| entry.zero == ZeroForm::Written).map(|entry| entry.name.clone()).collect();
        Self { name: name.into(), fields, slots, times, written, facts: facts::of_type(name), head }
    }
}

/// The first slot in which a name may be, modulo the number of slots, which is a power of two.
fn hash(name: &str) -> usize {
    let bytes = name.as_bytes();
    let byte = |at: usize| bytes.get(at).map_or(0, |byte| usize::from(*byte));
    // Three letters and the length tell nearly all fields of a type apart.
    ((bytes.len() * 31 + byte(0)) * 31 + byte(bytes.len() / 2)) * 31 + byte(bytes.len().saturating_sub(1))
}

fn slots(fields: &[SchemaField]) -> Box<[u16]> {
    let mut slots = vec![0; (2 * fields.len()).next_power_of_two()].into_boxed_slice();
    for (place, entry) in (1..).zip(fields) {
        let mut probed = (0..slots.len()).map(|step| (hash(&entry.name) + step) % slots.len());
        let free = probed.find(|slot| slots.get(*slot) == Some(&0));
        if let Some(slot) = free.and_then(|slot| slots.get_mut(slot)) {
            *slot = place;
        }
    }
    slots
}

impl Node {
    fn compile(schema: &Value, names: &HashMap<Box<str>, u16>) -> Self {
        if let Some(target) = schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
            return names.get(target).map_or_else(|| Self::Leaf(Leaf::named(target)), |id| Self::Object(*id));
        }
        match schema["type"].as_str() {
            Some("array") => Self::List(Box::new(Self::compile(&schema["items"], names))),
            Some("object") if schema["additionalProperties"].is_object() => {
                Self::Map(Box::new(Self::compile(&schema["additionalProperties"], names)))
            }
            Some(kind) => Self::Leaf(Leaf::plain(kind, schema["format"].as_str())),
            None => Self::Leaf(Leaf::Any),
        }
    }
}

impl Leaf {
    fn named(target: &str) -> Self {
        match target {
            "io.k8s.apimachinery.pkg.api.resource.Quantity" => Self::Quantity,
            "io.k8s.apimachinery.pkg.util.intstr.IntOrString" => Self::IntOrString,
            "io.k8s.apimachinery.pkg.apis.meta.v1.Time" => Self::Time,
            "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime" => Self::MicroTime,
            "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1" => Self::AnyObject,
            _ => Self::Any,
        }
    }

    fn plain(kind: &str, format: Option<&str>) -> Self {
        match (kind, format) {
            ("string", Some("byte")) => Self::Bytes,
            ("string", Some("date-time")) => Self::Time,
            ("string", _) => Self::String,
            ("boolean", _) => Self::Bool,
            ("integer", Some("int32")) => Self::Int32,
            ("integer", _) => Self::Int64,
            ("number", _) => Self::Float,
            ("object", _) => Self::AnyObject,
            _ => Self::Any,
        }
    }
}
