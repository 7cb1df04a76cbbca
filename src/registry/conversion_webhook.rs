//! Converts custom resources by calling the webhook of their CustomResourceDefinition.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use serde_json::Value;
use tokio::time::Instant;

use crate::conversion_failures::ConversionFailures;
use crate::convert::{Converter, LocalConverter, TargetVersion};
use crate::slow_calls::SlowCallLimit;
use crate::webhook_client::{CallLimits, ClientConfig, WebhookClient};
use shoal_kube::json::{at, text};
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::Uid;
use shoal_policy::conversion::{ConversionError, ConversionReview};
use shoal_world::{World, pool};

/// The timeout of one call, as in Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A response may have this many bytes, plus [`RESPONSE_GROWTH`] times those of the request.
const RESPONSE_BYTES: usize = 3 << 20;
/// Many webhooks repeat the request in their response.
const RESPONSE_GROWTH: usize = 4;
/// Maximum number of series that name a definition. A full metric is reset, which drops deleted definitions.
const MAX_SERIES: usize = 1000;
/// Kubernetes' buckets for `apiserver_conversion_webhook_duration_seconds`.
const BUCKETS: [f64; 15] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 45.0, 60.0];

/// The converter of a node. It converts resources without a webhook as [`LocalConverter`] does.
pub struct WebhookConverter {
    client: WebhookClient,
    world: World,
    pub(crate) failures: ConversionFailures,
    /// By URL, because many definitions can share one webhook.
    slow_calls: SlowCallLimit,
    requests: Family<Outcome, Counter>,
    durations: Family<Outcome, Histogram>,
    durations_by_definition: Family<DefinitionLabels, Histogram>,
    series: AtomicUsize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    result: &'static str,
    failure_type: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DefinitionLabels {
    crd_name: String,
    from_version: &'static str,
    to_version: &'static str,
    succeeded: &'static str,
}

impl WebhookConverter {
    pub fn new(client: WebhookClient, world: World) -> Self {
        Self {
            client,
            world,
            failures: ConversionFailures::default(),
            slow_calls: SlowCallLimit::default(),
            requests: Family::default(),
            durations: Family::<Outcome, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS)),
            durations_by_definition: Family::<DefinitionLabels, Histogram>::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.001, 2.0, 15))
            }),
            series: AtomicUsize::new(0),
        }
    }

    /// Adds the metrics, which have Kubernetes' names, to `registry`.
    pub fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        let help = "Number of calls to conversion webhooks by result";
        registry.register("apiserver_conversion_webhook_request", help, self.requests.clone());
        let help = "Duration of a call to a conversion webhook in seconds, by result";
        registry.register("apiserver_conversion_webhook_duration_seconds", help, self.durations.clone());
        registry.register(
            "apiserver_crd_conversion_webhook_duration_seconds",
            "Duration of a call to a conversion webhook in seconds, by CustomResourceDefinition and versions",
            self.durations_by_definition.clone(),
        );
    }

    async fn convert_remotely(
        &self,
        webhook: &Value,
        row: &Resource,
        objects: Vec<Value>,
    ) -> Result<Vec<Value>, Status> {
        let from_version = source_version(row, &objects)?;
        let started = Instant::now();
        let result = self.call(webhook, row, objects).await;
        let seconds = started.elapsed().as_secs_f64();

        let outcome = match &result {
            Ok(_) => Outcome { result: "success", failure_type: "" },
            Err(error) => Outcome { result: "failure", failure_type: error.failure.label() },
        };
        self.requests.get_or_create(&outcome).inc();
        self.durations.get_or_create(&outcome).observe(seconds);
        let labels = DefinitionLabels {
            crd_name: format!("{}.{}", row.id.plural, row.id.group),
            from_version,
            to_version: row.version,
            succeeded: if result.is_ok() { "true" } else { "false" },
        };
        let is_new = self.durations_by_definition.get(&labels).is_none();
        if is_new && self.series.fetch_add(1, Ordering::Relaxed) >= MAX_SERIES {
            self.series.store(1, Ordering::Relaxed);
            self.durations_by_definition.clear();
        }
        self.durations_by_definition.get_or_create(&labels).observe(seconds);
        result.map_err(|error| Status::internal(error.message))
    }

    async fn call(&self, webhook: &Value, row: &Resource, objects: Vec<Value>) -> Result<Vec<Value>, ConversionError> {
        let uid = Uid::random(&mut self.world.entropy.fork()).to_string();
        let review = ConversionReview::new(webhook, uid, row.api_version(), objects)?;
        let mut config =
            ClientConfig::parse(at(webhook, "/clientConfig")).map_err(|error| review.call_error(&error.to_string()))?;
        // Kubernetes reads the placeholder `Cg==` as no bundle.
        if config.ca_bundle.trim_ascii().is_empty() {
            config.ca_bundle.clear();
        }
        let body = review.request_body()?;
        let limits = CallLimits { timeout: TIMEOUT, max_response_bytes: RESPONSE_BYTES + RESPONSE_GROWTH * body.len() };
        let response =
            self.slow_calls.track(&config.target.url(), self.client.post(&config, body.into(), limits)).await;
        // Not 429: clients repeat such a request, and this may be the response to a write that is already committed.
        let response = response.map_err(|error| review.call_error(&error.to_string()))?;
        self.failures.record(row.id, webhook, response.as_ref().err(), self.world.clock.now());
        let response = response.map_err(|error| review.call_error(&error.to_string()))?;
        pool::run(response.len(), async { review.read_response(&response) }).await
    }
}

impl Converter for WebhookConverter {
    fn convert<'a>(
        &'a self,
        resource: &'a Resource,
        target: TargetVersion,
        objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        match resource.custom().and_then(|custom| custom.versioning.webhook()) {
            Some(webhook) => Box::pin(self.convert_remotely(webhook, target.row(resource), objects)),
            None => LocalConverter.convert(resource, target, objects),
        }
    }
}

/// The version of the first object. As in Kubernetes, fails if an object has a version that is no longer defined.
fn source_version(row: &Resource, objects: &[Value]) -> Result<&'static str, Status> {
    let mut first = None;
    for object in objects {
        let api_version = text(object, "/apiVersion");
        let name = api_version.split_once('/').filter(|(group, _)| *group == row.id.group).map(|(_, name)| name);
        let defined = name.filter(|name| row.custom().is_some_and(|custom| custom.has_version(name)));
        let Some(name) = defined else {
            return Err(Status::internal(format!(
                "request to convert CR from an invalid group/version: {api_version}"
            )));
        };
        first = first.or_else(|| shoal_model::intern(name));
    }
    Ok(first.unwrap_or_default())
}
