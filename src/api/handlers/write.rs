//! The handlers for create, update, patch and delete.
//!
//! The body is received first. Decoding and the rest of the write then run on the CPU pool if the body is large.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::StatusCode;
use serde_json::Value;

use super::offered::not_allowed;
use super::review::{self, Reviewer};
use super::write_request::{PatchBody, WriteRequest};
use crate::auth_webhooks::AuthWebhooks;
use crate::codec::answer::{self, ApiResponse, Payload};
use crate::credentials::oidc::OidcUsers;
use crate::credentials::tokens::ServiceAccountTokens;
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::CollectTree as _;
use shoal_registry::authz::{Authorizer, Named, RequestAttributes};
use shoal_registry::body_type::{check_object, check_subresource};
use shoal_registry::options::ListOptions;
use shoal_registry::{Caller, Registry, ResourceRef, Written};
use shoal_world::pool;

/// Serves writes to one target.
pub struct WriteHandler<'a> {
    /// The write pipeline.
    pub registry: &'a Registry,
    /// Answers access reviews, and authorizes updates that create.
    pub authorizer: &'a dyn Authorizer,
    /// Issues and reviews ServiceAccount tokens.
    pub tokens: &'a ServiceAccountTokens,
    /// Reviews OIDC tokens.
    pub oidc: &'a OidcUsers,
    /// Takes part in reviews and in authorization.
    pub webhooks: &'a AuthWebhooks,
    /// The object, subresource or collection.
    pub target: &'a RequestTarget,
}

