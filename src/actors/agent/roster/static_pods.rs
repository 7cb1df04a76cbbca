//! Supervises static pods beside the pods of the API. They come from `StaticPods` and never from the store.

use std::sync::Arc;

use ractor::ActorProcessingErr;

use super::Roster;
use crate::agent::message::Message;
use crate::agent::pod::context::PodServices;
use shoal_plan::pod::static_pod::is_static_uid;

impl Roster {
    /// Starts a supervisor for each new static pod, and passes changes on to the others.
    pub async fn sync_static_pods(&mut self) -> Result<(), ActorProcessingErr> {
        for pod in self.parts.static_pods.objects() {
            if self.pods.get(pod.uid()).is_none_or(|entry| entry.object.revision != pod.revision) {
                self.seen(pod, 0).await?;
            }
        }
        Ok(())
    }

    /// The dependencies of a pod's supervisor. That of a static pod writes to the node's own record.
    pub(super) fn services_of(&self, uid: &str) -> Arc<PodServices> {
        if !is_static_uid(uid) {
            return Arc::clone(&self.pod_services);
        }
        Arc::new(PodServices { executor: self.parts.static_pods.clone(), ..PodServices::clone(&self.pod_services) })
    }

    /// Notes that the supervisor of a static pod has stopped. The next pod of its file can have the same UID.
    pub(super) fn static_pod_ended(&self, uid: &str) {
        self.parts.static_pods.remove(uid, self.parts.clock.now());
        let _ = self.myself.cast(Message::StaticPods);
    }
}
