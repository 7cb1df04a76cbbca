//! A pod supervisor's memory and its turn: step, begin what it asks for, report what changed, sleep until it is due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use ractor::{ActorProcessingErr, ActorRef, RpcReplyPort};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

use super::context::{PodContext, PodServices};
use super::message::{PodMessage, WriteFailure};
use super::perform;
use super::report::Reporter;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::cluster::fencing::{self, PodPermission};
use shoal_plan::cluster::pressure::Candidate;
use shoal_plan::pod::adopt::Found;
use shoal_plan::pod::observed::IncarnationPhase;
use shoal_plan::pod::resize::allocation::PodAllocation;
use shoal_plan::pod::start_permission::StartWait;
use shoal_plan::pod::volumes::{MountedVolume, VolumeState};
use shoal_plan::pod::{self, ActionOutcome, Observed, PodAction, PodEvent, Terminated};
use shoal_runtime::{ContainerId, PodAddresses};
use shoal_world::wall_timer::WallTimer;

/// Bound on steps that only take notes, one after the other; more is a fault of the plan.
const MAX_NOTES: usize = 64;

/// The initial state of a pod's supervisor.
pub struct Start {
    /// Its dependencies.
    pub parts: Arc<PodServices>,
    /// The pod.
    pub pod: Arc<Object>,
    /// What the runtime has of it.
    pub found: Vec<Found>,
    /// Whether the runtime has its sandbox.
    pub sandbox: bool,
    /// Causal id of the request that bound it here.
    pub cause: u64,
    /// What the node may do with it.
    pub fence: PodPermission,
    /// Why it may not start yet.
    pub start_wait: Option<StartWait>,
    /// Reason and message where it does not fit on the node.
    pub rejected: Option<(String, String)>,
    /// Its resources if a resize is pending.
    pub allocation: Option<Arc<PodAllocation>>,
}

/// The memory of a supervisor.
pub struct PodState {
    myself: ActorRef<PodMessage>,
    parts: Arc<PodServices>,
    object: Arc<Object>,
    /// The pod with its allocated resources in the spec.
    pod: Arc<Pod>,
    /// `None` if the spec of `object` is allocated.
    allocation: Option<Arc<PodAllocation>>,
    observed: Observed,
    /// The mounted volumes of `observed`, shared with actions.
    volumes: Arc<BTreeMap<String, MountedVolume>>,
    addresses: Option<PodAddresses>,
    adopted_idle_sandbox: bool,
    reporter: Reporter,
    tasks: JoinSet<()>,
    /// Ends when the events before have been told: what happened later is told later.
    told: oneshot::Receiver<()>,
    alarm: Option<(Timestamp, AbortHandle)>,
    /// The probes that are being repeated. Dropping a sender stops its probe.
    repeated: Vec<(PodAction, oneshot::Sender<()>)>,
    cause: u64,
}

impl PodState {
    /// The memory of a pod that was just taken, or found again.
    pub fn new(myself: ActorRef<PodMessage>, start: Start) -> Result<Self, ActorProcessingErr> {
        let pod = with_allocation(start.pod.view::<Pod>()?, start.allocation.as_deref());
        let pod = pod::recursive_read_only::resolve(pod, start.parts.runtime.has_recursive_read_only());
        let now = start.parts.clock.now();
        let is_running = |found: &Found| matches!(found.incarnation.phase, IncarnationPhase::Running { .. });
        let adopted_idle_sandbox = start.sandbox && !start.found.iter().any(is_running);
        let mut observed = pod::adopt::adopt(&pod, start.found, start.sandbox, now);
        observed.recover_resize(&pod, start.allocation.as_ref().map(|allocation| allocation.pending.clone()));
        observed.node_ips.clone_from(&start.parts.node.ips);
        observed.devices = start.parts.devices.adopt(&start.pod, &pod);
        if fencing::is_fenced(&start.pod) {
            observed.explain_adopted_exits(&pod);
        }
        observed.fence(start.fence, now);
        let node = &start.parts.node;
        let unsafe_here =
            pod::security::refusal(&pod, &node.allowed_sysctls, node.machine.apparmor, node.machine.user_namespaces);
        observed.refused = unsafe_here.map(|(reason, why)| (reason.to_owned(), why)).or(start.rejected);
        if start.parts.shutdown.has_begun() {
            observed.arrived_during_shutdown(&pod, now);
        }
        Ok(Self {
            myself,
            reporter: Reporter::new(start.pod.revision, pod.status.clone()),
            parts: start.parts,
            object: start.pod,
            pod,
            allocation: start.allocation,
            observed,
            volumes: Arc::default(),
            addresses: None,
            adopted_idle_sandbox,
            tasks: JoinSet::new(),
            told: oneshot::channel().1,
            alarm: None,
            repeated: Vec::new(),
            cause: start.cause,
        })
    }

