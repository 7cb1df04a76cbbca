//! Selects the webhooks of a request and calls them: mutating ones in order, validating ones concurrently.

use std::borrow::Cow;
use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::call::WebhookCall;
use super::config::Webhook;
use crate::admission::exemption::{Enforcement, report_bypass};
use crate::admission::external::{ExternalRequest, Matched};
use crate::admission::plugin::Mutated;
use crate::admission::request::AdmissionRequest;
use crate::body_type::check_object;
use crate::options::FieldValidation;
use shoal_kube::default;
use shoal_kube::status::Status;
use shoal_policy::conditions::ConditionOutcome;
use shoal_policy::review::{EncodedRequest, WebhookPatch, WebhookPhase};
use shoal_world::pool;

/// A webhook's configuration and its own name. A position could change between the two passes.
type WebhookId = (String, String);

/// One phase of one request.
pub(super) struct Dispatch<'a> {
    pub request: &'a AdmissionRequest<'a>,
    pub external: &'a ExternalRequest<'a>,
    pub enforcement: &'a Enforcement,
}

/// Decides which webhooks with `reinvocationPolicy: IfNeeded` are called in the second pass.
#[derive(Default)]
pub(super) struct ReinvocationState {
    /// The webhooks that have seen the current object.
    up_to_date: BTreeSet<WebhookId>,
    /// The webhooks after whose call the object changed.
    outdated: BTreeSet<WebhookId>,
    /// The result of the first pass, if a webhook has seen it.
    last_output: Option<Value>,
}

/// The objects of a request, in the version that a rule matched.
struct Versioned<'v> {
    matched: Matched,
    object: Cow<'v, Value>,
    old: Cow<'v, Value>,
}

impl Versioned<'_> {
    /// The matched version, and the object if it had to be converted.
    fn into_converted(self) -> (Matched, Option<Value>) {
        match self.object {
            Cow::Owned(object) => (self.matched, Some(object)),
            Cow::Borrowed(_) => (self.matched, None),
        }
    }
}

