//! Delete and deletecollection.

use crate::Registry;
use crate::caller::Caller;
use crate::options::{DeleteOptions, ListOptions};
use crate::outcome::Deleted;
use crate::target::ResourceRef;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;

impl Registry {
    /// Deletes an object, or marks it for deletion if it has a grace period or finalizers.
    pub async fn delete(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        self.pipeline(caller, *place).delete(options).await
    }

    /// Deletes every object that a list would return. Request admission sees one delete per object.
    pub async fn delete_collection(
        &self,
        caller: &Caller,
        resource: &Resource,
        namespace: &str,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Deleted>, Status> {
        // A list alone may be stale: with `resourceVersion=0`, or without a quorum.
        self.barrier(resource).await?;
        let listing = self.list_stored(resource, namespace, list).await?;
        let mut items = Vec::with_capacity(listing.records.len());
        // A selector cannot be evaluated on an unreadable object.
        let unreadable = listing.unreadable.iter().filter(|_| list.selection.is_empty());
        for key in listing.records.iter().map(|record| &record.key).chain(unreadable) {
            let place = ResourceRef::object(resource, &key.namespace, &key.name);
            match self.delete(caller, &place, options).await {
                Ok(deleted) => items.push(deleted),
                Err(status) if status.code == 404 => {}
                Err(status) => return Err(status),
            }
        }
        Ok(items)
    }
}
