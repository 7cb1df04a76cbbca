//! Supplies `request` and `authorizer` to the expressions of a preview, as if the user wrote each object again.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::client::{JSON, Session};
use crate::failure::Failure;
use shoal_kube::json::{at, is_true, set, text};
use shoal_policy::attributes::{AdmissionAttributes, Matched};
use shoal_policy::expression::{AccessCheck, AccessDecision, Authorizer, ExpressionHost};

/// Maximum number of cached access decisions. The cache is cleared between two objects if it has more.
const MAX_DECISIONS: usize = 10_000;

/// The user, and the access checks that the server has decided. The reviews that it sends store nothing.
pub struct PreviewUser {
    info: Value,
    decisions: BTreeMap<AccessCheck, AccessDecision>,
    /// Evaluation is synchronous, so it records these checks, and runs again once they are decided.
    undecided: Mutex<BTreeSet<AccessCheck>>,
}

pub struct PreviewHost<'a> {
    pub user: &'a PreviewUser,
    pub attributes: AdmissionAttributes<'a>,
    pub matched: &'a Matched,
    pub namespace: &'a Value,
}

impl PreviewUser {
    pub async fn read(session: &Session) -> Result<Self, Failure> {
        let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" });
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let info = at(&session.write(Method::POST, path, JSON, &review).await?, "/status/userInfo").clone();
        Ok(Self { info, decisions: BTreeMap::new(), undecided: Mutex::default() })
    }

    pub fn name(&self) -> &str {
        text(&self.info, "/username")
    }

    pub fn trim_cache(&mut self) {
        if self.decisions.len() > MAX_DECISIONS {
            self.decisions.clear();
        }
    }

    /// Has the server decide the recorded checks. Returns whether there were any.
    pub async fn decide(&mut self, session: &Session) -> bool {
        let checks = std::mem::take(self.undecided.get_mut());
        let has_checks = !checks.is_empty();
        for check in checks {
            let (plural, review) = access_review(&check);
            let path = format!("/apis/authorization.k8s.io/v1/{plural}");
            let decision = match session.write(Method::POST, &path, JSON, &review).await {
                Ok(review) => AccessDecision {
                    allowed: is_true(&review, "/status/allowed"),
                    reason: text(&review, "/status/reason").to_owned(),
                    error: at(&review, "/status/evaluationError").as_str().map(str::to_owned),
                },
                Err(failure) => {
                    AccessDecision { error: Some(failure.message().to_owned()), ..AccessDecision::default() }
                }
            };
            self.decisions.insert(check, decision);
        }
        has_checks
    }

    /// The error of an access check that the server did not decide.
    pub fn first_error(&self) -> Option<&str> {
        self.decisions.values().find_map(|decision| decision.error.as_deref())
    }
}

impl ExpressionHost for PreviewHost<'_> {
    fn request(&self) -> Value {
        let kind = if self.attributes.operation == "CREATE" { "CreateOptions" } else { "UpdateOptions" };
        let options = json!({ "apiVersion": "meta.k8s.io/v1", "kind": kind });
        self.attributes.review(self.matched, self.user.info.clone(), false, options)
    }

    fn namespace(&self) -> &Value {
        self.namespace
    }

    fn request_resource(&self) -> AccessCheck {
        self.attributes.access_check()
    }
}

impl Authorizer for PreviewHost<'_> {
    fn authorize(&self, check: &AccessCheck) -> AccessDecision {
        self.user.decisions.get(check).cloned().unwrap_or_else(|| {
            self.user.undecided.lock().insert(check.clone());
            AccessDecision::default()
        })
    }
}

/// The resource and the body of the review that decides `check`.
fn access_review(check: &AccessCheck) -> (&'static str, Value) {
    let mut spec = match &check.path {
        Some(path) => json!({ "nonResourceAttributes": { "verb": check.verb, "path": path } }),
        None => json!({ "resourceAttributes": {
            "verb": check.verb,
            "group": check.group,
            "version": "*",
            "resource": check.resource,
            "subresource": check.subresource,
            "namespace": check.namespace,
            "name": check.name,
        } }),
    };
    if let Some(attributes) = spec.get_mut("resourceAttributes").filter(|_| !check.field_selector.is_empty()) {
        set(attributes, "fieldSelector", json!({ "rawSelector": check.field_selector }));
    }
    let Some((namespace, name)) = &check.service_account else {
        return ("selfsubjectaccessreviews", json!({ "spec": spec }));
    };
    let groups = vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
    set(&mut spec, "user", format!("system:serviceaccount:{namespace}:{name}"));
    set(&mut spec, "groups", groups);
    ("subjectaccessreviews", json!({ "spec": spec }))
}
