//! The trace spans of the steps that start a pod.

use shoal_model::ObjectKey;
use shoal_plan::pod::PodAction;
use shoal_registry::trace::{self, TraceSpan};

/// `None` for other actions, such as probes, which repeat for as long as the pod runs.
pub fn begin(cause: u64, pod: &ObjectKey, action: &PodAction) -> Option<TraceSpan> {
    let (name, container): (&str, &str) = match action {
        PodAction::SetUpVolume { .. } => ("set up volume", ""),
        PodAction::AttachNetwork => ("attach network", ""),
        PodAction::PrepareClaims => ("prepare claims", ""),
        PodAction::CreateSandbox => ("create sandbox", ""),
        PodAction::EnsureImage { container, .. } => ("ensure image", container),
        PodAction::CreateContainer { container, .. } => ("create container", container),
        PodAction::StartContainer { container, .. } => ("start container", container),
        _ => return None,
    };
    let span = trace::span(cause, name).with("k8s.namespace.name", &pod.namespace).with("k8s.pod.name", &pod.name);
    Some(span.with("k8s.container.name", &container))
}
