//! Detects containers that keep exiting. Between two exits, the status of their workload shows them as ready.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::deployed::DeployedProject;
use crate::client::warnings;
use crate::failure::Failure;
use crate::system;
use shoal_document::pointer::{at, list, number, text};
use shoal_model::Timestamp;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A container that ran for longer than this before it exited has not failed to start.
const MAX_FAILED_RUN: Duration = Duration::from_secs(60);
/// How much longer than its failed run a container must run.
const MARGIN: Duration = Duration::from_secs(5);

/// Waits until each restarted container has outlasted its previous run.
pub async fn wait_until_stable(deployed: &DeployedProject, selector: &str, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let mut known_restarts = 0;
    let mut last_change = Instant::now();
    loop {
        let pods = deployed.list("pods", selector).await?;
        let statuses = restarting_containers(&pods);
        let restarts: i64 = statuses.iter().map(|status| number(status, "/restartCount")).sum();
        if restarts != known_restarts {
            known_restarts = restarts;
            last_change = Instant::now();
        }
        match statuses.iter().find_map(|status| describe_crash(status, system::now(), last_change.elapsed())) {
            None => return Ok(()),
            Some(crash) if Instant::now() >= deadline => return Err(Failure::new(crash)),
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Warns once of each way in which a service exits. Never returns.
pub async fn report(deployed: &DeployedProject, selector: &str) {
    let mut printed = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL * 3).await;
        let pods = deployed.list("pods", selector).await.unwrap_or_default();
        for status in restarting_containers(&pods) {
            if let Some(crash) = describe_crash(status, system::now(), Duration::ZERO)
                && printed.insert(crash.clone())
            {
                warnings::print(&crash);
            }
        }
    }
}

/// The statuses of the containers that are restarted whenever they exit.
fn restarting_containers(pods: &[Value]) -> Vec<&Value> {
    pods.iter()
        .filter(|pod| text(pod, "/spec/restartPolicy") == "Always" && text(pod, "/status/phase") == "Running")
        .filter(|pod| at(pod, "/metadata/deletionTimestamp").is_null())
        .flat_map(|pod| list(pod, "/status/containerStatuses"))
        .collect()
}

/// `observed` is how long the client has seen no restart. It counts if the client's clock is behind the node's.
fn describe_crash(status: &Value, now: Timestamp, observed: Duration) -> Option<String> {
    let exit = status.pointer("/state/terminated").or(status.pointer("/lastState/terminated"))?;
    if let Some(started) = Timestamp::parse(text(status, "/state/running/startedAt")) {
        let run = Timestamp::parse(text(exit, "/finishedAt"))?.since(Timestamp::parse(text(exit, "/startedAt"))?);
        if run > MAX_FAILED_RUN || now.since(started).max(observed) >= run + MARGIN {
            return None;
        }
    }
    let code = number(exit, "/exitCode");
    let advice = if code == 0 { "if it is a task, set `restart: \"no\"`" } else { "see `shoal compose logs`" };
    Some(format!("service {} exited with code {code} and is restarted; {advice}", text(status, "/name")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn compose_trusts_a_restarted_container_after_it_outlasts_its_last_run() {
        let time = |seconds: i64| Timestamp(seconds * 1_000_000);
        for (run, state, now, observed, is_crash) in [
            (8, "running", 110, 0, true),
            (8, "running", 113, 0, false),
            (8, "running", 0, 13, false),
            (8, "waiting", 900, 900, true),
            (90, "running", 100, 0, false),
        ] {
            let exit = json!({ "exitCode": 1, "startedAt": time(0).rfc3339(), "finishedAt": time(run).rfc3339() });
            let state = json!({ state: { "startedAt": time(100).rfc3339() } });
            let status = json!({ "state": state, "lastState": { "terminated": exit } });
            let crash = describe_crash(&status, time(now), Duration::from_secs(observed));
            assert_eq!(crash.is_some(), is_crash, "{status} at {now}");
        }
    }
}
