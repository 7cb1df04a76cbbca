//! `Priority`: a pod has the priority and the preemption policy of its class, and cannot choose others. One class may be that of
//! the pods that name none.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::plugin::{Admission, Reinvocation};
use super::projection::ConfigProjection;
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::{is_true, number, text};
use shoal_kube::kinds::{PREEMPTION_POLICY, SYSTEM_CLASSES};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_store::Store;

/// The admission plugin.
pub struct Priority {
    classes: ConfigProjection<Class>,
}

/// A PriorityClass.
#[derive(Clone)]
struct Class {
    name: String,
    value: i64,
    policy: String,
    is_default: bool,
}

impl Class {
    fn built_in(name: &str, value: i64) -> Self {
        Self { name: name.into(), value, policy: PREEMPTION_POLICY.into(), is_default: false }
    }

    fn read(class: &Value) -> Self {
        let policy = Some(text(class, "/preemptionPolicy")).filter(|policy| !policy.is_empty());
        Self {
            name: text(class, "/metadata/name").into(),
            value: number(class, "/value"),
            policy: policy.unwrap_or(PREEMPTION_POLICY).into(),
            is_default: is_true(class, "/globalDefault"),
        }
    }
}

impl Priority {
    pub fn new() -> Self {
        Self { classes: ConfigProjection::new(id::PRIORITY_CLASSES, |class| Some(Class::read(&class))) }
    }

    /// The class called `name`, or the default class if `name` is empty. The system classes exist before they are stored.
    fn class(&self, store: &Store, name: &str) -> Result<Option<Class>, Status> {
        if let Some((name, value, _)) = SYSTEM_CLASSES.iter().find(|(known, ..)| *known == name) {
            return Ok(Some(Class::built_in(name, *value)));
        }
        let classes = self.classes.get(store, "")?;
        if !name.is_empty() {
            return Ok(classes.get(name).cloned());
        }
        let defaults = classes.iter().map(|(_, class)| class).filter(|class| class.is_default);
        Ok(Some(defaults.min_by_key(|class| class.value).cloned().unwrap_or_else(|| Class::built_in("", 0))))
    }
}

#[async_trait]
impl Admission for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        [id::PODS, id::PRIORITY_CLASSES]
            .into_iter()
            .any(|resource| request.creates(resource) || request.updates(resource))
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if request.resource.id != id::PODS {
            return Ok(());
        }
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        if request.operation == Operation::Update {
            keep(request.old, spec);
            return Ok(());
        }
        let name = spec.get("priorityClassName").and_then(Value::as_str).unwrap_or_default();
        let class =
            self.class(request.store, name)?.ok_or_else(|| format!("no PriorityClass with name {name} was found"));
        class.and_then(|class| prioritize(spec, class)).map_err(|reason| request.forbidden(object, &reason))
    }

    /// Allows only one default class. Concurrent requests can still create two; the lower one then applies.
    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if request.resource.id != id::PRIORITY_CLASSES || !is_true(object, "/globalDefault") {
            return Ok(());
        }
        let classes = self.classes.get(request.store, "")?;
        let Some((other, _)) = classes.iter().find(|(name, class)| class.is_default && *name != request.name) else {
            return Ok(());
        };
        let reason = format!("PriorityClass {other} is already marked as default. Only one default can exist");
        Err(request.forbidden(object, &reason))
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
