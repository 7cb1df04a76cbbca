//! Requests that are to be carried out as somebody else: with the rights of that one, where who asks may be him.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;

use super::chain::Filter;
use super::context::RequestContext;
use crate::auth_webhooks::AuthWebhooks;
use shoal_kube::status::Status;
use shoal_plan::rights::ACCOUNT_PREFIX;
use shoal_registry::authz::{ALL_FIELDS, Authorizer, Decision, Named, RequestAttributes};
use shoal_registry::identity::Identity;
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
            let user = Box::pin(impersonate(context.user()?, headers, self)).await?;
            context.impersonated = Some(user);
        }
        Ok(())
    }
}

/// Returns the user that the headers name.
///
/// # Errors
/// 403 if `sender` cannot impersonate that user, and 400 for malformed headers.
async fn impersonate(sender: &Identity, headers: &HeaderMap, filter: &ImpersonationFilter) -> Result<Identity, Status> {
    let Asked { users, groups, uids, extra } = read(headers)?;
    let ([user], ..=1) = (&users[..], uids.len()) else {
        return Err(Status::bad_request("requested impersonation without one impersonate-user"));
    };
    let named = |group, plural, subresource, namespace, name| Named {
        group,
        plural,
        subresource,
        namespace,
        name,
        fields: &ALL_FIELDS,
    };
    let account = user.strip_prefix(ACCOUNT_PREFIX).and_then(|account| account.split_once(':'));
    let mut objects = vec![match account {
        Some((namespace, name)) => named("", "serviceaccounts", "", namespace, name),
        None => named("", "users", "", "", *user),
    }];
    objects.extend(groups.iter().map(|group| named("", "groups", "", "", *group)));
    objects.extend(uids.iter().map(|uid| named(GROUP, "uids", "", "", *uid)));
    for (key, values) in &extra {
        objects.extend(values.iter().map(|value| named(GROUP, "userextras", key.as_str(), "", value.as_str())));
    }
    for object in objects {
        let action = RequestAttributes { identity: sender, verb: "impersonate", path: "", object: Some(object) };
        match filter.1.decide(&*filter.0, &action, "").await {
            // As in Kubernetes, a failure of the webhook is 403 here.
            Decision::Failed { error, .. } => Decision::NoOpinion(error).enforce(&action)?,
            decision => decision.enforce(&action)?,
        }
    }
    let identity = match account {
        Some((namespace, name)) if groups.is_empty() => Identity::account(namespace, name),
        _ => Identity::new(user, &groups),
    };
    Ok(identity.known_as(uids.first().copied().unwrap_or_default(), extra).authenticated().impersonated())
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
