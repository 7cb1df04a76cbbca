//! The deadlines that this process has set in the runtime for fenced pods, and their extension for a planned restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::agent::parts::NodeSettings;
use crate::agent::state_guard::StateGuard;
use crate::executor::Executor;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::Command;
use shoal_plan::cluster::fencing::{self, extension};
use shoal_runtime::ContainerRuntime;
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// How long a planned restart waits for the extensions on an overloaded cluster. Without a quorum, none is committed,
/// and the wait ends with the pods' deadlines. An upgrade allows for this time in `planner::RETURN_MARGIN`.
const EXTENSION_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval of retries and of polling during that time.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// An exit that is reported this long after an expired deadline was replaced is still attributed to that deadline.
const EXPIRY_WINDOW: Duration = Duration::from_secs(5);

/// The dependencies of deadline updates and extensions.
#[derive(Clone)]
pub struct DeadlineServices {
    pub(in crate::agent) node: Arc<NodeSettings>,
    pub(in crate::agent) clock: Arc<dyn Clock>,
    pub(in crate::agent) runtime: Arc<dyn ContainerRuntime>,
    pub(in crate::agent) objects: Arc<dyn Objects>,
    pub(in crate::agent) executor: Arc<dyn Executor>,
    pub(in crate::agent) deadlines: Arc<FenceDeadlines>,
    pub(in crate::agent) state_guard: Arc<StateGuard>,
}

/// The deadlines by pod UID. All times are the machine's uptime.
#[derive(Default)]
pub struct FenceDeadlines {
    pods: Mutex<BTreeMap<String, PodDeadline>>,
    is_restart_planned: AtomicBool,
}

/// The state of one pod's deadline.
#[derive(Debug, Clone, Default)]
pub(in crate::agent) struct PodDeadline {
    /// The pod's key; `None` until the first update.
    key: Option<ObjectKey>,
    /// The last deadline that the runtime accepted.
    until: Option<Duration>,
    /// When an expired deadline was last replaced.
    expiry_noticed_at: Option<Duration>,
    /// Whether the runtime accepted the cancellation of the deadline.
    pub is_cancelled: bool,
    /// Whether an update is in flight. Updates must not overtake each other.
    pub is_updating: bool,
    /// The extension that this process has committed.
    pub extension: Duration,
    /// Whether the last accepted deadline includes `extension`.
    is_extension_applied: bool,
}

/// An update of one pod's deadline. Dropping it allows the next update.
pub(in crate::agent) struct DeadlineUpdate {
    deadlines: Arc<FenceDeadlines>,
    uid: String,
    includes_extension: bool,
}

impl FenceDeadlines {
    pub(in crate::agent) fn get(&self, uid: &str) -> PodDeadline {
        self.pods.lock().get(uid).cloned().unwrap_or_default()
    }

    pub(in crate::agent) fn retain(&self, is_present: impl Fn(&str) -> bool) {
        self.pods.lock().retain(|uid, _| is_present(uid));
    }

    /// Starts an update that was computed with `extension`.
    pub(in crate::agent) fn begin_update(self: &Arc<Self>, pod: &Object, extension: Duration) -> DeadlineUpdate {
        let mut pods = self.pods.lock();
        let deadline = pods.entry(pod.uid().to_owned()).or_default();
        deadline.key = Some(pod.key.clone());
        deadline.is_updating = true;
        DeadlineUpdate {
            deadlines: Arc::clone(self),
            uid: pod.uid().to_owned(),
            includes_extension: !extension.is_zero(),
        }
    }

    /// Whether the runtime has just killed the pod's containers because their deadline expired.
    pub(in crate::agent) fn has_expired(&self, uid: &str, now: Duration) -> bool {
        let deadline = self.get(uid);
        deadline.until.is_some_and(|until| until <= now)
            || deadline.expiry_noticed_at.is_some_and(|at| now.saturating_sub(at) < EXPIRY_WINDOW)
    }

    /// Whether the process is about to stop. Extensions must not be removed from pods any more.
    pub(in crate::agent) fn is_restart_planned(&self) -> bool {
        self.is_restart_planned.load(Ordering::SeqCst)
    }
}

impl DeadlineUpdate {
    /// Records that the runtime accepted `until`.
    pub(in crate::agent) fn complete(self, until: Option<Duration>, now: Duration) {
        if let Some(deadline) = self.deadlines.pods.lock().get_mut(&self.uid) {
            if deadline.until.is_some_and(|previous| previous <= now) {
                deadline.expiry_noticed_at = Some(now);
            }
            deadline.until = until;
            deadline.is_cancelled = until.is_none();
            deadline.is_extension_applied = self.includes_extension;
        }
    }
}

impl Drop for DeadlineUpdate {
    fn drop(&mut self) {
        if let Some(deadline) = self.deadlines.pods.lock().get_mut(&self.uid) {
            deadline.is_updating = false;
        }
    }
}

impl DeadlineServices {
    /// Extends the deadlines of fenced pods by `grace` before a planned restart of the node process. A pod whose
    /// extension cannot be committed keeps its usual deadline.
    pub async fn extend_fence_deadlines(&self, grace: Duration) {
        if grace.is_zero() {
            return;
        }
        self.deadlines.is_restart_planned.store(true, Ordering::SeqCst);
        let with_deadline = |(uid, deadline): (&String, &PodDeadline)| {
            Some((uid.clone(), deadline.key.clone().filter(|_| deadline.until.is_some())?))
        };
        let pods: Vec<_> = self.deadlines.pods.lock().iter().filter_map(with_deadline).collect();
        let extensions = join_all(pods.iter().map(|(uid, key)| self.extend_unless_expired(uid, key, grace)));
        if !timeout(EXTENSION_TIMEOUT, extensions).await.is_ok_and(|extended| !extended.contains(&false)) {
            tracing::warn!("failed to extend the deadlines of all fenced pods; they stop unless the node returns soon");
        }
    }

    /// Writes as this node. Returns the revision if the write was committed.
    pub(in crate::agent) async fn write_extension(&self, command: Command) -> Option<Revision> {
        let written = self.executor.execute(&format!("system:node:{}", self.node.name), 0, command).await;
        written.ok().map(Option::unwrap_or_default)
    }

    /// Returns false if the pod's deadline expires first.
    async fn extend_unless_expired(&self, uid: &str, key: &ObjectKey, grace: Duration) -> bool {
        let expiry = async {
            while self.deadlines.get(uid).until.is_none_or(|until| until > self.runtime.uptime()) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.extend_deadline(uid, key, grace) => true,
            () = expiry => false,
        }
    }

    async fn extend_deadline(&self, uid: &str, key: &ObjectKey, grace: Duration) {
        let revision = loop {
            // Controllers below the feature level ignore extensions, and pods have no record there.
            let is_eligible =
                |pod: &Object| pod.uid() == uid && !pod.is_terminating() && fencing::record(pod) == Some(true);
            let Some(pod) = self.objects.get(key).map(|record| record.object()).filter(is_eligible) else { return };
            let command = extension::add(&pod, grace, self.runtime.uptime(), self.clock.now());
            if let Some(revision) = self.write_extension(command).await {
                break revision;
            }
            sleep(RETRY_INTERVAL).await;
        };
        if let Some(deadline) = self.deadlines.pods.lock().get_mut(uid) {
            deadline.extension = grace;
        }
        // A store can start without its last commits. A process that did not see the condition would stop the pod.
        self.state_guard.advance(revision).await;
        let is_pending = |deadline: PodDeadline| !deadline.extension.is_zero() && !deadline.is_extension_applied;
        while is_pending(self.deadlines.get(uid)) {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
