//! Checks the availability of each APIService and downloads its documents.
//!
//! Every replica does this for itself. Only the leader writes the `Available` condition, so that nodes which disagree
//! do not overwrite each other. The reasons and messages are those of kube-aggregator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{BoxFuture, select_ok};
use futures::stream::FuturesUnordered;
use http::header::{ETAG, HeaderValue, IF_NONE_MATCH};
use http::{Method, StatusCode};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::aggregator::Aggregator;
use super::backend::{Availability, Download, ExtensionBackend, ServerState};
use super::headers::{AGGREGATOR_USER, own_request};
use super::{openapi, resources};
use crate::client::{HttpsClient, MissingEndpoints, ResolveError, ResponseLimits, ServicePort};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{Backoff, Scope};
use shoal_plan::aggregation::{API_SERVICE_CONTROLLER, ExtensionServer, RemoteApi, api_service_key};
use shoal_plan::write;
use shoal_registry::Caller;
use shoal_registry::identity::Identity;
use shoal_view::Watcher;
use shoal_world::pool;

const JSON: &str = "application/json";
/// How often the APIService, its Service and its endpoints are read from the local replica.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval of requests to a server that is available and whose endpoints do not change.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const CHECK_RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
const CHECK_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(5), max_bytes: 8 << 20 };
/// A check tries this many endpoints at once, and passes if one responds.
const MAX_CHECKED_ENDPOINTS: usize = 5;
const OPENAPI_INTERVAL: Duration = Duration::from_mins(1);
const OPENAPI_RETRY: Backoff = Backoff::new(Duration::from_secs(1), OPENAPI_INTERVAL);
const OPENAPI_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(30), max_bytes: 16 << 20 };
/// The minimum time between two writes of a condition that differ only in the message, which names an endpoint.
const MESSAGE_INTERVAL: Duration = Duration::from_mins(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Monitors all APIServices that name another server. It is idle while there is none.
///
/// # Errors
/// If the store cannot be read. It does not return otherwise.
pub fn monitor_api_services(aggregator: &Aggregator) -> BoxFuture<'_, Result<(), Status>> {
    Box::pin(monitor_all(aggregator))
}

async fn monitor_all(aggregator: &Aggregator) -> Result<(), Status> {
    let store = Arc::new(aggregator.registry.store().clone());
    let mut watcher = Watcher::new(store, Scope::resource(id::API_SERVICES, None)).without_list();
    let mut monitors: FuturesUnordered<BoxFuture<'_, String>> = FuturesUnordered::new();
    let mut monitored = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            Some(name) = monitors.next() => {
                monitored.remove(&name);
            }
            () = watcher.changed() => {}
        }
        let apis = aggregator.apis()?;
        aggregator.retain(&apis);
        for (name, api) in apis.iter() {
            if monitored.insert(name.to_owned()) {
                let monitor = Monitor { aggregator, backend: aggregator.backend(api), api: Arc::clone(api) };
                monitors.push(Box::pin(monitor.run()));
            }
        }
    }
}

/// Monitors one APIService until it is deleted or names another server.
struct Monitor<'a> {
    aggregator: &'a Aggregator,
    backend: Arc<ExtensionBackend>,
    /// The version of the APIService at the start.
    api: Arc<RemoteApi>,
}

/// One OpenAPI document of a server.
struct OpenApiSource {
    path: String,
    etag: Option<HeaderValue>,
    check: fn(&RemoteApi, &[u8]) -> Result<Vec<u8>, String>,
    slot: fn(&mut ServerState) -> &mut Option<Download>,
}

