//! Definitions of custom resources that this replica has and the catalog does not know yet.

use std::sync::Arc;

use super::Registry;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_view::Stored as _;

impl Registry {
    /// What is served now. A client may ask for objects right after their definition was written, before whoever
    /// follows the store has told the catalog.
    pub fn catalog_for(&self, path: &str) -> Arc<Catalog> {
        let catalog = self.catalog.current();
        let Some(name) = definition_of(path, &catalog) else { return catalog };
        let key = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &name);
        let Some(record) = self.store.get(&key) else { return catalog };
        // Anybody may ask for what it does not serve, as often as they like.
        if self.catalog.knows(&name, record.modified) {
            return catalog;
        }
        self.catalog.define(&record.object());
        // It may have been deleted in between, and nobody would tell of that again.
        if self.store.get(&key).is_none() {
            self.catalog.undefine(&name);
        }
        self.catalog.current()
    }
}

/// The name of the definition that a path needs, unless it is of a built-in resource.
fn definition_of(path: &str, catalog: &Catalog) -> Option<String> {
    let mut parts = path.strip_prefix("/apis/")?.split('/');
    let (group, version) = (parts.next()?, parts.next()?);
    let rest: Vec<&str> = parts.skip_while(|part| *part == "watch").collect();
    let (["namespaces", _, plural, ..] | [plural, ..]) = rest.as_slice() else { return None };
    let is_custom = !plural.is_empty()
        && group.contains('.')
        && catalog.find(group, version, plural).is_none_or(|row| row.custom().is_some());
    is_custom.then(|| format!("{plural}.{group}"))
}
