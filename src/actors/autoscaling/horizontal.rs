//! Runs the HorizontalPodAutoscalers. Each has a loop of its own, so that none waits for another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::host::{AutoscalerHost, HostTerm};
use super::metrics::MetricReader;
use crate::control::CACHE_PATIENCE;
use crate::supervisor::Child;
use shoal_controllers::horizontal::planner::{HorizontalPlanner, ScalingDecision, TargetState};
use shoal_controllers::horizontal::pods::TargetPods;
use shoal_controllers::horizontal::reading::DecisionTime;
use shoal_controllers::horizontal::spec::{AUTOSCALERS, AutoscalerSpec, CONTROLLER, SYNC_PERIOD};
use shoal_controllers::scale::WorkloadScale;
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::LabelSelector;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::{Command, Follows, select};
use shoal_view::Stored as _;
use shoal_world::task::TaskError;

const DECISION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a `Scale` is reused if the store cannot show that it is current: that of an extension API server.
const REMOTE_SCALE_AGE: Duration = Duration::from_secs(5);
const SLEEP_AFTER: &str = "shoal.dev/sleep-after";

/// The state that the loops of one term share.
struct Autoscalers {
    term: Arc<HostTerm>,
    started: Instant,
    /// The selector of each autoscaler's target.
    selectors: Mutex<BTreeMap<ObjectKey, LabelSelector>>,
}

/// The loop of one autoscaler.
struct AutoscalerRun {
    shared: Arc<Autoscalers>,
    object: Arc<Object>,
    planner: HorizontalPlanner,
    metrics: MetricReader,
    target: Option<CachedTarget>,
    /// When a search last found no other autoscaler of the same workload or pods.
    unrivaled_at: Option<Instant>,
    /// When the API last rejected the status.
    status_rejected_at: Option<Instant>,
}

#[derive(Clone)]
struct CachedTarget {
    scale: WorkloadScale,
    sleeps: bool,
    read_at: Instant,
}

/// The task `autoscaling/horizontal`.
pub fn child(host: &Arc<AutoscalerHost>) -> Option<Child> {
    host.child("horizontal", Box::new(run))
}

fn run(term: Arc<HostTerm>) -> BoxFuture<'static, Result<(), TaskError>> {
    Box::pin(async move {
        let followed = term.follow(Follows::Resources(&[AUTOSCALERS]));
        let shared = Arc::new(Autoscalers { term, started: Instant::now(), selectors: Mutex::default() });
        let mut loops = FuturesUnordered::new();
        let mut by_uid: BTreeMap<String, AbortHandle> = BTreeMap::new();
        loop {
            tokio::select! {
                biased;
                _ = followed.changed() => {}
                Some(_) = loops.next() => continue,
            }
            let snapshot = shared.term.snapshot();
            for (_, deleted) in by_uid.extract_if(.., |uid, _| snapshot.by_uid(uid).is_none()) {
                deleted.abort();
            }
            for object in snapshot.list(AUTOSCALERS, None) {
                if !by_uid.contains_key(object.uid())
                    && let Some(run) = AutoscalerRun::new(&shared, object)
                {
                    let (handle, registration) = AbortHandle::new_pair();
                    by_uid.insert(object.uid().to_owned(), handle);
                    loops.push(Abortable::new(run.repeat(), registration));
                }
            }
        }
    })
}

impl Autoscalers {
    #[fault("halve-stabilization-window", self.started.elapsed() => self.started.elapsed() * 2)]
    fn now(&self) -> DecisionTime {
        DecisionTime { wall: self.term.now(), monotonic: self.started.elapsed() }
    }

    /// All loops decide at the same instants, so that they share the nodes' reports.
    fn next_decision(&self) -> Instant {
        self.started + Duration::from_secs(self.started.elapsed().as_secs()) + DECISION_INTERVAL
    }

