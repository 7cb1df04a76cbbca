//! All overloads, by function name.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::function::Overload;
use crate::{library, standard};

static BY_NAME: LazyLock<BTreeMap<&'static str, Vec<&'static Overload>>> = LazyLock::new(|| {
    let tables = standard::OVERLOADS.iter().chain(library::OVERLOADS).chain([&library::MUTATION]);
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for overload in tables.copied().flatten() {
        by_name.entry(overload.name).or_default().push(overload);
    }
    by_name
});

/// Returns the overloads of a function in the order of their declaration, or none if it is unknown.
pub fn lookup(name: &str) -> &'static [&'static Overload] {
    BY_NAME.get(name).map_or(&[], Vec::as_slice)
}
