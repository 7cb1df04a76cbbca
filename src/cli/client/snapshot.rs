//! A planner's snapshot, read through the API: commands that explain decisions run the shipped planners on it.

use std::sync::Arc;

use http::Method;
use serde_json::Value;

use super::resources::{items, text};
use super::{JSON, Session, request};
use crate::failure::Failure;
use shoal_kube::catalog::Catalog;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Snapshot;
use shoal_plan::storage::volume_snapshot;

/// Lists these built-in resources in all namespaces, one after the other.
pub async fn read(session: &Session, resources: impl IntoIterator<Item = ResourceId>) -> Result<Snapshot, Failure> {
    read_if_allowed(session, resources).await?
}

/// Like [`read`]. The inner error is the server's response if the user may not list one of the resources.
pub async fn read_if_allowed(
    session: &Session,
    resources: impl IntoIterator<Item = ResourceId>,
) -> Result<Result<Snapshot, Failure>, Failure> {
    let mut snapshot = Snapshot::default();
    for kind in resources.into_iter().filter_map(|resource| Catalog::built_in().by_id(resource)) {
        let root = if kind.id.group.is_empty() { "api" } else { "apis" };
        let path = format!("/{root}/{}/{}", kind.api_version(), kind.id.plural);
        let list: Value = match session.client.request(request(Method::GET, &path, JSON, None)?).await {
            Ok(list) => list,
            // An older server does not serve every resource.
            Err(kube::Error::Api(status)) if status.code == 404 && kind.id.group == "resource.k8s.io" => continue,
            Err(kube::Error::Api(status)) if status.code == 403 => {
                return Ok(Err(session.explain(kube::Error::Api(status))));
            }
            Err(error) => return Err(session.explain(error)),
        };
        for item in items(&list, "items") {
            snapshot.put(object(kind.id, item));
        }
    }
    let needs_volume_snapshots =
        snapshot.list(id::PERSISTENT_VOLUME_CLAIMS, None).any(|claim| claim.mentions(volume_snapshot::GROUP));
    if needs_volume_snapshots && let Err(refusal) = read_volume_snapshots(session, &mut snapshot).await? {
        return Ok(Err(refusal));
    }
    Ok(Ok(snapshot))
}

/// Adds the objects of resources with the version `v1`. A resource that the server lacks has none.
pub async fn add_if_served(
    session: &Session,
    snapshot: &mut Snapshot,
    resources: &[ResourceId],
) -> Result<(), Failure> {
    for &resource in resources {
        let prefix = if resource.group.is_empty() { "/api" } else { "/apis/" };
        let list = session.find(&format!("{prefix}{}/v1/{}", resource.group, resource.plural)).await?;
        items(&list.unwrap_or_default(), "items").iter().for_each(|item| snapshot.put(object(resource, item)));
    }
    Ok(())
}

/// An object of a response, as a snapshot holds it.
pub fn object(resource: ResourceId, body: &Value) -> Arc<Object> {
    let key = ObjectKey::new(resource, &text(body, "/metadata/namespace"), &text(body, "/metadata/name"));
    let revision = text(body, "/metadata/resourceVersion").parse().unwrap_or_default();
    Arc::new(Object::read(key, Revision(revision), body.to_string().into()))
}

/// Adds the custom resources that decide the node of a claim with a data source. The errors are as for [`read_if_allowed`].
async fn read_volume_snapshots(session: &Session, snapshot: &mut Snapshot) -> Result<Result<(), Failure>, Failure> {
    for resource in [volume_snapshot::VOLUME_SNAPSHOTS, volume_snapshot::SNAPSHOT_CONTENTS] {
        let path = format!("/apis/{}/v1/{}", resource.group, resource.plural);
        let list: Value = match session.client.request(request(Method::GET, &path, JSON, None)?).await {
            Ok(list) => list,
            Err(kube::Error::Api(status)) if status.code == 404 => continue,
            Err(kube::Error::Api(status)) if status.code == 403 => {
                return Ok(Err(session.explain(kube::Error::Api(status))));
            }
            Err(error) => return Err(session.explain(error)),
        };
        for item in items(&list, "items") {
            snapshot.put(object(resource, item));
        }
    }
    Ok(Ok(()))
}
