//! Paths that Kubernetes accepts in JSON patches and RFC 6902 does not: an index counted from the end of a list
//! (`/items/-1`), and a missing field as the target of `replace`.

use std::borrow::Cow;

use json_patch::jsonptr::PointerBuf;
use json_patch::{AddOperation, PatchOperation};
use serde_json::Value;

/// The equivalent operation of RFC 6902.
pub(super) fn resolved<'o>(document: &Value, operation: &'o PatchOperation) -> Cow<'o, PatchOperation> {
    let mut changed = operation.clone();
    let (path, from, adds) = match &mut changed {
        PatchOperation::Add(add) => (&mut add.path, None, true),
        PatchOperation::Remove(remove) => (&mut remove.path, None, false),
        PatchOperation::Replace(replace) => (&mut replace.path, None, false),
        PatchOperation::Test(test) => (&mut test.path, None, false),
        PatchOperation::Move(step) => (&mut step.path, Some(&mut step.from), true),
        PatchOperation::Copy(copy) => (&mut copy.path, Some(&mut copy.from), true),
    };
    let places = [Some((path, adds)), from.map(|from| (from, false))];
    let mut is_changed = false;
    for (pointer, adds) in places.into_iter().flatten() {
        if let Some(counted) = from_start(document, pointer.as_str(), adds) {
            *pointer = counted;
            is_changed = true;
        }
    }
    match changed {
        PatchOperation::Replace(replace) if names_field(document, replace.path.as_str()) => {
            Cow::Owned(PatchOperation::Add(AddOperation { path: replace.path, value: replace.value }))
        }
        changed if is_changed => Cow::Owned(changed),
        _ => Cow::Borrowed(operation),
    }
}

/// Whether the parent of `path` is an object.
fn names_field(document: &Value, path: &str) -> bool {
    path.rsplit_once('/').and_then(|(parent, _)| document.pointer(parent)).is_some_and(Value::is_object)
}

/// `None` where the path has no such place, or leads nowhere.
fn from_start(document: &Value, path: &str, adds: bool) -> Option<PointerBuf> {
    let counts_back = |step: &&str| step.strip_prefix('-').is_some_and(|digits| digits.parse::<usize>().is_ok());
    if !path.split('/').any(|step| counts_back(&step)) {
        return None;
    }
    let (mut counted, mut steps) = (String::new(), path.split('/').skip(1).peekable());
    while let Some(step) = steps.next() {
        let list = document.pointer(&counted).and_then(Value::as_array);
        let back = step.strip_prefix('-').and_then(|digits| digits.parse::<usize>().ok());
        let at = list.zip(back).and_then(|(list, back)| {
            // Where something is added, the place after the last one counts too.
            let places = list.len() + usize::from(adds && steps.peek().is_none());
            places.checked_sub(back)
        });
        counted.push('/');
        match at {
            Some(at) => counted.push_str(&at.to_string()),
            None => counted.push_str(step),
        }
    }
    PointerBuf::parse(counted).ok()
}