    /// Waits until the cache has the write, so that the next decision does not repeat it.
    async fn write(&self, command: Command) -> Result<(), Status> {
        let term = &self.term;
        let revision = term.execute(CONTROLLER, command).await?.unwrap_or(Revision(0));
        let _ = timeout(CACHE_PATIENCE, term.host.cache.reached(revision)).await;
        Ok(())
    }
}

impl AutoscalerRun {
    fn new(shared: &Arc<Autoscalers>, object: &Arc<Object>) -> Option<Self> {
        Some(Self {
            planner: HorizontalPlanner::new(&object.value().ok()?, shared.now()),
            shared: Arc::clone(shared),
            object: Arc::clone(object),
            metrics: MetricReader::default(),
            target: None,
            unrivaled_at: None,
            status_rejected_at: None,
        })
    }

    fn repeat(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                if self.refresh() && !self.shared.term.is_paused(&self.object.key.namespace) {
                    self.step().await;
                }
                self.metrics.receive_until(self.shared.next_decision()).await;
            }
        })
    }

    /// Takes over the newest version of the autoscaler. Returns false if it is gone or cannot be decoded.
    fn refresh(&mut self) -> bool {
        let snapshot = self.shared.term.snapshot();
        let Some(object) = snapshot.by_uid(self.object.uid()).filter(|object| object.is_readable()) else {
            return false;
        };
        if object.revision != self.object.revision {
            let Ok(value) = object.value() else { return false };
            if self.planner.update(&value, self.shared.now()) {
                self.metrics = MetricReader::default();
                self.target = None;
                self.unrivaled_at = None;
            }
            self.object = Arc::clone(object);
        }
        true
    }

    #[fault("missing-metric-is-zero", before if let (Some(replicas), Ok((scale, state))) => if let Ok((_, state)) = &observed && state.replicas > 2 && self.shared.started.elapsed().as_secs() > 25 && !state.readings.iter().flatten().flatten().any(|one| !one.pods.is_empty()) { decision.replicas = Some(state.replicas - 1); })]
    #[fault("scale-back-and-forth", before self.report(&decision) => if let Ok((scale, _)) = &observed && scale.replicas > 2 && self.shared.now().monotonic.as_secs() % 40 == 39 { let _ = self.rescale(&decision, scale, scale.replicas - 1).await; })]
    async fn step(&mut self) {
        let observed = self.observe().await;
        // The spec may have changed while a slow node or server delayed the observation.
        if self.shared.term.snapshot().get(&self.object.key).is_none_or(|now| now.revision != self.object.revision) {
            return;
        }
        let state = observed.as_ref().map(|(_, state)| state).map_err(|status| status.message.as_str());
        let mut decision = self.planner.decide(state, self.shared.now());
        if let (Some(replicas), Ok((scale, state))) = (decision.replicas, &observed) {
            if !self.find_rivals(scale, state.pods.as_ref().ok()).is_empty() {
                return;
            }
            let result = self.rescale(&decision, scale, replicas).await;
            self.target = None;
            if result.as_ref().is_err_and(|status| status.reason == Reason::Conflict) {
                return;
            }
            self.planner.record_rescale(&mut decision, result.map_err(|status| status.message), self.shared.now());
        }
        self.report(&decision).await;
    }

    async fn observe(&mut self) -> Result<(WorkloadScale, TargetState), Status> {
        let CachedTarget { scale, sleeps, .. } = self.read_target().await?;
        let pods = TargetPods::select(&self.shared.term.snapshot(), &scale.target.namespace, &scale.selector);
        // The search takes time for each autoscaler of the namespace. It is repeated before every scale write.
        let is_unrivaled = self.unrivaled_at.is_some_and(|at| at.elapsed() < SYNC_PERIOD);
        let rivals = if is_unrivaled { Vec::new() } else { self.find_rivals(&scale, pods.as_ref().ok()) };
        let term = &self.shared.term;
        let readings = match &pods {
            Ok(pods) if rivals.is_empty() && self.planner.is_enabled(scale.replicas) => {
                self.metrics.read(term, &self.planner.spec().metrics, &scale, pods).await
            }
            _ => Vec::new(),
        };
        let state = TargetState { replicas: scale.replicas, sleeps, pods, rivals, readings };
        Ok((scale, state))
    }

    async fn read_target(&mut self) -> Result<CachedTarget, Status> {
        let term = &self.shared.term;
        let store = term.host.registry.store();
        if let Some(cached) = &self.target {
            let is_remote = cached.read_at.elapsed() < REMOTE_SCALE_AGE && store.get(&cached.scale.key).is_none();
            if is_remote || term.is_current(&cached.scale) {
                return Ok(cached.clone());
            }
        }
        self.target = None;
        let scale = term.read_scale(&self.planner.spec().target).await.inspect_err(|_| {
            self.shared.selectors.lock().remove(&self.object.key);
        })?;
        let workload = store.get(&scale.key).map(|record| record.object());
        let sleeps = workload.is_some_and(|workload| select::annotation(&workload, SLEEP_AFTER).is_some());
        Ok(self.target.insert(CachedTarget { scale, sleeps, read_at: Instant::now() }).clone())
    }

    /// The other autoscalers that name the same workload, or whose workload selects one of `pods`.
    #[fault("ignore-other-autoscalers", is_rival(other) => false)]
    fn find_rivals(&mut self, scale: &WorkloadScale, pods: Option<&TargetPods>) -> Vec<String> {
        let snapshot = self.shared.term.snapshot();
        let key = &self.object.key;
        let mut selectors = self.shared.selectors.lock();
        match LabelSelector::parse(&scale.selector) {
            Ok(selector) if !selector.is_empty() => selectors.insert(key.clone(), selector),
            _ => selectors.remove(key),
        };
        let is_rival = |other: &Object| {
            let spec = other.derive(|other| Ok(AutoscalerSpec::read(&other.value()?)));
            spec.is_ok_and(|spec| spec.has_target_of(self.planner.spec()))
                || selectors.get(&other.key).zip(pods).is_some_and(|(selector, pods)| pods.overlap(selector))
        };
        let others = snapshot.list(AUTOSCALERS, Some(&key.namespace)).filter(|other| other.key != *key);
        let rivals: Vec<_> = others.filter(|other| is_rival(other)).map(|other| other.key.name.to_string()).collect();
        self.unrivaled_at = rivals.is_empty().then(Instant::now);
        rivals
    }

    #[fault("exceed-max-replicas", term.write_scale(CONTROLLER, scale, replicas) => term.write_scale(CONTROLLER, scale, replicas + i32::from(replicas == self.planner.spec().max_replicas)))]
    async fn rescale(
        &mut self,
        decision: &ScalingDecision,
        scale: &WorkloadScale,
        replicas: i32,
    ) -> Result<(), Status> {
        let term = &self.shared.term;
        if let Some(announcement) = decision.announcement(&self.object, self.shared.now()) {
            self.shared.write(announcement).await?;
        }
        term.write_scale(CONTROLLER, scale, replicas).await
    }

    async fn report(&mut self, decision: &ScalingDecision) {
        for command in self.planner.report(&self.object, decision, self.shared.now()) {
            let is_status = matches!(command, Command::Apply { .. });
            if is_status && self.status_rejected_at.is_some_and(|at| at.elapsed() < SYNC_PERIOD) {
                continue;
            }
            match self.shared.write(command).await {
                Err(status) if is_status && !matches!(status.reason, Reason::Conflict | Reason::NotFound) => {
                    self.status_rejected_at = Some(Instant::now());
                    tracing::warn!(key = %self.object.key, error = %status, "failed to update the status of an autoscaler");
                }
                _ => {}
            }
        }
    }
}

impl Drop for AutoscalerRun {
    fn drop(&mut self) {
        self.shared.selectors.lock().remove(&self.object.key);
    }
}
