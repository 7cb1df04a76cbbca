//! Delete and deletecollection.

use std::time::Duration;

use crate::Registry;
use crate::caller::Caller;
use crate::convert::BATCH_OBJECTS;
use crate::options::{DeleteOptions, ListOptions};
use crate::outcome::Deleted;
use crate::target::ResourceRef;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::Revision;
use shoal_store::Record;

/// How long the response of a deletion waits for a conversion webhook, for each batch of objects.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(2);

impl Registry {
    /// Deletes an object, or marks it for deletion if it has a grace period or finalizers.
    pub async fn delete(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let mut deleted = self.pipeline(caller, *place).delete(options).await?;
        // The response for a custom object that is gone is a `Status`.
        if !deleted.gone {
            self.convert_deleted(caller, place.resource, std::slice::from_mut(&mut deleted)).await;
        }
        Ok(deleted)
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
        for key in listing.records.iter().map(shoal_store::RecordHandle::key).chain(unreadable) {
            let place = ResourceRef::object(resource, &key.namespace, &key.name);
            match self.pipeline(caller, place).delete(options).await {
                Ok(deleted) => items.push(deleted),
                Err(status) if status.code == 404 => {}
                Err(status) => return Err(status),
            }
        }
        self.convert_deleted(caller, resource, &mut items).await;
        Ok(items)
    }

    /// Converts deleted objects with the conversion webhook of `resource`, if it has one. The deletion has succeeded,
    /// so if the webhook fails or is slow, the remaining objects keep their stored version.
    async fn convert_deleted(&self, caller: &Caller, resource: &Resource, deleted: &mut [Deleted]) {
        if caller.identity.is_controller() || !resource.has_conversion_webhook() {
            return;
        }
        // Revision 0 has each object pruned and defaulted, as its schema may have changed since it was stored.
        let to_record =
            |one: &Deleted| Record::copied(resource.key("", &one.about.name), Revision(0), one.value.clone());
        for batch in deleted.chunks_mut(BATCH_OBJECTS) {
            let mut records: Vec<_> = batch.iter().map(to_record).collect();
            let conversion = self.conversions.present_all(resource, &mut records);
            let result = Box::pin(tokio::time::timeout(CONVERSION_TIMEOUT, conversion)).await;
            if !matches!(result, Ok(Ok(()))) {
                return;
            }
            for (one, record) in batch.iter_mut().zip(records) {
                one.value = record.value.clone();
            }
        }
    }
}
