//! Decides the checks of CEL's `authorizer` as the request path would: locally, and then by the authorization webhook.
//!
//! Evaluation is synchronous. It therefore records the checks that need the webhook, and is repeated with the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;

use super::authorization_webhook::{ANY_VERSION, AuthorizationWebhook};
use crate::authz::{self, Authorizer, Decision, Named, RequestAttributes};
use crate::identity::{AUTHENTICATED, Identity};
use shoal_cel::{AccessCheck, AccessDecision};
use shoal_model::selector::FieldSelector;
use shoal_view::ObjectCache;

/// Maximum number of times that one evaluation is repeated. Only a check that depends on another needs a further round.
const MAX_ROUNDS: usize = 16;
/// Maximum number of concurrent calls in one round. The cost budget of a binding's validations permits 28 checks.
const MAX_CHECKS_PER_ROUND: usize = 32;
/// Maximum size of the attributes of a check that is sent to the webhook.
const MAX_CHECK_BYTES: usize = 16 << 10;
/// The decisions of a phase are discarded before an evaluation if there are more.
const MAX_DECISIONS: usize = 256;

/// The authorizers behind `authorizer`.
pub struct ExpressionAuthorizer {
    local: Arc<dyn Authorizer>,
    webhook: AuthorizationWebhook,
}

/// The checks of one phase of a request.
pub(super) struct AccessChecks<'a> {
    authorizer: &'a ExpressionAuthorizer,
    /// A control actor has the permissions of its own identity, not those of the name under which it appears.
    identity: &'a Identity,
    /// The webhook's decisions. As in Kubernetes, failures are kept too, so that a phase waits for each only once.
    decisions: Mutex<BTreeMap<AccessCheck, AccessDecision>>,
}

/// The checks of one evaluation that still need the webhook.
#[derive(Default)]
pub(super) struct UndecidedChecks(Mutex<BTreeSet<AccessCheck>>);

impl ExpressionAuthorizer {
    pub(super) fn new(objects: &Arc<ObjectCache>, webhook: AuthorizationWebhook) -> Self {
        Self { local: authz::standard(Arc::clone(objects)), webhook }
    }
}

impl<'a> AccessChecks<'a> {
    pub fn new(authorizer: &'a ExpressionAuthorizer, identity: &'a Identity) -> Self {
        Self { authorizer, identity, decisions: Mutex::default() }
    }

    /// Decides without waiting. A check that needs the webhook is added to `undecided` and has an error, which the
    /// caller sees only if it runs out of rounds.
    pub fn decide(&self, check: &AccessCheck, undecided: &UndecidedChecks) -> AccessDecision {
        let local = self.authorizer.local.decide(&Subject::of(check).attributes(self.identity));
        if !matches!(local, Decision::NoOpinion(_)) || !self.authorizer.webhook.is_configured() {
            return access_decision(local);
        }
        if size_bytes(check) > MAX_CHECK_BYTES {
            return failure("the check is too large for the authorization webhook");
        }
        if let Some(decision) = self.decisions.lock().get(check) {
            return decision.clone();
        }
        let mut undecided = undecided.0.lock();
        if undecided.len() < MAX_CHECKS_PER_ROUND {
            undecided.insert(check.clone());
        }
        failure("too many checks need the authorization webhook")
    }

    /// Sends the undecided checks to the webhook, and returns whether to evaluate again. `round` starts at 0.
    pub async fn resolve(&self, undecided: &UndecidedChecks, round: usize) -> bool {
        let checks = std::mem::take(&mut *undecided.0.lock());
        if checks.is_empty() || round >= MAX_ROUNDS {
            return false;
        }
        let mut reviews = Vec::new();
        for check in &checks {
            reviews.push(self.review(check));
        }
        let decided = join_all(reviews).await;
        let mut decisions = self.decisions.lock();
        if round == 0 && decisions.len() > MAX_DECISIONS {
            decisions.clear();
        }
        decisions.extend(checks.iter().cloned().zip(decided));
        true
    }

    async fn review(&self, check: &AccessCheck) -> AccessDecision {
        let subject = Subject::of(check);
        let action = subject.attributes(self.identity);
        let local = self.authorizer.local.decide(&action);
        access_decision(self.authorizer.webhook.decide(local, &action, ANY_VERSION).await)
    }
}

impl UndecidedChecks {
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// A check with its ServiceAccount and its field selector parsed.
struct Subject<'c> {
    check: &'c AccessCheck,
    account: Option<Identity>,
    fields: FieldSelector,
}

impl<'c> Subject<'c> {
    fn of(check: &'c AccessCheck) -> Self {
        let account = check.service_account.as_ref().map(|(namespace, name)| {
            let mut account = Identity::account(namespace, name);
            // As in Kubernetes, the check is made with only the groups of ServiceAccounts.
            account.groups.retain(|group| &**group != AUTHENTICATED);
            account
        });
        // A selector only narrows a check, so an invalid one is left out.
        Self { check, account, fields: FieldSelector::parse(&check.field_selector).unwrap_or_default() }
    }

    fn attributes<'s>(&'s self, requester: &'s Identity) -> RequestAttributes<'s> {
        let check = self.check;
        let named = Named {
            group: &check.group,
            plural: &check.resource,
            subresource: &check.subresource,
            namespace: &check.namespace,
            name: &check.name,
            fields: &self.fields,
        };
        RequestAttributes {
            identity: self.account.as_ref().unwrap_or(requester),
            verb: &check.verb,
            path: check.path.as_deref().unwrap_or_default(),
            object: check.path.is_none().then_some(named),
        }
    }
}

fn access_decision(decision: Decision) -> AccessDecision {
    match decision {
        Decision::Allow(grant) => AccessDecision { allowed: true, reason: grant.to_string(), error: None },
        Decision::Deny(reason) | Decision::NoOpinion(reason) => AccessDecision { allowed: false, reason, error: None },
        Decision::Failed { reason, error, .. } => AccessDecision { allowed: false, reason, error: Some(error) },
    }
}

fn failure(error: &str) -> AccessDecision {
    AccessDecision { error: Some(error.to_owned()), ..AccessDecision::default() }
}

fn size_bytes(check: &AccessCheck) -> usize {
    let AccessCheck { verb, group, resource, subresource, namespace, name, field_selector, label_selector, .. } = check;
    let texts = [verb, group, resource, subresource, namespace, name, field_selector, label_selector];
    texts.into_iter().chain(&check.path).map(String::len).sum()
}
