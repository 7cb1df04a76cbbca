//! The report of an import: what is imported, translated or left out, and what needs a decision.

use crate::objects::key_text;
use serde::{Serialize, Serializer};
use shoal_model::key::ObjectKey;
use std::collections::BTreeMap;

/// A message about one object. It can contain text from the source, so escape it for a terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ImportEntry {
    #[serde(rename = "object", serialize_with = "serialize_key")]
    pub key: ObjectKey,
    pub message: String,
}

fn serialize_key<S: Serializer>(key: &ObjectKey, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&key_text(key))
}

/// The outcome of planning, as `shoal import` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportReport {
    /// The number of objects to write, by resource.
    pub imported: BTreeMap<String, usize>,
    /// The number of objects that the target already has, by resource.
    pub already_imported: BTreeMap<String, usize>,
    pub translated: Vec<ImportEntry>,
    /// Many entries share a message, so a printer can group them by it.
    pub left_out: Vec<ImportEntry>,
    pub decisions: Vec<ImportEntry>,
    pub warnings: Vec<ImportEntry>,
    pub notes: Vec<String>,
}

impl ImportReport {
    /// Records that an object is imported in another form.
    pub fn translated(&mut self, key: &ObjectKey, message: impl Into<String>) {
        self.translated.push(ImportEntry { key: key.clone(), message: message.into() });
    }

    /// Records why an object is not imported.
    pub fn left_out(&mut self, key: &ObjectKey, message: impl Into<String>) {
        self.left_out.push(ImportEntry { key: key.clone(), message: message.into() });
    }

    /// Records a problem that blocks the import. The message says how to resolve it.
    pub fn decision(&mut self, key: &ObjectKey, message: impl Into<String>) {
        self.decisions.push(ImportEntry { key: key.clone(), message: message.into() });
    }

    /// Records a problem that needs attention but does not block the import.
    pub fn warning(&mut self, key: &ObjectKey, message: impl Into<String>) {
        self.warnings.push(ImportEntry { key: key.clone(), message: message.into() });
    }

    /// Records information that is not about one object.
    pub fn note(&mut self, message: impl Into<String>) {
        self.notes.push(message.into());
    }

    /// Whether the import must not start.
    pub fn is_blocked(&self) -> bool {
        !self.decisions.is_empty()
    }
}