impl Dispatch<'_> {
    /// Runs one pass over the mutating webhooks, and returns whether any of them changed the object.
    pub async fn mutate(
        &self,
        webhooks: &[&Webhook],
        object: &mut Value,
        state: &mut ReinvocationState,
        is_second_pass: bool,
    ) -> Result<bool, Status> {
        let mut is_changed = false;
        if state.last_output.take().is_some_and(|last| last != *object) {
            state.outdated.append(&mut state.up_to_date);
        }
        for (index, webhook) in webhooks.iter().enumerate() {
            let id = || (webhook.configuration.clone(), webhook.name.clone());
            if is_second_pass && !(webhook.is_reinvocable && state.outdated.contains(&id())) {
                continue;
            }
            let Some(matched) = self.match_rules(webhook, object)? else { continue };
            let versioned = self.convert(matched, object).await?;
            if !self.match_conditions(webhook, &versioned).await? {
                continue;
            }
            let call = self.call(webhook, u8::from(is_second_pass), index);
            let encoded = self.encode(&versioned);
            let (matched, converted) = versioned.into_converted();
            let changed = self.call_mutating(&call, &encoded, &matched, converted, object).await;
            if self.request.audit.is_enabled() {
                let mutated = matches!(changed, Ok(true));
                let value =
                    json!({ "configuration": webhook.configuration, "webhook": webhook.name, "mutated": mutated });
                self.request.audit.add(call.annotation_key("mutation"), value.to_string());
            }
            if changed? {
                is_changed = true;
                state.outdated.append(&mut state.up_to_date);
            }
            if webhook.is_reinvocable {
                state.up_to_date.insert(id());
            }
        }
        state.last_output = (!is_second_pass && !state.up_to_date.is_empty()).then(|| object.clone());
        Ok(is_changed)
    }

    /// Calls the validating webhooks. As in Kubernetes, it waits for all and returns the first rejection that arrived.
    pub async fn validate(&self, webhooks: &[&Webhook], object: &Value) -> Result<(), Status> {
        // The objects are converted and encoded once for each version.
        let mut versions: Vec<(Versioned<'_>, Option<EncodedRequest>)> = Vec::new();
        let mut selected = Vec::new();
        for webhook in webhooks {
            let Some(matched) = self.match_rules(webhook, object)? else { continue };
            let key = |matched: &Matched| (matched.is_requested(), matched.version());
            let known = versions.iter().position(|(versioned, _)| key(&versioned.matched) == key(&matched));
            let position = known.unwrap_or(versions.len());
            if known.is_none() {
                versions.push((self.convert(matched, object).await?, None));
            }
            if let Some((versioned, encoded)) = versions.get_mut(position)
                && self.match_conditions(webhook, versioned).await?
            {
                encoded.get_or_insert_with(|| self.encode(versioned));
                selected.push((self.call(webhook, 0, selected.len()), position));
            }
        }
        let mut calls = FuturesUnordered::new();
        for (call, position) in &selected {
            if let Some((_, Some(encoded))) = versions.get(*position) {
                calls.push(call.send(encoded));
            }
        }
        let mut rejection = None;
        while let Some(result) = calls.next().await {
            rejection = rejection.or(result.err());
        }
        rejection.map_or(Ok(()), Err)
    }

    /// Calls the webhook, patches `object`, and returns whether it changed. An error may leave `object` null.
    ///
    /// `converted` is the object that the webhook sees, if that is in another version.
    async fn call_mutating(
        &self,
        call: &WebhookCall<'_>,
        encoded: &EncodedRequest,
        matched: &Matched,
        converted: Option<Value>,
        object: &mut Value,
    ) -> Result<bool, Status> {
        let Some((patch, size)) = call.send(encoded).await? else { return Ok(false) };
        let apply = async {
            let is_converted = converted.is_some();
            let patched = patch.apply(&call.webhook.name, converted.unwrap_or_else(|| object.take()))?;
            self.annotate_patch(call, &patch);
            let mut patched = self.external.to_requested(matched, patched).await?;
            self.apply_defaults(call.webhook, &mut patched)?;
            // Comparing with the encoded request is much cheaper than keeping a copy of the object.
            let is_changed = if is_converted { patched != *object } else { !encoded.has_object(&patched) };
            *object = patched;
            Ok(is_changed)
        };
        // A few `copy` operations can turn a small patch into a large object.
        pool::run(if patch.has_copy() { usize::MAX } else { size }, apply).await
    }

    /// The next webhook sees a defaulted object. As in Kubernetes, a custom resource is pruned only after the last one.
    fn apply_defaults(&self, webhook: &Webhook, object: &mut Value) -> Result<(), Status> {
        let resource = self.request.resource;
        if self.is_other_type() {
            return Ok(());
        }
        check_object(resource, object, FieldValidation::Ignore, &[]).map_err(|status| {
            Status::internal(format!("admission webhook {:?} returned an invalid object: {status}", webhook.name))
        })?;
        if resource.custom().is_none() {
            default::apply(resource, object);
        } else if let Some(fields) = object.as_object_mut() {
            resource.rules.apply_defaults(fields);
        }
        Ok(())
    }

    /// What [`Self::apply_defaults`] has done to a patched object.
    pub fn patched_state(&self) -> Mutated {
        if self.is_other_type() || self.request.resource.custom().is_some() {
            Mutated::Unchecked
        } else {
            Mutated::Normalized
        }
    }

    /// Whether the object has the type of a subresource, such as `Scale`.
    fn is_other_type(&self) -> bool {
        let resource = self.request.resource;
        let subresource = self.request.subresource.and_then(|name| resource.subresource(name));
        subresource.is_some_and(|row| row.kind != resource.kind || row.type_name.is_some())
    }

    fn annotate_patch(&self, call: &WebhookCall<'_>, patch: &WebhookPatch) {
        if self.request.audit.records_bodies() {
            let Webhook { configuration, name, .. } = call.webhook;
            let value = json!({
                "configuration": configuration, "webhook": name, "patch": patch.operations(), "patchType": "JSONPatch",
            });
            self.request.audit.add_body(call.annotation_key("patch"), value.to_string());
        }
    }

    fn match_rules(&self, webhook: &Webhook, object: &Value) -> Result<Option<Matched>, Status> {
        let matched = match self.external.matches(&webhook.rules, object) {
            Err(_) if *self.enforcement != Enforcement::Full => None,
            matched => matched?,
        };
        match self.enforcement {
            // The webhook must not prevent the replacement of its own pods.
            Enforcement::Repair(bypass) if matched.is_some() && webhook.runs_in(self.request.namespace) => {
                report_bypass(self.request, bypass);
                Ok(None)
            }
            _ => Ok(matched),
        }
    }

    async fn match_conditions(&self, webhook: &Webhook, versioned: &Versioned<'_>) -> Result<bool, Status> {
        if webhook.conditions.is_empty() {
            return Ok(true);
        }
        let Versioned { matched, object, old } = versioned;
        let step = if webhook.phase == WebhookPhase::Mutating { "admit" } else { "validate" };
        match self.external.webhook_conditions(&webhook.conditions, &webhook.name, step, matched, object, old).await {
            ConditionOutcome::Matched => Ok(true),
            ConditionOutcome::Failed(error) if !webhook.ignores_failures && *self.enforcement == Enforcement::Full => {
                Err(self.request.forbidden(object, &error))
            }
            ConditionOutcome::Failed(_) | ConditionOutcome::Excluded(_) => Ok(false),
        }
    }

    async fn convert<'v>(&'v self, matched: Matched, object: &'v Value) -> Result<Versioned<'v>, Status> {
        let object = self.external.to_matched(&matched, object).await?;
        let old = self.external.to_matched(&matched, self.request.old.unwrap_or(&Value::Null)).await?;
        Ok(Versioned { matched, object, old })
    }

    fn encode(&self, versioned: &Versioned<'_>) -> EncodedRequest {
        EncodedRequest::new(&self.external.review(&versioned.matched), &versioned.object, &versioned.old)
    }

    fn call<'c>(&'c self, webhook: &'c Webhook, round: u8, index: usize) -> WebhookCall<'c> {
        WebhookCall { webhook, request: self.request, enforcement: self.enforcement, round, index }
    }
}
