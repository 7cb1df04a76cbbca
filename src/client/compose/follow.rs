//! `shoal compose logs`. With `--follow`, it also follows new pods and restarted containers.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::Value;

use super::deployed::DeployedProject;
use super::flags::{ComposeFlags, ComposeLogsFlags};
use super::local;
use crate::arguments::objects::LogsFlags;
use crate::client::warnings;
use crate::failure::Failure;
use crate::logs::{self, MAX_FOLLOWED};
use shoal_document::pointer::{at, number, text};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn print_logs(flags: &ComposeFlags, options: &ComposeLogsFlags) -> Result<ExitCode, Failure> {
    let tail = (options.tail != "all").then(|| options.tail.parse::<u64>()).transpose();
    let tail = tail.map_err(|_| Failure::usage("--tail takes a number of lines, or `all`"))?;
    let with_tail = |tail: Option<u64>| LogsFlags {
        client: flags.client.clone(),
        target: None,
        deleted: false,
        uid: None,
        selector: None,
        prefix: !options.no_log_prefix,
        container: None,
        follow: options.follow,
        previous: false,
        tail,
        since: options.since,
        timestamps: options.timestamps,
    };
    let (name, _) = local::identify(flags, &options.services)?;
    let deployed = DeployedProject::open(&flags.client, &name).await?;
    let selector = deployed.selector(&options.services);
    if !options.follow {
        return logs::print_selected(&deployed.session, &with_tail(tail), &selector).await;
    }
    follow(&deployed, &selector, tail, &with_tail).await.map(|()| ExitCode::SUCCESS)
}

/// Returns when no container runs and none is going to. `tail` applies to the containers that exist at the start.
async fn follow(
    deployed: &DeployedProject,
    selector: &str,
    mut tail: Option<u64>,
    with_tail: &dyn Fn(Option<u64>) -> LogsFlags,
) -> Result<(), Failure> {
    let mut followed = FollowedPods::default();
    let mut streams = FuturesUnordered::new();
    loop {
        let pods = deployed.list("pods", selector).await?;
        for (name, is_resumed) in followed.select(&pods)? {
            let flags = with_tail(if is_resumed { Some(0) } else { tail });
            streams.push(async move {
                let outcome = logs::print(&deployed.session, &flags, &name, "").await;
                (name, outcome, is_resumed)
            });
        }
        tail = None;
        if streams.is_empty() && pods.iter().all(has_ended) && !expects_pods(deployed, selector).await? {
            return Ok(());
        }
        let next_poll = tokio::time::Instant::now() + POLL_INTERVAL;
        while let Ok(Some((name, outcome, is_resumed))) = tokio::time::timeout_at(next_poll, streams.next()).await {
            followed.open.remove(&name);
            if let Err(failure) = outcome {
                if !is_resumed {
                    warnings::print(&format!("lines of pod/{name} may be missing: {}", failure.message()));
                }
                followed.broken.insert(name);
            }
        }
        tokio::time::sleep_until(next_poll).await;
    }
}

/// The state of the log streams, by pod name.
#[derive(Default)]
struct FollowedPods {
    /// The restart count of the container whose log was opened last.
    restarts: BTreeMap<String, i64>,
    open: BTreeSet<String>,
    broken: BTreeSet<String>,
}

impl FollowedPods {
    /// The pods whose logs to open now, each with whether it continues a stream that has failed.
    fn select(&mut self, pods: &[Value]) -> Result<Vec<(String, bool)>, Failure> {
        self.restarts.retain(|name, _| pods.iter().any(|pod| text(pod, "/metadata/name") == name.as_str()));
        let mut selected = Vec::new();
        for pod in pods {
            let name = text(pod, "/metadata/name");
            let status = at(pod, "/status/containerStatuses/0");
            let states = ["/state/running", "/state/terminated", "/lastState/terminated"];
            if self.open.contains(name) || states.iter().all(|state| at(status, state).is_null()) {
                continue;
            }
            let restarts = number(status, "/restartCount");
            let is_known = self.restarts.insert(name.to_owned(), restarts) == Some(restarts);
            if !is_known || (self.broken.contains(name) && !has_ended(pod)) {
                self.open.insert(name.to_owned());
                selected.push((name.to_owned(), is_known));
            }
        }
        self.broken.clear();
        if self.open.len() > MAX_FOLLOWED {
            return Err(Failure::new(format!("cannot follow more than {MAX_FOLLOWED} pods; name fewer services")));
        }
        Ok(selected)
    }
}

async fn expects_pods(deployed: &DeployedProject, selector: &str) -> Result<bool, Failure> {
    for resource in ["deployments.apps", "daemonsets.apps"] {
        if !deployed.list(resource, selector).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn compose_follows_each_container_once_and_resumes_a_failed_stream() {
        let mut followed = FollowedPods::default();
        for (name, state, restarts, has_failed, expected) in [
            ("a", "waiting", 0, false, None),
            ("a", "running", 0, false, Some(false)),
            ("a", "terminated", 0, false, None),
            ("a", "running", 1, false, Some(false)),
            ("a", "running", 1, true, Some(true)),
            ("b", "running", 1, false, Some(false)),
        ] {
            let status = json!({ "containerStatuses": [{ "state": { state: {} }, "restartCount": restarts }] });
            let pods = [json!({ "metadata": { "name": name }, "status": status })];
            followed.open.clear();
            followed.broken.extend(has_failed.then(|| name.to_owned()));
            let selected = followed.select(&pods).unwrap();
            assert_eq!(selected.first().map(|(_, is_resumed)| *is_resumed), expected, "{name} {state} {restarts}");
        }
    }
}
