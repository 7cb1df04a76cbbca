//! What pods' shims are asked, and what stands in for an answer that does not come.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::layout::Prepared;
use super::{ANSWERS_WITHIN, Embedded, client, unexpected};
use crate::shim::wire::{Reply, Request};
use crate::{Error, Exit, Phase, cgroup};
use shoal_model::CollectTree as _;

/// Exit code of a container whose end nobody saw, because its shim was killed with it.
const UNSEEN: i32 = 137;

/// What is known of a pod's containers besides their files.
pub(super) enum ShimAnswer {
    /// What its shim says.
    Phases(BTreeMap<String, Phase>),
    /// It has no shim any more.
    Gone,
    /// Its shim is busy: what it wrote down last is what there is.
    Silent,
}

impl Embedded {
    /// The same as [`Self::ask`], for what must not take long.
    pub(super) async fn ask_within(
        &self,
        patience: Duration,
        pod_uid: &str,
        request: &Request,
    ) -> Result<Option<Reply>, Error> {
        let late =
            || Error::System(format!("the shim of pod {pod_uid} did not respond within {}s", patience.as_secs()));
        timeout(patience, self.ask(pod_uid, request)).await.map_err(|_| late())?
    }

    /// The pod's shim's answer; `None` where there is no shim.
    pub(super) async fn ask(&self, pod_uid: &str, request: &Request) -> Result<Option<Reply>, Error> {
        let pod = self.layout.pod(pod_uid)?;
        let Some(mut connection) = client::Connection::open(&pod).await? else { return Ok(None) };
        match connection.ask(request).await? {
            // One that says nothing is not one that is gone.
            None if client::Connection::open(&pod).await?.is_some() => {
                Err(Error::System(format!("the shim of pod {pod_uid} does not respond")))
            }
            reply => Ok(reply),
        }
    }

    pub(super) async fn known(&self, pod_uid: &str) -> Result<ShimAnswer, Error> {
        match timeout(ANSWERS_WITHIN, self.ask(pod_uid, &Request::States)).await {
            Ok(Ok(Some(Reply::States(states)))) => Ok(ShimAnswer::Phases(states.into_iter().collect_tree())),
            Ok(Ok(Some(other))) => Err(unexpected(&other)),
            Ok(Ok(None)) => Ok(ShimAnswer::Gone),
            Ok(Err(error)) => Err(error),
            Err(_) => {
                tracing::warn!(pod_uid, "a pod's shim does not respond; using its last saved state");
                Ok(ShimAnswer::Silent)
            }
        }
    }

    pub(super) fn phase(&self, prepared: &Prepared, known: &ShimAnswer) -> Phase {
        match known {
            ShimAnswer::Phases(states) => {
                states.get(&prepared.name).cloned().unwrap_or_else(|| prepared.failed_phase())
            }
            ShimAnswer::Gone => self.without_shim(prepared),
            ShimAnswer::Silent => prepared.last_phase(),
        }
    }

    /// A container whose shim is gone runs no more: its cgroup is emptied, and its end is a guess.
    pub(super) fn without_shim(&self, prepared: &Prepared) -> Phase {
        match prepared.last_phase() {
            Phase::Running { started_at } => {
                // What is left of it would run unseen for ever.
                let _ = cgroup::remove(&self.cgroup_of(&prepared.spec));
                let exit = Exit { code: UNSEEN, signal: None, oom_killed: false, finished_at: self.world.clock.now() };
                let phase = Phase::Exited { started_at: Some(started_at), exit };
                prepared.save_phase(&phase);
                phase
            }
            phase => phase,
        }
    }
}