    /// Ignores the pod-level resources of a pod that an earlier release started without them.
    pub async fn recall_pod_level(&mut self, has_containers: bool) {
        let was_started = has_containers || self.observed.sandbox == pod::observed::Part::Present;
        let site = self.site();
        if was_started && super::pod_level::is_unenforced(&site).await {
            self.observed.resize.ignores_pod_level = true;
            self.observed.resize.inherited_from.clear();
            pod::pod_level::replace(Arc::make_mut(&mut self.pod), None);
            self.tell(vec![super::pod_level::unenforced_event()]);
        }
    }

    /// Reads the last words of containers that have ended while nobody was there to hear them.
    pub async fn recall_last_words(&mut self) {
        let site = self.site();
        for (name, view) in &mut self.observed.containers {
            let Some(current) = &mut view.current else { continue };
            let IncarnationPhase::Exited(end) = &mut current.phase else { continue };
            if end.message.is_empty() {
                end.message = perform::last_words(&site, &site.id(name, current.attempt), end.code).await;
            }
        }
    }

    /// Finds the `imageID` of containers that were made after the last report. The runtime has said which image they are of.
    pub async fn recall_images(&mut self, found: &[Found]) {
        for one in found {
            let current = self.observed.view_mut(&one.name).current.as_mut();
            if let Some(current) = current.filter(|it| it.attempt == one.incarnation.attempt && it.image_id.is_empty())
                && let Ok(Some(image)) = self.parts.runtime.image(&one.image).await
            {
                current.image_id = super::images::printed_id(&image);
            }
        }
    }

    /// Reads the users of the adopted containers.
    pub async fn recall_users(&mut self) {
        let site = self.site();
        for (name, view) in &mut self.observed.containers {
            let Some(current) = &view.current else { continue };
            view.user = super::user::read(&site, &site.id(name, current.attempt)).await;
        }
    }

    /// Waits for the end of every container that was found running.
    pub fn watch_running(&mut self) {
        let running: Vec<(String, u32)> = self
            .observed
            .containers
            .iter()
            .filter(|(_, view)| view.is_running())
            .filter_map(|(name, view)| Some((name.clone(), view.current.as_ref()?.attempt)))
            .collect();
        for (container, attempt) in running {
            self.watch(container, attempt);
        }
        self.tell_fenced();
    }

    /// A newer version of the pod.
    pub fn changed(&mut self, object: Arc<Object>) -> Result<(), ActorProcessingErr> {
        if object.revision > self.object.revision {
            self.update(object)?;
        }
        Ok(())
    }

    /// The node has evaluated a resize.
    pub fn allocated(
        &mut self,
        object: Arc<Object>,
        allocation: Option<Arc<PodAllocation>>,
    ) -> Result<(), ActorProcessingErr> {
        self.allocation = allocation;
        self.update(if object.revision > self.object.revision { object } else { Arc::clone(&self.object) })
    }

    fn update(&mut self, object: Arc<Object>) -> Result<(), ActorProcessingErr> {
        let desired = object.view::<Pod>()?;
        let allocated = with_allocation(Arc::clone(&desired), self.allocation.as_deref());
        let allocated = pod::recursive_read_only::resolve(allocated, self.parts.runtime.has_recursive_read_only());
        let before = std::mem::replace(&mut self.pod, allocated);
        if self.observed.resize.ignores_pod_level {
            pod::pod_level::replace(Arc::make_mut(&mut self.pod), None);
        }
        self.object = object;
        self.reporter.seen(self.object.revision, self.pod.status.as_ref());
        let (old, new) = (&before.metadata, &self.pod.metadata);
        if old.labels != new.labels || old.annotations != new.annotations {
            self.observed.volumes_changed(&self.pod, pod::files::is_downward);
        }
        self.observed.note_images(&before, &self.pod, self.parts.clock.now());
        let mut events = self.observed.allocate(&before, &self.pod);
        let pending = self.allocation.as_ref().map(|allocation| allocation.pending.clone());
        events.extend(self.observed.note_pending(&desired, pending));
        self.tell(events);
        Ok(())
    }

