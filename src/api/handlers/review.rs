//! Questions that are asked by creating an object, which is answered and not stored: who am I, what may I do, what may others.

use serde_json::{Value, json};

use crate::auth_webhooks::AuthWebhooks;
use crate::credentials::oidc::OidcUsers;
use crate::credentials::tokens::ServiceAccountTokens;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Cause, Status};
use shoal_kube::strategy::Requester as _;
use shoal_model::selector::{FieldSelector, FieldTerm};
use shoal_registry::authz::{Authorizer, Decision, Named, RequestAttributes, is_administrator};
use shoal_registry::identity::Identity;

/// Whether a resource is a question.
pub fn is_review(resource: &Resource) -> bool {
    matches!(
        resource.id,
        id::SELF_SUBJECT_REVIEWS
            | id::SELF_SUBJECT_ACCESS_REVIEWS
            | id::SELF_SUBJECT_RULES_REVIEWS
            | id::TOKEN_REVIEWS
            | id::SUBJECT_ACCESS_REVIEWS
            | id::LOCAL_SUBJECT_ACCESS_REVIEWS
    )
}

/// Who knows the answers.
pub struct Reviewer<'a> {
    /// Who may do what.
    pub authorizer: &'a dyn Authorizer,
    /// Whose tokens are whose.
    pub tokens: &'a ServiceAccountTokens,
    /// Whose tokens others make.
    pub others: &'a OidcUsers,
    /// Consulted after the others.
    pub webhooks: &'a AuthWebhooks,
}

impl Reviewer<'_> {
    /// Answers a question that `identity` asks in `namespace`: the body with its status.
    ///
    /// # Errors
    /// 422 where the question does not say what it is about.
    pub async fn answer(
        &self,
        resource: &Resource,
        namespace: &str,
        mut body: Value,
        identity: &Identity,
    ) -> Result<Value, Status> {
        let status = match resource.id {
            id::SELF_SUBJECT_REVIEWS => {
                json!({ "userInfo": identity.user_info() })
            }
            id::SELF_SUBJECT_ACCESS_REVIEWS => self.access(resource, &body, identity).await?,
            id::SELF_SUBJECT_RULES_REVIEWS => rules(&body, identity, self.authorizer, self.webhooks.authorizes()),
            id::TOKEN_REVIEWS => self.token(&body).await,
            _ => self.access(resource, &body, &subject(resource, namespace, &body)?).await?,
        };
        let Some(fields) = body.as_object_mut() else {
            return Err(Status::bad_request(format!("the body of a {} must be an object", resource.kind)));
        };
        fields.insert("apiVersion".into(), resource.api_version().into());
        fields.insert("kind".into(), resource.kind.into());
        fields.entry("metadata").or_insert_with(|| json!({}));
        fields.insert("status".into(), status);
        Ok(body)
    }

    async fn token(&self, body: &Value) -> Value {
        let status = self.tokens.review(body, self.others).await;
        if is_true(&status, "/authenticated") {
            return status;
        }
        self.webhooks.review_token(body).await.unwrap_or(status)
    }

    async fn access(&self, question: &Resource, body: &Value, identity: &Identity) -> Result<Value, Status> {
        let about_path = body.pointer("/spec/nonResourceAttributes").is_some_and(Value::is_object);
        let about_object = body.pointer("/spec/resourceAttributes").is_some_and(Value::is_object);
        if about_path == about_object {
            let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            let cause = Cause::invalid("spec.resourceAttributes", &Value::Null, why);
            return Err(Status::invalid(question.id.group, question.kind, "", vec![cause]));
        }
        let part = if about_path { "/spec/nonResourceAttributes" } else { "/spec/resourceAttributes" };
        let of = |name: &str| text(body, &format!("{part}/{name}"));
        let fields = field_selector(at(body, "/spec/resourceAttributes/fieldSelector"));
        let object = about_object.then(|| Named {
            group: of("group"),
            plural: of("resource"),
            subresource: of("subresource"),
            namespace: of("namespace"),
            name: of("name"),
            fields: &fields,
        });
        let action = RequestAttributes { identity, verb: of("verb"), path: of("path"), object };
        Ok(match self.webhooks.decide(self.authorizer, &action, of("version")).await {
            Decision::Allow(grant) => match grant.to_string() {
                reason if reason.is_empty() => json!({ "allowed": true }),
                reason => json!({ "allowed": true, "reason": reason }),
            },
            Decision::Deny(reason) => json!({ "allowed": false, "denied": true, "reason": reason }),
            Decision::NoOpinion(reason) if reason.is_empty() => json!({ "allowed": false }),
            Decision::NoOpinion(reason) => json!({ "allowed": false, "reason": reason }),
            Decision::Failed { reason, error, is_denied } => {
                let mut status = json!({ "allowed": false, "evaluationError": error });
                if is_denied {
                    set(&mut status, "denied", true);
                }
                if !reason.is_empty() {
                    set(&mut status, "reason", reason);
                }
                status
            }
        })
    }
}

