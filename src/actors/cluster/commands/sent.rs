//! Planned commands as they travel: bodies are JSON, read within the bounds of a client's request.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use shoal_kube::catalog::Catalog;
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::json;
use shoal_kube::managed::merge_conditions;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::command::{Propagation, Regarding};
use shoal_plan::storage::volume_snapshot::SNAPSHOT_CONTENTS;
use shoal_plan::{Command, write};

const CONDITIONS: &str = "/status/conditions";
/// Most conditions that a node says in one apply: each is looked for among all that the object has.
const MAX_CONDITIONS: usize = 16;

/// A command of a node. Variants are only added at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Sent {
    /// [`Command::Create`].
    Create {
        /// Group of the resource; empty for core.
        group: String,
        /// Its name, as in paths.
        plural: String,
        /// Empty for cluster-scoped objects.
        namespace: String,
        /// The object.
        body: Bytes,
    },
    /// [`Command::Update`].
    Update {
        /// Which.
        key: ObjectKey,
        /// Of which part.
        subresource: Option<String>,
        /// Read at.
        revision: Revision,
        /// The object.
        body: Bytes,
    },
    /// [`Command::Patch`], and [`Command::Apply`] as the merge patch that does the same: a release that knows no applies ignores
    /// `applied`, and patches.
    Patch {
        /// Which.
        key: ObjectKey,
        /// Of which part.
        subresource: Option<String>,
        /// The merge patch.
        body: Bytes,
        /// Where it is an apply: the types of the conditions that it says. The patch has those of others too.
        #[serde(default)]
        applied: Option<Vec<String>>,
    },
    /// [`Command::Delete`].
    Delete {
        /// Which.
        key: ObjectKey,
        /// Only this incarnation.
        uid: Option<String>,
        /// Only this version.
        revision: Option<Revision>,
        /// What happens to what it owns.
        propagation: Option<Propagation>,
        /// Seconds.
        grace_seconds: Option<i64>,
    },
    /// [`Command::Event`].
    Event {
        /// About which.
        regarding: Box<Regarding>,
        /// `Normal` or `Warning`.
        warning: bool,
        /// CamelCase.
        reason: String,
        /// For people.
        message: String,
    },
}

impl Sent {
    /// A command to send; `known` gives this node's copy of an object.
    ///
    /// # Errors
    /// Where no node has business with it.
    pub fn new(command: Command, known: impl FnOnce(&ObjectKey) -> Option<Bytes>) -> Result<Self, Status> {
        let part = |subresource: Option<&str>| subresource.map(str::to_owned);
        Ok(match command {
            Command::Create { resource, namespace, body } => {
                let (group, plural) = (resource.group.to_owned(), resource.plural.to_owned());
                Self::Create { group, plural, namespace, body: text(&body) }
            }
            Command::Update { key, subresource, revision, body } => {
                Self::Update { key, subresource: part(subresource), revision, body: text(&body) }
            }
            Command::Patch { key, subresource, body } => {
                Self::Patch { key, subresource: part(subresource), body: text(&body), applied: None }
            }
            Command::Apply { key, subresource, uid, revision, mut body } => {
                let applied = Some(add_other_conditions(&mut body, || known(&key)));
                for (name, said) in [("uid", uid), ("resourceVersion", revision.map(|revision| revision.to_string()))] {
                    said.into_iter().for_each(|said| write::set_at(&mut body, &["metadata", name], said));
                }
                Self::Patch { key, subresource: part(subresource), body: text(&body), applied }
            }
            Command::Delete { key, uid, revision, propagation, grace_seconds } => {
                Self::Delete { key, uid, revision, propagation, grace_seconds }
            }
            Command::Event { regarding, warning, reason, message } => {
                Self::Event { regarding, warning, reason: reason.into_owned(), message }
            }
            Command::Bind { .. } => return Err(Status::bad_request("a node may not bind pods")),
        })
    }

    /// The length of the JSON body, in bytes.
    pub fn body_size(&self) -> usize {
        match self {
            Self::Create { body, .. } | Self::Update { body, .. } | Self::Patch { body, .. } => body.len(),
            Self::Delete { .. } | Self::Event { .. } => 0,
        }
    }

