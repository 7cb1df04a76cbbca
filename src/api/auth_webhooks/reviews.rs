//! The `TokenReview` and `SubjectAccessReview` that are sent to the webhooks, and the meaning of their results.

#[cfg(feature = "fuzz")]
mod fuzz;

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::HeaderMap;
use serde_json::{Value, json};

use super::reviewer::{ReviewSetup, ReviewVersion, WebhookReviewer};
use crate::credentials::authn::{Authentication, Authenticator, bearer};
use crate::credentials::oidc;
use crate::credentials::tokens::ISSUER;
use crate::request::peer::Peer;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_kube::strategy::Requester as _;
use shoal_model::CollectTree as _;
use shoal_registry::admission::RemoteAuthorizer;
use shoal_registry::authz::{Authorizer, Decision, Grant, Named, RequestAttributes};
use shoal_registry::identity::Identity;
use shoal_store::Store;

/// Maximum length of a webhook's reason or error, in characters.
const MAX_REASON_CHARS: usize = 1024;

/// The authentication and authorization webhooks of a node. There are none until they are installed.
#[derive(Default)]
pub struct AuthWebhooks {
    authentication: OnceLock<WebhookReviewer>,
    authorization: OnceLock<WebhookReviewer>,
}

/// Authenticates the bearer tokens that the cluster did not issue.
pub struct WebhookTokens(pub Arc<AuthWebhooks>);

impl AuthWebhooks {
    /// Installs the webhooks. A webhook that is already installed stays.
    pub fn install(&self, authentication: Option<ReviewSetup>, authorization: Option<ReviewSetup>, store: &Store) {
        for (slot, setup) in [(&self.authentication, authentication), (&self.authorization, authorization)] {
            if let Some(setup) = setup {
                slot.get_or_init(|| WebhookReviewer::new(setup, store));
            }
        }
    }

    /// Whether there is an authorization webhook.
    pub fn authorizes(&self) -> bool {
        self.authorization.get().is_some()
    }

    /// Asks `local`, and then the webhook if `local` has no opinion. `version` is the API version of the request's resource.
    pub async fn decide(&self, local: &dyn Authorizer, action: &RequestAttributes<'_>, version: &str) -> Decision {
        match (local.decide(action), self.authorization.get()) {
            (Decision::NoOpinion(reason), Some(webhook)) => review_access(webhook, action, version, reason).await,
            (decision, _) => decision,
        }
    }

    /// Answers a client's `TokenReview` with its status. Returns `None` if the token is not for the webhook.
    pub async fn review_token(&self, review: &Value) -> Option<Value> {
        let mut audiences: Vec<&str> = list(review, "/spec/audiences").iter().filter_map(Value::as_str).collect();
        if audiences.is_empty() {
            audiences.push(ISSUER);
        }
        Some(match self.authenticate(text(review, "/spec/token"), &audiences).await? {
            Ok((user, audiences)) => json!({ "authenticated": true, "user": user.user_info(), "audiences": audiences }),
            Err(reason) => json!({ "user": {}, "error": format!("invalid bearer token: {reason}") }),
        })
    }

    /// Returns the token's user, and those of `audiences` that it is valid for.
    async fn authenticate<'a>(
        &self,
        token: &str,
        audiences: &[&'a str],
    ) -> Option<Result<(Identity, Vec<&'a str>), String>> {
        let webhook = self.authentication.get()?;
        if token.is_empty() || oidc::claims(token).is_ok_and(|claims| text(&claims, "/iss") == ISSUER) {
            return None;
        }
        let spec = json!({ "token": token, "audiences": audiences });
        let review = envelope("authentication.k8s.io", webhook.version(), "TokenReview", spec);
        Some(match webhook.review(&review, "/authenticated").await {
            Ok(status) => read_user(&status, audiences),
            Err(cause) => Err(format!("failed to call the authentication webhook: {cause}")),
        })
    }
}

#[async_trait]
impl RemoteAuthorizer for AuthWebhooks {
    fn is_configured(&self) -> bool {
        self.authorizes()
    }

    async fn review(&self, action: &RequestAttributes<'_>, version: &str, local_reason: String) -> Decision {
        let Some(webhook) = self.authorization.get() else { return Decision::NoOpinion(local_reason) };
        review_access(webhook, action, version, local_reason).await
    }
}

#[async_trait]
impl Authenticator for WebhookTokens {
    async fn authenticate(&self, _peer: &Peer, headers: &HeaderMap) -> Authentication {
        let Some(token) = bearer(headers) else { return Authentication::NoOpinion };
        match self.0.authenticate(token, &[ISSUER]).await {
            None => Authentication::NoOpinion,
            Some(Ok((user, _))) => Authentication::Known(user),
            Some(Err(reason)) => Authentication::Refused(reason),
        }
    }
}

