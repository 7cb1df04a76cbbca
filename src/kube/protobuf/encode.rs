//! Converts JSON text to a message in one pass, without building a value.
//!
//! The fields of an object are written as they are read, and then moved into the order of their numbers.

use std::ops::Range;

use base64::Engine as _;
use serde_json::Value;

use super::numbers::{Layout, NumberedField, Slot};
use super::wire::{FieldWriter, Outcome};
use crate::json::Reader;
use crate::schema::{Leaf, Node};
use shoal_model::Timestamp;

/// Maximum nesting of objects and lists, as in `serde_json`.
const MAX_DEPTH: usize = 128;
const MISFIT: &str = "a value does not match its type";
const INVALID: &str = "the JSON is invalid or nested too deeply";
const NO_NUMBERS: &str = "the schema of a type has no protobuf field numbers";

/// The message of the object in `json`.
pub(super) fn message(type_name: &str, json: &[u8]) -> Outcome<Vec<u8>> {
    let mut encoder = Encoder {
        json: Reader::new(str::from_utf8(json).map_err(|_| INVALID)?),
        // Ordering the fields of the root takes a second copy.
        writer: FieldWriter { out: Vec::with_capacity(2 * json.len()) },
        spans: Vec::with_capacity(32),
        depth_left: MAX_DEPTH,
    };
    encoder.object(Layout::of(type_name).ok_or(NO_NUMBERS)?)?;
    if encoder.json.token().is_some() { Err(INVALID) } else { Ok(encoder.writer.out) }
}

/// A field's index in its layout, and its bytes in the output.
type Span = (usize, Range<usize>);

struct Encoder<'t> {
    json: Reader<'t>,
    writer: FieldWriter,
    /// The fields of all open objects.
    spans: Vec<Span>,
    depth_left: usize,
}

impl Encoder<'_> {
    fn object(&mut self, layout: &Layout) -> Outcome<()> {
        let start = self.writer.out.len();
        let first_span = self.spans.len();
        let mut cursor = 0;
        self.each_entry(|this, name| {
            let known = layout.find(name, &mut cursor).and_then(|index| Some((index, layout.fields.get(index)?)));
            let is_null = this.json.peek() == Some(b'n');
            let Some((index, field)) = known.filter(|_| !is_null) else { return this.value().map(drop) };
            let from = this.writer.out.len();
            if field.is_schema_or_other {
                this.nested(field.number, |this| this.schema_or_other(layout, field.name))?;
            } else {
                this.field(field, field.number, field.node())?;
            }
            this.spans.push((index, from..this.writer.out.len()));
            Ok(())
        })?;
        let spans = self.spans.split_at_mut(first_span).1;
        if layout.has_inline || !spans.is_sorted_by_key(|span| span.0) {
            spans.sort_unstable_by_key(|span| (span.0, span.1.start));
            let end = self.writer.out.len();
            if layout.has_inline {
                copy_slots(&mut self.writer, &layout.slots, spans);
            } else {
                spans.iter().for_each(|span| self.writer.out.extend_from_within(span.1.clone()));
            }
            self.writer.out.drain(start..end);
        }
        self.spans.truncate(first_span);
        Ok(())
    }

    fn field(&mut self, field: &NumberedField, number: u64, node: &Node) -> Outcome<()> {
        match node {
            Node::List(item) => self.each(*b"[]", |this| this.one(field, number, item)),
            Node::Map(item) => self.each_entry(|this, key| {
                this.nested(number, |this| {
                    this.writer.bytes(1, key.as_bytes());
                    this.one(field, 2, item)
                })
            }),
            node => self.one(field, number, node),
        }
    }

    /// Writes a single value. A list in that position becomes a message of its items.
    fn one(&mut self, field: &NumberedField, number: u64, node: &Node) -> Outcome<()> {
        match node {
            Node::Object(_) => self.nested(number, |this| this.object(field.inner().ok_or(NO_NUMBERS)?)),
            Node::List(_) => self.nested(number, |this| this.field(field, 1, node)),
            Node::Leaf(Leaf::String) => {
                self.require(b'"')?;
                self.writer.bytes(number, self.json.borrowed_string().ok_or(INVALID)?.as_bytes());
                Ok(())
            }
            Node::Leaf(leaf) => {
                // Managed fields are a large part of an object, and stay JSON.
                let mut after = self.json.clone();
                if *leaf == Leaf::AnyObject
                    && let Some(text) = after.skip_tree(self.depth_left)
                {
                    self.json = after;
                    return wrapped(&mut self.writer, number, |out| out.bytes(1, text));
                }
                let value = self.value()?;
                scalar(&mut self.writer, number, *leaf, &value)
            }
            Node::Map(_) => Err("lists of maps are not supported"),
        }
    }

    /// See the function of the same name in `message`.
    fn schema_or_other(&mut self, layout: &Layout, name: &str) -> Outcome<()> {
        match self.json.peek() {
            Some(b'[') => self.each(*b"[]", |this| this.nested(2, |this| this.object(layout))),
            Some(b'{') if name == "items" => self.nested(1, |this| this.object(layout)),
            Some(b'{') => {
                self.writer.varint(1, 1);
                self.nested(2, |this| this.object(layout))
            }
            _ => {
                let allows = self.value()?;
                scalar(&mut self.writer, 1, Leaf::Bool, &allows)
            }
        }
    }

    fn nested(&mut self, number: u64, write: impl FnOnce(&mut Self) -> Outcome<()>) -> Outcome<()> {
        let start = self.writer.open(number);
        write(self)?;
        self.writer.close(start);
        Ok(())
    }

    /// Calls `read` with each key of an object, at the position of its value.
    fn each_entry(&mut self, mut read: impl FnMut(&mut Self, &str) -> Outcome<()>) -> Outcome<()> {
        self.each(*b"{}", |this| {
            this.require(b'"')?;
            let key = this.json.borrowed_string().ok_or(INVALID)?;
            this.require(b':')?;
            read(this, &key)
        })
    }

    /// Calls `read` for each of the comma-separated items between two brackets.
    fn each(&mut self, [open, close]: [u8; 2], mut read: impl FnMut(&mut Self) -> Outcome<()>) -> Outcome<()> {
        self.require(open)?;
        if self.json.peek() == Some(close) {
            return self.require(close);
        }
        self.depth_left = self.depth_left.checked_sub(1).ok_or(INVALID)?;
        let mut token = Some(b',');
        while token == Some(b',') {
            read(self)?;
            token = self.json.token();
        }
        self.depth_left += 1;
        if token == Some(close) { Ok(()) } else { Err(INVALID) }
    }

    fn require(&mut self, token: u8) -> Outcome<()> {
        if self.json.token() == Some(token) { Ok(()) } else { Err(MISFIT) }
    }

    fn value(&mut self) -> Outcome<Value> {
        self.json.value(self.depth_left).ok_or(INVALID)
    }
}