    /// The command that it says.
    ///
    /// # Errors
    /// 400 where it names what there is not, or its body cannot be read.
    pub fn read(self) -> Result<Command, Status> {
        Ok(match self {
            Self::Create { group, plural, namespace, body } => {
                let row = Catalog::built_in().by_names(&group, &plural);
                let resource = row.ok_or_else(|| unknown(&plural))?.id;
                Command::Create { resource, namespace, body: value(&body)? }
            }
            Self::Update { key, subresource, revision, body } => {
                let subresource = part_of(row_of(&key)?, subresource)?;
                Command::Update { key, subresource, revision, body: value(&body)? }
            }
            Self::Patch { key, subresource, body, applied } => {
                // The only custom resource that a node writes.
                let is_snapshot = key.is(SNAPSHOT_CONTENTS) && subresource.as_deref() == Some("status");
                let subresource = if is_snapshot { Some("status") } else { part_of(row_of(&key)?, subresource)? };
                let body = value(&body)?;
                match applied {
                    Some(types) => apply(key, subresource, body, &types)?,
                    None => Command::Patch { key, subresource, body },
                }
            }
            Self::Delete { key, uid, revision, propagation, grace_seconds } => {
                row_of(&key)?;
                Command::Delete { key, uid, revision, propagation, grace_seconds }
            }
            Self::Event { regarding, warning, reason, message } => {
                Command::Event { regarding, warning, reason: reason.into(), message }
            }
        })
    }
}

/// Makes the conditions of a configuration the whole list that a merge patch needs; gives the types that it had.
fn add_other_conditions(body: &mut Value, known: impl FnOnce() -> Option<Bytes>) -> Vec<String> {
    #[derive(Deserialize)]
    struct Known {
        status: KnownStatus,
    }
    #[derive(Deserialize)]
    struct KnownStatus {
        conditions: Vec<Value>,
    }
    let Some(Value::Array(said)) = body.pointer_mut(CONDITIONS) else { return Vec::new() };
    let types = said.iter().map(|one| json::text(one, "/type").to_owned()).collect();
    let known = known().and_then(|bytes| serde_json::from_slice::<Known>(&bytes).ok());
    *said = merge_conditions(known.map(|known| known.status.conditions).unwrap_or_default(), said);
    types
}

/// The apply that travels as this merge patch.
fn apply(
    key: ObjectKey,
    subresource: Option<&'static str>,
    mut body: Value,
    types: &[String],
) -> Result<Command, Status> {
    if types.len() > MAX_CONDITIONS {
        return Err(Status::bad_request(format!("a node may report at most {MAX_CONDITIONS} conditions at once")));
    }
    if let Some(Value::Array(all)) = body.pointer_mut(CONDITIONS) {
        let said = |name: &String| all.iter().find(|one| json::text(one, "/type") == name).cloned();
        *all = types.iter().map(|name| said(name).unwrap_or_else(|| write::no_condition(name))).collect();
    }
    let mut take = |name: &str| Some(body.get_mut("metadata")?.as_object_mut()?.remove(name)?.as_str()?.to_owned());
    let (uid, revision) = (take("uid"), take("resourceVersion"));
    let revision = revision.map(|said| said.parse().map(Revision)).transpose();
    let revision = revision.map_err(|_| Status::bad_request("the resourceVersion is not a number"))?;
    if let Some(parts) = body.as_object_mut() {
        parts.retain(|name, part| name != "metadata" || part.as_object().is_none_or(|fields| !fields.is_empty()));
    }
    Ok(Command::Apply { key, subresource, uid, revision, body })
}

fn text(body: &Value) -> Bytes {
    body.to_string().into()
}

fn value(body: &Bytes) -> Result<Value, Status> {
    let value = decode::decode(body, Format::Json, Limits::REQUEST)?.value;
    if value.is_object() { Ok(value) } else { Err(Status::bad_request("the body must be an object")) }
}

fn row_of(key: &ObjectKey) -> Result<&'static Resource, Status> {
    Catalog::built_in().of_key(key).map(|row| &**row).ok_or_else(|| unknown(&key.resource))
}

fn part_of(row: &Resource, name: Option<String>) -> Result<Option<&'static str>, Status> {
    let Some(name) = name else { return Ok(None) };
    row.subresource(&name)
        .filter(|part| part.unbuilt.is_none() && !part.connects())
        .map(|part| Some(part.name))
        .ok_or_else(|| unknown(&name))
}

fn unknown(what: &str) -> Status {
    Status::bad_request(format!("no such resource: {what:?}"))
}
