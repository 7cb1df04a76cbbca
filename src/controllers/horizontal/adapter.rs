//! Requests to the three metrics APIs of extension API servers, and the validation of their responses.

use std::time::Duration;

use serde_json::Value;

use super::reading::{MetricReading, PodValue};
use super::spec::{MetricSource, MetricSpec, milli_value};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list, text};
use shoal_model::Timestamp;
use shoal_model::selector::LabelSelector;

/// A sample that is older is treated as missing. Prometheus has the same limit.
const MAX_SAMPLE_AGE: Duration = Duration::from_mins(5);

/// The group that serves a source, and its versions in order of preference.
pub fn metrics_api(source: MetricSource) -> (&'static str, &'static [&'static str]) {
    match source {
        MetricSource::Resource | MetricSource::ContainerResource => ("metrics.k8s.io", &["v1beta1", "v1"]),
        MetricSource::Pods | MetricSource::Object => ("custom.metrics.k8s.io", &["v1beta2", "v1beta1"]),
        MetricSource::External => ("external.metrics.k8s.io", &["v1beta1"]),
    }
}

/// The path below the group and version, with its query. `pods` is the selector of the target's pods.
pub fn request_path(
    metric: &MetricSpec,
    namespace: &str,
    pods: &str,
    catalog: &Catalog,
    escape: fn(&str) -> String,
) -> Result<String, String> {
    let series =
        LabelSelector::from_value(at(&metric.fields, "/metric/selector")).map_err(|error| error.to_string())?;
    let series = escape(&series.map_or_default(|selector| selector.to_string()));
    let name = escape(&metric.name);
    let pods = escape(pods);
    let rest = match metric.source {
        MetricSource::Resource | MetricSource::ContainerResource => format!("pods?labelSelector={pods}"),
        MetricSource::Pods => format!("pods/%2A/{name}?labelSelector={pods}&metricLabelSelector={series}"),
        MetricSource::External => format!("{name}?labelSelector={series}"),
        MetricSource::Object => {
            let (group, kind, object) = metric.described_object();
            // As in Kubernetes, a Namespace is always the autoscaler's own.
            if (group, kind) == ("", "Namespace") {
                return Ok(format!("namespaces/{namespace}/metrics/{name}?metricLabelSelector={series}"));
            }
            let row = catalog.resources().iter().find(|row| row.id.group == group && row.kind == kind);
            let plural = row.ok_or_else(|| format!("no matches for kind {kind:?} in group {group:?}"))?.id.plural;
            let dot = if group.is_empty() { "" } else { "." };
            format!("{plural}{dot}{group}/{}/{name}?metricLabelSelector={series}", escape(object))
        }
    };
    Ok(format!("namespaces/{namespace}/{rest}"))
}

/// Reads a `PodMetricsList`, a `MetricValueList` or an `ExternalMetricValueList`.
///
/// A pod with a stale or absurd value is left out. Any such item makes a sum fail, which would be too low without it.
pub fn decode(metric: &MetricSpec, response: &Value, now: Timestamp) -> Result<MetricReading, String> {
    let (group, _) = metrics_api(metric.source);
    let items = list(response, "/items");
    if metric.source == MetricSource::Object && items.len() > 1 {
        return Err(format!("{group} returned {} values for one object", items.len()));
    }
    let mut reading = MetricReading::default();
    let mut failure = items.is_empty().then(|| format!("no metrics returned from {group}"));
    for item in items {
        let sampled_at = Timestamp::parse(text(item, "/timestamp")).filter(|at| at.0 > 0);
        let value = if sampled_at.is_some_and(|at| now.since(at) > MAX_SAMPLE_AGE) {
            Err(format!("the sample is stale: it is more than {} s old", MAX_SAMPLE_AGE.as_secs()))
        } else {
            item_value(metric, item)
        };
        match value {
            Ok(value) if metric.source.is_per_pod() => {
                let pointer = if metric.source.is_resource() { "/metadata/name" } else { "/describedObject/name" };
                let value = PodValue { value, at: sampled_at.unwrap_or(now), window: window(text(item, "/window")) };
                reading.pods.insert(text(item, pointer).to_owned(), value);
            }
            Ok(value) => reading.total = reading.total.saturating_add(value),
            Err(cause) => {
                failure.get_or_insert(cause);
                continue;
            }
        }
        reading.sampled_at = reading.sampled_at.into_iter().chain(sampled_at).min();
    }
    match failure {
        Some(cause) if reading.pods.is_empty() => Err(cause),
        _ => Ok(reading),
    }
}

fn item_value(metric: &MetricSpec, item: &Value) -> Result<i64, String> {
    if !metric.source.is_resource() {
        return plausible(at(item, "/value"));
    }
    let containers = list(item, "/containers").iter();
    let mut sum = None;
    for container in containers.filter(|one| metric.container().is_none_or(|only| only == text(one, "/name"))) {
        let usage = at(container, "/usage").get(&metric.name).unwrap_or(&Value::Null);
        sum = Some(plausible(usage)?.saturating_add(sum.unwrap_or(0)));
    }
    sum.ok_or_else(|| "the sample has no matching container".to_owned())
}

/// Adapters turn NaN and infinity into the extremes of a 64-bit integer.
fn plausible(value: &Value) -> Result<i64, String> {
    match milli_value(value) {
        None => Err("the value is missing or is not a quantity".to_owned()),
        Some(..0) => Err("the value is negative".to_owned()),
        Some(i64::MAX) => Err("the value is too large".to_owned()),
        Some(millis) => Ok(millis),
    }
}

/// Reads a Go duration of the form `1m2.5s`; anything else is zero.
fn window(text: &str) -> Duration {
    let (minutes, seconds) = text.split_once('m').filter(|(_, rest)| *rest != "s").unwrap_or(("0", text));
    let number = |text: &str| text.parse::<f64>().unwrap_or(0.0);
    Duration::try_from_secs_f64(number(minutes) * 60.0 + number(seconds.trim_end_matches('s'))).unwrap_or_default()
}
