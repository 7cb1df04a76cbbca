//! The 409 response to an apply that would change fields of other managers.

use super::entries::Entry;
use super::field_set::FieldSet;
use super::path::truncate;
use crate::status::{Cause, Reason, Status};

/// The response lists at most this many conflicts and counts the rest.
const MAX_CONFLICTS: usize = 100;

/// Fails with 409 if one of `others` manages a field that is in `changed` and not in `allowed`.
pub(super) fn check(others: &[Entry], changed: &FieldSet, allowed: &FieldSet) -> Result<(), Status> {
    let mut conflicts: Vec<(String, FieldSet)> = Vec::new();
    for entry in others {
        let fields = changed.and(&entry.fields).without(allowed);
        if !fields.is_empty() {
            conflicts.push((truncate(&entry.manager.shown()), fields));
        }
    }
    if conflicts.is_empty() {
        return Ok(());
    }
    conflicts.sort_by(|one, other| one.0.cmp(&other.0));
    Err(to_status(&conflicts))
}

fn to_status(conflicts: &[(String, FieldSet)]) -> Status {
    let total: usize = conflicts.iter().map(|(_, fields)| fields.count()).sum();
    let mut causes = Vec::new();
    let mut lines = Vec::new();
    for (manager, fields) in conflicts {
        let paths = fields.paths(MAX_CONFLICTS - causes.len());
        if paths.is_empty() {
            break;
        }
        lines.push(format!("conflicts with {manager}:"));
        for field in paths {
            lines.push(format!("- {field}"));
            causes.push(Cause { reason: "FieldManagerConflict", message: format!("conflict with {manager}"), field });
        }
    }
    if total > causes.len() {
        lines.push(format!("and {} more", total - causes.len()));
    }
    let message = match causes.as_slice() {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        _ => format!("Apply failed with {total} conflicts: {}", lines.join("\n")),
    };
    let mut status = Status::new(Reason::Conflict, message);
    status.causes = causes;
    status
}
