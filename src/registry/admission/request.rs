//! A client's request, as admission plugins see it.

use parking_lot::Mutex;
use serde_json::Value;

use super::metrics::AdmissionMetrics;
use crate::annotations::AuditAnnotations;
use crate::convert::Conversions;
use crate::identity::Identity;
use crate::options::{DeleteOptions, WriteOptions};
use crate::webhook_calls::WebhookCalls;
use crate::webhook_client::WebhookClient;
use shoal_kube::catalog::SharedCatalog;
use shoal_kube::json::text;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::ResourceId;
use shoal_policy::matching::MatchResources;
use shoal_store::Store;
use shoal_world::clock::Clock;
use shoal_world::entropy::Entropy;

/// Maximum number of warnings from admission in one response.
const MAX_WARNINGS: usize = 100;
/// Maximum length of one warning, in bytes.
const MAX_WARNING_BYTES: usize = 4096;

/// The operation of a request, as in Kubernetes' `AdmissionReview`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Creates an object. Includes bindings, evictions, token requests and reviews.
    Create,
    /// Replaces, patches or applies to an existing object.
    Update,
    /// Deletes an object.
    Delete,
    /// Opens an `exec`, `attach`, `portforward` or `proxy` connection.
    Connect,
}

impl Operation {
    /// The name in rules and in an `AdmissionReview`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The options of a request.
#[derive(Debug, Clone, Copy)]
pub enum RequestOptions<'a> {
    /// `CreateOptions` or `UpdateOptions`.
    Write(&'a WriteOptions),
    /// `DeleteOptions`.
    Delete(&'a DeleteOptions),
    /// For [`Operation::Connect`], whose options are the object.
    None,
}

/// Collects the warnings that plugins send to the client.
#[derive(Debug, Default)]
pub struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    /// Adds a warning. Truncates a long one, and drops duplicates and all after the first hundred.
    pub fn add(&self, warning: impl Into<String>) {
        let mut warning = warning.into();
        warning.truncate(warning.floor_char_boundary(MAX_WARNING_BYTES));
        let mut all = self.0.lock();
        if all.len() < MAX_WARNINGS && !all.contains(&warning) {
            all.push(warning);
        }
    }

    /// The warnings, in the order in which they were added.
    pub fn into_vec(self) -> Vec<String> {
        self.0.into_inner()
    }
}

/// The attributes of a request. The object is passed separately; it is `null` for [`Operation::Delete`].
#[derive(Clone, Copy)]
pub struct AdmissionRequest<'a> {
    /// The acting user.
    pub identity: &'a Identity,
    /// The causal ID of the request, for tracing.
    pub cause: u64,
    /// The operation.
    pub operation: Operation,
    /// The resource in the requested group and version, which may differ from the stored ones.
    pub resource: &'a Resource,
    /// `None` for the object itself.
    pub subresource: Option<&'a str>,
    /// Empty for cluster-scoped objects.
    pub namespace: &'a str,
    /// Empty during the mutation of a create with `generateName`.
    pub name: &'a str,
    /// The existing object of an update or a delete, with the same kind and version as the request's object.
    pub old: Option<&'a Value>,
    /// Set if the objects lack parts, because no external plugin matched when the attempt began. None is then called.
    pub is_detached: bool,
    /// If set, nothing is stored and plugins must have no side effects.
    pub dry_run: bool,
    /// The client's options.
    pub options: RequestOptions<'a>,
    /// Receives warnings for the response.
    pub warnings: &'a Warnings,
    /// Receives annotations for the audit event.
    pub audit: &'a AuditAnnotations,
    /// The local replica.
    pub store: &'a Store,
    /// The node's clock.
    pub clock: &'a dyn Clock,
    /// The served resources.
    pub catalog: &'a SharedCatalog,
    /// Converts objects to the version that a rule matched.
    pub conversions: &'a Conversions,
    /// The metrics of webhooks and policies.
    pub metrics: &'a AdmissionMetrics,
    /// Calls webhooks.
    pub webhook_client: &'a WebhookClient,
    /// Tracks those calls.
    pub webhook_calls: &'a WebhookCalls,
    /// The source of random names.
    pub entropy: &'a dyn Entropy,
}

impl AdmissionRequest<'_> {
    /// The `apiVersion` and `kind` of the request's object, such as `autoscaling/v1` and `Scale`.
    pub fn kind(&self) -> (String, &str) {
        let Some(subresource) = self.subresource.and_then(|name| self.resource.subresource(name)) else {
            return (self.resource.api_version(), self.resource.kind);
        };
        let api_version = match subresource.group_version {
            Some(("", version)) => version.to_owned(),
            Some((group, version)) => format!("{group}/{version}"),
            None => self.resource.api_version(),
        };
        (api_version, subresource.kind)
    }

    /// Whether the request creates an object of `resource`, not of one of its subresources.
    pub fn creates(&self, resource: ResourceId) -> bool {
        self.operation == Operation::Create && self.subresource.is_none() && self.resource.id == resource
    }

    /// Whether the request updates an object of `resource`, not one of its subresources.
    pub fn updates(&self, resource: ResourceId) -> bool {
        self.operation == Operation::Update && self.subresource.is_none() && self.resource.id == resource
    }

    /// Whether the rules of a webhook or a policy can select the request. Selectors and conditions are not tested.
    pub fn may_match(&self, rules: &MatchResources) -> bool {
        rules.may_match(self.operation.as_str(), self.resource, self.subresource.unwrap_or_default())
    }

    /// Whether the request creates a review, such as a TokenReview, which is never stored.
    pub fn is_review(&self) -> bool {
        matches!(self.resource.id.group, "authentication.k8s.io" | "authorization.k8s.io")
    }

    /// A 403 response. As in Kubernetes, it names an object that has no name yet by its `generateName`.
    pub fn forbidden(&self, object: &Value, reason: &str) -> Status {
        let name = if self.name.is_empty() { text(object, "/metadata/generateName") } else { self.name };
        Status::forbidden(self.resource.id.group, self.resource.id.plural, name, reason)
    }
}
