//! The way from a schema's JSON to its tree: reads keywords, and asks the rules about each place.

use std::fmt::Write as _;
use std::sync::Arc;

use serde_json::Value;

use super::cache::Cache;
use super::format::Format;
use super::place::Place;
use super::rules::{self, lists};
use super::source::Source;
use super::subschema::{Checks, Form, JsonType, ListType, Others, Subschema};
use super::violation::Violations;
use shoal_cel::pattern::{Pattern, Patterns};

/// Schemas inside of each other. The JSON of a request cannot have more either.
const DEPTH_MAX: usize = 100;

/// Schemas in a schema. The largest definitions in use have some ten thousand.
const NODES_MAX: usize = 100_000;

/// Generated definitions repeat types such as label selectors and pod templates in every kind and version.
pub static SUBSCHEMAS: Cache<Subschema> = Cache::new();

/// Reads a schema; what it gives is of use only where there are no violations.
pub struct Compiler<'r> {
    /// The path of the schema.
    root: &'r str,
    pub faults: Violations,
    patterns: &'r mut Patterns,
    nodes: usize,
}

/// Where a schema is, as far as rules ask for it.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub level: Level,
    /// Inside of `allOf`, `anyOf`, `oneOf` or `not`, where structure is forbidden.
    pub junctor: bool,
    /// Inside of `apiVersion`, `kind` or `metadata` of an object.
    pub meta: bool,
    /// Why there may be no default.
    pub no_default: Option<&'static str>,
    /// Whether `anyOf` may name the two types of int-or-string, the only types inside of a junctor.
    two_types: bool,
    depth: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Root,
    Item,
    Field,
}

impl Position {
    pub const ROOT: Self =
        Self { level: Level::Root, junctor: false, meta: false, no_default: None, two_types: true, depth: 0 };

    fn below(self, level: Level) -> Self {
        Self { level, two_types: !self.junctor, depth: self.depth + 1, ..self }
    }

    fn inside_junctor(self) -> Self {
        Self { junctor: true, two_types: false, depth: self.depth + 1, ..self }
    }

    fn field(self, name: &str, form: Form) -> Self {
        let below = self.below(Level::Field);
        let is_root = self.level == Level::Root && !self.junctor;
        match name {
            "apiVersion" if is_root => Self { meta: true, no_default: Some("in top-level apiVersion"), ..below },
            "kind" if is_root => Self { meta: true, no_default: Some("in top-level kind"), ..below },
            "metadata" if is_root => Self { meta: true, no_default: Some("in top-level metadata"), ..below },
            "apiVersion" | "kind" | "metadata" if form == Form::Embedded => Self { meta: true, ..below },
            _ => below,
        }
    }
}

impl<'r> Compiler<'r> {
    pub fn new(root: &'r str, patterns: &'r mut Patterns) -> Self {
        Self { root, faults: Violations::default(), patterns, nodes: 0 }
    }

    /// Upper bound on the memory of the regular expressions compiled so far, in bytes.
    pub fn pattern_bytes(&self) -> usize {
        self.patterns.bytes()
    }

    pub fn node(&mut self, value: &Value, place: &Place, position: Position) -> Subschema {
        self.nodes += 1;
        if position.depth > DEPTH_MAX || self.nodes > NODES_MAX {
            let detail = format!("must have at most {NODES_MAX} schemas, at most {DEPTH_MAX} inside of each other");
            self.faults.forbidden(self.root.into(), &detail);
            return Subschema::default();
        }
        let Some(fields) = value.as_object() else {
            self.faults.type_invalid(place.path(), value, "must be a schema");
            return Subschema::default();
        };
        let source = Source { fields, place };
        let mut node = self.structure(source);
        self.below(source, position, &mut node);
        let checks = self.checks(source, position, &node);
        node.checks = checks.map(Box::new);
        self.rules(source, position, &node);
        node
    }

    /// Checks a schema at its own position, and then reuses an equal one if that is in use.
    fn shared_node(&mut self, value: &Value, place: &Place, position: Position) -> Arc<Subschema> {
        let node = self.node(value, place, position);
        // After a violation, a node may be incomplete. A junctor is shared with the node that has it.
        if position.junctor || !self.faults.is_empty() {
            return Arc::new(node);
        }
        SUBSCHEMAS.share(&identity(value, &node), node)
    }

    fn rules(&mut self, source: Source, position: Position, node: &Subschema) {
        rules::keywords(source, position, &mut self.faults);
        if position.junctor {
            rules::junctor(source, &mut self.faults);
        } else {
            rules::structure(source, position, node, &mut self.faults);
            rules::metadata(source, position, node, &mut self.faults);
            lists::rules(source, node, &mut self.faults);
        }
    }

    fn structure(&mut self, source: Source) -> Subschema {
        let faults = &mut self.faults;
        let kind = source.text("type", faults);
        let int_or_string = source.flag("x-kubernetes-int-or-string", faults);
        let embedded = source.flag("x-kubernetes-embedded-resource", faults);
        let keys = source.texts("x-kubernetes-list-map-keys", faults);
        Subschema {
            kind: JsonType::ALL.into_iter().find(|known| known.name() == kind),
            form: match (int_or_string, embedded) {
                (true, _) => Form::IntOrString,
                (false, true) => Form::Embedded,
                (false, false) => Form::Plain,
            },
            nullable: source.flag("nullable", faults),
            preserve: source.flag("x-kubernetes-preserve-unknown-fields", faults),
            default: source.get("default").cloned(),
            list: match source.text("x-kubernetes-list-type", faults) {
                "set" => ListType::Set,
                "map" => ListType::Map(keys),
                _ => ListType::Atomic,
            },
            atomic: source.text("x-kubernetes-map-type", faults) == "atomic",
            ..Subschema::default()
        }
    }

