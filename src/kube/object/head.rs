//! The part of an object that is always at hand, read in one pass that also finds out whether the rest can be decoded.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Unexpected, Visitor};
use serde_json::Value;

use super::metadata::{Metadata, MetadataSeed};
use crate::json::Reader;
use crate::resource::Resource;
use crate::schema::{Named, Node, SchemaField, Stored, Trace, Type, stored_under, type_by_id};
use shoal_model::json_text;

/// The resource of pods, as keys spell it.
const PODS: &str = "pods";

/// What is at hand of an object.
#[derive(Default)]
pub(super) struct Head {
    pub metadata: Metadata,
    /// A pod's `spec.nodeName`.
    pub node: Option<String>,
    /// A pod's `status.phase`.
    pub phase: Option<String>,
    /// The number of bytes from a pod's key `status` to the end of its JSON. `None` if the metadata is among them,
    /// because the managed fields were removed before the count.
    pub status_tail: Option<u32>,
    /// The address of that key in the input.
    status_address: Option<usize>,
}

/// The result of [`check`], from which an object is built without decoding its text.
pub struct CheckedHead(pub(super) Head);

impl CheckedHead {
    /// Checks `object`. `status_tail` is the number of bytes from the key `status` to the end of its encoding.
    ///
    /// # Errors
    /// As [`check`].
    pub fn of(resource: &str, object: &Value, status_tail: Option<u32>) -> Result<Self, String> {
        let head = read(resource, object)?;
        Ok(Self(Head { status_tail: head.status_address.and(status_tail), ..head }))
    }

    /// A pod's `spec.nodeName`, or an empty text.
    pub fn node_name(&self) -> &str {
        self.0.node.as_deref().unwrap_or_default()
    }
}

/// Whether an object that is about to be stored under a key of `resource` can be decoded by whoever reads it there.
///
/// The walk is as deep as the object: bound that before.
///
/// # Errors
/// What cannot be decoded, with its path.
pub fn check(resource: &str, object: &Value) -> Result<(), String> {
    read(resource, object).map(drop)
}

impl Head {
    /// Reads stored bytes. Of a kind that is not served here, only the metadata has a type.
    pub fn read(resource: &str, bytes: &[u8]) -> Result<Self, String> {
        let mut deserializer = serde_json::Deserializer::from_slice(bytes);
        let mut head = read(resource, &mut deserializer)?;
        deserializer.end().map_err(|error| error.to_string())?;
        head.locate_status(bytes);
        Ok(head)
    }

    /// Like [`Self::read`], for bytes that it has accepted. `None` if the text is unusual.
    pub fn skim(resource: &str, bytes: &[u8]) -> Option<Self> {
        let is_pod = resource == PODS;
        let mut metadata: Option<&str> = None;
        let mut head = Self::default();
        Reader::new(str::from_utf8(bytes).ok()?).each_field(&mut |reader, name| {
            match name {
                "metadata" => metadata = Some(reader.value_text()?),
                "spec" if is_pod => head.node = text_of_field(reader, "nodeName")?,
                "status" if is_pod => {
                    head.status_address = metadata.is_some().then_some(name.as_ptr().addr());
                    head.phase = text_of_field(reader, "phase")?;
                }
                _ => _ = reader.value_text()?,
            }
            Some(())
        })?;
        head.metadata = json_text::read(metadata?.as_bytes()).ok()?;
        head.metadata.owner_references.iter_mut().for_each(Vec::shrink_to_fit);
        head.locate_status(bytes);
        Some(head)
    }

    fn locate_status(&mut self, bytes: &[u8]) {
        // A key with escapes is copied, and its address is then outside of the input.
        let quote = self.status_address.and_then(|address| address.checked_sub(bytes.as_ptr().addr() + 1));
        self.status_tail = quote.and_then(|quote| u32::try_from(bytes.get(quote..)?.len()).ok());
    }

    /// What can be read of the metadata of an object that cannot be decoded: enough to find it, and who owns it.
    pub fn rescue(bytes: &[u8]) -> Self {
        let rescued: Rescued = serde_json::from_slice(bytes).unwrap_or_default();
        Self { metadata: rescued.metadata, ..Self::default() }
    }
}

/// Advances past an object, and returns its field `wanted`.
fn text_of_field(reader: &mut Reader<'_>, wanted: &str) -> Option<Option<String>> {
    let mut found = None;
    reader.each_field(&mut |reader, name| {
        if name != wanted {
            return reader.value_text().map(drop);
        }
        found = reader.value(0)?.as_str().map(str::to_owned);
        Some(())
    })?;
    Some(found)
}

