//! Authorization: whether an identity may do what a request asks. Authorizers are asked in turn, and the first that has an
//! opinion decides.
//!
//! Rooms: `node` what nodes may, `roles` what roles allow, `default_roles` what holds before they exist, `command` planned commands as requests.

mod command;
mod default_roles;
pub mod node;
mod roles;

use std::fmt;
use std::sync::Arc;

use super::identity::{Identity, MASTERS};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::FieldSelector;
use shoal_plan::rights::controllers;
use shoal_plan::rights::{Access, BindingMatch, PolicyRule, Rights};
use shoal_view::ObjectCache;

pub use command::action_of;
pub use shoal_model::well_known::EXPLAIN_PREFIX;

/// What a request asks to do.
#[derive(Debug, Clone)]
pub struct RequestAttributes<'a> {
    /// Who.
    pub identity: &'a Identity,
    /// `get`, `list`, `create`, ...; the method in lower case for paths without a resource.
    pub verb: &'a str,
    /// The path.
    pub path: &'a str,
    /// What it names; `None` for paths without a resource.
    pub object: Option<Named<'a>>,
}

impl<'a> RequestAttributes<'a> {
    /// What is asked for, as rules are about it.
    pub fn access(&self) -> Access<'a> {
        let verb = self.verb;
        let Some(named) = &self.object else { return Access::Path { verb, path: self.path } };
        // Kubernetes compares rules with the joined text, so an access review may name `pods/status` as its resource.
        // prometheus-operator does. The resource of a well-formed request path has no slash.
        let joined = named.plural.split_once('/').filter(|(_, rest)| named.subresource.is_empty() && !rest.is_empty());
        let (resource, subresource) = joined.unwrap_or((named.plural, named.subresource));
        Access::Object { verb, group: named.group, resource, subresource, namespace: named.namespace, name: named.name }
    }
}

/// The objects that a path names.
#[derive(Debug, Clone)]
pub struct Named<'a> {
    /// Its group; empty for core.
    pub group: &'a str,
    /// Its plural name.
    pub plural: &'a str,
    /// Empty for none.
    pub subresource: &'a str,
    /// Empty for all, and for cluster-scoped objects.
    pub namespace: &'a str,
    /// Empty for all.
    pub name: &'a str,
    /// Of all, those that are selected.
    pub fields: &'a FieldSelector,
}

/// Selects everything.
pub static ALL_FIELDS: FieldSelector = FieldSelector { terms: Vec::new() };

impl<'a> Named<'a> {
    /// Objects of a resource: one by its name, or all in a namespace or everywhere.
    pub fn of(resource: &'a Resource, subresource: &'a str, namespace: &'a str, name: &'a str) -> Self {
        let (group, plural) = (resource.id.group, resource.id.plural);
        // As in a request path, a Namespace is authorized within itself, so that a RoleBinding can grant it.
        let namespace = if resource.id == id::NAMESPACES { name } else { namespace };
        Self { group, plural, subresource, namespace, name, fields: &ALL_FIELDS }
    }

    /// Whether only objects are asked for whose `field` is `value`.
    pub fn selects(&self, field: &str, value: &str) -> bool {
        self.fields.terms.iter().any(|term| term.equal && term.path == field && term.value == value)
    }

    /// The name of the only object that is asked for; empty where there may be several.
    fn one_name(&self) -> &str {
        let selected = self.fields.terms.iter().find(|term| term.equal && term.path == "metadata.name");
        if self.name.is_empty() { selected.map_or("", |term| &term.value) } else { self.name }
    }
}

/// What an authorizer says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Allowed, regardless of later authorizers.
    Allow(Grant),
    /// No, whatever others say, and why.
    Deny(String),
    /// Others may know better. Where nobody does it is a no, for this reason; empty where there is none to tell.
    NoOpinion(String),
    /// The authorization webhook failed, and no other authorizer allows the request.
    Failed {
        /// The reasons of the authorizers; it can be empty.
        reason: String,
        /// The failure.
        error: String,
        /// Whether the webhook's response was a denial all the same.
        is_denied: bool,
    },
}

/// Why a request is allowed. It displays as the reason of an access review, which only RBAC and the webhook have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Grant {
    /// A compiled-in rule: for `system:masters`, a controller, or a path that is open to all.
    BuiltIn,
    /// The node authorizer.
    Node,
    /// A RoleBinding or ClusterRoleBinding.
    Binding(BindingMatch),
    /// The default ClusterRole of this name, which has not been created or bound yet.
    DefaultRole(&'static str),
    /// The authorization webhook, with its reason.
    Webhook(String),
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn | Self::Node => Ok(()),
            Self::Webhook(reason) => f.write_str(reason),
            Self::Binding(binding) => write!(f, "RBAC: allowed by {binding}"),
            Self::DefaultRole(name) => write!(f, "RBAC: allowed by the default ClusterRole {name:?}"),
        }
    }
}

impl Decision {
    /// Turns the decision on `action` into the result of the request.
    ///
    /// # Errors
    /// 403, or 401 if the client sent no credentials and the path is never public. As in Kubernetes, a failure is 500.
    pub fn enforce(&self, action: &RequestAttributes<'_>) -> Result<(), Status> {
        match self {
            Self::Allow(_) => Ok(()),
            _ if action.identity.is_unknown() && !is_public_information(action.path) => Err(unauthorized()),
            Self::Deny(reason) | Self::NoOpinion(reason) => Err(forbidden(action, reason)),
            Self::Failed { error, .. } => Err(Status::internal(error.as_str())),
        }
    }