    fn below(&mut self, source: Source, position: Position, node: &mut Subschema) {
        if let Some(items) = source.get("items").filter(|items| !items.is_array()) {
            let place = Place::Field(source.place, "items");
            node.items = Some(self.shared_node(items, &place, position.below(Level::Item)));
        }
        let place = Place::Field(source.place, "properties");
        for (name, schema) in source.map("properties", &mut self.faults).into_iter().flatten() {
            let field = self.shared_node(schema, &Place::Key(&place, name), position.field(name, node.form));
            node.fields.insert(name.clone(), field);
        }
        node.others = match source.get("additionalProperties") {
            None => Others::Undefined,
            Some(Value::Bool(true)) => Others::Any,
            Some(Value::Bool(false)) => Others::Nothing,
            Some(schema) => {
                let mut below = position.below(Level::Field);
                if position.meta {
                    below.no_default = Some("inside additionalProperties applying to object metadata");
                }
                let place = Place::Field(source.place, "additionalProperties");
                Others::Schema(self.shared_node(schema, &place, below))
            }
        };
    }

    /// `None` where there is nothing to check.
    fn checks(&mut self, source: Source, position: Position, node: &Subschema) -> Option<Checks> {
        const KEYWORDS: &[&str] = &[
            "format",
            "pattern",
            "minLength",
            "maxLength",
            "minItems",
            "maxItems",
            "minProperties",
            "maxProperties",
            "minimum",
            "maximum",
            "multipleOf",
            "enum",
            "required",
            "allOf",
            "anyOf",
            "oneOf",
            "not",
        ];
        KEYWORDS.iter().any(|name| source.get(name).is_some()).then(|| {
            let pattern = self.pattern(source);
            let faults = &mut self.faults;
            let kind = if node.form == Form::IntOrString { None } else { node.kind };
            let known = node.kind.is_some() || !source.has("type");
            let mut checks = Checks {
                format: Some(source.text("format", faults)).filter(|_| known).and_then(|name| Format::of(name, kind)),
                pattern,
                length: source.range("minLength", "maxLength", faults),
                items: source.range("minItems", "maxItems", faults),
                fields: source.range("minProperties", "maxProperties", faults),
                least: source.limit("minimum", "exclusiveMinimum", faults),
                most: source.limit("maximum", "exclusiveMaximum", faults),
                multiple_of: source.number("multipleOf", faults),
                allowed: source.list("enum", faults).to_vec(),
                required: source.texts("required", faults),
                ..Checks::default()
            };
            self.junctors(source, position, &mut checks);
            checks
        })
    }

    fn pattern(&mut self, source: Source) -> Option<Pattern> {
        let text = Some(source.text("pattern", &mut self.faults)).filter(|text| !text.is_empty())?;
        // An expression can take long to fail, and the fault would not be reported.
        if self.faults.is_full() {
            return None;
        }
        let compiled = self.patterns.compile(text);
        if let Err(error) = &compiled {
            let detail = format!("must be a valid regular expression, but isn't: {error}");
            self.faults.invalid(source.place.child("pattern"), &text.into(), &detail);
        }
        compiled.ok()
    }

    fn junctors(&mut self, source: Source, position: Position, checks: &mut Checks) {
        let inside = position.inside_junctor();
        let any = source.list("anyOf", &mut self.faults);
        checks.any = if position.two_types && rules::is_int_or_string(any) {
            [JsonType::Integer, JsonType::String]
                .map(|kind| Subschema { kind: Some(kind), ..Subschema::default() })
                .into()
        } else {
            self.branches(source, "anyOf", |_| inside)
        };
        // The two types may also be in the first branch of `allOf`, where other alternatives are beside them.
        let first = Position { two_types: !position.junctor, ..inside };
        checks.all = self.branches(source, "allOf", |at| if at == 0 { first } else { inside });
        checks.one = self.branches(source, "oneOf", |_| inside);
        let place = Place::Field(source.place, "not");
        checks.not = source.get("not").map(|schema| self.node(schema, &place, inside));
    }

    fn branches(&mut self, source: Source, name: &str, position: impl Fn(usize) -> Position) -> Vec<Subschema> {
        let schemas = source.list(name, &mut self.faults);
        let place = Place::Field(source.place, name);
        let branch = |(at, schema)| self.node(schema, &Place::Item(&place, at), position(at));
        schemas.iter().enumerate().map(branch).collect()
    }
}

/// A text that only equal compiled schemas have in common. Children are already shared, so their addresses identify
/// them. An address cannot be reused while the parent is alive.
fn identity(source: &Value, node: &Subschema) -> String {
    let mut text = String::new();
    for (keyword, value) in source.as_object().into_iter().flatten() {
        let _ = match (keyword.as_str(), &node.items, &node.others) {
            ("description", ..) => Ok(()),
            ("properties", ..) => {
                node.fields.iter().try_for_each(|(name, field)| write!(text, ".{name:?}@{:p},", Arc::as_ptr(field)))
            }
            ("items", Some(child), _) | ("additionalProperties", _, Others::Schema(child)) => {
                write!(text, "{keyword}@{:p},", Arc::as_ptr(child))
            }
            _ => write!(text, "{keyword:?}:{value},"),
        };
    }
    text
}