fn read_user<'a>(status: &Value, wanted: &[&'a str]) -> Result<(Identity, Vec<&'a str>), String> {
    if !is_true(status, "/authenticated") {
        return Err(match reason_at(status, "/error").as_str() {
            "" => "the authentication webhook rejected the token".to_owned(),
            error => format!("the authentication webhook rejected the token: {error}"),
        });
    }
    // As in Kubernetes, a webhook that returns no audiences vouches for the API server's.
    let valid_for = list(status, "/audiences");
    let is_valid = |audience: &&str| match valid_for {
        [] => *audience == ISSUER,
        all => all.iter().any(|one| one.as_str() == Some(*audience)),
    };
    let audiences: Vec<&str> = wanted.iter().copied().filter(is_valid).collect();
    if audiences.is_empty() {
        return Err("the authentication webhook returned other audiences".to_owned());
    }
    let name = text(status, "/user/username");
    if name.is_empty() {
        return Err("the authentication webhook returned no user name".to_owned());
    }
    let groups: Vec<&str> = list(status, "/user/groups").iter().filter_map(Value::as_str).collect();
    let extra = serde_json::from_value(at(status, "/user/extra").clone()).unwrap_or_default();
    Ok((Identity::new(name, &groups).known_as(text(status, "/user/uid"), extra).authenticated(), audiences))
}

/// Boxed, so that requests that need no webhook do not carry its state.
fn review_access<'a>(
    webhook: &'a WebhookReviewer,
    action: &RequestAttributes<'_>,
    version: &str,
    local_reason: String,
) -> BoxFuture<'a, Decision> {
    let spec = access_spec(action, version, webhook.version());
    let review = envelope("authorization.k8s.io", webhook.version(), "SubjectAccessReview", spec);
    Box::pin(async move {
        let reason = match webhook.review(&review, "/allowed").await {
            // A status that both denies and allows is a denial with an error, as in Kubernetes.
            Ok(status) if is_true(&status, "/denied") && is_true(&status, "/allowed") => {
                let error = "webhook subject access review returned both allow and deny response".to_owned();
                return Decision::Failed { reason: reason_at(&status, "/reason"), error, is_denied: true };
            }
            Ok(status) if is_true(&status, "/denied") => return Decision::Deny(reason_at(&status, "/reason")),
            Ok(status) if is_true(&status, "/allowed") => {
                return Decision::Allow(Grant::Webhook(reason_at(&status, "/reason")));
            }
            Ok(status) => reason_at(&status, "/reason"),
            Err(cause) => {
                let error = format!("failed to call the authorization webhook: {cause}");
                return Decision::Failed { reason: local_reason, error, is_denied: false };
            }
        };
        let reasons = [local_reason, reason].into_iter().filter(|reason| !reason.is_empty());
        Decision::NoOpinion(reasons.collect::<Vec<_>>().join(", "))
    })
}

fn access_spec(action: &RequestAttributes<'_>, version: &str, review_version: ReviewVersion) -> Value {
    let user = action.identity;
    let mut spec = non_empty(&[("user", &user.user), ("uid", &user.uid)]);
    set(&mut spec, if review_version == ReviewVersion::V1 { "groups" } else { "group" }, user.all_groups());
    if !user.extra.is_empty() {
        set(&mut spec, "extra", json!(*user.extra));
    }
    match &action.object {
        Some(object) => set(&mut spec, "resourceAttributes", resource_attributes(object, action.verb, version)),
        None => set(&mut spec, "nonResourceAttributes", non_empty(&[("path", action.path), ("verb", action.verb)])),
    }
    spec
}

fn resource_attributes(object: &Named<'_>, verb: &str, version: &str) -> Value {
    let mut attributes = non_empty(&[
        ("namespace", object.namespace),
        ("verb", verb),
        ("group", object.group),
        ("version", version),
        ("resource", object.plural),
        ("subresource", object.subresource),
        ("name", object.name),
    ]);
    let requirements = object.fields.terms.iter().map(|term| {
        let operator = if term.equal { "In" } else { "NotIn" };
        json!({ "key": term.path, "operator": operator, "values": [term.value] })
    });
    if !object.fields.terms.is_empty() {
        set(&mut attributes, "fieldSelector", json!({ "requirements": requirements.collect::<Vec<_>>() }));
    }
    attributes
}

fn envelope(group: &str, version: ReviewVersion, kind: &str, spec: Value) -> Value {
    let version = match version {
        ReviewVersion::V1 => "v1",
        ReviewVersion::V1Beta1 => "v1beta1",
    };
    json!({ "apiVersion": format!("{group}/{version}"), "kind": kind, "metadata": {}, "spec": spec })
}

fn non_empty(fields: &[(&str, &str)]) -> Value {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    Value::Object(fields.map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect_tree())
}

fn reason_at(status: &Value, pointer: &str) -> String {
    text(status, pointer).chars().take(MAX_REASON_CHARS).collect()
}
