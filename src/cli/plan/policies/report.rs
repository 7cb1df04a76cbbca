//! The objects that one binding or one Namespace's labels affect.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::client::resources::Resource;
use crate::get::table::ObjectTable;
use shoal_kube::json::text;

/// Maximum number of objects that one report lists. All are counted.
const MAX_ROWS: usize = 1000;

pub struct PolicyReport {
    title: String,
    checked: usize,
    affected: usize,
    rows: Vec<Vec<String>>,
    notes: BTreeSet<String>,
}

/// What would happen to a write of an object.
pub struct WriteOutcome {
    /// `denied`, `warned`, `audited` or `mutated`.
    pub result: &'static str,
    pub message: String,
}

impl PolicyReport {
    pub fn new(title: String) -> Self {
        Self { title, checked: 0, affected: 0, rows: Vec::new(), notes: BTreeSet::new() }
    }

    /// Counts an object that the policy applies to.
    pub fn add(&mut self, resource: &Resource, object: &Value, effect: Option<WriteOutcome>) {
        self.checked += 1;
        let Some(WriteOutcome { result, message }) = effect else { return };
        self.affected += 1;
        if self.rows.len() < MAX_ROWS {
            let namespace = Some(text(object, "/metadata/namespace")).filter(|name| !name.is_empty()).unwrap_or("-");
            let name = resource.qualified(text(object, "/metadata/name"));
            // A message can quote an object, whose text must not control the terminal.
            let message = message.replace(char::is_control, " ");
            self.rows.push(vec![namespace.to_owned(), name, result.to_owned(), message]);
        }
    }

    /// Adds a reason why the result may be incomplete.
    pub fn note(&mut self, note: String) {
        self.notes.insert(note);
    }

    pub fn render(self) -> String {
        let mut lines =
            vec![format!("{}: {} of {} existing objects would be affected", self.title, self.affected, self.checked)];
        let unlisted = self.affected - self.rows.len();
        if !self.rows.is_empty() {
            let table = ObjectTable::plain(&["namespace", "object", "would be", "message"], self.rows).render(false);
            lines.push(table.trim_end().to_owned());
        }
        if unlisted > 0 {
            lines.push(format!("{unlisted} more objects are not listed."));
        }
        lines.extend(self.notes.iter().map(|note| format!("Note: {note}")));
        lines.join("\n")
    }
}
