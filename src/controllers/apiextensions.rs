//! CustomResourceDefinitions: which of their names are free, and the end of their objects with them.

mod names;

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use self::names::{AcceptedNames, NAME_FIELDS, NameType, Summary, group_of, names_in};
use crate::core::garbage;
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list};
use shoal_kube::kinds::{CLEANUP, custom_storage};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::{Resource, id};
use shoal_kube::validate::ca_bundle::ca_bundle_error;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::rights::controllers::CRD_CONTROLLER;
use shoal_plan::write::Condition;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// How long an emptied definition waits for the garbage collector. A webhook may refuse a dependent's deletion.
const DEPENDENTS_TIMEOUT: Duration = Duration::from_secs(60);
const DEPENDENTS_POLL: Duration = Duration::from_secs(1);

/// Establishes definitions, and empties those that are deleted.
#[derive(Debug, Default)]
pub struct Definitions;

impl Controller for Definitions {
    fn name(&self) -> &'static str {
        CRD_CONTROLLER
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<AcceptedNames>();
    }

    /// A name that one definition gives up may be what another of its group waits for.
    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            let mut keys = snapshot.projection::<AcceptedNames>().affected_by(&object.key);
            keys.push(object.key.clone());
            keys.sort();
            keys.dedup();
            return keys;
        }
        if custom_storage(&object.key.resource).is_none() {
            return Vec::new();
        }
        let definition = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &object.key.resource);
        let is_ending = snapshot.get(&definition).is_some_and(|definition| definition.is_terminating());
        is_ending.then_some(definition).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(definition) = snapshot.get(key) else { return Ok(Plan::default()) };
        if let Some(plan) = wait_for_dependents(definition, snapshot, now) {
            return Ok(plan);
        }
        let commands = if definition.is_terminating() {
            empty(definition, snapshot, now)?
        } else {
            let summary = summary_of(definition, snapshot)?;
            let mut names = judge(key, &summary, &snapshot.projection());
            names.conditions.extend(rules_condition(key, &summary, snapshot));
            report(definition, &summary, &names, now).into_iter().collect()
        };
        Ok(Plan { commands, again_after: None })
    }
}

fn summary_of(definition: &Object, snapshot: &Snapshot) -> Result<Arc<Summary>, DecodeError> {
    let known = snapshot.projection::<AcceptedNames>().summary(&definition.key).cloned();
    known.map_or_else(|| definition.decode().map(Arc::new), Ok)
}

/// What is to be said of a definition: its accepted names, where they are new, and its conditions.
struct Judgement {
    accepted: Option<Value>,
    conditions: Vec<Condition>,
}

fn judge(key: &ObjectKey, summary: &Summary, accepted: &AcceptedNames) -> Judgement {
    let names = &summary.spec.names;
    if let Some((reason, message)) = conflict(key, names, accepted) {
        let mut conditions = vec![("NamesAccepted", false, reason, message)];
        if !summary.has_condition("Established") {
            conditions.push(("Established", false, "NotAccepted", "not all names are accepted".into()));
        }
        return Judgement { accepted: None, conditions };
    }
    // As in Kubernetes, a placeholder keeps the definition from being served until a CA injector has replaced it.
    let established = if !summary.has_condition("Established") && ca_bundle_error(&summary.spec.conversion).is_some() {
        ("Established", false, "InvalidCABundle", "The conversion webhook CABundle is invalid".into())
    } else {
        ("Established", true, "InitialNamesAccepted", "the initial names have been accepted".into())
    };
    let conditions = vec![("NamesAccepted", true, "NoConflicts", "no conflicts found".into()), established];
    Judgement { accepted: Some(names.clone()), conditions }
}

/// Reports validation rules that an earlier release stored and that do not compile. Other definitions get no condition.
fn rules_condition(key: &ObjectKey, summary: &Summary, snapshot: &Snapshot) -> Option<Condition> {
    const NAME: &str = "InvalidValidationRules";
    let (plural, group) = key.name.split_once('.')?;
    let catalog = snapshot.catalog().current();
    match catalog.by_names(group, plural)?.custom()?.uncompiled_rules() {
        Some(message) => Some((NAME, true, "CompilationFailed", message)),
        None => summary.has_condition(NAME).then(|| (NAME, false, "Compiled", "all validation rules compile".into())),
    }
}