impl Monitor<'_> {
    /// Returns the name of the APIService.
    async fn run(self) -> String {
        tokio::select! {
            biased;
            () = self.report_availability() => {}
            () = self.check_availability() => {}
            () = self.download_openapi() => {}
        }
        self.api.name.clone()
    }

    async fn check_availability(&self) {
        let mut checked = None;
        let mut due = Instant::now();
        let mut failures = 0;
        loop {
            let endpoints = self.endpoints();
            if checked.as_ref() != Some(&endpoints) {
                due = Instant::now();
                failures = 0;
            }
            if Instant::now() >= due {
                let result = match &endpoints {
                    Ok(endpoints) => self.fetch_resources(endpoints.len()).await,
                    Err(unavailable) => Err(unavailable.clone()),
                };
                let is_complete = matches!(result, Ok(Some(_)));
                due = Instant::now() + if is_complete { CHECK_INTERVAL } else { CHECK_RETRY.delay(failures) };
                failures = if is_complete { 0 } else { failures.saturating_add(1) };
                match result {
                    Ok(resources) => self.backend.observe(Availability::passed(), resources),
                    Err(unavailable) => self.backend.observe(unavailable, None),
                }
                checked = Some(endpoints);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The addresses of the server. The list is not empty.
    fn endpoints(&self) -> Result<Vec<String>, Availability> {
        let ExtensionServer { namespace, name, port, .. } = &self.backend.server;
        let resolver = &self.aggregator.resolver;
        let service = format!("service/{name} in {namespace:?}");
        let (reason, message) = match resolver.resolve(namespace, name, ServicePort::Number(*port)) {
            Ok(endpoints) => return Ok(endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect()),
            Err(ResolveError::ExternalName { host, .. }) => return Ok(vec![host]),
            Err(ResolveError::NoService(_)) => ("ServiceNotFound", format!("{service} is not present")),
            Err(ResolveError::NoEndpoints(_)) => match resolver.diagnose(namespace, name, ServicePort::Number(*port)) {
                MissingEndpoints::Port => ("ServicePortError", format!("{service} is not listening on port {port}")),
                MissingEndpoints::Slices => ("EndpointsNotFound", format!("cannot find endpointslices for {service}")),
                MissingEndpoints::Ready(port) => (
                    "MissingEndpoints",
                    format!("endpointslices for {service} have no addresses with port name {port:?}"),
                ),
            },
            Err(error) => ("ServiceAccessError", format!("{service} cannot be checked due to: {error}")),
        };
        Err(Availability { reason, message })
    }

    /// Requests the discovery document. A server that sends a malformed one is available, but its discovery is stale.
    async fn fetch_resources(&self, endpoints: usize) -> Result<Option<Download>, Availability> {
        let ExtensionServer { namespace, name, port, .. } = &self.backend.server;
        let path = format!("/apis/{}", self.api.group_version());
        let failed = |cause: String| Availability {
            reason: "FailedDiscoveryCheck",
            message: format!("failing or missing response from https://{name}.{namespace}.svc:{port}{path}: {cause}"),
        };
        let client = self.aggregator.client(&self.backend).map_err(failed)?;
        let attempts: Vec<_> =
            (0..endpoints.clamp(1, MAX_CHECKED_ENDPOINTS)).map(|_| Box::pin(get(&client, &path))).collect();
        let (list, _) = select_ok(attempts).await.map_err(failed)?;
        let converted = pool::run(list.len(), async { resources::convert(&self.api, &list).map(Download::new) }).await;
        let was_stale = self.backend.is_available() && self.backend.observed.lock().resources.is_none();
        if let (Err(error), false) = (&converted, was_stale) {
            tracing::warn!(apiservice = self.api.name, %error, "failed to decode the discovery document");
        }
        Ok(converted.ok())
    }

    /// Keeps the stored condition current while this node is the leader. Returns when the monitor is obsolete.
    async fn report_availability(&self) {
        let registry = &self.aggregator.registry;
        let caller = Caller::new(Identity::controller(API_SERVICE_CONTROLLER), 0);
        let mut written: Option<Instant> = None;
        let mut failures = 0;
        while let Some(api) = self.current() {
            let availability = self.backend.observed.lock().availability.clone();
            let may_reword = written.is_none_or(|at| at.elapsed() >= MESSAGE_INTERVAL);
            let outdated = availability.filter(|now| registry.store().leads() && is_outdated(&api, now, may_reword));
            if let Some(availability) = outdated {
                let condition = ("Available", availability.is_available(), availability.reason, availability.message);
                let condition =
                    write::condition(&condition, std::slice::from_ref(&api.condition), registry.world().clock.now());
                let key = api_service_key(&api.group, &api.version);
                let command = write::status_at(key, Some(api.revision), json!({ "conditions": [condition] }));
                match timeout(WRITE_TIMEOUT, registry.execute(&caller, command)).await {
                    Ok(Ok(_)) => {
                        written = Some(Instant::now());
                        failures = 0;
                    }
                    Ok(Err(status)) if matches!(status.code, 404 | 409) => {}
                    result => {
                        let error = result
                            .ok()
                            .and_then(Result::err)
                            .map_or_else(|| "timed out".to_owned(), |status| status.message);
                        tracing::warn!(apiservice = api.name, error, "failed to update the Available condition");
                        sleep(WRITE_RETRY.delay(failures)).await;
                        failures = failures.saturating_add(1);
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The newest version of the APIService, if it still has this monitor's backend.
    fn current(&self) -> Option<Arc<RemoteApi>> {
        let api = self.aggregator.apis().ok()?.get(&self.api.name).cloned()?;
        Arc::ptr_eq(&self.aggregator.backend(&api), &self.backend).then_some(api)
    }

    async fn download_openapi(&self) {
        let v3_path = format!("/openapi/v3/apis/{}", self.api.group_version());
        let mut sources = [
            OpenApiSource { path: v3_path, etag: None, check: openapi::check_v3, slot: |state| &mut state.openapi_v3 },
            OpenApiSource {
                path: "/openapi/v2".to_owned(),
                etag: None,
                check: openapi::extract_v2,
                slot: |state| &mut state.openapi_v2,
            },
        ];
        let mut failures = 0;
        loop {
            while !self.backend.is_available() {
                sleep(POLL_INTERVAL).await;
            }
            let mut has_failed = false;
            for source in &mut sources {
                let Err(error) = self.download(source).await else { continue };
                has_failed = true;
                if failures == 0 {
                    tracing::warn!(apiservice = self.api.name, path = source.path, error, "failed to download OpenAPI");
                }
            }
            sleep(if has_failed { OPENAPI_RETRY.delay(failures) } else { OPENAPI_INTERVAL }).await;
            failures = if has_failed { failures.saturating_add(1) } else { 0 };
        }
    }

    async fn download(&self, source: &mut OpenApiSource) -> Result<(), String> {
        let mut request = own_request(Method::GET, &source.path, AGGREGATOR_USER, JSON)?;
        request.headers_mut().extend(source.etag.clone().map(|etag| (IF_NONE_MATCH, etag)));
        let client = self.aggregator.client(&self.backend)?;
        let response = client.send(request, OPENAPI_LIMITS).await.map_err(|error| error.to_string())?;
        let download = match response.status() {
            StatusCode::NOT_MODIFIED => return Ok(()),
            // Publishing OpenAPI is optional.
            StatusCode::NOT_FOUND => None,
            StatusCode::OK => {
                let check = source.check;
                let checked = async { check(&self.api, response.body()).map(Download::new) };
                Some(pool::run(response.body().len(), checked).await?)
            }
            status => return Err(format!("bad status: {}", status.as_u16())),
        };
        source.etag = response.headers().get(ETAG).cloned();
        *(source.slot)(&mut self.backend.observed.lock()) = download;
        Ok(())
    }
}

fn is_outdated(api: &RemoteApi, availability: &Availability, may_reword: bool) -> bool {
    let stored = |field| text(&api.condition, field);
    let status = if availability.is_available() { "True" } else { "False" };
    stored("/status") != status
        || stored("/reason") != availability.reason
        || (may_reword && stored("/message") != availability.message)
}

async fn get(client: &HttpsClient, path: &str) -> Result<Bytes, String> {
    let request = own_request(Method::GET, path, AGGREGATOR_USER, JSON)?;
    let response = client.send(request, CHECK_LIMITS).await.map_err(|error| error.to_string())?;
    if response.status().is_success() {
        Ok(response.into_body())
    } else {
        Err(format!("bad status: {}", response.status().as_u16()))
    }
}
