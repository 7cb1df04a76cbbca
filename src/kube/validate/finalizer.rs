//! The rule that a finalizer's name has a domain.

use super::causes::Causes;
use super::field::Field;

const STANDARD_FINALIZERS: [&str; 3] = ["kubernetes", "orphan", "foregroundDeletion"];

pub(super) fn has_domain(finalizer: &Field, found: &mut Causes) {
    let name = finalizer.text();
    if !name.contains('/') && !STANDARD_FINALIZERS.contains(&name) {
        found.invalid(finalizer, "name is neither a standard finalizer name nor is it fully qualified");
    }
}