    /// The pod object is gone: nothing is reported any more, everything is taken away.
    pub fn gone(&mut self) {
        self.observed.orphaned = true;
    }

    /// What the node may do with the pod has changed.
    pub fn fence(&mut self, verdict: PodPermission) {
        tracing::info!(pod = %self.object.key, ?verdict, "the permission of a fenced pod changed");
        self.observed.fence(verdict, self.parts.clock.now());
        self.tell_fenced();
    }

    /// Holds the pod back, or releases it. The reason is also logged, because a node without contact writes no status.
    pub fn set_start_wait(&mut self, wait: Option<StartWait>) {
        if let Some(wait) = wait.filter(|_| !self.object.is_terminating()) {
            tracing::info!(pod = %self.object.key, reason = wait.reason(), "delaying a pod: {}", wait.message());
        }
        self.observed.start_wait = wait;
    }

    fn tell_fenced(&mut self) {
        let events = self.observed.take_fence_events();
        self.tell(events);
    }

    /// A config map or secret has changed (any may have where `key` is `None`): volumes made from it are brought up to
    /// date, and what waited for one is tried again.
    pub fn refresh(&mut self, key: Option<&ObjectKey>) {
        if key.is_some_and(|key| pod::certificate::is_request_of_another_pod(key, self.object.uid())) {
            return;
        }
        let pod = &self.pod;
        if key.is_none_or(|key| pod::env::refers_to(pod, key)) {
            self.observed.environment_changed();
        }
        match key {
            Some(key) => self.observed.volumes_changed(pod, |volume| pod::files::refers_to(volume, key)),
            None => self.observed.volumes_changed(pod, pod::files::is_from_objects),
        }
    }

    /// Updates the health of the pod's devices, and retries the containers that are waiting for one.
    pub fn devices_changed(&mut self) {
        self.parts.devices.refresh_health(self.object.uid(), &mut self.observed.devices);
        self.observed.environment_changed();
    }

    /// Records the health of the devices of the pod's ResourceClaims.
    pub fn claim_health_changed(&mut self, health: pod::dynamic_resources::ClaimHealth) {
        self.observed.claims.health = health;
    }

    /// An action has ended.
    pub fn finished(&mut self, action: &PodAction, outcome: ActionOutcome) {
        tracing::debug!(pod = %self.object.key, ?action, ?outcome, "a pod action finished");
        let started = matches!((action, &outcome), (PodAction::StartContainer { .. }, ActionOutcome::Done));
        if matches!((action, &outcome), (PodAction::PrepareClaims, ActionOutcome::Done)) {
            self.spawn(super::claims::watch_health(self.site(), self.myself.clone()));
        }
        for name in super::lost_mounts::find(&self.pod, action, &outcome) {
            // No container starts until the volume is mounted again.
            Arc::make_mut(&mut self.volumes).remove(&name);
            self.observed.volumes.entry(name).or_default().state = VolumeState::Uncertain;
        }
        let events = self.observed.finished(&self.pod, action, outcome, self.parts.clock.now());
        self.tell(events);
        if let PodAction::SetUpVolume { volume, .. } | PodAction::ImageVolume { volume, .. } = action
            && let Some(mounted) = self.observed.volume(volume).mounted()
        {
            Arc::make_mut(&mut self.volumes).insert(volume.clone(), mounted.clone());
        }
        if matches!(action, PodAction::CreateContainer { .. }) {
            self.parts.devices.refresh_health(self.object.uid(), &mut self.observed.devices);
        }
        if let (true, PodAction::StartContainer { container, attempt }) = (started, action) {
            self.watch(container.clone(), *attempt);
        }
    }

    /// A repeated probe has ended. Its outcome follows.
    pub fn repeated(&mut self, probe: &PodAction, began: Timestamp) {
        self.repeated.retain(|(action, _)| action != probe);
        self.observed.repeated(probe, began);
    }

