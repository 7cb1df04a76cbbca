//! What a planner may ask for. The executor makes no choice of its own; a stale command loses by its revision.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rights::Access;
use shoal_kube::resource::id;
pub use shoal_kube::strategy::Propagation;
use shoal_model::{ObjectKey, ResourceId, Revision};

/// One write, carried out through the same request path (admission, strategy, store) that clients use.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Creates an object. `body.metadata` has `name` or `generateName`. "Already exists" is not a failure.
    Create {
        /// What.
        resource: ResourceId,
        /// Empty for cluster-scoped objects.
        namespace: String,
        /// The object.
        body: Value,
    },
    /// Replaces an object, or one of its subresources (`status`, `scale`), read at `revision`.
    Update {
        /// Which.
        key: ObjectKey,
        /// `None` for the object itself.
        subresource: Option<&'static str>,
        /// The revision that the body was made from; a conflict means: plan again.
        revision: Revision,
        /// The whole object.
        body: Value,
    },
    /// Merge-patches (RFC 7396) an object or a subresource, whatever its revision.
    Patch {
        /// Which.
        key: ObjectKey,
        /// `None` for the object itself.
        subresource: Option<&'static str>,
        /// The merge patch.
        body: Value,
    },
    /// Applies a status or annotations by force, under the writer's own manager name. It never creates an object.
    Apply {
        /// Which.
        key: ObjectKey,
        /// `status`, or `None` for annotations alone.
        subresource: Option<&'static str>,
        /// Only this incarnation, where given.
        uid: Option<String>,
        /// Only this version, where given; a conflict means: plan again.
        revision: Option<Revision>,
        /// `status` and `metadata.annotations`, as [`shoal_kube::managed::merge_own`] merges them: what it does not name stays, and
        /// what is null goes.
        body: Value,
    },
    /// Binds a pod to a node.
    Bind {
        /// The pod.
        key: ObjectKey,
        /// The pod's uid, as planned from.
        uid: String,
        /// The node.
        node: String,
    },
    /// Deletes an object. "Not found" is not a failure.
    Delete {
        /// Which.
        key: ObjectKey,
        /// Only this incarnation, where given.
        uid: Option<String>,
        /// Only this version, where given; a conflict means: plan again.
        revision: Option<Revision>,
        /// `Background`, `Foreground` or `Orphan`; `None` for the resource's default.
        propagation: Option<Propagation>,
        /// Grace in seconds; `None` for the object's own.
        grace_seconds: Option<i64>,
    },
    /// Records an event about an object (series and counting are the recorder's).
    Event {
        /// About which.
        regarding: Box<Regarding>,
        /// `Normal` or `Warning`.
        warning: bool,
        /// CamelCase reason, e.g. `FailedScheduling`.
        reason: Cow<'static, str>,
        /// For people.
        message: String,
    },
}

impl Command {
    /// What it asks to do, as roles are about it.
    pub fn access(&self) -> Access<'_> {
        let create = |resource: ResourceId, namespace| {
            let (group, resource) = (resource.group, resource.plural);
            Access::Object { verb: "create", group, resource, subresource: "", namespace, name: "" }
        };
        let (verb, key, subresource) = match self {
            Self::Create { resource, namespace, .. } => return create(*resource, namespace.as_str()),
            Self::Event { regarding, .. } => return create(id::EVENTS, &*regarding.key.namespace),
            Self::Update { key, subresource, .. } => ("update", key, *subresource),
            Self::Patch { key, subresource, .. } | Self::Apply { key, subresource, .. } => ("patch", key, *subresource),
            Self::Bind { key, .. } => ("create", key, Some("binding")),
            Self::Delete { key, .. } => ("delete", key, None),
        };
        let ((group, resource), subresource) = (key.group_plural(), subresource.unwrap_or_default());
        Access::Object { verb, group, resource, subresource, namespace: &key.namespace, name: &key.name }
    }

    /// What it does, in a word, for logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Create { .. } => "create",
            Self::Update { .. } => "update",
            Self::Patch { .. } => "patch",
            Self::Apply { .. } => "apply",
            Self::Bind { .. } => "bind",
            Self::Delete { .. } => "delete",
            Self::Event { .. } => "event",
        }
    }
}

/// The object that an event is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regarding {
    /// Where it lives.
    pub key: ObjectKey,
    /// `v1`, `apps/v1`, ...
    pub api_version: String,
    /// `Pod`, ...
    pub kind: String,
    /// Its uid.
    pub uid: String,
    /// Sub-part, e.g. `spec.containers{web}`; empty for the whole.
    pub field_path: String,
}
