//! Delete: now, or marked and waiting for grace and finalizers.

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::barrier::Evaluated;
use super::encode::{at_revision, encode};
use super::unreadable::stand_in;
use super::update::{shown, unencodable};
use super::{Caller, MAX_ATTEMPTS, MODIFIED, Registry, ResourceRef, face, parse, store_failure};
use crate::options::{DeleteOptions, ListOptions, Preconditions};
use shoal_kube::json::text;
use shoal_kube::resource::Resource;
use shoal_kube::status::{About, Status};
use shoal_kube::strategy::{self, Deletion};
use shoal_model::Revision;
use shoal_store::{self as store, Expect, Op, OpAction, Record};
use shoal_view::Stored as _;

/// What a deletion left behind.
#[derive(Debug, Clone)]
pub struct Deleted {
    /// The object: its last version, or the one that waits.
    pub value: Bytes,
    /// The revision of the deletion, or of the mark.
    pub revision: Revision,
    /// Whether the object is gone.
    pub gone: bool,
    /// Which one it was.
    pub about: About,
}

enum Step {
    Done(Evaluated<Deleted>),
    LostRace,
}

impl Registry {
    /// Deletes an object, or marks it for deletion.
    pub fn delete<'a>(
        &'a self,
        caller: &'a Caller,
        place: &'a ResourceRef<'a>,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<Deleted, Status>> {
        Box::pin(self.linearized(place, options.dry_run, move || self.delete_here(caller, place, options)))
    }

    async fn delete_here(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        options: &DeleteOptions,
    ) -> Result<Evaluated<Deleted>, Status> {
        for _ in 0..MAX_ATTEMPTS {
            let record = self.stored(place).ok_or_else(|| place.not_found())?;
            if let Step::Done(deleted) = self.delete_version(caller, place, &record, options).await? {
                return Ok(deleted);
            }
        }
        Err(place.conflict(MODIFIED))
    }

    /// Deletes every object that a list would show; what each left behind.
    pub async fn delete_collection(
        &self,
        caller: &Caller,
        resource: &Resource,
        namespace: &str,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Bytes>, Status> {
        // A list alone may be stale: with `resourceVersion=0`, or without a quorum.
        self.barrier(resource).await?;
        let listing = self.list(resource, namespace, list).await?;
        let mut items = Vec::with_capacity(listing.records.len());
        // Whether a selector would have chosen what cannot be read, nobody knows.
        let unreadable = listing.unreadable.iter().filter(|_| list.selection.is_empty());
        for key in listing.records.iter().map(|record| &record.key).chain(unreadable) {
            let place = ResourceRef::object(resource, &key.namespace, &key.name);
            match self.delete(caller, &place, options).await {
                Ok(deleted) => items.push(deleted.value),
                Err(status) if status.code == 404 => {}
                Err(status) => return Err(status),
            }
        }
        Ok(items)
    }

    async fn delete_version(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        record: &Record,
        options: &DeleteOptions,
    ) -> Result<Step, Status> {
        let now = self.world.clock.now();
        let mut object = if record.is_readable() {
            parse(&record.value)?
        } else {
            stand_in(place.resource, record, self.stamp(caller, "").uid, now)
        };
        let mut preconditions = options.preconditions.clone();
        preconditions.resource_version.take_if(|said| self.leases.version(record, said).is_some());
        check_preconditions(place, &object, &preconditions)?;
        let mut more = self.admit_removal(caller, place, &mut object).await?;
        let (gone, action, value) =
            match strategy::deletion(place.resource, &object, options.grace_seconds, options.propagation) {
                Deletion::Pending => {
                    let value = face(place.resource, record)?;
                    let pending = deleted(place, &object, value, record.modified, false);
                    return Ok(Step::Done(Evaluated::Unchanged(pending, record.modified)));
                }
                Deletion::Now => (true, OpAction::Delete, None),
                Deletion::Mark(mark) => {
                    strategy::mark(place.resource, &mut object, &mark, now);
                    more.clear();
                    let encoded = encode(&record.key.resource, &object).map_err(|error| unencodable(place, &error))?;
                    let action = OpAction::Put { value: encoded.value.clone(), splice: encoded.splice };
                    (false, action, Some(encoded))
                }
            };
        let mut ops = vec![Op { key: record.key.clone(), expect: Expect::Revision(record.modified), action }];
        ops.append(&mut more);
        let committed =
            if options.dry_run { Ok(record.modified) } else { self.commit(caller, place.resource, ops).await };
        let revision = match committed {
            Ok(revision) => revision,
            Err(store::Error::Conflict { .. }) => return Ok(Step::LostRace),
            Err(error) => return Err(store_failure(&error)),
        };
        let value = match &value {
            Some(encoded) => shown(place.resource, encoded, revision)?,
            None if !record.is_readable() => Bytes::from(object.to_string()),
            None => last_version(place.resource, record, revision)?,
        };
        Ok(Step::Done(Evaluated::Decided(deleted(place, &object, value, revision, gone))))
    }
}

fn last_version(resource: &Resource, record: &Record, revision: Revision) -> Result<Bytes, Status> {
    if resource.is_converted() { face(resource, record) } else { Ok(at_revision(record, revision)) }
}

fn deleted(place: &ResourceRef<'_>, object: &Value, value: Bytes, revision: Revision, gone: bool) -> Deleted {
    let about = About {
        group: place.resource.id.group.into(),
        kind: place.resource.id.plural.into(),
        name: place.name.into(),
        uid: text(object, "/metadata/uid").into(),
    };
    Deleted { value, revision, gone, about }
}

pub(super) fn check_preconditions(place: &ResourceRef<'_>, object: &Value, want: &Preconditions) -> Result<(), Status> {
    let check = |name: &str, want: &Option<String>, pointer: &str| {
        let have = text(object, pointer);
        match want {
            Some(want) if want != have => Err(place.conflict(&format!(
                "Precondition failed: {name} in precondition: {want}, {name} in object meta: {have}"
            ))),
            _ => Ok(()),
        }
    };
    check("UID", &want.uid, "/metadata/uid")?;
    check("ResourceVersion", &want.resource_version, "/metadata/resourceVersion")
}

impl Deleted {
    /// What a client gets: the object where it waits or where the resource answers with it, else a `Status`.
    pub fn answer(&self, resource: &Resource) -> Bytes {
        if !self.gone || resource.strategy.shows_deleted {
            return self.value.clone();
        }
        let mut details = serde_json::Map::new();
        let about = &self.about;
        for (name, value) in
            [("name", &about.name), ("group", &about.group), ("kind", &about.kind), ("uid", &about.uid)]
        {
            if !value.is_empty() {
                details.insert(name.into(), value.as_str().into());
            }
        }
        let body = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
        });
        Bytes::from(body.to_string())
    }
}
