//! A message beside its type's schema, made a JSON value.

use base64::Engine as _;
use serde_json::{Map, Value};

use super::numbers::{Layout, NumberedField, Slot};
use super::wire::{FieldReader, Outcome, WireValue, text};
use crate::schema::{Leaf, Node};
use shoal_document::bounds::Limits;
use shoal_model::{Timestamp, json_text};

/// The errors for the limits. The caller adds their values.
pub(super) const TOO_DEEP: &str = "the message is nested too deeply";
pub(super) const TOO_MANY_VALUES: &str = "the message has too many values";

/// A walk through one body, within its bounds.
pub(super) struct Walk {
    depth_left: usize,
    values_left: usize,
    /// The values and keys that the result may still have. `values_left` counts the fields on the wire.
    nodes_left: usize,
    is_dry_run: bool,
}

impl Walk {
    /// A walk that may cost what `limits` say.
    pub fn new(limits: Limits) -> Self {
        let Limits { max_depth, max_nodes, .. } = limits;
        Self { depth_left: max_depth, values_left: max_nodes, nodes_left: max_nodes, is_dry_run: false }
    }

    /// A walk that only checks the limits. Its lists, maps and embedded JSON stay empty.
    pub fn dry_run(limits: Limits) -> Self {
        Self { is_dry_run: true, ..Self::new(limits) }
    }

    /// Adds the fields of a message to an object. Without a layout, all fields are unknown.
    pub fn fields(&mut self, layout: Option<&Layout>, bytes: &[u8], out: &mut Map<String, Value>) -> Outcome<()> {
        self.slots(layout, layout.map(|layout| layout.slots.as_slice()).unwrap_or_default(), bytes, out)
    }

    fn slots(
        &mut self,
        layout: Option<&Layout>,
        slots: &[Slot],
        bytes: &[u8],
        out: &mut Map<String, Value>,
    ) -> Outcome<()> {
        self.depth_left = self.depth_left.checked_sub(1).ok_or(TOO_DEEP)?;
        let mut fields = FieldReader::new(bytes);
        while let Some((number, raw)) = fields.field()? {
            self.count()?;
            match usize::try_from(number).ok().and_then(|number| slots.get(number)) {
                Some(Slot::Inline(inner)) => self.slots(layout, inner, bytes_of(raw)?, out)?,
                Some(Slot::Field(index)) => {
                    let field = layout.and_then(|layout| layout.fields.get(*index)).ok_or("a field has no schema")?;
                    if field.is_schema_or_other {
                        let value = self.schema_or_other(layout, bytes_of(raw)?)?;
                        out.insert(field.name.to_owned(), value);
                    } else {
                        self.field(field, raw, out)?;
                    }
                }
                Some(Slot::Unknown) | None => {}
            }
        }
        self.depth_left += 1;
        Ok(())
    }

    /// A schema within a schema, or what may stand in its place: a yes or no, or a list of schemas.
    fn schema_or_other(&mut self, layout: Option<&Layout>, bytes: &[u8]) -> Outcome<Value> {
        let (mut allows, mut schemas) = (false, Vec::new());
        let mut fields = FieldReader::new(bytes);
        while let Some((_, raw)) = fields.field()? {
            self.count()?;
            if let WireValue::Varint(value) = raw {
                allows = value != 0;
            } else {
                let mut schema = Map::new();
                self.fields(layout, bytes_of(raw)?, &mut schema)?;
                schemas.extend(self.admit_item(1)?.then_some(Value::Object(schema)));
            }
        }
        Ok(match schemas.len() {
            0 => allows.into(),
            1 => schemas.swap_remove(0),
            _ => schemas.into(),
        })
    }

    fn count(&mut self) -> Outcome<()> {
        self.values_left = self.values_left.checked_sub(1).ok_or(TOO_MANY_VALUES)?;
        Ok(())
    }

    fn count_nodes(&mut self, nodes: usize) -> Outcome<()> {
        self.nodes_left = self.nodes_left.checked_sub(nodes).ok_or(TOO_MANY_VALUES)?;
        Ok(())
    }

    /// Counts the `nodes` that an item adds to its list or map, and returns whether to store the item.
    fn admit_item(&mut self, nodes: usize) -> Outcome<bool> {
        self.count_nodes(nodes).map(|()| !self.is_dry_run)
    }

    /// Decodes embedded JSON, which shares the limits of the message.
    fn raw_json(&mut self, json: &[u8]) -> Outcome<Option<Value>> {
        if json.is_empty() {
            return Ok(None);
        }
        if !self.is_dry_run {
            return json_text::read(json).map(Some).map_err(|_| "a raw value is not JSON");
        }
        let size = json_text::measure(json);
        // The caller counts the root.
        self.count_nodes(size.values.saturating_sub(1))?;
        if size.depth > self.depth_left { Err(TOO_DEEP) } else { Ok(Some(Value::Object(Map::new()))) }
    }

    fn field(&mut self, field: &NumberedField, raw: WireValue, out: &mut Map<String, Value>) -> Outcome<()> {
        let NumberedField { name, keeps_zero: keeps, .. } = *field;
        let known_fields = out.len();
        match field.node() {
            Node::List(item) => {
                let value = self.value(field, item, raw)?.unwrap_or_default();
                if let Value::Array(items) = out.entry(name).or_insert_with(|| Value::Array(Vec::new())) {
                    items.extend(self.admit_item(1)?.then_some(value));
                }
            }
            Node::Map(item) => {
                let (key, value) = self.entry(field, item, bytes_of(raw)?)?;
                if let Value::Object(entries) = out.entry(name).or_insert_with(|| Value::Object(Map::new())) {
                    entries.extend(self.admit_item(2)?.then_some((key, value)));
                }
            }
            node => {
                if let Some(value) = self.value(field, node, raw)?.filter(|value| keeps || !is_zero(value)) {
                    out.insert(name.to_owned(), value);
                }
            }
        }
        self.count_nodes(2 * (out.len() - known_fields))
    }

