//! CustomResourceDefinitions: which of their names are free, and the end of their objects with them.

use rand::RngCore;
use serde_json::{Value, json};

use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list};
use shoal_kube::kinds::{CLEANUP, custom_storage, is_established};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::rights::controllers::CRD_CONTROLLER;
use shoal_plan::write::Condition;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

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

    /// A name that one definition gives up may be what another of its group waits for.
    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            let group = group_of(&object.key.name);
            let all = snapshot.list(id::CUSTOM_RESOURCE_DEFINITIONS, None).map(|other| &other.key);
            return all.filter(|key| group_of(&key.name) == group).cloned().collect();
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
        _rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        let Some(definition) = snapshot.get(key) else { return Ok(Plan::default()) };
        let commands = if definition.is_terminating() {
            empty(definition, snapshot, now)?
        } else {
            let names = judge(definition, snapshot)?;
            report(definition, &names, now)?.into_iter().collect()
        };
        Ok(Plan { commands, again_after: None })
    }
}

/// The group in the name of a definition, `<plural>.<group>`.
fn group_of(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, group)| group)
}

/// What is to be said of a definition: its accepted names, where they are new, and its conditions.
struct Judgement {
    accepted: Option<Value>,
    conditions: Vec<Condition>,
}

fn judge(definition: &Object, snapshot: &Snapshot) -> Result<Judgement, DecodeError> {
    let value = definition.value()?;
    let names = value.pointer("/spec/names").cloned().unwrap_or_default();
    if let Some((reason, message)) = conflict(definition, &names, snapshot) {
        let mut conditions = vec![("NamesAccepted", false, reason, message)];
        if !is_established(&value) {
            conditions.push(("Established", false, "NotAccepted", "not all names are accepted".into()));
        }
        return Ok(Judgement { accepted: None, conditions });
    }
    let conditions = vec![
        ("NamesAccepted", true, "NoConflicts", "no conflicts found".into()),
        ("Established", true, "InitialNamesAccepted", "the initial names have been accepted".into()),
    ];
    Ok(Judgement { accepted: Some(names), conditions })
}

/// Reason and message where a name is taken: by a built-in resource, or by a definition that was accepted before.
fn conflict(definition: &Object, names: &Value, snapshot: &Snapshot) -> Option<(&'static str, String)> {
    let group = group_of(&definition.key.name);
    let (mut resources, mut kinds) = (Vec::new(), Vec::new());
    for row in Catalog::built_in().resources().iter().filter(|row| row.id.group == group) {
        resources.extend([row.id.plural.to_owned(), row.singular.clone()]);
        resources.extend(row.short_names.iter().map(|name| (*name).to_owned()));
        kinds.extend([row.kind.to_owned(), row.list_kind.clone()]);
    }
    let others = snapshot.list(id::CUSTOM_RESOURCE_DEFINITIONS, None);
    for other in others.filter(|other| other.key != definition.key && group_of(&other.key.name) == group) {
        let Ok(other) = other.value() else { continue };
        let accepted = other.pointer("/status/acceptedNames").cloned().unwrap_or_default();
        resources.extend(["plural", "singular", "shortNames"].iter().flat_map(|name| texts(&accepted, name)));
        kinds.extend(["kind", "listKind"].iter().flat_map(|name| texts(&accepted, name)));
    }
    let claims = [
        ("plural", "PluralConflict", &resources),
        ("singular", "SingularConflict", &resources),
        ("shortNames", "ShortNamesConflict", &resources),
        ("kind", "KindConflict", &kinds),
        ("listKind", "ListKindConflict", &kinds),
    ];
    claims.into_iter().find_map(|(name, reason, taken)| {
        let found = texts(names, name).into_iter().find(|claimed| taken.contains(claimed))?;
        Some((reason, format!("{found:?} is already in use")))
    })
}

/// A name, or a list of them; none where it is empty.
fn texts(names: &Value, field: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    match names.get(field) {
        Some(Value::Array(list)) => list.iter().filter_map(text).collect(),
        Some(one) => text(one).into_iter().collect(),
        None => Vec::new(),
    }
}

/// The status write, where it would say something new.
fn report(definition: &Object, says: &Judgement, now: Timestamp) -> Result<Option<Command>, DecodeError> {
    let seen = definition.value()?;
    let (names, known) = (at(&seen, "/status/acceptedNames"), list(&seen, "/status/conditions"));
    let conditions: Vec<Value> = says.conditions.iter().map(|said| write::condition(said, known, now)).collect();
    if says.accepted.as_ref().is_none_or(|accepted| accepted == names)
        && conditions.iter().all(|one| known.contains(one))
    {
        return Ok(None);
    }
    let mut status = json!({ "conditions": conditions });
    if let Some(mut accepted) = says.accepted.clone() {
        write::forget_others(names, &mut accepted);
        write::set(&mut status, "acceptedNames", accepted);
    }
    Ok(Some(write::status_fields(definition, status)))
}

/// Deletes what is left of a definition's objects; where nothing is, lets the definition go.
fn empty(definition: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    if !definition.meta.finalizers.iter().flatten().any(|name| name == CLEANUP) {
        return Ok(Vec::new());
    }
    let storage = custom_storage(&definition.key.name);
    let objects: Vec<_> = storage.into_iter().flat_map(|name| snapshot.stored_under(name)).collect();
    if objects.is_empty() {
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
    Ok(report(definition, &Judgement { accepted: None, conditions: held }, now)?.into_iter().collect())
}

#[cfg(test)]
mod tests;
