//! A planner's snapshot, read through the API: commands that explain decisions run the shipped planners on it.

use std::sync::Arc;

use super::resources::{items, text};
use super::{JSON, Session};
use crate::failure::Failure;
use shoal_kube::catalog::Catalog;
use shoal_kube::object::Object;
use shoal_model::{ResourceId, Revision};
use shoal_plan::Snapshot;

/// Lists these built-in resources in all namespaces, one after the other.
pub async fn read(session: &Session, resources: impl IntoIterator<Item = ResourceId>) -> Result<Snapshot, Failure> {
    let mut snapshot = Snapshot::default();
    for kind in resources.into_iter().filter_map(|resource| Catalog::built_in().by_id(resource)) {
        let root = if kind.id.group.is_empty() { "api" } else { "apis" };
        let list = session.get(&format!("/{root}/{}/{}", kind.api_version(), kind.id.plural), JSON).await?;
        for item in items(&list, "items") {
            let key = kind.key(&text(item, "/metadata/namespace"), &text(item, "/metadata/name"));
            let revision = text(item, "/metadata/resourceVersion").parse().unwrap_or_default();
            snapshot.put(Arc::new(Object::read(key, Revision(revision), item.to_string().into())));
        }
    }
    Ok(snapshot)
}
