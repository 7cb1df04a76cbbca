//! Definitions of custom resources that this replica has and the catalog does not know yet.

use std::sync::Arc;

use super::Registry;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_view::Stored as _;
use shoal_world::pool;

impl Registry {
    /// The catalog for a request to the resource `plural` of `group`. A client may use a CustomResourceDefinition right
    /// after writing it, before the object cache has updated the catalog; the definition is then compiled here.
    pub async fn catalog_with(&self, group: &str, plural: &str) -> Arc<Catalog> {
        if group.contains('.') && !plural.is_empty() && Catalog::built_in().by_names(group, plural).is_none() {
            let name = format!("{plural}.{group}");
            let key = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &name);
            if let Some(record) = self.store.get(&key).filter(|record| !self.catalog.knows(&name, record.modified)) {
                let define = async {
                    self.catalog.define(&record.object());
                    // If it was deleted in the meantime, the object cache may have handled the deletion already.
                    if self.store.get(&key).is_none() {
                        self.catalog.undefine(&name);
                    }
                };
                Box::pin(pool::offload(define)).await;
            }
        }
        self.catalog.current()
    }
}