    /// Nothing to say.
    pub fn no_opinion() -> Self {
        Self::NoOpinion(String::new())
    }
}

/// Decides, or has no opinion.
pub trait Authorizer: Send + Sync + 'static {
    /// What it says of the action.
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision;

    /// Whether the action is allowed.
    fn allows(&self, action: &RequestAttributes<'_>) -> bool {
        matches!(self.decide(action), Decision::Allow(_))
    }

    /// What it allows somebody in a namespace, as far as rules can say that.
    fn rules(&self, _identity: &Identity, _namespace: &str) -> Vec<PolicyRule> {
        Vec::new()
    }
}

/// Several, in the order in which they are asked.
pub struct Chain(pub Vec<Box<dyn Authorizer>>);

impl Authorizer for Chain {
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision {
        let mut reasons = Vec::new();
        for authorizer in &self.0 {
            match authorizer.decide(action) {
                Decision::NoOpinion(reason) if reason.is_empty() => {}
                Decision::NoOpinion(reason) => reasons.push(reason),
                decided => return decided,
            }
        }
        Decision::NoOpinion(reasons.join(", "))
    }

    fn rules(&self, identity: &Identity, namespace: &str) -> Vec<PolicyRule> {
        self.0.iter().flat_map(|authorizer| authorizer.rules(identity, namespace)).collect()
    }
}

/// Everybody that a cluster is born with: its parts and administrators, and its nodes; and whoever has a role. Roles and pods
/// are in `objects`.
pub fn standard(objects: Arc<ObjectCache>) -> Arc<dyn Authorizer> {
    objects.keep::<Rights>();
    let nodes = node::NodeAuthorizer { objects: Arc::clone(&objects) };
    Arc::new(Chain(vec![Box::new(BuiltIn), Box::new(nodes), Box::new(roles::RoleAuthorizer { objects })]))
}

/// The compiled-in rules. Administrators can do everything, controllers only what their compiled-in roles allow, and
/// every client can read the health endpoints.
pub struct BuiltIn;

impl Authorizer for BuiltIn {
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision {
        let identity = action.identity;
        if identity.is_controller() {
            let may = controllers::allows(identity.manager_name(), action.access());
            return if may { Decision::Allow(Grant::BuiltIn) } else { Decision::Deny(String::new()) };
        }
        let is_open = || {
            (matches!(action.verb, "get" | "head") && is_health_path(action.path))
                || (has_own_authorization(action.path) && !identity.is_anonymous())
        };
        let may = is_administrator(identity) || (action.object.is_none() && is_open());
        if may { Decision::Allow(Grant::BuiltIn) } else { Decision::no_opinion() }
    }
}

/// Authorizes `action`. See [`Decision::enforce`].
pub fn check(authorizer: &dyn Authorizer, action: &RequestAttributes<'_>) -> Result<(), Status> {
    authorizer.decide(action).enforce(action)
}

/// Whether somebody may do everything.
pub fn is_administrator(identity: &Identity) -> bool {
    identity.is_in(MASTERS)
}

/// Whether `path` is `/healthz`, `/livez`, `/readyz`, or one check of these.
pub fn is_health_path(path: &str) -> bool {
    let mut segments = path.strip_suffix('/').unwrap_or(path).split('/');
    matches!((segments.next(), segments.next()), (Some(""), Some("healthz" | "livez" | "readyz")))
        && segments.nth(1).is_none()
}

/// Whether `path` is one that clusters commonly open to anonymous clients.
fn is_public_information(path: &str) -> bool {
    matches!(path.trim_end_matches('/'), "/version" | "/.well-known/openid-configuration" | "/openid/v1/jwks")
}

/// 401.
pub fn unauthorized() -> Status {
    Status::new(Reason::Unauthorized, "Unauthorized")
}

/// Whether the handler of `path` authorizes each object itself.
fn has_own_authorization(path: &str) -> bool {
    path.starts_with(EXPLAIN_PREFIX) || path.starts_with(shoal_procedure::undo::report::PREFIX)
}

fn forbidden(action: &RequestAttributes<'_>, reason: &str) -> Status {
    let user = &action.identity.user;
    let because = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let Some(named) = &action.object else {
        let why = format!("User {user:?} cannot {} path {:?}{because}", action.verb, action.path);
        return Status::new(Reason::Forbidden, format!("forbidden: {why}"));
    };
    let (group, plural) = (named.group, named.plural);
    let sub = if named.subresource.is_empty() { String::new() } else { format!("/{}", named.subresource) };
    let place = match named.namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace {namespace:?}"),
    };
    let what = format!("{plural}{sub}");
    let why = format!("User {user:?} cannot {} resource {what:?} in API group {group:?} {place}{because}", action.verb);
    if !named.name.is_empty() {
        return Status::forbidden(group, &what, named.name, &why);
    }
    let full = if group.is_empty() { what.clone() } else { format!("{plural}.{group}{sub}") };
    Status::new(Reason::Forbidden, format!("{full} is forbidden: {why}")).about(group, &what, "")
}
