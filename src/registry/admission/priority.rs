//! `Priority`: a pod has the priority and the preemption policy of its class, and cannot choose others. One class may be that of
//! the pods that name none.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::{Admission, Attempt, Matcher, Operation};
use crate::{parse, store_failure};
use shoal_kube::json::{is_true, number, text};
use shoal_kube::kinds::{PREEMPTION_POLICY, SYSTEM_CLASSES};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Scope};
use shoal_store::{Op, Record, Store};

/// See the module.
pub struct Priority;

/// What a pod has of its class.
struct Class {
    name: String,
    value: i64,
    policy: String,
}

#[async_trait]
impl Admission for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn matcher(&self) -> Matcher {
        Matcher { operations: &[Operation::Create, Operation::Update], resources: &[id::PODS, id::PRIORITY_CLASSES] }
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        if attempt.resource.id != id::PODS {
            return Ok(());
        }
        let name = text(object, "/metadata/name").to_owned();
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        if attempt.operation == Operation::Update {
            keep(attempt.old, spec);
            return Ok(());
        }
        let asked = spec.get("priorityClassName").and_then(Value::as_str).unwrap_or_default();
        let class = if asked.is_empty() { default_class(attempt.store)? } else { class(attempt.store, asked)? };
        let refuse = |why: String| Status::forbidden("", "pods", &name, &why);
        let class = class.ok_or_else(|| refuse(format!("no PriorityClass with name {asked} was found")))?;
        prioritize(spec, class).map_err(refuse)
    }

    /// Only one class is that of pods that name none. Two clients at once can still make two: then the lower one counts.
    async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let name = text(object, "/metadata/name");
        if attempt.resource.id == id::PRIORITY_CLASSES && is_true(object, "/globalDefault") {
            let other = defaults(attempt.store)?.into_iter().find(|class| class.name != name);
            if let Some(Class { name: other, .. }) = other {
                let why = format!("PriorityClass {other} is already marked as default. Only one default can exist");
                return Err(Status::forbidden("scheduling.k8s.io", "priorityclasses", name, &why));
            }
        }
        Ok(Vec::new())
    }
}

/// A class by its name. Those of the system count before they are stored.
fn class(store: &Store, name: &str) -> Result<Option<Class>, Status> {
    if let Some((name, value, _)) = SYSTEM_CLASSES.iter().find(|(known, ..)| *known == name) {
        return Ok(Some(Class { name: (*name).into(), value: *value, policy: PREEMPTION_POLICY.into() }));
    }
    let record = store.get(&ObjectKey::new(id::PRIORITY_CLASSES, "", name));
    record.map(|record| Ok(read(&parse(&record.value)?))).transpose()
}

/// The class of pods that name none.
fn default_class(store: &Store) -> Result<Option<Class>, Status> {
    let lowest = defaults(store)?.into_iter().min_by_key(|class| class.value);
    Ok(lowest.or_else(|| Some(Class { name: String::new(), value: 0, policy: PREEMPTION_POLICY.into() })))
}

fn defaults(store: &Store) -> Result<Vec<Class>, Status> {
    let page = store.list(&Scope::resource(id::PRIORITY_CLASSES, None), None, None, 0);
    let classes = page.map_err(|error| store_failure(&error))?.records;
    Ok(classes
        .iter()
        .filter(|class| is_default(class))
        .filter_map(|class| Some(read(&parse(&class.value).ok()?)))
        .collect())
}

/// Whether pods that name no class are of this one. Found out once a version: every new pod wants to know. One that nobody can
/// read is nobody's.
fn is_default(class: &Record) -> bool {
    const FIELD: &str = "globalDefault";
    let read = || parse(&class.value).map(|class| is_true(&class, "/globalDefault").to_string());
    class.decoded.field(FIELD, read).is_ok_and(|found| found == "true")
}

fn read(class: &Value) -> Class {
    let policy = Some(text(class, "/preemptionPolicy")).filter(|policy| !policy.is_empty());
    Class {
        name: text(class, "/metadata/name").into(),
        value: number(class, "/value"),
        policy: policy.unwrap_or(PREEMPTION_POLICY).into(),
    }
}

fn prioritize(spec: &mut Map<String, Value>, class: Class) -> Result<(), String> {
    if !class.name.is_empty() {
        spec.insert("priorityClassName".into(), class.name.into());
    }
    for (field, what, computed) in [
        ("priority", "integer value of priority", json!(class.value)),
        ("preemptionPolicy", "string value of PreemptionPolicy", json!(class.policy)),
    ] {
        let asked = spec.entry(field).or_insert_with(|| computed.clone());
        if *asked != computed {
            let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            return Err(format!(
                "the {what} ({}) must not be provided in pod spec; priority admission controller computed {} from the given PriorityClass name",
                plain(asked),
                plain(&computed)
            ));
        }
    }
    Ok(())
}

/// An update that leaves them out does not change them.
fn keep(old: Option<&Value>, spec: &mut Map<String, Value>) {
    for field in ["priority", "preemptionPolicy"] {
        if let Some(value) = old.and_then(|old| old.get("spec")?.get(field)) {
            spec.entry(field).or_insert_with(|| value.clone());
        }
    }
}