/// Reason and message where a name is taken: by a built-in resource, or by a definition that was accepted before.
fn conflict(key: &ObjectKey, names: &Value, accepted: &AcceptedNames) -> Option<(&'static str, String)> {
    let group = group_of(&key.name);
    let built_in: Vec<_> = Catalog::built_in().resources().iter().filter(|row| row.id.group == group).collect();
    NAME_FIELDS.into_iter().find_map(|(field, name_type, reason)| {
        let found = names_in(names, field).find(|name| {
            accepted.is_taken(key, name_type, name) || built_in.iter().any(|row| has_name(row, name_type, name))
        })?;
        Some((reason, format!("{found:?} is already in use")))
    })
}

fn has_name(row: &Resource, name_type: NameType, name: &str) -> bool {
    match name_type {
        NameType::Resource => row.id.plural == name || row.singular == name || row.short_names.contains(&name),
        NameType::Kind => row.kind == name || row.list_kind == name,
    }
}

/// The status write, where it would say something new.
fn report(definition: &Object, seen: &Summary, says: &Judgement, now: Timestamp) -> Option<Command> {
    let (names, known) = (at(&seen.status, "/acceptedNames"), list(&seen.status, "/conditions"));
    let conditions: Vec<Value> = says.conditions.iter().map(|said| write::condition(said, known, now)).collect();
    if says.accepted.as_ref().is_none_or(|accepted| accepted == names)
        && conditions.iter().all(|one| known.contains(one))
    {
        return None;
    }
    let mut status = json!({ "conditions": conditions });
    if let Some(mut accepted) = says.accepted.clone() {
        write::forget_others(names, &mut accepted);
        write::set(&mut status, "acceptedNames", accepted);
    }
    Some(write::status_fields(definition, status))
}

/// The condition of a deleted definition whose objects are gone.
fn emptied() -> Condition {
    ("Terminating", false, "InstanceDeletionCompleted", "removed all instances".into())
}

/// Writes the condition [`emptied`], unless the definition has it.
fn report_emptied(definition: &Object, summary: &Summary, now: Timestamp) -> Option<Command> {
    report(definition, summary, &Judgement { accepted: None, conditions: vec![emptied()] }, now)
}

/// Holds a deleted definition whose objects are gone, but not their dependents. The garbage collector never deletes the
/// dependents of a kind that is not served.
fn wait_for_dependents(definition: &Object, snapshot: &Snapshot, now: Timestamp) -> Option<Plan> {
    if !definition.is_terminating() || snapshot.stored_under(custom_storage(&definition.key.name)?).next().is_some() {
        return None;
    }
    let summary = summary_of(definition, snapshot).ok()?;
    let kind = at(&summary.spec.names, "/kind").as_str()?;
    // The time of this condition is the start of the wait.
    let condition = write::condition(&emptied(), list(&summary.status, "/conditions"), now);
    let waited = now.since(Timestamp::parse(at(&condition, "/lastTransitionTime").as_str()?)?);
    if waited >= DEPENDENTS_TIMEOUT
        || !garbage::has_uncollected_dependents(group_of(&definition.key.name), kind, snapshot)
    {
        return None;
    }
    let status = report_emptied(definition, &summary, now);
    Some(Plan { commands: status.into_iter().collect(), again_after: Some(DEPENDENTS_POLL) })
}

/// Deletes what is left of a definition's objects; where nothing is, lets the definition go.
fn empty(definition: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    if !definition.meta.finalizers.iter().flatten().any(|name| name == CLEANUP) {
        return Ok(Vec::new());
    }
    let storage = custom_storage(&definition.key.name);
    let objects: Vec<_> = storage.into_iter().flat_map(|name| snapshot.stored_under(name)).collect();
    if objects.is_empty() {
        // The controller of another finalizer may wait for the condition.
        if definition.meta.finalizers.iter().flatten().any(|name| name != CLEANUP)
            && let Ok(summary) = summary_of(definition, snapshot)
            && let Some(status) = report_emptied(definition, &summary, now)
        {
            return Ok(vec![status]);
        }
        let mut body = definition.value()?;
        if let Some(finalizers) = body.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut) {
            finalizers.retain(|one| one.as_str() != Some(CLEANUP));
        }
        return Ok(vec![write::replace(definition, None, body)]);
    }
    let commands = write::delete_all(objects.iter().copied());
    if !commands.is_empty() {
        return Ok(commands);
    }
    let message = format!("{} custom resources are waiting for finalizers", objects.len());
    let held = vec![("Terminating", true, "InstanceDeletionInProgress", message)];
    let summary = summary_of(definition, snapshot)?;
    Ok(report(definition, &summary, &Judgement { accepted: None, conditions: held }, now).into_iter().collect())
}

#[cfg(test)]
mod tests;
