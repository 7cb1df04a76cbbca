//! The layout of each message: its field numbers from `numbers.txt`, joined with its schema on first use.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use crate::json::is_same;
use crate::schema::{Node, SchemaField, Type, shape_of, type_of};
use shoal_model::SharedSort as _;

const TABLE: &str = include_str!("numbers.txt");

/// By full name: the fields as the table lists them, and the layout.
static MESSAGES: LazyLock<HashMap<String, (&'static str, OnceLock<Option<Layout>>)>> = LazyLock::new(|| {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    lines.map(|(name, fields)| (full(name), (fields, OnceLock::new()))).collect()
});

/// The message of an object type.
pub(super) struct Layout {
    /// Indexed by field number.
    pub slots: Vec<Slot>,
    /// In the order of the wire, including the fields of inline messages.
    pub fields: Vec<NumberedField>,
    pub has_inline: bool,
    /// Indices of `fields`, sorted by name.
    names: Vec<(&'static str, usize)>,
}

/// The meaning of a field number.
pub(super) enum Slot {
    Unknown,
    /// An index of [`Layout::fields`].
    Field(usize),
    /// A message whose fields JSON has in the outer object.
    Inline(Vec<Slot>),
}

pub(super) struct NumberedField {
    /// Its name in JSON.
    pub name: &'static str,
    pub number: u64,
    /// Whether a zero is a value. For other fields, senders write a zero if they are unset.
    pub keeps_zero: bool,
    /// Whether it is a field of a CRD's schema that JSON writes without the message around it.
    pub is_schema_or_other: bool,
    schema: &'static SchemaField,
    inner: OnceLock<Option<&'static Layout>>,
}

impl Layout {
    /// The layout of a type, by its full schema name.
    pub fn of(name: &str) -> Option<&'static Self> {
        let (_, layout) = MESSAGES.get(name)?;
        layout.get_or_init(|| Self::compile(name)).as_ref()
    }

    /// The index of a field. The search begins at `cursor` and moves it, because stored keys are sorted too.
    pub fn find(&self, name: &str, cursor: &mut usize) -> Option<usize> {
        let search = |from: usize| {
            let offset = self.names.get(from..)?.iter().position(|(known, _)| is_same(known, name))?;
            Some(from + offset)
        };
        let found = search(*cursor).or_else(|| search(0))?;
        *cursor = found + 1;
        self.names.get(found).map(|(_, index)| *index)
    }

    fn compile(name: &str) -> Option<Self> {
        let mut fields = Vec::new();
        let slots = read_slots(name, type_of(name)?, &mut fields)?;
        let has_inline = slots.iter().any(|slot| matches!(slot, Slot::Inline(_)));
        let mut names: Vec<(&'static str, usize)> = fields.iter().map(|field| field.name).zip(0..).collect();
        names.shared_sort_by(|a, b| a.0.cmp(b.0));
        Some(Self { slots, fields, has_inline, names })
    }
}

impl NumberedField {
    pub fn node(&self) -> &'static Node {
        &self.schema.node
    }

    /// The layout of its object type, or that of its items or values.
    pub fn inner(&self) -> Option<&'static Layout> {
        *self.inner.get_or_init(|| Layout::of(&shape_of(self.schema).1?.name))
    }
}

/// Whether the table has the message.
pub(super) fn has_message(name: &str) -> bool {
    MESSAGES.contains_key(name)
}

/// Reads the slots of `message`, and appends those of its fields that `kind` has.
fn read_slots(message: &str, kind: &'static Type, fields: &mut Vec<NumberedField>) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    for (number, text) in MESSAGES.get(message)?.0.split(' ').filter_map(|field| field.split_once(':')) {
        let number: usize = number.parse().ok()?;
        debug_assert!(number >= slots.len(), "the numbers of {message} must ascend");
        slots.resize_with(number, || Slot::Unknown);
        let name = text.trim_end_matches('!');
        if let Some(inner) = text.strip_prefix('+') {
            slots.push(Slot::Inline(read_slots(&full(inner), kind, fields)?));
        } else if let Some(schema) = kind.field(name) {
            slots.push(Slot::Field(fields.len()));
            fields.push(NumberedField {
                name,
                number: number as u64,
                keeps_zero: text.ends_with('!'),
                is_schema_or_other: matches!(name, "items" | "additionalItems" | "additionalProperties")
                    && kind.go_name() == "JSONSchemaProps",
                schema,
                inner: OnceLock::new(),
            });
        }
    }
    Some(slots)
}

fn full(name: &str) -> String {
    let home = match name.split('.').next() {
        Some("meta") => "io.k8s.apimachinery.pkg.apis",
        Some("apiextensions") => "io.k8s.apiextensions-apiserver.pkg.apis",
        Some("apiregistration") => "io.k8s.kube-aggregator.pkg.apis",
        _ => "io.k8s.api",
    };
    format!("{home}.{name}")
}
