//! Follows the store for the agent: all pods once, then every change, again from the start after an interruption.

use ractor::{ActorRef, RpcReplyPort};
use tokio::sync::oneshot;

use super::message::Message;
use super::state_guard::{self, StateGate};
use shoal_kube::resource::id;
use shoal_model::Scope;
use shoal_store::Record;
use shoal_view::{WatchEvent, Watcher};

/// Runs until the agent ends.
pub async fn run(gate: StateGate, agent: ActorRef<Message>) {
    let own_pods = &gate.own_pods;
    let mut watcher = Watcher::new(own_pods.objects.clone(), Scope::ALL).listing(Scope::resource(id::PODS, None));
    loop {
        // The agent stops the pods that a list lacks, so no list may come from an outdated store.
        let is_running = match watcher.next_gated(|| gate.wait()).await {
            WatchEvent::Listed(records) => {
                records.iter().for_each(|record| own_pods.note_mirror(record));
                // A mirror pod may have been deleted in the gap.
                own_pods.static_pods.objects().iter().for_each(|pod| own_pods.static_pods.note_mirror(&pod.key));
                let pods: Vec<_> = records.into_iter().filter_map(|record| own_pods.decode(&record)).collect();
                gate.state_guard.advance(pods.iter().map(|pod| pod.revision).max().unwrap_or_default()).await;
                tell(&agent, |reply| Message::Listed(pods, reply)).await
            }
            WatchEvent::Changed(batch) => {
                batch.changes.iter().for_each(|change| own_pods.note_mirror(&change.record));
                if let Some(change) = batch.changes.iter().rfind(|change| state_guard::is_acted_on(own_pods, change)) {
                    gate.state_guard.advance(change.at).await;
                }
                let is_relevant = batch.changes.iter().any(|change| concerns(&change.record));
                !is_relevant || tell(&agent, |reply| Message::Changed(batch, reply)).await
            }
        };
        if !is_running {
            return;
        }
    }
}

/// Notifies the agent of each change of the static pods. It does not wait for the store.
pub async fn static_pods(pods: std::sync::Arc<super::static_pods::StaticPods>, agent: ActorRef<Message>) {
    let mut changes = pods.subscribe();
    while agent.cast(Message::StaticPods).is_ok() && changes.changed().await.is_ok() {}
}

/// Whether the agent looks at an object of this kind at all.
fn concerns(record: &Record) -> bool {
    [id::PODS, id::CONFIG_MAPS, id::SECRETS, id::NODES].iter().any(|one| record.key.is(*one))
        || shoal_plan::pod::files::is_source(&record.key)
}

/// Sends, and waits until it is taken in; false where the agent has ended.
async fn tell(agent: &ActorRef<Message>, message: impl FnOnce(RpcReplyPort<()>) -> Message) -> bool {
    let (sender, taken) = oneshot::channel();
    agent.cast(message(sender.into())).is_ok() && taken.await.is_ok()
}
