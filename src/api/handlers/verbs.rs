//! Verbs over HTTP: from a routed request to the registry and back. What is allowed was decided before.

mod offered;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{Method, Response, StatusCode};
use serde_json::Value;

use self::offered::{is_offered, not_allowed};
use super::review::Reviewer;
use super::{components, exec, log, node_proxy, portforward, proxy, review};
use crate::codec::answer::{self, ApiResponse, Payload};
use crate::codec::negotiate::{self, Accepted, BodyKind, Encoding};
use crate::codec::shapes::TableOptions;
use crate::codec::{protobuf, stream};
use crate::metrics::GaugeGuard;
use crate::request::body::{self, Body};
use crate::request::parameters;
use crate::request::route::RequestTarget;
use crate::server::service::{Incoming, Service, header};
use shoal_kube::decode::{self, Decoded, Limits};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_registry::authz::{self, Named, RequestAttributes};
use shoal_registry::body_type::{check_object, check_subresource, decode_configuration};
use shoal_registry::options::{self, DeleteOptions, ListOptions, PatchKind, WatchOptions, WriteOptions};
use shoal_registry::{self as registry, Caller, ResourceRef, Written, face, unreadable};
use shoal_world::entropy::Entropy;

/// How much of a client's name is kept, in characters.
const MAX_CLIENT_NAME: usize = 64;
/// How long a watch lasts at least where the client does not say.
const WATCH_AT_LEAST: Duration = Duration::from_mins(30);

/// Serves a request on a resource.
pub async fn serve(
    service: &Service,
    target: RequestTarget,
    verb: &'static str,
    incoming: Incoming,
    accepted: Accepted,
    table: TableOptions,
) -> Result<ApiResponse, Status> {
    if !is_offered(&target, verb) {
        return Ok(ApiResponse::ok(Payload::Whole(offered::refusal(&target, accepted.encoding))));
    }
    // A path that ends in "/" is one whose name came out empty: not to be taken for the whole collection.
    if verb == "deletecollection" && target.trailing_slash {
        return Err(Status::no_such_path());
    }
    parameters::check(verb, &incoming.query)?;
    let request = Request { service, target, incoming };
    match (request.target.subresource.map(|sub| sub.name), verb) {
        (_, "watch") => request.watch(accepted, table).await,
        (_, "list" | "get") if request.target.resource.id == id::COMPONENT_STATUSES => request.components().await,
        (_, "list") => request.list().await,
        (Some("scale"), "get") => request.get_scale().await,
        (Some("scale"), _) => request.write_scale().await,
        (Some("binding"), _) => request.bind().await,
        (None, "create") if request.target.resource.id == id::BINDINGS => request.bind().await,
        (Some("eviction"), _) => request.evict().await,
        (Some("token"), _) => request.token().await,
        (_, "get") => request.get().await,
        (_, "create") if review::is_review(&request.target.resource) => request.review().await,
        (_, "create") => request.create().await,
        (_, "update") => request.update().await,
        (_, "patch") => request.patch().await,
        (_, "delete") => request.delete().await,
        (_, "deletecollection") => request.delete_collection().await,
        _ => Err(not_allowed()),
    }
}

/// Serves a subresource that is a stream.
pub async fn connect(service: &Service, target: &RequestTarget, incoming: Incoming) -> Result<Response<Body>, Status> {
    match (target.subresource.map(|sub| sub.name), &incoming.method) {
        (Some("log"), &Method::GET) => log::serve(service, target, &incoming.query, &incoming.caller).await,
        (Some("proxy"), _) if target.resource.id == id::NODES => node_proxy::serve(service, target, incoming).await,
        (Some("proxy"), _) => proxy::serve(service, target, incoming).await,
        (Some("exec" | "attach"), &(Method::GET | Method::POST)) => exec::serve(service, target, incoming).await,
        (Some("portforward"), &(Method::GET | Method::POST)) => portforward::serve(service, target, incoming).await,
        _ => Err(not_allowed()),
    }
}

/// An update or an apply that would create its object needs the right to create as well.
async fn authorize_creation(service: &Service, caller: &Caller, place: &ResourceRef<'_>) -> Result<(), Status> {
    let object = Some(Named::of(place.resource, "", place.namespace, place.name));
    let action = RequestAttributes { identity: &caller.identity, verb: "create", path: "", object };
    if place.subresource.is_some() || service.authorizer.allows(&action) {
        return Ok(());
    }
    service.registry.barrier(place.resource).await?;
    match service.registry.get(place, Some(0)).await {
        Err(status) if status.reason == Reason::NotFound => authz::check(&*service.authorizer, &action),
        found => found.map(drop),
    }
}

