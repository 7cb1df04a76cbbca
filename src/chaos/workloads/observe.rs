//! Reads the state of the workloads from the API: pods, the Job and the logs of the DNS clients.

use std::time::Duration;

use serde_json::Value;

use super::manifests::{JOB, LOOKUP_SUCCEEDED, path};
use crate::history::Micros;
use crate::history::workloads::{JobRecord, PodRecord, ProbeRecord};
use crate::node_api::NodeApi;
use shoal_cli::client::resources::{items, text};
use shoal_model::time::Timestamp;

/// How long the download of a log may take.
const LOG_TIMEOUT: Duration = Duration::from_secs(20);

/// The pods of one workload, or of all.
pub async fn pods(api: &NodeApi, app: Option<&str>) -> Result<Vec<PodRecord>, String> {
    let selector = app.map_or_default(|app| format!("?labelSelector=app%3D{app}"));
    let list = api.get(&format!("{}{selector}", path("v1", "pods"))).await?;
    Ok(items(&list, "items").iter().map(pod_record).collect())
}

/// The status of the Job.
pub async fn job(api: &NodeApi) -> Result<JobRecord, String> {
    let job = api.get(&format!("{}/{JOB}", path("batch/v1", "jobs"))).await?;
    Ok(JobRecord { complete: has_condition(&job, "Complete"), failed_pods: number(&job, "/status/failed") })
}

/// The lookups in the log of a DNS client, with times relative to `origin`. A log without lookups is an error.
pub async fn lookups(api: &NodeApi, pod: &PodRecord, origin: Timestamp) -> Result<Vec<ProbeRecord>, String> {
    let path = format!("{}/{}/log?timestamps=true", path("v1", "pods"), pod.name);
    let log = tokio::time::timeout(LOG_TIMEOUT, api.session().text(&path)).await.map_err(|error| error.to_string())?;
    let lookups = parse_lookups(&log.map_err(|failure| failure.message().to_owned())?, &pod.node, origin);
    if lookups.is_empty() { Err(format!("{} has logged no lookup", pod.name)) } else { Ok(lookups) }
}

/// A duration in the unit of the history.
pub fn micros(time: Duration) -> Micros {
    Micros::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

/// Each line is one lookup, which began after the previous line. Lines from before `origin` are skipped.
fn parse_lookups(log: &str, node: &str, origin: Timestamp) -> Vec<ProbeRecord> {
    let mut lookups: Vec<ProbeRecord> = Vec::new();
    for (time, result) in log.lines().filter_map(|line| line.split_once(' ')) {
        let Some(time) = Timestamp::parse(time).filter(|time| *time >= origin) else { continue };
        let ended = micros(time.since(origin));
        let began = lookups.last().map_or(ended, |previous| previous.ended);
        let failure = (result != LOOKUP_SUCCEEDED).then(|| result.to_owned());
        lookups.push(ProbeRecord { node: node.into(), began, ended, failure });
    }
    lookups
}

fn pod_record(pod: &Value) -> PodRecord {
    let has = |pointer| pod.pointer(pointer).is_some_and(|value| !value.is_null());
    PodRecord {
        name: text(pod, "/metadata/name"),
        app: text(pod, "/metadata/labels/app"),
        uid: text(pod, "/metadata/uid"),
        node: text(pod, "/spec/nodeName"),
        container_id: text(pod, "/status/containerStatuses/0/containerID"),
        restarts: number(pod, "/status/containerStatuses/0/restartCount"),
        running: has("/status/containerStatuses/0/state/running") && !has("/metadata/deletionTimestamp"),
        ready: has_condition(pod, "Ready"),
    }
}

fn has_condition(object: &Value, kind: &str) -> bool {
    let conditions = items(object.get("status").unwrap_or(&Value::Null), "conditions");
    conditions.iter().any(|condition| text(condition, "/type") == kind && text(condition, "/status") == "True")
}

fn number(object: &Value, pointer: &str) -> u64 {
    object.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_since_the_start_of_the_load_become_lookups() {
        let log =
            "1970-01-01T00:00:01Z lookup failed\n1970-01-01T00:00:03Z resolved\n1970-01-01T00:00:04.5Z lookup failed\n";
        let lookups = parse_lookups(log, "n1", Timestamp(2_000_000));
        let found: Vec<_> = lookups.iter().map(|one| (one.began, one.ended, one.failure.is_some())).collect();
        assert_eq!(found, [(1_000_000, 1_000_000, false), (1_000_000, 2_500_000, true)]);
    }
}