    /// The pod has its addresses.
    pub fn attached(&mut self, addresses: PodAddresses) {
        self.addresses = Some(addresses);
    }

    /// A container was lost with the pod's sandbox; the first one to tell so tells it for all.
    pub fn lost(&mut self, container: &str, attempt: u32) {
        let view = self.observed.view(container);
        if view.is_running() && view.current.as_ref().is_some_and(|current| current.attempt == attempt) {
            tracing::warn!(pod = %self.object.key, "the pod's sandbox no longer exists; recreating it");
            let events = self.observed.sandbox_gone(&self.pod, self.parts.clock.now());
            self.tell(events);
        }
    }

    /// A container has ended.
    pub fn exited(&mut self, container: &str, attempt: u32, mut end: Terminated) {
        let is_expired = self.parts.deadlines.has_expired(self.object.uid(), self.parts.runtime.uptime());
        self.observed.explain_exit(container, &mut end, is_expired);
        let events = self.observed.exited(container, attempt, end);
        self.tell(events);
        self.tell_fenced();
    }

    /// Answers how much of the node's disk the pod takes.
    pub fn measure(&mut self, reply: RpcReplyPort<Candidate>) {
        if self.observed.ending_since.is_some() {
            return;
        }
        let site = self.site();
        self.spawn(async move {
            match perform::disk_usage(&site).await {
                Ok(usage) => drop(reply.send(Candidate::of_disk(site.pod, usage.total()))),
                Err(error) => tracing::warn!(pod = %site.object.key, %error, "failed to measure disk usage"),
            }
        });
    }

    /// The pod has to leave the node.
    pub fn evict(&mut self, why: String) {
        let events = self.observed.evict(why);
        self.tell(events);
    }

    /// The machine shuts down.
    pub fn shut_down(&mut self, grace: Duration) {
        self.observed.shutdown_by = Some(self.parts.clock.now() + grace);
    }

    /// The coalescing delay is over.
    pub fn flush(&mut self) {
        self.reporter.due_now();
    }

    /// A status write has ended.
    pub fn written(&mut self, result: Result<Option<Revision>, WriteFailure>) {
        match self.reporter.written(result, self.object.revision) {
            Some(WriteFailure::Gone) => self.gone(),
            Some(WriteFailure::Other(reason)) => {
                tracing::warn!(pod = %self.object.key, reason, "failed to update the pod's status");
                self.after(self.reporter.retry_after(), PodMessage::Flush);
            }
            Some(WriteFailure::Conflict) => self.after(self.reporter.retry_after(), PodMessage::Flush),
            None => {}
        }
    }

    /// Collects finished tasks. [`Self::spawn`] has reported their panics already.
    pub fn reap(&mut self) {
        while self.tasks.try_join_next().is_some() {}
    }