fn read<'de, D: Deserializer<'de>>(resource: &str, from: D) -> Result<Head, String> {
    let mut trace = Trace::default();
    let (row, kind) = stored_under(resource).unzip();
    let root = Root { row, kind, is_pod: resource == PODS, trace: &mut trace };
    let read = from.deserialize_map(root);
    read.map_err(|error| format!("{trace}{error}"))
}

/// The visitor of an object.
struct Root<'t> {
    row: Option<&'static Resource>,
    kind: Option<&'static Type>,
    is_pod: bool,
    trace: &'t mut Trace,
}

enum Part {
    ApiVersion,
    Kind,
    Metadata,
    Spec,
    /// With the address of the key.
    Status(usize),
    Other(Option<&'static SchemaField>),
}

impl Root<'_> {
    fn part(&self, name: &str) -> Part {
        match name {
            "apiVersion" => Part::ApiVersion,
            "kind" => Part::Kind,
            "metadata" => Part::Metadata,
            "spec" if self.is_pod => Part::Spec,
            "status" if self.is_pod => Part::Status(name.as_ptr().addr()),
            _ => Part::Other(self.kind.and_then(|kind| kind.field(name))),
        }
    }

    fn keep(&mut self, part: &'static str, field: &'static str) -> Keep<'_> {
        let node = self.kind.and_then(|kind| kind.field(part)).map(|entry| &entry.node);
        let kind = node.and_then(|node| if let Node::Object(id) = node { type_by_id(*id) } else { None });
        Keep { kind, field, trace: self.trace }
    }
}

impl<'de> Visitor<'de> for Root<'_> {
    type Value = Head;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Head, A::Error> {
        let (mut metadata, mut head) = (None, Head::default());
        while let Some(part) = map.next_key_seed(Named(|name: &str| self.part(name)))? {
            let (name, read) = match part {
                Part::ApiVersion => ("apiVersion", map.next_value_seed(Says(self.row, Resource::is_version))),
                Part::Kind => ("kind", map.next_value_seed(Says(self.row, |row, text| row.kind == text))),
                Part::Metadata => {
                    ("metadata", map.next_value_seed(MetadataSeed(self.trace)).map(|value| metadata = Some(value)))
                }
                Part::Spec => ("spec", map.next_value_seed(self.keep("spec", "nodeName")).map(|node| head.node = node)),
                Part::Status(address) => {
                    head.status_address = metadata.is_some().then_some(address);
                    ("status", map.next_value_seed(self.keep("status", "phase")).map(|phase| head.phase = phase))
                }
                Part::Other(entry) => {
                    (entry.map_or("?", SchemaField::name), map.next_value_seed(Stored::field(entry, self.trace)))
                }
            };
            self.trace.within(name, read)?;
        }
        head.metadata = metadata.ok_or_else(|| A::Error::missing_field("metadata"))?;
        Ok(head)
    }
}

/// The seed and visitor of a text that names the type: every decoder insists on its own.
struct Says(Option<&'static Resource>, fn(&Resource, &str) -> bool);

impl<'de> DeserializeSeed<'de> for Says {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Says {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(row) => write!(f, "the apiVersion and kind of a {} in version {}", row.kind, row.version),
            None => f.write_str("a string"),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        if self.0.is_none_or(|row| (self.1)(row, text)) {
            Ok(())
        } else {
            Err(E::invalid_value(Unexpected::Str(text), &self))
        }
    }
}

/// The seed and visitor of an object of which one text field is kept.
struct Keep<'t> {
    kind: Option<&'static Type>,
    field: &'static str,
    trace: &'t mut Trace,
}

impl<'de> DeserializeSeed<'de> for Keep<'_> {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<String>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Keep<'_> {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E>(self) -> Result<Option<String>, E> {
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Option<String>, A::Error> {
        let Self { kind, field, trace } = self;
        let mut kept = None;
        let entry = |name: &str| (name != field).then(|| kind.and_then(|kind| kind.field(name)));
        while let Some(other) = map.next_key_seed(Named(entry))? {
            match other {
                None => kept = trace.within(field, map.next_value())?,
                Some(entry) => {
                    let read = map.next_value_seed(Stored::field(entry, trace));
                    trace.within(entry.map_or("?", SchemaField::name), read)?;
                }
            }
        }
        Ok(kept)
    }
}

/// Metadata without what nobody needs to find an object.
#[derive(Default, Deserialize)]
struct Rescued {
    metadata: Metadata,
}