struct Request<'a> {
    service: &'a Service,
    target: RequestTarget,
    incoming: Incoming,
}

impl Request<'_> {
    fn name(&self) -> &str {
        self.target.name.as_deref().unwrap_or_default()
    }

    fn place(&self) -> ResourceRef<'_> {
        let subresource = self.target.subresource.map(|sub| sub.name);
        ResourceRef {
            resource: &self.target.resource,
            subresource,
            namespace: &self.target.namespace,
            name: self.name(),
        }
    }

    /// Takes and decodes the body, which must be an object.
    async fn object(&mut self) -> Result<Decoded, Status> {
        let content = negotiate::content(header(&self.incoming.headers, &CONTENT_TYPE), false)?;
        let bytes = body::read(std::mem::replace(&mut self.incoming.body, body::empty())).await?;
        match content {
            BodyKind::Object(format) => decode::decode(&bytes, format, Limits::REQUEST),
            BodyKind::Patch(..) => Err(negotiate::not_acceptable()),
        }
    }

    /// Like `object`, where there may be none: null then.
    async fn optional_object(&mut self) -> Result<Decoded, Status> {
        let none = || Ok(Decoded { value: Value::Null, duplicates: Vec::new() });
        if http_body::Body::size_hint(&self.incoming.body).exact() == Some(0) {
            return none();
        }
        let content = negotiate::content(header(&self.incoming.headers, &CONTENT_TYPE), false)?;
        let bytes = body::read(std::mem::replace(&mut self.incoming.body, body::empty())).await?;
        match content {
            _ if bytes.is_empty() => none(),
            BodyKind::Object(format) => decode::decode(&bytes, format, Limits::REQUEST),
            BodyKind::Patch(..) => Err(negotiate::not_acceptable()),
        }
    }

    async fn patch_body(&mut self) -> Result<(PatchKind, Decoded), Status> {
        let content = negotiate::content(header(&self.incoming.headers, &CONTENT_TYPE), true)?;
        let bytes = body::read(std::mem::replace(&mut self.incoming.body, body::empty())).await?;
        match content {
            BodyKind::Patch(kind, format) => Ok((kind, decode::decode(&bytes, format, Limits::REQUEST)?)),
            BodyKind::Object(_) => Err(negotiate::not_acceptable()),
        }
    }

    fn create_options(&self, duplicates: Vec<String>) -> Result<WriteOptions, Status> {
        Ok(self.written_by(WriteOptions::from_query("CreateOptions", &self.incoming.query)?, duplicates))
    }

    fn update_options(&self, duplicates: Vec<String>) -> Result<WriteOptions, Status> {
        Ok(self.written_by(WriteOptions::from_query("UpdateOptions", &self.incoming.query)?, duplicates))
    }

    fn patch_options(&self, duplicates: Vec<String>) -> Result<WriteOptions, Status> {
        Ok(self.written_by(WriteOptions::of_patch(&self.incoming.query)?, duplicates))
    }

    fn written_by(&self, options: WriteOptions, duplicates: Vec<String>) -> WriteOptions {
        let agent = header(&self.incoming.headers, &USER_AGENT);
        let client = agent.split('/').next().unwrap_or_default();
        WriteOptions { duplicates, client: client.chars().take(MAX_CLIENT_NAME).collect(), ..options }
    }

    async fn get(self) -> Result<ApiResponse, Status> {
        let version = options::revision("GetOptions", &self.incoming.query)?;
        let (record, stale) = self.service.registry.get(&self.place(), version).await?;
        let warning = unreadable::warning(&record)?;
        let payload = Payload::Object(Arc::clone(&self.target.resource), face(&self.target.resource, &record)?);
        Ok(ApiResponse::ok(payload).warn(stale).warn(warning))
    }

    async fn list(self) -> Result<ApiResponse, Status> {
        let options = ListOptions::from_query(&self.incoming.query)?;
        let listing = self.service.registry.list(&self.target.resource, &self.target.namespace, &options).await?;
        let (stale, left_out) = (listing.stale, unreadable::left_out(&listing.unreadable));
        Ok(ApiResponse::ok(Payload::List(Arc::clone(&self.target.resource), listing)).warn(stale).warn(left_out))
    }

    /// How the parts of the control plane are, or one of them is.
    async fn components(self) -> Result<ApiResponse, Status> {
        let resource = &self.target.resource;
        let listing = components::list(&self.service.registry, resource).await?;
        let Some(name) = &self.target.name else {
            return Ok(ApiResponse::ok(Payload::List(Arc::clone(resource), listing)));
        };
        let found = listing.records.iter().find(|record| *record.key.name == **name);
        let found = found.ok_or_else(|| Status::not_found("", resource.id.plural, name))?;
        Ok(ApiResponse::ok(Payload::Object(Arc::clone(resource), found.value.clone())))
    }

    async fn create(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.create_options(duplicates)?;
        let (registry, target) = (&self.service.registry, &self.target);
        let written =
            registry.create(&self.incoming.caller, &target.resource, &target.namespace, value, &options).await?;
        Ok(self.written(written))
    }

    /// Answers a question that a client asks by creating it.
    async fn review(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.create_options(duplicates)?;
        let resource = &self.target.resource;
        let warnings = check_object(resource, &value, options.field_validation, &options.duplicates)?;
        let (service, identity) = (self.service, &self.incoming.caller.identity);
        let catalog = service.registry.catalog();
        let (authorizer, tokens, others) = (&*service.authorizer, &*service.tokens, &*service.oidc);
        let reviewer = Reviewer { catalog: &catalog, authorizer, tokens, others };
        let answer = reviewer.answer(resource, &self.target.namespace, value, identity).await?;
        Ok(ApiResponse::created(Payload::Plain(answer.to_string().into())).warn(warnings))
    }

    /// Makes a token of a service account.
    async fn token(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.create_options(duplicates)?;
        let sub = self.target.subresource.ok_or_else(Status::no_such_path)?;
        let (validation, twice) = (options.field_validation, &options.duplicates);
        let warnings = check_subresource(&self.target.resource, sub, &value, validation, twice)?;
        let account = (&*self.target.namespace, self.name());
        let made = self.service.tokens.make(&self.incoming.caller.identity, account, &value).await?;
        Ok(ApiResponse::created(Payload::Plain(made.to_string().into())).warn(warnings))
    }

    async fn update(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.update_options(duplicates)?;
        if self.target.resource.strategy.create_on_update {
            authorize_creation(self.service, &self.incoming.caller, &self.place()).await?;
        }
        let written = self.service.registry.update(&self.incoming.caller, &self.place(), value, &options).await?;
        Ok(self.written(written))
    }

    async fn patch(mut self) -> Result<ApiResponse, Status> {
        if negotiate::is_apply(header(&self.incoming.headers, &CONTENT_TYPE)) {
            return self.apply().await;
        }
        let (kind, Decoded { value, duplicates }) = self.patch_body().await?;
        let options = self.patch_options(duplicates)?;
        let registry = &self.service.registry;
        let written = registry.patch(&self.incoming.caller, &self.place(), kind, &value, &options).await?;
        Ok(self.written(written))
    }

    /// Takes and decodes the body of an apply.
    async fn configuration(&mut self) -> Result<(Value, WriteOptions), Status> {
        let bytes = body::read(std::mem::replace(&mut self.incoming.body, body::empty())).await?;
        let options = WriteOptions::of_apply(&self.incoming.query)?;
        let decoded = decode_configuration(&bytes, options.field_validation)?;
        Ok((decoded.value, self.written_by(options, decoded.duplicates)))
    }

    async fn apply(mut self) -> Result<ApiResponse, Status> {
        let (config, options) = self.configuration().await?;
        let (caller, place) = (&self.incoming.caller, self.place());
        authorize_creation(self.service, caller, &place).await?;
        let written = self.service.registry.apply(caller, &place, config, &options).await?;
        Ok(self.written(written))
    }

    fn written(&self, written: Written) -> ApiResponse {
        let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
        let payload = Payload::Object(Arc::clone(&self.target.resource), written.value);
        ApiResponse { code, payload, warnings: written.warnings }
    }

    async fn delete(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.optional_object().await?;
        let options = DeleteOptions::read(&self.incoming.query, &value, &duplicates)?;
        let deleted = self.service.registry.delete(&self.incoming.caller, &self.place(), &options).await?;
        let answer = deleted.answer(&self.target.resource);
        if answer == deleted.value {
            return Ok(ApiResponse::ok(Payload::Object(Arc::clone(&self.target.resource), answer)));
        }
        Ok(ApiResponse::ok(Payload::Plain(answer)))
    }

    async fn delete_collection(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.optional_object().await?;
        let options = DeleteOptions::read(&self.incoming.query, &value, &duplicates)?;
        let list = ListOptions::from_query(&self.incoming.query)?;
        let (resource, namespace) = (&self.target.resource, self.target.namespace.as_str());
        let registry = &self.service.registry;
        let items = registry.delete_collection(&self.incoming.caller, resource, namespace, &list, &options).await?;
        Ok(ApiResponse::ok(Payload::Plain(collection(resource, &items, registry.store_of(resource).revision().0))))
    }

    async fn get_scale(self) -> Result<ApiResponse, Status> {
        let scale = self.service.registry.scale(&self.place()).await?;
        Ok(ApiResponse::ok(Payload::Scale(scale.to_string().into())))
    }

    async fn write_scale(mut self) -> Result<ApiResponse, Status> {
        let registry = &self.service.registry;
        let is_patch = self.incoming.method == Method::PATCH;
        let written = if is_patch && negotiate::is_apply(header(&self.incoming.headers, &CONTENT_TYPE)) {
            let (config, options) = self.configuration().await?;
            registry.apply_scale(&self.incoming.caller, &self.place(), config, &options).await?
        } else if is_patch {
            let (kind, Decoded { value, duplicates }) = self.patch_body().await?;
            let options = self.patch_options(duplicates)?;
            registry.patch_scale(&self.incoming.caller, &self.place(), kind, &value, &options).await?
        } else {
            let Decoded { value, duplicates } = self.object().await?;
            let options = self.update_options(duplicates)?;
            registry.update_scale(&self.incoming.caller, &self.place(), &value, &options).await?
        };
        Ok(ApiResponse::ok(Payload::Scale(written.value)).warn(written.warnings))
    }

    async fn bind(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.create_options(duplicates)?;
        let named = value.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
        let name = self.target.name.as_deref().unwrap_or(named);
        let place = ResourceRef::object(registry::row(id::PODS)?, &self.target.namespace, name);
        let bound = self.service.registry.bind(&self.incoming.caller, &place, &value, &options).await?;
        Ok(ApiResponse::created(Payload::Plain(answer::success(None))).warn(bound.warnings))
    }

    async fn evict(mut self) -> Result<ApiResponse, Status> {
        let Decoded { value, duplicates } = self.object().await?;
        let options = self.create_options(duplicates)?;
        let warnings = self.service.registry.evict(&self.incoming.caller, &self.place(), &value, &options).await?;
        Ok(ApiResponse::created(Payload::Plain(answer::success(None))).warn(warnings))
    }

    async fn watch(self, accepted: Accepted, table: TableOptions) -> Result<ApiResponse, Status> {
        let options = WatchOptions::from_query(&self.incoming.query)?;
        let permit = self.service.hold_stream(&self.incoming.caller)?;
        let (resource, name) = (&self.target.resource, self.target.name.as_deref());
        let events = self.service.registry.watch(resource, &self.target.namespace, name, &options).await?;
        let stale = events.stale;
        let world = self.service.registry.world().clone();
        let timeout = timeout(&options, &*world.entropy);
        let held: GaugeGuard = self.service.metrics.hold_stream();
        let stop = self.service.stop_of(&self.incoming.peer);
        let style = stream::Style {
            resource: Arc::clone(resource),
            accepted,
            messages: Arc::clone(&self.service.messages),
            frames: Arc::clone(&self.service.frames),
            table,
            bookmarks: options.bookmarks,
            timeout,
            world,
            stop,
            held,
        };
        let media = if accepted.encoding == Encoding::Protobuf { protobuf::WATCH } else { "application/json" };
        let lines = futures::StreamExt::map(stream::lines(events, style), move |line: io::Result<Bytes>| {
            let _held = &permit;
            line
        });
        Ok(ApiResponse::ok(Payload::Whole(answer::typed(media, body::stream(lines)))).warn(stale))
    }
}

fn timeout(options: &WatchOptions, entropy: &dyn Entropy) -> Duration {
    if options.timeout_seconds > 0 {
        return Duration::from_secs(options.timeout_seconds.min(86_400));
    }
    let mut bytes = [0u8; 2];
    entropy.fill(&mut bytes);
    WATCH_AT_LEAST + Duration::from_secs(u64::from(u16::from_le_bytes(bytes)) % WATCH_AT_LEAST.as_secs())
}

fn collection(resource: &shoal_kube::resource::Resource, items: &[Bytes], revision: u64) -> Bytes {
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
