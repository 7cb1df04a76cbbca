//! Carries out StorageVersionMigrations.
//!
//! An empty patch makes the registry convert an object to its storage version. The stored objects are the only record of
//! progress, so a migration continues on any voter. It succeeds once no object is in another version, and the
//! definition's `storedVersions` change only if the definition is still the one that was checked.
//!
//! A built-in resource has one storage version, so its objects need no write.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use serde::Deserialize;
use serde_json::{Value, json};

use shoal_kube::json::{is_true, list, text};
use shoal_kube::kinds::custom_storage;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::{Verb, id};
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::rights::controllers::STORAGE_MIGRATOR;
use shoal_plan::write::{self, Condition};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot};

/// The objects of one plan. They are written one after the other, which limits the load on the store.
const BATCH: usize = 100;
/// How long a migration waits for its resource to appear, as in Kubernetes.
const RESOURCE_TIMEOUT: Duration = Duration::from_mins(1);
const RESOURCE_POLL: Duration = Duration::from_secs(2);
/// After this time, a transient error fails the migration.
const RETRY_TIMEOUT: Duration = Duration::from_hours(24);
const MAX_ERROR_CHARS: usize = 1000;
const RUNNING: &str = "The migration is running";
/// The condition of a CustomResourceDefinition.
const MIGRATING: &str = "StorageMigrating";

/// The controller. Its keys are StorageVersionMigrations.
#[derive(Debug, Default)]
pub struct StorageMigrator;

impl Controller for StorageMigrator {
    fn name(&self) -> &'static str {
        STORAGE_MIGRATOR
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        object.key.is(id::STORAGE_VERSION_MIGRATIONS).then(|| object.key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(migration) = Migration::read(key, snapshot, now)? else { return Ok(Plan::default()) };
        let catalog = snapshot.catalog().current();
        let Some(resource) = catalog.by_names(migration.group(), migration.plural()) else {
            if migration.age() < RESOURCE_TIMEOUT {
                return Ok(Plan { commands: Vec::new(), again_after: Some(RESOURCE_POLL) });
            }
            return Ok(Plan::of(migration.finish(Err("resource does not exist in discovery".to_owned()))));
        };
        if ![Verb::Update, Verb::Patch, Verb::List].iter().all(|verb| resource.verbs.contains(verb)) {
            let message = format!("resource {} does not support update, patch and list", resource.id);
            return Ok(Plan::of(migration.finish(Err(message))));
        }
        let Ok(started_at) = text(&migration.body, "/status/resourceVersion").parse() else {
            return Ok(Plan::of(migration.start(snapshot.revision())));
        };
        let storage = resource.storage().to_string();
        let objects: Vec<_> = snapshot.stored_under(&storage).collect();
        // An object that needs no conversion any more is not written, and marks nothing.
        Ok(Plan { commands: migration.advance(&objects, Revision(started_at)), again_after: Some(RESOURCE_POLL) })
    }

    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        let (Some(migration), Command::Patch { key: object, .. }) = (Migration::read(key, snapshot, now)?, command)
        else {
            return Ok(write::refused(key, command, message, snapshot));
        };
        let error: String = format!("{object}: {message}").chars().take(MAX_ERROR_CHARS).collect();
        // Validation and admission would reject the object again. Other errors, as of a webhook that is down, can pass.
        let is_rejected = ["is invalid", "is forbidden", "denied"].iter().any(|words| message.contains(words));
        if is_rejected || migration.age() > RETRY_TIMEOUT {
            return Ok(migration.finish(Err(format!("migration encountered unhandled error: {error}"))));
        }
        // The text of an error can vary, and each write of the status starts another attempt.
        let is_reported = migration.conditions().iter().any(|one| text(one, "/message").contains("transient error"));
        let report = migration.report(&[running(format!("{RUNNING}; transient error: {error}"))]);
        Ok(if is_reported { Vec::new() } else { vec![report] })
    }
}

