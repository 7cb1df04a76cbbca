//! Sends the spans of this process to an OpenTelemetry collector by OTLP/HTTP.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use reqwest::Url;
use tokio::time::sleep;

use crate::client::{ServerTrust, TlsSettings};
use shoal_model::Backoff;
use shoal_registry::trace::{self, Tracer};
use shoal_world::World;
use shoal_world::task::{RestartPolicy, TaskError};

/// How long the first span of a batch waits for others.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The default of the OpenTelemetry SDKs, like the timeout.
const MAX_BATCH_SPANS: usize = 512;
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RETRIES: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));

/// The `tracing` settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TracingSettings {
    /// The result of [`traces_url`]. Empty turns tracing off.
    pub endpoint: String,
    /// The share of requests that begin a trace.
    pub samples_per_million: u32,
}

/// The running exporter, which is also the collector of its metrics.
#[derive(Clone)]
pub struct TraceExporter {
    tracer: &'static Tracer,
    client: reqwest::Client,
    endpoint: String,
    node: String,
    exported: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

/// Validates a collector's URL, and adds OTLP's default path if it has none.
///
/// # Errors
/// A description of what is expected.
pub fn traces_url(text: &str) -> Result<String, String> {
    let is_usable = |url: &Url| {
        // The settings can be printed, so they must not hold credentials.
        matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none()
    };
    let expected = "an http or https URL without credentials, such as http://192.0.2.7:4318";
    let mut url = Url::parse(text).ok().filter(is_usable).ok_or(expected)?;
    if url.path() == "/" {
        url.set_path("/v1/traces");
    }
    Ok(url.into())
}

impl TraceExporter {
    /// Turns tracing on, unless `settings` name no collector. A failure is logged and leaves it off.
    pub fn start(settings: &TracingSettings, node: &str, world: &World) -> Option<Self> {
        if settings.endpoint.is_empty() {
            return None;
        }
        let client = client().inspect_err(|error| tracing::warn!(%error, "failed to set up tracing")).ok()?;
        let exporter = Self {
            tracer: trace::install(settings.samples_per_million, world),
            client,
            endpoint: settings.endpoint.clone(),
            node: node.to_owned(),
            exported: Arc::default(),
            failed: Arc::default(),
        };
        let running = exporter.clone();
        world.tasks.spawn("tracing/export", RestartPolicy::Always, move || running.clone().run()).detach();
        Some(exporter)
    }

    /// An unreachable collector is no failure of this task, because that would make the node unready.
    async fn run(self) -> Result<(), TaskError> {
        let resource = [
            ("service.name", "shoal"),
            ("service.version", shoal_model::version::VERSION),
            ("k8s.node.name", &self.node),
        ];
        let mut was_failing = false;
        loop {
            self.tracer.wait_for_spans().await;
            let mut spans = self.tracer.take(MAX_BATCH_SPANS);
            if spans.len() < MAX_BATCH_SPANS {
                sleep(BATCH_DELAY).await;
                spans.extend(self.tracer.take(MAX_BATCH_SPANS - spans.len()));
            }
            let result = self.deliver(trace::export_request(&resource, &spans).into()).await;
            let counter = if result.is_ok() { &self.exported } else { &self.failed };
            counter.fetch_add(spans.len() as u64, Ordering::Relaxed);
            match &result {
                Err(cause) if !was_failing => tracing::warn!(%cause, "failed to export spans; check tracing.endpoint"),
                Ok(()) if was_failing => tracing::info!("the trace collector accepts spans again"),
                _ => {}
            }
            was_failing = result.is_err();
        }
    }

    async fn deliver(&self, body: Bytes) -> Result<(), String> {
        let mut retries = 0;
        loop {
            let request = self.client.post(&self.endpoint).header(CONTENT_TYPE, "application/x-protobuf");
            let (cause, is_temporary) = match request.body(body.clone()).send().await.map(|response| response.status())
            {
                Ok(code) if code.is_success() => return Ok(()),
                // The retryable codes of the OTLP specification.
                Ok(code) => (format!("the collector returned {code}"), matches!(code.as_u16(), 429 | 502..=504)),
                Err(error) => (innermost_cause(&error.without_url()), true),
            };
            if !is_temporary || retries == MAX_RETRIES {
                return Err(cause);
            }
            sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        }
    }
}

impl fmt::Debug for TraceExporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TraceExporter")
    }
}

impl Collector for TraceExporter {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Number of finished spans by result: exported, export_failed or queue_full.";
        let mut family = encoder.encode_descriptor("shoal_trace_spans", help, None, MetricType::Counter)?;
        for (result, count) in [
            ("exported", self.exported.load(Ordering::Relaxed)),
            ("export_failed", self.failed.load(Ordering::Relaxed)),
            ("queue_full", self.tracer.overflowed()),
        ] {
            ConstCounter::new(count).encode(family.encode_family(&[("result", result)])?)?;
        }
        Ok(())
    }
}

fn client() -> Result<reqwest::Client, Box<dyn std::error::Error>> {
    let tls = TlsSettings { trust: ServerTrust::CaBundle(&[]), key_pair: None }.to_config()?;
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).timeout(EXPORT_TIMEOUT);
    // Proxy variables are set for image pulls. A collector is usually on the local network.
    Ok(builder.no_proxy().redirect(reqwest::redirect::Policy::none()).build()?)
}

fn innermost_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracing_endpoint_is_an_http_url() {
        for (text, expected) in [
            ("http://collector.test:4318", Some("http://collector.test:4318/v1/traces")),
            ("https://collector.test/otlp/v1/traces", Some("https://collector.test/otlp/v1/traces")),
            ("collector.test:4317", None),
            ("grpc://collector.test", None),
            ("http://user:secret@collector.test", None),
        ] {
            assert_eq!(traces_url(text).ok().as_deref(), expected, "{text}");
        }
    }
}
