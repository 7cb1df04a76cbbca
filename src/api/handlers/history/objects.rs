//! The history objects of pods, workloads, Ingresses and nodes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::collect::{ByObject, HistorySource};
use super::recommendations::pod_template;
use super::resources::{HistoryMetric, HistoryResource, INGRESSES, INSTANCES};
use shoal_kube::json::{at, set};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::history::query::{HistoryDetail, HistoryQuery, SeriesExcerpt, SpanSum, UsageSpan};
use shoal_plan::history::{RECEIVED, Reading, SENT, SLOT_SECONDS, SeriesKind, start_of};

/// Returns the selected objects, and the nodes that did not answer.
pub(super) async fn read(
    source: &HistorySource<'_>,
    resource: &HistoryResource,
    query: &HistoryQuery,
) -> Result<(Vec<Value>, Vec<String>), Status> {
    let has_ingress = query.kind == SeriesKind::Workload && query.detail == HistoryDetail::Points;
    let ingress = async { if has_ingress { ingress_traffic(source, query).await } else { Ok((None, Vec::new())) } };
    let ((merged, mut silent), (ingress, also_silent)) =
        futures::future::try_join(sums(source, query), ingress).await?;
    silent.extend(also_silent);
    silent.sort();
    silent.dedup();
    let mut items = Vec::new();
    for ((namespace, name), parts) in &merged {
        let mut item = resource.object(namespace, name);
        set(&mut item, "stepSeconds", query.step() * SLOT_SECONDS);
        add_usage(&mut item, query, &total(parts.values()), &resource.metrics.iter().collect::<Vec<_>>());
        if !resource.parts.is_empty() {
            set(&mut item, resource.parts, part_list(resource, query, parts));
        }
        if let Some(ingress) = &ingress {
            set(&mut item, "ingress", ingress.clone());
        }
        items.push(item);
    }
    Ok((items, silent))
}

/// One row, with the mean and the peak of each metric.
pub(super) fn cells(resource: &HistoryResource, item: &Value) -> Vec<Vec<String>> {
    let cell = |metric: &HistoryMetric| {
        let value = |statistic: &str| at(item, &format!("/summary/{}/{statistic}", metric.field)).as_f64();
        match (value("mean"), value("peak")) {
            (Some(mean), Some(peak)) => format!("{} (peak {})", short(metric, mean), short(metric, peak)),
            _ => "<unknown>".to_owned(),
        }
    };
    vec![resource.metrics.iter().map(cell).collect()]
}

async fn sums(source: &HistorySource<'_>, query: &HistoryQuery) -> Result<(ByObject<SpanSum>, Vec<String>), Status> {
    source.merge(query, |sum: &mut SpanSum, _: &str, excerpt: &SeriesExcerpt| sum.add(query, &excerpt.spans)).await
}

/// The traffic to the Services whose selectors match the workload's pod template now.
async fn ingress_traffic(
    source: &HistorySource<'_>,
    workload: &HistoryQuery,
) -> Result<(Option<Value>, Vec<String>), Status> {
    let template = pod_template(source, &workload.namespace, &workload.name).flatten().unwrap_or_default();
    let labels = at(&template, "/metadata/labels");
    let mut services = source.keys(id::SERVICES, &workload.namespace)?;
    services.retain(|key| {
        let service = source.object(id::SERVICES, &key.namespace, &key.name).unwrap_or_default();
        let selector = at(&service, "/spec/selector").as_object().filter(|selector| !selector.is_empty());
        selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels.get(key) == Some(value)))
    });
    if services.is_empty() {
        return Ok((None, Vec::new()));
    }
    let query = HistoryQuery { kind: SeriesKind::Ingress, name: String::new(), ..workload.clone() };
    let (ingresses, silent) = sums(source, &query).await?;
    let backends = ingresses.values().flatten().filter(|(name, _)| services.iter().any(|key| *key.name == ***name));
    let sum = total(backends.map(|(_, sum)| sum));
    let mut traffic = json!({});
    add_usage(&mut traffic, &query, &sum, &INGRESSES.metrics.iter().collect::<Vec<_>>());
    Ok(((!sum.points().is_empty()).then_some(traffic), silent))
}

fn part_list(resource: &HistoryResource, query: &HistoryQuery, parts: &BTreeMap<String, SpanSum>) -> Value {
    // The containers of a pod share its network.
    let is_shared =
        |metric: &HistoryMetric| query.kind != SeriesKind::Ingress && [RECEIVED, SENT].contains(&metric.column);
    let instances = (query.kind == SeriesKind::Workload).then_some(&INSTANCES);
    let metrics: Vec<_> = resource.metrics.iter().filter(|metric| !is_shared(metric)).chain(instances).collect();
    let part = |(name, sum): (&String, &SpanSum)| {
        let mut part = json!({ "name": name });
        add_usage(&mut part, query, sum, &metrics);
        part
    };
    parts.iter().map(part).collect()
}

fn total<'a>(parts: impl Iterator<Item = &'a SpanSum>) -> SpanSum {
    let mut total = SpanSum::default();
    parts.for_each(|part| total.add_part(part));
    total
}

fn add_usage(object: &mut Value, query: &HistoryQuery, sum: &SpanSum, metrics: &[&HistoryMetric]) {
    if let Some(summary) = UsageSpan::concatenate(&sum.spans()) {
        set(object, "summary", usage(summary.first, &summary, metrics));
    }
    if query.detail == HistoryDetail::Points {
        set(object, "points", sum.points().iter().map(|(start, span)| usage(*start, span, metrics)).collect::<Value>());
    }
}

fn usage(start: u32, span: &UsageSpan, metrics: &[&HistoryMetric]) -> Value {
    let mut usage = json!({ "time": start_of(start).rfc3339() });
    for metric in metrics {
        let value = |reading: &Reading| {
            let stored = (*reading.get(metric.column)?)?;
            Some(if metric.unit == 1 { Value::from(stored) } else { (stored as f64 / f64::from(metric.unit)).into() })
        };
        if let (Some(mean), Some(peak)) = (value(&span.mean), value(&span.peak)) {
            set(&mut usage, metric.field, json!({ "mean": mean, "peak": peak }));
        }
    }
    usage
}

fn short(metric: &HistoryMetric, value: f64) -> String {
    match metric.unit {
        1 if value >= f64::from(10 << 20) => format!("{:.0}Mi", value / f64::from(1 << 20)),
        1 if value >= f64::from(10 << 10) => format!("{:.0}Ki", value / f64::from(1 << 10)),
        1 => format!("{value:.0}"),
        1000 => format!("{value:.2}"),
        _ => format!("{:.0}m", value * 1000.0),
    }
}