/// A migration that has not ended.
struct Migration<'a> {
    object: &'a Object,
    body: Value,
    /// The CustomResourceDefinition of its resource, unless that is built in.
    definition: Option<(&'a Object, Value)>,
    now: Timestamp,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredVersion {
    api_version: String,
}

impl<'a> Migration<'a> {
    fn read(key: &ObjectKey, snapshot: &'a Snapshot, now: Timestamp) -> Result<Option<Self>, DecodeError> {
        let Some(object) = snapshot.get(key).filter(|object| !object.is_terminating()) else { return Ok(None) };
        let mut migration = Self { object, body: object.value()?, definition: None, now };
        let is_final =
            |one: &Value| matches!(text(one, "/type"), "Succeeded" | "Failed") && text(one, "/status") == "True";
        if migration.conditions().iter().any(is_final) {
            return Ok(None);
        }
        let name = format!("{}.{}", migration.plural(), migration.group());
        let key = custom_storage(&name).map(|name| ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", name));
        if let Some(definition) = key.and_then(|key| snapshot.get(&key)) {
            migration.definition = Some((definition, definition.value()?));
        }
        Ok(Some(migration))
    }

    fn start(&self, revision: Revision) -> Vec<Command> {
        let message = format!("Migration {} is running", self.object.key.name);
        let mut commands =
            Vec::from_iter(self.report_definition(&(MIGRATING, true, "MigrationRunning", message), None));
        let condition = write::condition(&running(RUNNING.to_owned()), self.conditions(), self.now);
        let status = json!({ "resourceVersion": revision.to_string(), "conditions": [condition] });
        commands.push(write::status_fields(self.object, status));
        commands
    }

    /// Migrates the next batch of `objects`, or ends the migration.
    fn advance(&self, objects: &[&Arc<Object>], started_at: Revision) -> Vec<Command> {
        let Some(version) = self.storage_version() else { return self.finish(Ok(objects.len())) };
        let api_version = format!("{}/{version}", self.group());
        let is_outdated =
            |object: &Object| !object.decode::<StoredVersion>().is_ok_and(|stored| stored.api_version == api_version);
        // Objects that were written since the start need no decoding until the end. They can be in an old version too:
        // deletion and garbage collection change metadata without a conversion.
        let (old, new): (Vec<&Object>, Vec<&Object>) =
            objects.iter().map(|object| &***object).partition(|object| object.revision <= started_at);
        let mut batch: Vec<&Object> = old.iter().copied().filter(|object| is_outdated(object)).take(BATCH).collect();
        let left = batch.last().map_or(0, |last| old.iter().filter(|object| object.key > last.key).count());
        if batch.is_empty() {
            batch = new.into_iter().filter(|object| is_outdated(object)).take(BATCH).collect();
        }
        if batch.is_empty() {
            return self.finish(Ok(objects.len()));
        }
        if let Some(fault) = batch.iter().find_map(|object| object.fault()) {
            return self.finish(Err(format!("migration encountered unhandled error: {fault}")));
        }
        let progress = running(format!("{RUNNING}, {left}/{} objects not yet migrated", objects.len()));
        let rewrite = |object: &&Object| Command::Patch { key: object.key.clone(), subresource: None, body: json!({}) };
        batch.iter().map(rewrite).chain([self.report(&[progress])]).collect()
    }

    /// Ends the migration with the number of its objects, or with an error.
    fn finish(&self, result: Result<usize, String>) -> Vec<Command> {
        let (outcome, definition) = match result {
            Ok(count) => {
                let message = "The migration has succeeded and the stored versions have been updated".to_owned();
                let definition = (MIGRATING, false, "MigrationSucceeded", message);
                let message = format!("Migration completed, {count} objects verified migrated");
                let outcome = ("Succeeded", true, "StorageVersionMigrationSucceeded", message);
                (outcome, self.report_definition(&definition, self.storage_version()))
            }
            Err(message) => {
                let definition = (MIGRATING, false, "MigrationFailed", "The migration has failed".to_owned());
                (("Failed", true, "StorageVersionMigrationFailed", message), self.report_definition(&definition, None))
            }
        };
        let stopped = ("Running", false, "MigrationCompleted", "Migration completed".to_owned());
        definition.into_iter().chain([self.report(&[stopped, outcome])]).collect()
    }

    fn report(&self, conditions: &[Condition]) -> Command {
        let conditions: Vec<_> =
            conditions.iter().map(|one| write::condition(one, self.conditions(), self.now)).collect();
        write::status_fields(self.object, json!({ "conditions": conditions }))
    }

    /// Sets the definition's condition, and its only stored version if one is given.
    fn report_definition(&self, condition: &Condition, stored_version: Option<&str>) -> Option<Command> {
        let (object, body) = self.definition.as_ref()?;
        let mut condition = write::condition(condition, list(body, "/status/conditions"), self.now);
        write::set(&mut condition, "observedGeneration", json!(object.meta.generation));
        let mut status = json!({ "conditions": [condition] });
        if let Some(version) = stored_version {
            write::set(&mut status, "storedVersions", json!([version]));
        }
        Some(write::status_fields(object, status))
    }

    fn storage_version(&self) -> Option<&str> {
        let versions = list(&self.definition.as_ref()?.1, "/spec/versions");
        versions.iter().find(|version| is_true(version, "/storage")).map(|version| text(version, "/name"))
    }

    fn group(&self) -> &str {
        text(&self.body, "/spec/resource/group")
    }

    fn plural(&self) -> &str {
        text(&self.body, "/spec/resource/resource")
    }

    fn conditions(&self) -> &[Value] {
        list(&self.body, "/status/conditions")
    }

    fn age(&self) -> Duration {
        self.now.since(Timestamp::parse(text(&self.body, "/metadata/creationTimestamp")).unwrap_or_default())
    }
}

fn running(message: String) -> Condition {
    ("Running", true, "MigrationRunning", message)
}
