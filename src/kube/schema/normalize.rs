//! A body as a typed decoder would have left it: no nulls, no zeros, empty lists and maps where those mean "unset", quantities
//! and times in their canonical form.

use serde_json::{Map, Value};

use super::graph::{Graph, Leaf, Node, SchemaField, Type, graph};
use super::zero::ZeroForm;
use shoal_model::{Quantity, Timestamp};

/// Brings a body to the form that Kubernetes stores. Unknown fields stay, or go where `drop_unknown` says so. Values of
/// a wrong type are left alone; [`super::check`] reports them.
pub fn normalize(type_name: &str, value: &mut Value, drop_unknown: bool) {
    let graph = graph();
    if let Some(kind) = graph.by_name(type_name) {
        Walk { graph, drop_unknown }.object(kind, value);
    }
}

struct Walk {
    graph: &'static Graph,
    drop_unknown: bool,
}

impl Walk {
    /// Whether the object stays: not where it stood for a feature that is switched off.
    fn object(&self, kind: &Type, value: &mut Value) -> bool {
        let Value::Object(fields) = value else { return true };
        let (mut written, mut has_lost, mut is_void) = (0, false, false);
        fields.retain(|name, value| match kind.field(name) {
            None => !self.drop_unknown,
            Some(_) if value.is_null() => false,
            Some(entry) if entry.facts.is_off => {
                has_lost = true;
                is_void |= entry.facts.drops_holder && *value != "";
                false
            }
            Some(SchemaField { node: Node::Object(id), .. }) => {
                self.graph.by_id(*id).is_none_or(|inner| self.object(inner, value))
            }
            Some(entry) => {
                self.node(&entry.node, value);
                written += usize::from(entry.zero == ZeroForm::Written);
                if entry.zero == ZeroForm::Omitted {
                    *value != "" && *value != false && *value != 0
                } else {
                    entry.required || !is_unset(&entry.node, value)
                }
            }
        });
        if written < kind.written.len() {
            for entry in kind.written.iter().filter_map(|name| kind.field(name)) {
                fields.entry(entry.name()).or_insert_with(|| zero(&entry.node));
            }
        }
        !(is_void || has_lost && fields.is_empty())
    }

    fn node(&self, node: &Node, value: &mut Value) {
        if value.is_null() {
            *value = zero(node);
        }
        match (node, value) {
            (Node::Object(id), value) => {
                if let Some(kind) = self.graph.by_id(*id) {
                    self.object(kind, value);
                }
            }
            (Node::List(node), Value::Array(items)) => items.iter_mut().for_each(|item| self.node(node, item)),
            // Lists of resources are the only maps of quantities: limits, requests, capacities.
            (Node::Map(node), Value::Object(entries)) if matches!(**node, Node::Leaf(Leaf::Quantity)) => {
                for amount in entries.values_mut().filter(|amount| !amount.as_str().is_some_and(Quantity::is_common)) {
                    self.node(node, amount);
                    resource(amount);
                }
            }
            (Node::Map(node), Value::Object(entries)) => {
                // No value stands for a time that is not there.
                entries.retain(|_, value| !value.is_null() || !matches!(**node, Node::Leaf(Leaf::Time)));
                entries.iter_mut().for_each(|(_, value)| self.node(node, value));
            }
            (Node::Leaf(leaf), value) => canonical(*leaf, value),
            _ => {}
        }
    }
}

/// What a null among the items of a list or the values of a map stands for: Go's decoder leaves the zero value there.
fn zero(node: &Node) -> Value {
    match node {
        Node::Object(_) | Node::Map(_) | Node::Leaf(Leaf::AnyObject) => Value::Object(Map::new()),
        Node::List(_) => Value::Array(Vec::new()),
        Node::Leaf(Leaf::String | Leaf::Bytes) => "".into(),
        Node::Leaf(Leaf::Bool) => false.into(),
        Node::Leaf(Leaf::Int32 | Leaf::Int64 | Leaf::Float | Leaf::IntOrString) => 0.into(),
        Node::Leaf(Leaf::Quantity) => "0".into(),
        // No list holds times; of anything, null is a value.
        Node::Leaf(Leaf::Time | Leaf::MicroTime | Leaf::Any) => Value::Null,
    }
}

fn is_unset(node: &Node, value: &Value) -> bool {
    match (node, value) {
        (Node::List(_), Value::Array(items)) => items.is_empty(),
        (Node::Map(_), Value::Object(entries)) => entries.is_empty(),
        _ => false,
    }
}

fn canonical(leaf: Leaf, value: &mut Value) {
    let text = match (leaf, &*value) {
        (Leaf::Quantity, Value::String(text)) => Quantity::canonical(text).filter(|canonical| canonical != text),
        (Leaf::Bytes, Value::String(text)) if text.contains(['\r', '\n']) => Some(text.replace(['\r', '\n'], "")),
        (Leaf::Quantity, Value::Number(number)) => Quantity::canonical(&number.to_string()),
        (Leaf::Time, Value::String(text)) if !is_canonical(text, "2026-11-20T08:00:00Z") => {
            Timestamp::parse(text).map(Timestamp::rfc3339)
        }
        (Leaf::MicroTime, Value::String(text)) if !is_canonical(text, "2026-11-20T08:00:00.000000Z") => {
            Timestamp::parse(text).map(Timestamp::rfc3339_micro)
        }
        _ => None,
    };
    if let Some(text) = text {
        *value = Value::String(text);
    }
}

/// An amount of a resource. Kubernetes counts no less than thousandths, and rounds up.
fn resource(amount: &mut Value) {
    if let Some(text) = amount.as_str().and_then(Quantity::canonical_resource) {
        *amount = Value::String(text);
    }
}

/// Whether a time is written like `form`: then it need not be read.
fn is_canonical(text: &str, form: &str) -> bool {
    text.len() == form.len() && text.ends_with('Z')
}
