//! Requests that are to be carried out as somebody else: with the rights of that one, where who asks may be him.

mod constrained;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;

use self::constrained::Constraint;
use super::chain::Filter;
use super::context::RequestContext;
use crate::auth_webhooks::AuthWebhooks;
use crate::request::request_info::RequestInfo;
use shoal_kube::status::Status;
use shoal_plan::rights::ACCOUNT_PREFIX;
use shoal_registry::authz::{ALL_FIELDS, Authorizer, Decision, Named, RequestAttributes};
use shoal_registry::identity::{Identity, NODES};
use shoal_registry::query::percent_decode;

const PREFIX: &str = "impersonate-";
const EXTRA: &str = "extra-";
/// Group of the rights to be somebody by uid, or with something more about him.
const GROUP: &str = "authentication.k8s.io";

/// Whom the headers name.
#[derive(Default)]
struct Asked<'a> {
    users: Vec<&'a str>,
    groups: Vec<&'a str>,
    uids: Vec<&'a str>,
    extra: BTreeMap<String, Vec<String>>,
}

/// Sets `RequestContext::impersonated` from the `Impersonate-*` headers.
pub struct ImpersonationFilter(pub Arc<dyn Authorizer>, pub Arc<AuthWebhooks>);

#[async_trait]
impl Filter for ImpersonationFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        let headers = &context.head.headers;
        if headers.keys().any(|name| name.as_str().starts_with(PREFIX)) {
            let (user, constraint) = Box::pin(self.impersonate(context.user()?, headers, &context.info)).await?;
            if let Some(constraint) = constraint {
                context.audit.set_impersonation_constraint(&constraint.identity_verb());
            }
            context.impersonated = Some(user.authenticated().impersonated());
        }
        Ok(())
    }
}

impl ImpersonationFilter {
    /// Returns the user that the headers name, and the constraint if the sender lacks the verb `impersonate`.
    ///
    /// # Errors
    /// 403 if `sender` cannot impersonate that user, and 400 for malformed headers.
    async fn impersonate(
        &self,
        sender: &Identity,
        headers: &HeaderMap,
        request: &RequestInfo,
    ) -> Result<(Identity, Option<Constraint>), Status> {
        let Asked { users, groups, uids, extra } = read(headers)?;
        let ([user], ..=1) = (&users[..], uids.len()) else {
            return Err(Status::bad_request("requested impersonation without one impersonate-user"));
        };
        let named = Identity::new(user, &groups).known_as(uids.first().copied().unwrap_or_default(), extra);
        let Err(mut refusal) = self.authorize_all(sender, "impersonate", attributes_of(&named, "")).await else {
            return Ok((with_account_groups(named), None));
        };
        let version = request.resource.as_ref().map_or("", |resource| &resource.version);
        for constraint in Constraint::applicable(sender, &named, request) {
            let verb = constraint.action_verb(request.verb);
            if self.authorize(&RequestAttributes { verb: &verb, ..request.attributes(sender) }, version).await.is_err()
            {
                continue;
            }
            constrained::check_attributes(&named)?;
            let node = constraint.authorized_node(&named);
            let objects = match node {
                Some(name) => vec![object(GROUP, "nodes", name)],
                None => attributes_of(&named, GROUP),
            };
            match self.authorize_all(sender, &constraint.identity_verb(), objects).await {
                Ok(()) if node.is_some() => return Ok((Identity::new(user, &[NODES]), Some(constraint))),
                Ok(()) => return Ok((with_account_groups(named), Some(constraint))),
                Err(status) => refusal = status,
            }
        }
        Err(refusal)
    }

    async fn authorize_all(&self, sender: &Identity, verb: &str, objects: Vec<Named<'_>>) -> Result<(), Status> {
        for object in objects {
            self.authorize(&RequestAttributes { identity: sender, verb, path: "", object: Some(object) }, "").await?;
        }
        Ok(())
    }

    async fn authorize(&self, action: &RequestAttributes<'_>, version: &str) -> Result<(), Status> {
        match self.1.decide(&*self.0, action, version).await {
            // As in Kubernetes, a failure of the webhook is 403 here.
            Decision::Failed { error, .. } => Decision::NoOpinion(error).enforce(action),
            decision => decision.enforce(action),
        }
    }
}

/// The objects on which the sender needs the verb. `group` is the API group of users, ServiceAccounts and groups.
fn attributes_of<'a>(user: &'a Identity, group: &'a str) -> Vec<Named<'a>> {
    let mut objects = vec![match account_of(user) {
        Some((namespace, name)) => Named { namespace, ..object(group, "serviceaccounts", name) },
        None => object(group, "users", &user.user),
    }];
    objects.extend(user.each_group().map(|name| object(group, "groups", name)));
    objects.extend((!user.uid.is_empty()).then(|| object(GROUP, "uids", &user.uid)));
    for (key, values) in &*user.extra {
        objects.extend(values.iter().map(|value| Named { subresource: key, ..object(GROUP, "userextras", value) }));
    }
    objects
}

fn with_account_groups(mut user: Identity) -> Identity {
    if let Some((namespace, name)) = account_of(&user).filter(|_| user.groups.is_empty()) {
        user.groups = Identity::account(namespace, name).groups;
    }
    user
}

fn account_of(user: &Identity) -> Option<(&str, &str)> {
    user.user.strip_prefix(ACCOUNT_PREFIX)?.split_once(':')
}

fn object<'a>(group: &'a str, plural: &'a str, name: &'a str) -> Named<'a> {
    Named { group, plural, subresource: "", namespace: "", name, fields: &ALL_FIELDS }
}

fn read(headers: &HeaderMap) -> Result<Asked<'_>, Status> {
    let mut asked = Asked::default();
    for (name, value) in headers {
        let Some(what) = name.as_str().strip_prefix(PREFIX) else { continue };
        let value = value.to_str().map_err(|_| Status::bad_request(format!("{name} is not a valid string")))?;
        match what {
            "user" => asked.users.push(value),
            "group" => asked.groups.push(value),
            "uid" => asked.uids.push(value),
            _ => {
                let key = what.strip_prefix(EXTRA).filter(|key| !key.is_empty());
                let key = key.ok_or_else(|| Status::bad_request(format!("{name}: unknown impersonation header")))?;
                asked.extra.entry(percent_decode(key, false)).or_default().push(value.to_owned());
            }
        }
    }
    Ok(asked)
}