    /// An entry of a map: a message of a key and a value.
    fn entry(&mut self, field: &NumberedField, node: &Node, bytes: &[u8]) -> Outcome<(String, Value)> {
        let (mut key, mut value) = (String::new(), WireValue::Bytes(&[]));
        let mut fields = FieldReader::new(bytes);
        while let Some((number, raw)) = fields.field()? {
            match number {
                1 => text(bytes_of(raw)?)?.clone_into(&mut key),
                2 => value = raw,
                _ => {}
            }
        }
        Ok((key, self.value(field, node, value)?.unwrap_or_default()))
    }

    /// A list that is a single value: a message of its items.
    fn items(&mut self, field: &NumberedField, node: &Node, bytes: &[u8]) -> Outcome<Value> {
        let (mut items, mut fields) = (Vec::new(), FieldReader::new(bytes));
        while let Some((_, raw)) = fields.field()? {
            self.count()?;
            let value = self.value(field, node, raw)?.unwrap_or_default();
            items.extend(self.admit_item(1)?.then_some(value));
        }
        Ok(items.into())
    }

    /// A single value; `None` where it says that it is unset.
    fn value(&mut self, field: &NumberedField, node: &Node, raw: WireValue) -> Outcome<Option<Value>> {
        match node {
            Node::Object(_) => {
                let mut object = Map::new();
                self.fields(field.inner(), bytes_of(raw)?, &mut object)?;
                Ok(Some(Value::Object(object)))
            }
            Node::Leaf(Leaf::Any | Leaf::AnyObject) => self.raw_json(first(bytes_of(raw)?)?),
            Node::Leaf(leaf) => scalar(*leaf, raw),
            Node::List(item) => self.items(field, item, bytes_of(raw)?).map(Some),
            Node::Map(_) => Err("lists of maps are not supported"),
        }
    }
}

fn scalar(leaf: Leaf, raw: WireValue) -> Outcome<Option<Value>> {
    Ok(Some(match (leaf, raw) {
        (Leaf::String, WireValue::Bytes(bytes)) => text(bytes)?.into(),
        (Leaf::Bytes, WireValue::Bytes(bytes)) => base64::engine::general_purpose::STANDARD.encode(bytes).into(),
        (Leaf::Bool, WireValue::Varint(number)) => (number != 0).into(),
        (Leaf::Int32 | Leaf::Int64, WireValue::Varint(number)) => number.cast_signed().into(),
        (Leaf::Float, WireValue::Fixed64(bits)) => f64::from_bits(bits).into(),
        (Leaf::Quantity, WireValue::Bytes(bytes)) => match first(bytes)? {
            [] => "0".into(),
            amount => text(amount)?.into(),
        },
        (Leaf::IntOrString, WireValue::Bytes(bytes)) => int_or_string(bytes)?,
        (Leaf::Time | Leaf::MicroTime, WireValue::Bytes(bytes)) => return time(bytes, leaf == Leaf::MicroTime),
        _ => return Err("a field has the wrong wire type"),
    }))
}

/// The bytes of a message's first field.
fn first(bytes: &[u8]) -> Outcome<&[u8]> {
    let mut fields = FieldReader::new(bytes);
    while let Some(field) = fields.field()? {
        if let (1, WireValue::Bytes(bytes)) = field {
            return Ok(bytes);
        }
    }
    Ok(&[])
}

fn int_or_string(bytes: &[u8]) -> Outcome<Value> {
    let (mut is_text, mut number, mut said) = (false, 0, "");
    let mut fields = FieldReader::new(bytes);
    while let Some(field) = fields.field()? {
        match field {
            (1, WireValue::Varint(kind)) => is_text = kind == 1,
            (2, WireValue::Varint(value)) => number = value.cast_signed(),
            (3, WireValue::Bytes(value)) => said = text(value)?,
            _ => {}
        }
    }
    Ok(if is_text { said.into() } else { number.into() })
}

/// Seconds and nanoseconds since 1970; an empty message is no time.
fn time(bytes: &[u8], micro: bool) -> Outcome<Option<Value>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (mut seconds, mut nanos) = (0, 0);
    let mut fields = FieldReader::new(bytes);
    while let Some(field) = fields.field()? {
        match field {
            (1, WireValue::Varint(value)) => seconds = value.cast_signed(),
            (2, WireValue::Varint(value)) => nanos = value.cast_signed(),
            _ => {}
        }
    }
    let micros = seconds.checked_mul(1_000_000).and_then(|micros| micros.checked_add(nanos / 1000));
    let at = Timestamp(micros.ok_or("a timestamp is out of range")?);
    Ok(Some(if micro { at.rfc3339_micro() } else { at.rfc3339() }.into()))
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(_) | Value::Object(_) => false,
    }
}

fn bytes_of(raw: WireValue<'_>) -> Outcome<&[u8]> {
    match raw {
        WireValue::Bytes(bytes) => Ok(bytes),
        WireValue::Varint(_) | WireValue::Fixed64(_) | WireValue::Fixed32 => Err("expected a message, found a number"),
    }
}