/// Reads the `fieldSelector` of a review. A selector only narrows a check, so invalid parts are left out.
fn field_selector(selector: &Value) -> FieldSelector {
    let term = |requirement: &Value| {
        let equal = match text(requirement, "/operator") {
            "In" => true,
            "NotIn" => false,
            _ => return None,
        };
        let [Value::String(value)] = list(requirement, "/values") else { return None };
        Some(FieldTerm { path: text(requirement, "/key").to_owned(), value: value.clone(), equal })
    };
    match list(selector, "/requirements") {
        [] => FieldSelector::parse(text(selector, "/rawSelector")).unwrap_or_default(),
        requirements => FieldSelector { terms: requirements.iter().filter_map(term).collect() },
    }
}

/// Whom a question is about.
fn subject(question: &Resource, namespace: &str, body: &Value) -> Result<Identity, Status> {
    let user = text(body, "/spec/user");
    let groups: Vec<&str> = list(body, "/spec/groups").iter().filter_map(Value::as_str).collect();
    let refused = |cause| Err(Status::invalid(question.id.group, question.kind, "", vec![cause]));
    if user.is_empty() && groups.is_empty() {
        return refused(Cause::invalid("spec.user", &"".into(), "at least one of user or group must be specified"));
    }
    let about = text(body, "/spec/resourceAttributes/namespace");
    if !namespace.is_empty() && about != namespace {
        let why = format!("must match metadata.namespace: {namespace}");
        return refused(Cause::invalid("spec.resourceAttributes.namespace", &about.into(), &why));
    }
    let extra = serde_json::from_value(at(body, "/spec/extra").clone()).unwrap_or_default();
    Ok(Identity::new(user, &groups).known_as(text(body, "/spec/uid"), extra))
}

/// What somebody may do in a namespace: everything, or what his roles say. What a node may depends on its pods, and is no rule.
fn rules(body: &Value, identity: &Identity, authorizer: &dyn Authorizer, has_webhook: bool) -> Value {
    if is_administrator(identity) {
        let objects = json!({ "apiGroups": ["*"], "resources": ["*"], "verbs": ["*"] });
        let paths = json!({ "nonResourceURLs": ["*"], "verbs": ["*"] });
        return json!({ "resourceRules": [objects], "nonResourceRules": [paths], "incomplete": false });
    }
    let (of_paths, of_objects): (Vec<_>, Vec<_>) = authorizer
        .rules(identity, text(body, "/spec/namespace"))
        .into_iter()
        .partition(|rule| rule.non_resource_urls.as_ref().is_some_and(|paths| !paths.is_empty()));
    let is_incomplete = has_webhook || identity.node_name().is_some();
    json!({ "resourceRules": of_objects, "nonResourceRules": of_paths, "incomplete": is_incomplete })
}
