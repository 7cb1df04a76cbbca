//! Authorization: whether an identity may do what a request asks. Authorizers are asked in turn, and the first that has an
//! opinion decides.
//!
//! Rooms: `node` what nodes may, `roles` what roles allow, `command` planned commands as requests.

mod command;
pub mod node;
mod roles;

use std::sync::Arc;

use super::identity::{Identity, MASTERS};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::FieldSelector;
use shoal_plan::rights::controllers;
use shoal_plan::rights::{Access, PolicyRule, Rights};
use shoal_view::ObjectCache;

pub use command::action_of;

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
        let resource = self.object.as_ref().and_then(|named| named.resource);
        let of_namespaces = resource.is_some_and(|row| row.id == id::NAMESPACES);
        match &self.object {
            None => Access::Path { verb, path: self.path },
            Some(named) => Access::Object {
                verb,
                group: named.group,
                resource: named.plural,
                subresource: named.subresource,
                // A namespace is in itself: who may read it there sees the one where his role is.
                namespace: if of_namespaces && named.namespace.is_empty() { named.name } else { named.namespace },
                name: named.name,
            },
        }
    }
}

/// The objects that a path names.
#[derive(Debug, Clone)]
pub struct Named<'a> {
    /// Of which resource; `None` for names that only rights are about, e.g. `users`.
    pub resource: Option<&'a Resource>,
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
        Self { resource: Some(resource), group, plural, subresource, namespace, name, fields: &ALL_FIELDS }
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
    /// Yes, whatever others say.
    Allow,
    /// No, whatever others say, and why.
    Deny(String),
    /// Others may know better. Where nobody does it is a no, for this reason; empty where there is none to tell.
    NoOpinion(String),
}

impl Decision {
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
        self.decide(action) == Decision::Allow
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

/// The rules that need no objects: administrators may do everything, control actors what their compiled-in roles say and nothing
/// else, everybody known may read the API's documents and ask about himself.
pub struct BuiltIn;

impl Authorizer for BuiltIn {
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision {
        let identity = action.identity;
        if identity.is_controller() {
            let may = controllers::allows(identity.manager_name(), action.access());
            return if may { Decision::Allow } else { Decision::Deny(String::new()) };
        }
        let may = is_administrator(identity)
            || match &action.object {
                None => is_public(action.path) || (!identity.is_anonymous() && is_open_to_users(action.path)),
                Some(named) => named.resource.is_some_and(is_about_oneself) && !identity.is_anonymous(),
            };
        if may { Decision::Allow } else { Decision::no_opinion() }
    }
}

/// Refuses what the authorizer does not allow: 401 to those who showed nothing, 403 to the others.
pub fn check(authorizer: &dyn Authorizer, action: &RequestAttributes<'_>) -> Result<(), Status> {
    match authorizer.decide(action) {
        Decision::Allow => Ok(()),
        _ if action.identity.is_unknown() => Err(unauthorized()),
        Decision::Deny(reason) | Decision::NoOpinion(reason) => Err(forbidden(action, &reason)),
    }
}

/// Whether somebody may do everything.
pub fn is_administrator(identity: &Identity) -> bool {
    identity.is_in(MASTERS)
}

/// What anybody may read.
fn is_public(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("version" | "healthz" | "livez" | "readyz" | ".well-known"))
        || path.trim_end_matches('/') == "/openid/v1/jwks"
}

/// 401.
pub fn unauthorized() -> Status {
    Status::new(Reason::Unauthorized, "Unauthorized")
}

/// The prefix of the paths that explain scheduling, plans and routes.
pub const EXPLAIN_PREFIX: &str = "/shoal/v1/explain/";

/// Whether any authenticated user may request the path. The explain endpoints authorize each object themselves.
fn is_open_to_users(path: &str) -> bool {
    is_document(path) || path.starts_with(EXPLAIN_PREFIX)
}

/// What any authenticated user may read.
fn is_document(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("api" | "apis" | "openapi"))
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
        namespace if !namespace.is_empty() && named.resource.is_none_or(|resource| resource.namespaced) => {
            format!("in the namespace {namespace:?}")
        }
        _ => "at the cluster scope".to_owned(),
    };
    let what = format!("{plural}{sub}");
    let why = format!("User {user:?} cannot {} resource {what:?} in API group {group:?} {place}{because}", action.verb);
    if !named.name.is_empty() {
        return Status::forbidden(group, &what, named.name, &why);
    }
    let full = if group.is_empty() { what.clone() } else { format!("{plural}.{group}{sub}") };
    Status::new(Reason::Forbidden, format!("{full} is forbidden: {why}")).about(group, &what, "")
}

/// Whether it is one that everybody may ask.
pub fn is_about_oneself(resource: &Resource) -> bool {
    matches!(resource.id, id::SELF_SUBJECT_REVIEWS | id::SELF_SUBJECT_ACCESS_REVIEWS | id::SELF_SUBJECT_RULES_REVIEWS)
}
