//! Which incarnation's log is meant, from what the API says of the container: its logs are on the disk whether or not the
//! runtime still knows it.

use k8s_openapi::api::core::v1::{ContainerStateWaiting, ContainerStatus, PodStatus};
use serde::Deserialize as _;
use serde_json::Value;

/// The attempt whose log answers a request for that of `container`, or of the one before it; `None` where its node has not said
/// anything of the container.
///
/// # Errors
/// Why there is none, in Kubernetes' words.
pub fn attempt(pod: &Value, container: &str, previous: bool) -> Result<Option<u32>, String> {
    let status = pod.get("status").map(PodStatus::deserialize).transpose().map_err(|error| error.to_string())?;
    let lists = status.map(|all| [all.init_container_statuses, all.container_statuses, all.ephemeral_container_statuses]);
    let status = lists.iter().flatten().flatten().flatten().find(|status| status.name == container);
    let name = pod.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    status.map(|status| choose(status, &format!("container {container:?} in pod {name:?}"), previous)).transpose()
}

fn choose(status: &ContainerStatus, of: &str, previous: bool) -> Result<u32, String> {
    let state = status.state.clone().unwrap_or_default();
    let last = status.last_state.as_ref().and_then(|last| last.terminated.as_ref());
    let last = last.map(|last| last.container_id.as_deref().filter(|id| !id.is_empty()));
    if previous {
        return match last {
            Some(Some(id)) => Ok(attempt_of(status, id)),
            _ => Err(format!("previous terminated {of} not found")),
        };
    }
    let own = status.container_id.as_deref().filter(|id| !id.is_empty());
    match (state.running.is_some() || state.terminated.is_some(), own, last) {
        (true, Some(id), _) | (_, _, Some(Some(id))) => Ok(attempt_of(status, id)),
        (true, None, _) | (_, _, Some(None)) => Err(format!("{of} is terminated")),
        (false, _, None) => Err(waits(of, state.waiting.as_ref())),
    }
}

/// The restarts are counted of the newest incarnation; an id that is not its own is that of the one before.
fn attempt_of(status: &ContainerStatus, id: &str) -> u32 {
    let newest = u32::try_from(status.restart_count).unwrap_or(0);
    if status.container_id.as_deref() == Some(id) { newest } else { newest.saturating_sub(1) }
}

fn waits(of: &str, waiting: Option<&ContainerStateWaiting>) -> String {
    match waiting.and_then(|waiting| waiting.reason.as_deref()) {
        Some("ErrImagePull") => format!("{of} is waiting to start: image can't be pulled"),
        Some("ImagePullBackOff") => format!("{of} is waiting to start: trying and failing to pull image"),
        Some(reason) => format!("{of} is waiting to start: {reason}"),
        None => format!("{of} is waiting to start - no logs yet"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(restarts: u32, id: Option<&str>, state: &Value, last: &Value, expect: [Result<u32, &str>; 2]) {
        let status = json!({ "name": "a", "image": "i", "imageID": "", "ready": false, "restartCount": restarts,
            "containerID": id, "state": state, "lastState": last });
        let pod = json!({ "metadata": { "name": "p" }, "status": { "containerStatuses": [status] } });
        for (previous, expect) in [false, true].into_iter().zip(expect) {
            let found = attempt(&pod, "a", previous).map(Option::unwrap);
            let found = found.as_ref().map_err(|error| error.trim_start_matches("container \"a\" in pod \"p\" "));
            assert_eq!(found.map(|found| *found), expect, "{state} {last} previous={previous}");
        }
    }

    #[test]
    fn the_log_is_that_of_the_container_which_the_status_names() {
        let end = |id: &str| json!({ "terminated": { "containerID": id, "exitCode": 1 } });
        let (none, running) = (json!({}), json!({ "running": {} }));
        let waiting = |reason: &str| json!({ "waiting": { "reason": reason } });
        let no_previous = Err("previous terminated container \"a\" in pod \"p\" not found");
        check(0, Some("r://0"), &running, &none, [Ok(0), no_previous]);
        check(2, Some("r://2"), &running, &end("r://1"), [Ok(2), Ok(1)]);
        // After a crash, while the next one waits: both are the one that has crashed, as `kubectl logs` shows it.
        check(2, Some("r://2"), &waiting("CrashLoopBackOff"), &end("r://2"), [Ok(2), Ok(2)]);
        // The next one is being made.
        check(3, Some("r://3"), &waiting("ContainerCreating"), &end("r://2"), [Ok(2), Ok(2)]);
        check(4, Some("r://4"), &end("r://4"), &end("r://3"), [Ok(4), Ok(3)]);
        for (reason, why) in [
            ("ErrImagePull", "is waiting to start: image can't be pulled"),
            ("ImagePullBackOff", "is waiting to start: trying and failing to pull image"),
            ("PodInitializing", "is waiting to start: PodInitializing"),
        ] {
            check(0, None, &waiting(reason), &none, [Err(why), no_previous]);
        }
        check(0, None, &none, &none, [Err("is waiting to start - no logs yet"), no_previous]);
        assert_eq!(attempt(&json!({}), "a", false), Ok(None));
    }
}
