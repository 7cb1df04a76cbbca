//! The loop that terminates all pods, stage by stage, when the machine shuts down.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use ractor::ActorRef;
use tokio::time::{Instant, sleep, timeout};

use super::REPORTED_WITHIN;
use crate::agent::message::{Message, Supervised};
use crate::agent::mounter::{self, VolumeServices};
use crate::agent::node::{self, NodeStatusServices, RuntimeHealth};
use crate::agent::pod::message::PodMessage;
use shoal_kube::object::Object;
use shoal_plan::cluster::pressure::Scarcity;
use shoal_plan::pod::shutdown;
use shoal_view::Stored as _;

/// How often the pods of a stage are looked at.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Waits for the request, and carries it out.
pub async fn run(
    parts: NodeStatusServices,
    storage: VolumeServices,
    agent: ActorRef<Message>,
    health: Arc<RuntimeHealth>,
) {
    let mut requests = parts.shutdown.deadline.subscribe();
    let Ok(Some(deadline)) = requests.wait_for(Option::is_some).await.map(|deadline| *deadline) else { return };
    // First, or the replacements of the pods would be placed here.
    let _ = timeout(REPORTED_WITHIN, node::sync(&parts, Scarcity::default(), &health)).await;
    let mut pods = ractor::call!(agent, Message::Supervised).unwrap_or_default();
    pods.retain(|(pod, _)| !has_ended(&parts, pod));
    let stages = shutdown::stages(pods.iter().map(|pod| (priority(&pod.0), pod.clone())));
    for (done, stage) in stages.iter().enumerate() {
        let stages_left = stages.len() - done;
        let share = move || shutdown::share(deadline.saturating_duration_since(Instant::now()), stages_left);
        // This stage may have the CSI driver of the previous one. A FUSE client in the driver's pod has unwritten data.
        if let Some(previous) = done.checked_sub(1).and_then(|index| stages.get(index)) {
            let _ = timeout(share() / 2, wait_for_unmounts(&storage, previous)).await;
        }
        let grace = share();
        tracing::info!(
            pods = stage.len(),
            grace_ms = grace.as_millis(),
            "terminating pods because the host is shutting down"
        );
        for (_, supervisor) in stage {
            let _ = supervisor.cast(PodMessage::ShutDown(grace));
        }
        let _ = timeout(grace, ended(&parts, stage)).await;
    }
    ended(&parts, &pods).await;
    parts.shutdown.done.cancel();
}

async fn ended(parts: &NodeStatusServices, pods: &[Supervised]) {
    for (pod, _) in pods {
        while !has_ended(parts, pod) {
            sleep(POLL_EVERY).await;
        }
    }
}

async fn wait_for_unmounts(storage: &VolumeServices, pods: &[Supervised]) {
    for (pod, _) in pods {
        while mounter::pods(storage).await.is_ok_and(|users| users.contains(pod.uid())) {
            sleep(POLL_EVERY).await;
        }
    }
}

fn has_ended(parts: &NodeStatusServices, pod: &Object) -> bool {
    if let Some(current) = parts.static_pods.get(pod.uid()) {
        return current.is_ended_pod();
    }
    let newest = parts.objects.get(&pod.key).map(|record| record.object());
    newest.is_none_or(|newest| newest.uid() != pod.uid() || newest.is_ended_pod())
}

fn priority(pod: &Object) -> i32 {
    pod.view::<Pod>().ok().and_then(|pod| pod.spec.as_ref()?.priority).unwrap_or(0)
}