    /// Runs `work` beside the supervisor. A panic fails the supervisor, whose successor adopts the containers.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let myself = self.myself.clone();
        self.tasks.spawn(async move {
            if let Err(reason) = shoal_world::task::catch_panic(work).await {
                let _ = myself.cast(PodMessage::Panicked(reason));
            }
        })
    }

    /// Steps until nothing new is asked for, then reports and sleeps.
    pub fn turn(&mut self) -> Result<(), ActorProcessingErr> {
        self.observed.shutting_down = self.parts.shutdown.has_begun();
        let events = self.observed.advance_resize(&self.pod);
        self.tell(events);
        for _ in 0..MAX_NOTES {
            let now = self.parts.clock.now();
            let step = pod::step(&self.pod, &self.observed, now);
            self.observed.reported = Some(step.status);
            if step.done {
                self.myself.stop(None);
                return Ok(());
            }
            self.repeated.retain(|(probe, _)| step.continued.contains(probe));
            let noted = step.actions.iter().any(PodAction::is_note);
            for action in step.actions {
                self.begin(action, now);
            }
            if !noted {
                self.report();
                self.sleep_until(step.wake_at, now);
                return Ok(());
            }
        }
        Err(format!("{}: the pod's sync loop does not converge", self.object.key).into())
    }

    fn begin(&mut self, action: PodAction, now: Timestamp) {
        let events = self.observed.began(&self.pod, &action, now);
        self.tell(events);
        if action.is_note() {
            return;
        }
        let site = self.site();
        let status = self.observed.reported.as_ref().filter(|_| action == PodAction::DeletePod).cloned();
        let myself = self.myself.clone();
        let repetition = self.observed.repeat_period(&action).map(|period| {
            let (sender, stop) = oneshot::channel();
            self.repeated.push((action.clone(), sender));
            (period, stop)
        });
        self.spawn(async move {
            let outcome = match (&action, repetition) {
                (PodAction::DeletePod, _) => super::report::delete(&site, status).await,
                (_, Some((period, stop))) => super::repeat::while_passing(&site, &action, period, stop, &myself).await,
                _ => perform::perform(&site, &action, &myself).await,
            };
            let _ = myself.cast(PodMessage::Finished(Box::new((action, outcome))));
        });
    }

    fn site(&self) -> PodContext {
        PodContext {
            parts: self.parts.clone(),
            object: Arc::clone(&self.object),
            pod: Arc::clone(&self.pod),
            volumes: Arc::clone(&self.volumes),
            addresses: self.addresses.clone(),
            adopted_idle_sandbox: self.adopted_idle_sandbox,
            revision: self.reporter.base(self.object.revision),
            cause: self.cause,
        }
    }

    fn watch(&mut self, container: String, attempt: u32) {
        let (site, myself) = (self.site(), self.myself.clone());
        let started_at = self.observed.view(&container).running_since();
        self.spawn(async move {
            let id = ContainerId { pod_uid: site.uid().to_owned(), container: container.clone(), attempt };
            let _ = myself.cast(match perform::wait(&site, &id, started_at).await {
                Some(end) => PodMessage::Exited { container, attempt, end },
                None => PodMessage::Lost { container, attempt },
            });
        });
    }

    fn tell(&mut self, events: Vec<PodEvent>) {
        if events.is_empty() || self.observed.orphaned {
            return;
        }
        let site = self.site();
        let (done, told) = oneshot::channel();
        let before = std::mem::replace(&mut self.told, told);
        self.spawn(async move {
            let _ = before.await;
            super::report::tell(&site, events).await;
            let _ = done.send(());
        });
    }

    fn report(&mut self) {
        let Some(status) = self.observed.reported.as_ref().filter(|_| !self.observed.orphaned) else { return };
        match self.reporter.want(status) {
            super::report::Want::Nothing => {}
            super::report::Want::Later(delay) => self.after(delay, PodMessage::Flush),
            super::report::Want::Write => {
                let (site, status, myself) = (self.site(), status.clone(), self.myself.clone());
                self.spawn(async move {
                    let result = super::report::write(&site, &status).await;
                    let _ = myself.cast(PodMessage::Written(result));
                });
            }
        }
    }

    fn after(&mut self, delay: Duration, message: PodMessage) {
        let myself = self.myself.clone();
        self.spawn(async move {
            tokio::time::sleep(delay).await;
            let _ = myself.cast(message);
        });
    }

    /// The alarm has rung. The wall clock may still show a little less than what it was set to: it is slewed.
    pub fn woken(&mut self) {
        self.alarm = None;
    }

    fn sleep_until(&mut self, at: Option<Timestamp>, now: Timestamp) {
        if self.alarm.as_ref().is_some_and(|(set, _)| Some(*set) == at && *set > now) {
            return;
        }
        if let Some((_, alarm)) = self.alarm.take() {
            alarm.abort();
        }
        let Some(at) = at else { return };
        let myself = self.myself.clone();
        let clock = self.parts.clock.clone();
        let is_stopping = self.observed.containers.values().any(|view| view.stop.is_some());
        let alarm = self.spawn(async move {
            // A step of the clock expires the pod's tokens, but is no reason to shorten a grace period.
            if is_stopping {
                tokio::time::sleep(at.since(now)).await;
            } else {
                WallTimer::after(at.since(now), now).wait(&*clock).await;
            }
            let _ = myself.cast(PodMessage::Wake);
        });
        self.alarm = Some((at, alarm));
    }
}

fn with_allocation(pod: Arc<Pod>, allocation: Option<&PodAllocation>) -> Arc<Pod> {
    match allocation {
        Some(allocation) => Arc::new(allocation.apply(&pod)),
        None => pod,
    }
}
