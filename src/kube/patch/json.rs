//! JSON patch (RFC 6902). Each operation is bounded before it is done: how deep the document gets, what it puts there, what
//! it copies, and how far it shifts the items of lists.

use json_patch::{Patch, PatchErrorKind, PatchOperation};
use serde_json::Value;

use super::{indices, unprocessable};
use crate::decode::Limits;
use crate::status::{Reason, Status};

/// Most operations of one patch, as in Kubernetes.
const MAX_OPERATIONS: usize = 10_000;
/// Most bytes that all copies of one patch may add: a copy of a copy doubles.
const MAX_COPIED_BYTES: usize = 3 << 20;
/// Most items of lists that one patch may shift: some tenths of a second, where 10,000 operations at the head of a list as
/// long as a request would take half a minute.
const MAX_SHIFTED_ITEMS: usize = 50_000_000;

pub(super) fn apply(mut patched: Value, patch: &Value) -> Result<Value, Status> {
    let Patch(operations) = serde::Deserialize::deserialize(patch).map_err(|error| {
        let why = format!("invalid JSON patch: {error}");
        // A list of objects is a patch, though perhaps one that cannot be applied.
        let is_patch = patch.as_array().is_some_and(|all| all.iter().all(Value::is_object));
        if is_patch { unprocessable(&why) } else { Status::bad_request(why) }
    })?;
    if operations.len() > MAX_OPERATIONS {
        let count = operations.len();
        return Err(Status::new(
            Reason::RequestEntityTooLarge,
            format!(
                "Request entity too large: The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {count}"
            ),
        ));
    }
    let mut spent = Spent::default();
    for (index, operation) in operations.iter().enumerate() {
        let operation = &*indices::resolved(&patched, operation);
        spent.add(&patched, operation).map_err(|why| unprocessable(&format!("operation {index}: {why}")))?;
        json_patch::patch(&mut patched, std::slice::from_ref(operation))
            .map_err(|error| unprocessable(&describe(index, operation, &error.kind)))?;
    }
    Ok(patched)
}

/// What the operations of one patch have cost so far.
#[derive(Default)]
struct Spent {
    nodes: usize,
    copied_bytes: usize,
    shifted_items: usize,
}

impl Spent {
    /// Adds an operation that is about to be done.
    fn add(&mut self, document: &Value, operation: &PatchOperation) -> Result<(), String> {
        let at = |path: &str| document.pointer(path);
        let (put, from) = match operation {
            PatchOperation::Add(add) => (Some(&add.value), None),
            PatchOperation::Replace(replace) => (Some(&replace.value), None),
            PatchOperation::Copy(copy) => (at(copy.from.as_str()), None),
            PatchOperation::Move(step) => (at(step.from.as_str()), Some(step.from.as_str())),
            PatchOperation::Remove(_) => (None, None),
            PatchOperation::Test(_) => return Ok(()),
        };
        if let Some(value) = put {
            self.nodes += Limits::REQUEST.check_at(operation.path().count(), value)?;
        }
        if let (PatchOperation::Copy(_), Some(value)) = (operation, put) {
            self.copied_bytes += size(value);
        }
        self.shifted_items += siblings(document, operation.path().as_str());
        self.shifted_items += from.map_or(0, |from| siblings(document, from));
        self.check()
    }

    fn check(&self) -> Result<(), String> {
        let max_nodes = Limits::REQUEST.max_nodes;
        if self.nodes > max_nodes {
            return Err(format!("the patch adds more than {max_nodes} values"));
        }
        if self.copied_bytes > MAX_COPIED_BYTES {
            return Err(format!("copies add up to more than {MAX_COPIED_BYTES} bytes"));
        }
        if self.shifted_items > MAX_SHIFTED_ITEMS {
            return Err(format!("the patch would shift more than {MAX_SHIFTED_ITEMS} list items"));
        }
        Ok(())
    }
}

/// How many items the list has that a path leads into; 0 where it is none.
fn siblings(document: &Value, path: &str) -> usize {
    let parent = path.rsplit_once('/').and_then(|(parent, _)| document.pointer(parent));
    parent.and_then(Value::as_array).map_or(0, Vec::len)
}

/// About how many bytes a value is, as JSON.
fn size(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 8,
        Value::String(text) => text.len() + 2,
        Value::Array(list) => 2 + list.iter().map(|item| size(item) + 1).sum::<usize>(),
        Value::Object(map) => 2 + map.iter().map(|(key, item)| key.len() + 4 + size(item)).sum::<usize>(),
    }
}

fn describe(index: usize, operation: &PatchOperation, kind: &PatchErrorKind) -> String {
    let name = match operation {
        PatchOperation::Add(_) => "add",
        PatchOperation::Remove(_) => "remove",
        PatchOperation::Replace(_) => "replace",
        PatchOperation::Move(_) => "move",
        PatchOperation::Copy(_) => "copy",
        PatchOperation::Test(_) => "test",
    };
    let path = operation.path();
    match kind {
        PatchErrorKind::TestFailed => format!("testing path {path} failed (operation {index})"),
        PatchErrorKind::InvalidFromPointer => format!("{name} operation {index}: \"from\" does not exist"),
        PatchErrorKind::InvalidPointer => {
            format!("{name} operation {index} does not apply: doc is missing path: {path}")
        }
        other => format!("{name} operation {index} at {path}: {other}"),
    }
}
