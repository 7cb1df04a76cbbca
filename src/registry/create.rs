//! Create: a new object, under a name that nobody has.

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::Value;

use super::barrier::Evaluated;
use super::encode::{Encoded, encode};
use super::{Caller, MAX_ATTEMPTS, Registry, ResourceRef, Written, parse, store_failure};
use crate::admission::Operation;
use crate::body_type::check_object;
use crate::options::WriteOptions;
use shoal_kube::json::text;
use shoal_kube::managed::{self, Writer};
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_kube::{default, no_effect, strategy, validate};
use shoal_model::{ResourceName, Revision};
use shoal_store::{self as store, Expect, Op, OpAction};

struct Prepared {
    name: String,
    encoded: Encoded,
    ops: Vec<Op>,
    warnings: Vec<String>,
}

impl Registry {
    /// Creates an object. A generated name that is taken is drawn again.
    pub fn create<'a>(
        &'a self,
        caller: &'a Caller,
        resource: &'a Resource,
        namespace: &'a str,
        body: Value,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Written, Status>> {
        Box::pin(async move {
            let warnings = check_object(resource, &body, options.field_validation, &options.duplicates)?;
            if resource.conversion.is_some() {
                validate::as_written(resource, None, &body)?;
            }
            let create = || async {
                self.create_here(caller, resource, namespace, body.clone(), options).await.map(Evaluated::Decided)
            };
            let written =
                self.linearized(&ResourceRef::object(resource, namespace, ""), options.dry_run, create).await?;
            Ok(Written { warnings: [warnings, written.warnings].concat(), ..written })
        })
    }

    async fn create_here(
        &self,
        caller: &Caller,
        resource: &Resource,
        namespace: &str,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let row = resource.stored_row();
        let mut body = resource.to_storage(body);
        let warnings: Vec<String> = strategy::merge_owners(&mut body).into_iter().collect();
        default::apply(row, &mut body);
        let generated = text(&body, "/metadata/name").is_empty() && !text(&body, "/metadata/generateName").is_empty();
        let version = resource.api_version();
        let writer = self.writer(caller, None, &version, options);
        let anything = ResourceRef::object(row, namespace, "");
        let asked = self.admission_attempt(caller, Operation::Create, &anything, None);
        let asked = self.admission.chooses(&asked).then(|| body.clone());
        for _ in 0..MAX_ATTEMPTS {
            let this = std::mem::take(&mut body);
            let prepared =
                self.prepare(caller, row, namespace, this, Some(&writer).filter(|_| !options.applied)).await?;
            let place = ResourceRef::object(resource, namespace, &prepared.name);
            match self.commit_new(caller, &place, &prepared, options.dry_run).await {
                Ok(revision) => {
                    let warnings = [warnings, prepared.warnings].concat();
                    return written(resource, &prepared.encoded, revision, warnings);
                }
                Err(store::Error::Conflict { key, .. }) if key == place.key() && !generated => {
                    return Err(self.taken(&place));
                }
                // The name, an address or the namespace was taken or changed meanwhile. What was made of the body can be made
                // of it again.
                Err(store::Error::Conflict { .. }) => {
                    body = asked.clone().map_or_else(|| parse(&prepared.encoded.value), Ok)?;
                    if generated {
                        rename(&mut body, "");
                    }
                }
                Err(error) => return Err(store_failure(&error)),
            }
        }
        Err(exhausted(resource, &body))
    }

    fn taken(&self, place: &ResourceRef<'_>) -> Status {
        let mut status = Status::already_exists(place.resource.id.group, place.resource.id.plural, place.name);
        if self.stored(place).is_some_and(|record| record.is_terminating()) {
            status.message = format!("object is being deleted: {}", status.message);
        }
        status
    }

    async fn prepare(
        &self,
        caller: &Caller,
        resource: &Resource,
        namespace: &str,
        mut body: Value,
        writer: Option<&Writer<'_>>,
    ) -> Result<Prepared, Status> {
        strategy::prepare_create(resource, namespace, &mut body, &self.stamp(caller, &self.name_suffix()))?;
        // What admission adds is nobody's.
        if let Some(writer) = writer {
            managed::note_update(resource, None, &mut body, writer);
        }
        let name = text(&body, "/metadata/name").to_owned();
        let place = ResourceRef::object(resource, namespace, &name);
        let attempt = self.admission_attempt(caller, Operation::Create, &place, None);
        self.admission.admit(&attempt, &mut body).await?;
        let causes = validate::create(resource, &body);
        if !causes.is_empty() {
            return Err(Status::invalid(resource.id.group, resource.kind, &name, causes));
        }
        let ops = self.admission.validate(&attempt, &body).await?;
        let encoded = encode(&ResourceName::from(resource.storage()), &body)
            .map_err(|error| super::update::unencodable(&place, &error))?;
        let mut warnings = [validate::warnings_on_create(resource, &body), no_effect::of(resource, &body)].concat();
        warnings.extend(self.ingress_warnings(resource, &body));
        Ok(Prepared { name, encoded, ops, warnings })
    }

    async fn commit_new(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        prepared: &Prepared,
        dry_run: bool,
    ) -> Result<Revision, store::Error> {
        let key = place.key();
        if dry_run {
            let taken = self.stored(place).map(|record| record.modified);
            return taken.map_or(Ok(Revision(0)), |at| Err(store::Error::Conflict { key, actual: Some(at) }));
        }
        let action = OpAction::Put { value: Bytes::clone(&prepared.encoded.value), splice: prepared.encoded.splice };
        let mut ops = vec![Op { key, expect: Expect::Absent, action }];
        ops.extend(prepared.ops.iter().cloned());
        self.commit(caller, place.resource, ops).await
    }
}

fn rename(body: &mut Value, name: &str) {
    body.pointer_mut("/metadata/name").into_iter().for_each(|known| *known = name.into());
}

fn written(
    resource: &Resource,
    encoded: &Encoded,
    revision: Revision,
    warnings: Vec<String>,
) -> Result<Written, Status> {
    let value = super::update::shown(resource, encoded, revision)?;
    Ok(Written { value, revision, created: true, warnings })
}

fn exhausted(resource: &Resource, body: &Value) -> Status {
    let (group, plural) = (resource.id.group, resource.id.plural);
    let prefix = text(body, "/metadata/generateName");
    if prefix.is_empty() {
        return Status::conflict(group, plural, text(body, "/metadata/name"), "please try again");
    }
    let mut status = Status::already_exists(group, plural, prefix);
    status.message =
        format!("{plural} {prefix:?} already exists, the server was not able to generate a unique name for the object");
    status.retry_after_seconds = Some(1);
    status
}
