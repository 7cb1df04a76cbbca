//! When images are fetched, and what failures to do so are called.

use std::time::Duration;

use k8s_openapi::api::core::v1::Container;

use super::PullPolicy;
use super::backoff::Backoff;
use shoal_model::Timestamp;

/// Registry host of the built-in image and of pushed images.
pub const BUILT_IN: &str = "shoal.local/";
/// Follows the reference in the failure for a pushed image that is missing.
pub const NOT_PUSHED: &str = "has not been pushed";
/// The delay after that failure. It does not grow, because the next attempt itself waits for the push.
const PUSH_RETRY: Duration = Duration::from_secs(4);

/// Counts a failure, with this message, to get an image or to create a container.
pub(super) fn back_off(backoff: &mut Backoff, message: &str, now: Timestamp) {
    backoff.fail(now);
    if message.contains(NOT_PUSHED) {
        backoff.delay = PUSH_RETRY;
    }
}

/// The pull policy of a container: its own, else by its image's tag.
pub fn policy(container: &Container) -> PullPolicy {
    let image = container.image.as_deref().unwrap_or_default();
    match container.image_pull_policy.as_deref() {
        Some("Never") => PullPolicy::Never,
        _ if image.starts_with(BUILT_IN) => PullPolicy::IfNotPresent,
        Some("Always") => PullPolicy::Always,
        Some("IfNotPresent") => PullPolicy::IfNotPresent,
        _ if tag(image).is_none_or(|tag| tag == "latest") => PullPolicy::Always,
        _ => PullPolicy::IfNotPresent,
    }
}

/// Whether a failure is one of fetching an image.
pub fn is_pull_failure(reason: &str) -> bool {
    matches!(reason, "ErrImagePull" | "InvalidImageName" | "ErrImageNeverPull")
}

/// The reason that the event about a pull failure has.
pub fn event_reason(failure: &'static str) -> &'static str {
    match failure {
        "InvalidImageName" => "InspectFailed",
        "ErrImageNeverPull" => "ErrImageNeverPull",
        _ => "Failed",
    }
}

/// The message of the event `Pulled`. `pulled_in` is `None` if the image was on the node.
pub fn pulled_message(image: &str, size_bytes: u64, pulled_in: Option<Duration>) -> String {
    let Some(ms) = pulled_in.map(|took| took.as_millis()) else {
        return format!("Container image {image:?} already present on machine and can be accessed by the pod");
    };
    format!("Successfully pulled image {image:?} in {ms}ms ({ms}ms including waiting). Image size: {size_bytes} bytes.")
}

/// The message of the event for a failed pull. The runtime's `error` may already begin with the image.
pub fn pull_failed_message(image: &str, error: &str) -> String {
    let repeated = error.strip_prefix("failed to pull image \"").and_then(|rest| rest.split_once("\": "));
    format!("Failed to pull image {image:?}: {}", repeated.map_or(error, |(_, cause)| cause))
}

/// Tag or digest of a reference; `None` where it has neither.
fn tag(image: &str) -> Option<&str> {
    if let Some((_, digest)) = image.split_once('@') {
        return Some(digest);
    }
    let last = image.rsplit('/').next().unwrap_or(image);
    last.split_once(':').map(|(_, tag)| tag)
}