/// Appends the sorted `spans` of `slots`, each within its inline message. Returns the remaining spans.
fn copy_slots<'s>(writer: &mut FieldWriter, slots: &[Slot], mut spans: &'s [Span]) -> &'s [Span] {
    for (slot, number) in slots.iter().zip(0_u64..) {
        match slot {
            Slot::Unknown => {}
            Slot::Field(index) => {
                while let Some((span, rest)) = spans.split_first().filter(|(span, _)| span.0 == *index) {
                    writer.out.extend_from_within(span.1.clone());
                    spans = rest;
                }
            }
            Slot::Inline(inner) => {
                let start = writer.open(number);
                spans = copy_slots(writer, inner, spans);
                writer.close(start);
            }
        }
    }
    spans
}

fn scalar(out: &mut FieldWriter, number: u64, leaf: Leaf, value: &Value) -> Outcome<()> {
    match (leaf, value) {
        (Leaf::Bytes, Value::String(text)) => {
            let bytes =
                base64::engine::general_purpose::STANDARD.decode(text).map_err(|_| "a string is not valid base64")?;
            out.bytes(number, &bytes);
        }
        (Leaf::Bool, Value::Bool(value)) => out.varint(number, u64::from(*value)),
        (Leaf::Int32 | Leaf::Int64, Value::Number(value)) => out.varint(number, integer(value)?),
        (Leaf::Float, Value::Number(value)) => out.fixed64(number, value.as_f64().ok_or(MISFIT)?.to_bits()),
        (Leaf::Quantity, value) => {
            let amount = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            return wrapped(out, number, |out| out.bytes(1, amount.as_bytes()));
        }
        (Leaf::IntOrString, Value::String(text)) => {
            return wrapped(out, number, |out| {
                out.varint(1, 1);
                out.bytes(3, text.as_bytes());
            });
        }
        (Leaf::IntOrString, Value::Number(value)) => {
            let value = integer(value)?;
            return wrapped(out, number, |out| out.varint(2, value));
        }
        (Leaf::Time | Leaf::MicroTime, Value::String(text)) => {
            let Timestamp(micros) = Timestamp::parse(text).ok_or("a string is not a valid timestamp")?;
            return wrapped(out, number, |out| {
                out.varint(1, micros.div_euclid(1_000_000).cast_unsigned());
                out.varint(2, micros.rem_euclid(1_000_000).cast_unsigned() * 1000);
            });
        }
        (Leaf::Any | Leaf::AnyObject, value) => {
            let json = value.to_string();
            return wrapped(out, number, |out| out.bytes(1, json.as_bytes()));
        }
        _ => return Err(MISFIT),
    }
    Ok(())
}

/// A scalar that is a message in protobuf.
fn wrapped(out: &mut FieldWriter, number: u64, write: impl FnOnce(&mut FieldWriter)) -> Outcome<()> {
    let start = out.open(number);
    write(out);
    out.close(start);
    Ok(())
}

fn integer(value: &serde_json::Number) -> Outcome<u64> {
    value.as_i64().map(i64::cast_unsigned).ok_or(MISFIT)
}
