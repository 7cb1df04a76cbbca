//! The limits of a new sandbox, and the detection of pods that an earlier release started without pod-level limits.
//!
//! Such a pod may use more than its `spec.resources`, and its cgroup has the path of another QoS class. It therefore runs
//! without them until it is recreated.

use super::context::PodContext;
use shoal_plan::pod::{PodEvent, pod_level};
use shoal_runtime::volume::PayloadFile;
use shoal_runtime::{Error, PodRuntimeSpec};

/// A file of the pod that marks its sandbox as limited. It covers the time until the status says so.
const MARKER: &str = "pod-resources";

/// Completes the spec of a sandbox that is about to be created.
pub async fn limit_sandbox(site: &PodContext, mut sandbox: PodRuntimeSpec) -> Result<PodRuntimeSpec, Error> {
    // A pod must not take huge pages that it has not requested.
    for (page_bytes, _) in site.parts.node.machine.huge_pages.iter().filter(|(_, bytes)| **bytes > 0) {
        sandbox.huge_pages.entry(*page_bytes).or_insert(0);
    }
    if pod_level::of(&site.pod).is_some() {
        let file = PayloadFile { bytes: b"enforced".to_vec(), mode: 0o600, owner: None };
        site.parts.volumes.write(site.uid(), MARKER, &file).await?;
    }
    Ok(sandbox)
}

/// Whether a pod that was found on the node was started without its pod-level resources.
pub async fn is_unenforced(site: &PodContext) -> bool {
    pod_level::is_unreported(&site.pod)
        && !site.parts.volumes.read(site.uid(), MARKER, 1).await.is_ok_and(|bytes| !bytes.is_empty())
}

/// The warning about such a pod.
pub fn unenforced_event() -> PodEvent {
    let message =
        "An earlier release started this pod without its pod-level resources; recreate the pod to enforce them";
    PodEvent::about("", true, "PodResourcesNotEnforced", message.to_owned())
}
