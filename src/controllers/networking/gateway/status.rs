//! The status of all kinds of Gateway API, as far as this controller owns it, and the command that writes it.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use shoal_kube::json::{at, list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::Timestamp;
use shoal_plan::cluster::worker_scope::gateway::{BACKEND_TLS_POLICIES, GATEWAY_CLASSES, GATEWAYS, LISTENER_SETS};
use shoal_plan::{Command, write};

/// The `controllerName` of the built-in proxy.
pub const CONTROLLER: &str = "shoal.dev/gateway";
/// The top-level conditions that this controller sets.
const OWN_CONDITIONS: [&str; 4] = ["Accepted", "Programmed", "ResolvedRefs", "InsecureFrontendValidationMode"];
/// The CRDs limit the length of a message; it can quote a user's regular expression.
const MAX_MESSAGE_CHARS: usize = 2048;
/// The lengths that the CRDs permit.
const MAX_PARENTS: usize = 32;
const MAX_ANCESTORS: usize = 16;

/// The reason and message of a condition that reports a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

/// A condition without its `lastTransitionTime`, which is added when it is written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObservedCondition {
    pub r#type: Cow<'static, str>,
    pub status: Cow<'static, str>,
    pub reason: Cow<'static, str>,
    pub message: String,
    pub observed_generation: i64,
}

/// The union of the status fields of all kinds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<ObservedCondition>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<Address>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<ListenerStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attached_listener_sets: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub supported_features: Vec<Feature>,
    /// The parents of a route, or the ancestors of a policy.
    #[serde(alias = "ancestors", skip_serializing)]
    pub parents: Vec<ParentStatus>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Address {
    pub r#type: Option<String>,
    pub value: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Feature {
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerStatus {
    pub name: String,
    pub supported_kinds: Vec<GroupKind>,
    pub attached_routes: usize,
    pub conditions: Vec<ObservedCondition>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupKind {
    pub group: Option<String>,
    pub kind: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ParentStatus {
    #[serde(alias = "ancestorRef")]
    pub parent_ref: ObjectRef,
    pub controller_name: Cow<'static, str>,
    pub conditions: Vec<ObservedCondition>,
}

/// A reference to a parent, a backend, a certificate or the target of a policy. The defaults depend on the field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectRef {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

impl Problem {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

impl ObjectRef {
    /// The group and the kind, with the defaults of the field.
    pub fn group_kind<'a>(&'a self, group: &'a str, kind: &'a str) -> (&'a str, &'a str) {
        (self.group.as_deref().unwrap_or(group), self.kind.as_deref().unwrap_or(kind))
    }
}

impl ObservedCondition {
    /// A condition about the current generation of `object`.
    pub fn new(object: &Object, name: &'static str, is_true: bool, problem: &Problem) -> Self {
        Self {
            r#type: name.into(),
            status: if is_true { "True" } else { "False" }.into(),
            reason: problem.reason.into(),
            message: problem.message.chars().take(MAX_MESSAGE_CHARS).collect(),
            observed_generation: object.meta.generation.unwrap_or_default(),
        }
    }

    /// True with its own name as the reason, or false because of `problem`.
    pub fn unless(object: &Object, name: &'static str, problem: Option<&Problem>) -> Self {
        Self::new(object, name, problem.is_none(), problem.unwrap_or(&Problem::new(name, "")))
    }
}

impl Status {
    /// Drops the conditions and entries of other controllers.
    pub fn retain_own(&mut self) {
        self.conditions.retain(|condition| OWN_CONDITIONS.contains(&&*condition.r#type));
        self.parents.retain(|parent| parent.controller_name == CONTROLLER);
    }

    /// The command that replaces this controller's part of the status. `None` if other controllers leave no room.
    pub fn write(&self, object: &Object, now: Timestamp) -> Result<Option<Command>, DecodeError> {
        let stored = object.value()?;
        let stored = at(&stored, "/status");
        if ![GATEWAY_CLASSES, GATEWAYS, LISTENER_SETS].into_iter().any(|resource| object.key.is(resource)) {
            return Ok(self.write_parents(object, stored, now));
        }
        let mut wanted = write::to_value(object, self)?;
        add_transition_times(&mut wanted, stored, now);
        for listener in wanted.get_mut("listeners").and_then(Value::as_array_mut).into_iter().flatten() {
            let before = list(stored, "/listeners").iter().find(|one| at(one, "/name") == at(listener, "/name"));
            add_transition_times(listener, before.unwrap_or(&Value::Null), now);
        }
        write::status(object, &wanted, &OWN_CONDITIONS).map(Some)
    }

    fn write_parents(&self, object: &Object, stored: &Value, now: Timestamp) -> Option<Command> {
        let (field, reference, limit) = if object.key.is(BACKEND_TLS_POLICIES) {
            ("ancestors", "ancestorRef", MAX_ANCESTORS)
        } else {
            ("parents", "parentRef", MAX_PARENTS)
        };
        let before = list(stored, &format!("/{field}"));
        let is_own = |entry: &&Value| text(entry, "/controllerName") == CONTROLLER;
        let own = self.parents.iter().map(|parent| {
            let mut entry =
                json!({ reference: parent.parent_ref, "controllerName": CONTROLLER, "conditions": parent.conditions });
            let former = before.iter().filter(is_own).find(|one| one.get(reference) == entry.get(reference));
            add_transition_times(&mut entry, former.unwrap_or(&Value::Null), now);
            entry
        });
        let all: Vec<Value> = before.iter().filter(|entry| !is_own(entry)).cloned().chain(own).take(limit).collect();
        (all != before).then(|| write::status_fields(object, json!({ field: all })))
    }
}

/// A condition keeps its time for as long as its status is unchanged.
fn add_transition_times(wanted: &mut Value, before: &Value, now: Timestamp) {
    for condition in wanted.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let is_same = |one: &&Value| ["/type", "/status"].iter().all(|field| at(one, field) == at(condition, field));
        let since = list(before, "/conditions").iter().find(is_same).and_then(|one| one.get("lastTransitionTime"));
        write::set(condition, "lastTransitionTime", since.cloned().unwrap_or_else(|| now.rfc3339().into()));
    }
}