impl WriteHandler<'_> {
    /// Serves a verb that the target offers.
    pub async fn serve(&self, verb: &str, incoming: Incoming) -> Result<ApiResponse, Status> {
        let request = &WriteRequest::receive(verb, incoming).await?;
        let resource = &self.target.resource;
        let write: BoxFuture<'_, _> = match (self.target.subresource_name(), verb) {
            ("scale", _) => Box::pin(self.scale(verb, request)),
            ("binding", _) => Box::pin(self.bind(request)),
            ("eviction", _) => Box::pin(self.evict(request)),
            ("token", _) => Box::pin(self.token(request)),
            (_, "create") if resource.id == id::BINDINGS => Box::pin(self.bind(request)),
            (_, "create") if review::is_review(resource) => Box::pin(self.review(request)),
            (_, "create") => Box::pin(self.create(request)),
            (_, "update") => Box::pin(self.update(request)),
            (_, "patch") => Box::pin(self.patch(request)),
            (_, "delete") => Box::pin(self.delete(request)),
            (_, "deletecollection") => Box::pin(self.delete_collection(request)),
            _ => return Err(not_allowed()),
        };
        pool::run(request.decoded_size(), write).await
    }

    async fn create(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (object, options) = request.object("CreateOptions")?;
        let RequestTarget { resource, namespace, .. } = self.target;
        let target = ResourceRef::object(resource, namespace, "");
        let written = self.registry.create_from(&request.caller, target, object, request.source(), &options).await?;
        Ok(self.written(written))
    }

    async fn update(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (object, mut options) = request.object("UpdateOptions")?;
        if self.target.resource.strategy.create_on_update {
            options.creation_denial = self.creation_denial(&request.caller).await;
        }
        let written = self.registry.update(&request.caller, &self.target.object(), object, &options).await?;
        Ok(self.written(written))
    }

    async fn patch(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (caller, object) = (&request.caller, self.target.object());
        let (body, mut options) = request.patch()?;
        let written = match body {
            PatchBody::Patch(kind, patch) => self.registry.patch(caller, &object, kind, &patch, &options).await?,
            PatchBody::Apply(configuration) => {
                options.creation_denial = self.creation_denial(caller).await;
                self.registry.apply(caller, &object, configuration, &options).await?
            }
        };
        Ok(self.written(written))
    }

    /// An update or apply that creates its object needs the `create` permission. Only the write itself knows whether it
    /// does: the object can be deleted while the write waits for its turn.
    async fn creation_denial(&self, caller: &Caller) -> Option<Box<Status>> {
        let target = self.target.object();
        if target.subresource.is_some() {
            return None;
        }
        let object = Some(Named::of(target.resource, "", target.namespace, target.name));
        let action = RequestAttributes { identity: &caller.identity, verb: "create", path: "", object };
        // An update of an existing object must not wait for the webhook.
        let is_missing = || self.registry.store_of(target.resource).get(&target.key()).is_none();
        let decision = if self.webhooks.authorizes() && is_missing() {
            self.webhooks.decide(self.authorizer, &action, target.resource.version).await
        } else {
            self.authorizer.decide(&action)
        };
        decision.enforce(&action).err().map(Box::new)
    }

    fn written(&self, written: Written) -> ApiResponse {
        let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
        let payload = Payload::Object(Arc::clone(&self.target.resource), written.value);
        ApiResponse { code, payload, warnings: written.warnings, record: None }
    }

    async fn delete(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let options = request.delete_options()?;
        let deleted = self.registry.delete(&request.caller, &self.target.object(), &options).await?;
        let answer = deleted.answer(&self.target.resource);
        let payload = if answer == deleted.value {
            Payload::Object(Arc::clone(&self.target.resource), answer)
        } else {
            Payload::Plain(answer)
        };
        Ok(ApiResponse::ok(payload).warn(deleted.warnings))
    }

    async fn delete_collection(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let options = request.delete_options()?;
        let list = ListOptions::from_query(&request.query)?;
        let RequestTarget { resource, namespace, .. } = self.target;
        let deleted = self.registry.delete_collection(&request.caller, resource, namespace, &list, &options).await?;
        let revision = self.registry.store_of(resource).revision().0;
        let (items, warnings): (Vec<_>, Vec<_>) = deleted.into_iter().map(|one| (one.value, one.warnings)).unzip();
        let distinct: BTreeSet<String> = warnings.into_iter().flatten().collect_tree();
        Ok(ApiResponse::ok(Payload::Plain(collection(resource, &items, revision))).warn(distinct))
    }

    async fn scale(&self, verb: &str, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (caller, object) = (&request.caller, self.target.object());
        let written = if verb == "patch" {
            match request.patch()? {
                (PatchBody::Apply(configuration), options) => {
                    self.registry.apply_scale(caller, &object, configuration, &options).await?
                }
                (PatchBody::Patch(kind, patch), options) => {
                    self.registry.patch_scale(caller, &object, kind, &patch, &options).await?
                }
            }
        } else {
            let (scale, options) = request.object("UpdateOptions")?;
            self.registry.update_scale(caller, &object, &scale, &options).await?
        };
        Ok(ApiResponse::ok(Payload::Scale(written.value)).warn(written.warnings))
    }

    async fn bind(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (binding, options) = request.object("CreateOptions")?;
        let name_in_body = binding.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
        let target = ResourceRef { name: self.target.name.as_deref().unwrap_or(name_in_body), ..self.target.object() };
        let bound = self.registry.bind(&request.caller, &target, &binding, &options).await?;
        Ok(ApiResponse::created(Payload::Plain(answer::success(None))).warn(bound.warnings))
    }

    async fn evict(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (eviction, options) = request.object("CreateOptions")?;
        let warnings = self.registry.evict(&request.caller, &self.target.object(), &eviction, &options).await?;
        Ok(ApiResponse::created(Payload::Plain(answer::success(None))).warn(warnings))
    }

    /// Answers a review, which passes admission but is not stored.
    async fn review(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (mut object, options) = request.object("CreateOptions")?;
        let (caller, target) = (&request.caller, self.target.object());
        let mut warnings = check_object(target.resource, &object, options.field_validation, &options.duplicates)?;
        warnings.extend(self.registry.admit_create(caller, &target, &mut object, &options).await?);
        let reviewer =
            Reviewer { authorizer: self.authorizer, tokens: self.tokens, others: self.oidc, webhooks: self.webhooks };
        let answer = reviewer.answer(target.resource, target.namespace, object, &caller.identity).await?;
        Ok(ApiResponse::created(Payload::Plain(answer.to_string().into())).warn(warnings))
    }

    /// Issues a ServiceAccount token. The TokenRequest passes admission but is not stored.
    async fn token(&self, request: &WriteRequest) -> Result<ApiResponse, Status> {
        let (mut object, options) = request.object("CreateOptions")?;
        let (caller, target) = (&request.caller, self.target.object());
        let subresource = self.target.subresource.ok_or_else(Status::no_such_path)?;
        let mut warnings =
            check_subresource(target.resource, subresource, &object, options.field_validation, &options.duplicates)?;
        ServiceAccountTokens::default_request(&mut object);
        warnings.extend(self.registry.admit_create(caller, &target, &mut object, &options).await?);
        let account = (target.namespace, target.name);
        let issued = self.tokens.make(&caller.identity, self.authorizer, account, &object).await?;
        Ok(ApiResponse::created(Payload::Plain(issued.to_string().into())).warn(warnings))
    }
}

/// Joins encoded objects into a list.
pub fn collection(resource: &Resource, items: &[Bytes], revision: u64) -> Bytes {
    let mut out = format!(
        r#"{{"kind":"{}","apiVersion":"{}","metadata":{{"resourceVersion":"{revision}"}},"items":["#,
        resource.list_kind,
        resource.api_version()
    )
    .into_bytes();
    out.extend_from_slice(&items.join(&b','));
    out.extend_from_slice(b"]}");
    out.into()
}
