//! Converts a batch of watch events to the version of the watch.

use std::sync::Arc;

use super::event::{EventKind, EventObject, WatchEvent};
use crate::convert::Conversions;
use crate::options::Selection;
use crate::select::selected;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_store::Record;

/// An event whose object is still as it is stored.
pub struct StoredEvent {
    pub event: WatchEvent,
    /// For a modification that a field selector has yet to see: the previous version, at the revision of the event.
    pub previous: Option<Arc<Record>>,
}

/// Converts the objects of `batch`. `selection` is given if it must be applied to the converted objects.
pub async fn convert(
    conversions: Conversions,
    resource: Arc<Resource>,
    selection: Option<Arc<Selection>>,
    mut batch: Vec<StoredEvent>,
) -> Result<Vec<WatchEvent>, Status> {
    let mut changes = Vec::new();
    let mut others = Vec::new();
    for StoredEvent { event, previous } in &mut batch {
        others.extend(previous.as_mut());
        match &mut event.object {
            EventObject::Json(_) => {}
            EventObject::Existing(record) => others.push(record),
            EventObject::Changed(record) => changes.push(record),
        }
    }
    conversions.present_changes(&resource, changes).await?;
    conversions.present_each(&resource, others).await?;
    let events = batch.into_iter().map(|converted| match &selection {
        Some(selection) => select(&resource, selection, converted),
        None => Ok(Some(converted.event)),
    });
    events.filter_map(Result::transpose).collect()
}

/// Drops an event, or changes its type if the object has entered or left the selection.
fn select(resource: &Resource, selection: &Selection, converted: StoredEvent) -> Result<Option<WatchEvent>, Status> {
    let StoredEvent { event, previous } = converted;
    let Some(record) = event.record() else { return Ok(Some(event)) };
    let is_selected = selected(resource, selection, record)?;
    let Some(previous) = previous else { return Ok(is_selected.then_some(event)) };
    Ok(match (selected(resource, selection, &previous)?, is_selected) {
        (false, false) => None,
        (false, true) => Some(WatchEvent { kind: EventKind::Added, ..event }),
        (true, true) => Some(event),
        (true, false) => {
            Some(WatchEvent { kind: EventKind::Deleted, object: EventObject::Existing(previous), ..event })
        }
    })
}
