//! The decisions of one autoscaler, and what it remembers between them.

use std::time::Duration;

use serde_json::{Value, json};

use super::behavior::{InheritedHistory, ScalingHistory, ScalingLimit};
use super::metric::{MetricContext, MetricOutcome};
use super::pods::TargetPods;
use super::reading::{DecisionTime, LatestReading};
use super::smoothing::SampleWindow;
use super::spec::{AutoscalerSpec, SYNC_PERIOD};
use super::status::{self, ABLE_TO_SCALE, SCALED_TO_ZERO, SCALING_ACTIVE, SCALING_LIMITED, StatusDraft, StatusPacer};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_model::Timestamp;
use shoal_plan::{Command, write};

/// A metric that fails for less is not reported: a new pod has no sample for a second or two. It still stops a scale-down.
const FAILURE_GRACE: Duration = Duration::from_secs(5);
/// How long a workload that has left zero may take to become Ready before it returns there.
const WAKE_GRACE: Duration = Duration::from_mins(5);
const ZERO_MESSAGE: &str = "the HPA controller scaled the workload to zero";

/// The scale target at the time of a decision.
#[derive(Debug, Clone)]
pub struct TargetState {
    /// `spec.replicas`.
    pub replicas: i32,
    /// Whether it has `shoal.dev/sleep-after`, which then decides about the last replica.
    pub sleeps: bool,
    /// The error describes an unusable selector.
    pub pods: Result<TargetPods, String>,
    /// The names of other autoscalers of the same workload or pods.
    pub rivals: Vec<String>,
    /// One for each metric of the `spec`.
    pub readings: Vec<LatestReading>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ScalingDecision {
    /// The replicas to write. The caller passes the result to [`HorizontalPlanner::record_rescale`].
    pub replicas: Option<i32>,
    reason: String,
    draft: StatusDraft,
}

/// The memory of one autoscaler. It is lost with the leader, and a new one is as cautious as that requires.
#[derive(Debug, Clone)]
pub struct HorizontalPlanner {
    spec: AutoscalerSpec,
    /// The stored status.
    status: Value,
    history: ScalingHistory,
    /// One for each metric.
    windows: Vec<SampleWindow>,
    pacer: StatusPacer,
    replicas: Option<i32>,
    rescaled: Option<DecisionTime>,
    left_zero_at: Option<Duration>,
    established: Option<Timestamp>,
    failing_since: Option<Duration>,
    /// The time and the error of a rejected scale write.
    rejected: Option<(Duration, String)>,
}

impl ScalingDecision {
    /// The write that must precede a scale to zero. Without the condition, the zero would look like a user's, and a
    /// leader that failed between the two writes would leave the workload there for good.
    pub fn announcement(&self, autoscaler: &Object, now: DecisionTime) -> Option<Command> {
        (self.replicas == Some(0)).then(|| {
            let condition = (SCALED_TO_ZERO, true, "ScaledToZero", ZERO_MESSAGE.to_owned());
            status::apply(autoscaler, json!({ "conditions": [write::condition(&condition, &[], now.wall)] }))
        })
    }

    fn rescale(&mut self, replicas: i32, reason: impl Into<String>) {
        self.replicas = Some(replicas);
        self.reason = reason.into();
    }
}

impl HorizontalPlanner {
    pub fn new(autoscaler: &Value, now: DecisionTime) -> Self {
        let spec = AutoscalerSpec::read(autoscaler);
        let status = at(autoscaler, "/status").clone();
        let last_change_age = Timestamp::parse(text(&status, "/lastScaleTime")).map(|at| now.wall.since(at));
        let has_run = !list(&status, "/conditions").is_empty();
        let inherited = has_run.then_some(InheritedHistory { since: now.monotonic, last_change_age });
        let rescaled = last_change_age.filter(|age| *age < SYNC_PERIOD).map(|_| now);
        Self {
            windows: vec![SampleWindow::default(); spec.metrics.len()],
            spec,
            status,
            history: ScalingHistory::new(inherited),
            pacer: StatusPacer::default(),
            replicas: None,
            rescaled,
            left_zero_at: None,
            established: None,
            failing_since: None,
            rejected: None,
        }
    }

    pub fn spec(&self) -> &AutoscalerSpec {
        &self.spec
    }

    /// Takes over a new version of the autoscaler. Returns whether its target or its metrics have changed.
    pub fn update(&mut self, autoscaler: &Value, now: DecisionTime) -> bool {
        let spec = AutoscalerSpec::read(autoscaler);
        if !spec.has_target_of(&self.spec) {
            *self = Self::new(autoscaler, now);
            return true;
        }
        let has_changed = spec.metrics != self.spec.metrics || spec.target != self.spec.target;
        if has_changed {
            self.windows = vec![SampleWindow::default(); spec.metrics.len()];
        }
        self.spec = spec;
        self.status = at(autoscaler, "/status").clone();
        has_changed
    }

    /// Whether a target with these replicas is scaled by its metrics. A zero that this autoscaler did not set pauses it.
    pub fn is_enabled(&self, replicas: i32) -> bool {
        replicas > 0 || self.is_scaled_to_zero()
    }

    /// Decides on the replicas. The error of `target` says why its `Scale` could not be read.
    pub fn decide(&mut self, target: Result<&TargetState, &str>, now: DecisionTime) -> ScalingDecision {
        let mut decision = ScalingDecision::default();
        match target {
            Ok(target) => self.decide_for(target, now, &mut decision),
            Err(cause) => {
                let message = format!("the HPA controller was unable to get the target's current scale: {cause}");
                decision.draft.fail(ABLE_TO_SCALE, "FailedGetScale", message);
            }
        }
        if let Some((at, cause)) = self.rejected.take().filter(|_| decision.replicas.is_some()) {
            // The condition stays until the next attempt.
            if at + SYNC_PERIOD > now.monotonic {
                decision.replicas = None;
                decision.draft.set_condition(ABLE_TO_SCALE, false, "FailedUpdateScale", update_failure(&cause));
                self.rejected = Some((at, cause));
            }
        }
        decision
    }

    /// Records the result of writing [`ScalingDecision::replicas`].
    pub fn record_rescale(&mut self, decision: &mut ScalingDecision, result: Result<(), String>, now: DecisionTime) {
        let (Some(from), Some(to)) = (self.replicas, decision.replicas) else { return };
        let summary = format!("New size: {to}; reason: {}", decision.reason);
        let draft = &mut decision.draft;
        if let Err(cause) = result {
            draft.set_condition(ABLE_TO_SCALE, false, "FailedUpdateScale", update_failure(&cause));
            draft.warnings.push(("FailedRescale", format!("{summary}; error: {cause}")));
            self.rejected = Some((now.monotonic, cause));
            return;
        }
        self.history.record_change(from, to, now.monotonic);
        self.observe_replicas(to, now);
        let message = format!("the HPA controller was able to update the target scale to {to}");
        draft.set_condition(ABLE_TO_SCALE, true, "SucceededRescale", message);
        draft.desired_replicas = Some(to);
        draft.rescaled = Some(summary);
        if to == 0 {
            draft.set_condition(SCALED_TO_ZERO, true, "ScaledToZero", ZERO_MESSAGE);
        } else {
            self.leave_zero(draft);
        }
    }

    /// The status write and the events that are due for a decision. Most decisions have none.
    pub fn report(&mut self, autoscaler: &Object, decision: &ScalingDecision, now: DecisionTime) -> Vec<Command> {
        self.pacer.commands(autoscaler, &self.status, &self.spec, &decision.draft, now)
    }

    fn decide_for(&mut self, target: &TargetState, now: DecisionTime, decision: &mut ScalingDecision) {
        let current = target.replicas;
        self.observe_replicas(current, now);
        let draft = &mut decision.draft;
        draft.current_replicas = Some(current);
        draft.desired_replicas = Some(current);
        if text(status::condition(&self.status, ABLE_TO_SCALE), "/status") != "True" {
            let message = "the HPA controller was able to get the target's current scale";
            draft.set_condition(ABLE_TO_SCALE, true, "SucceededGetScale", message);
        }
        if current > 0 {
            self.leave_zero(draft);
        }
        let mut spec = self.spec.clone();
        if target.sleeps || spec.metrics.iter().all(|metric| metric.source.is_per_pod()) {
            spec.min_replicas = spec.min_replicas.max(1);
        }
        // Kubernetes enforces the bounds first, so two autoscalers with disjoint bounds would fight.
        if !target.rivals.is_empty() {
            let message = format!("the target's pods are also controlled by the HPAs {}", target.rivals.join(", "));
            draft.fail(SCALING_ACTIVE, "AmbiguousSelector", message);
        } else if !self.is_enabled(current) {
            let message = "scaling is disabled since the replica count of the target is zero";
            draft.set_condition(SCALING_ACTIVE, false, "ScalingDisabled", message);
        } else if current > spec.max_replicas {
            decision.rescale(spec.max_replicas, "Current number of replicas above Spec.MaxReplicas");
        } else if current < spec.min_replicas {
            decision.rescale(spec.min_replicas, "Current number of replicas below Spec.MinReplicas");
        } else {
            match &target.pods {
                Ok(pods) => self.follow_metrics(&spec, target, pods, now, decision),
                Err(cause) => draft.fail(SCALING_ACTIVE, "InvalidSelector", cause.clone()),
            }
        }
    }

    fn follow_metrics(
        &mut self,
        spec: &AutoscalerSpec,
        target: &TargetState,
        pods: &TargetPods,
        now: DecisionTime,
        decision: &mut ScalingDecision,
    ) {
        let current = target.replicas;
        if self.established.is_none() && pods.ready() > 0 {
            self.established = pods.latest_start();
        }
        let context =
            MetricContext { spec, current, pods, established: self.established, rescaled: self.rescaled, now };
        let metrics = spec.metrics.iter().zip(&target.readings).zip(&mut self.windows);
        let outcomes: Vec<_> =
            metrics.map(|((metric, reading), window)| context.evaluate(metric, reading, window)).collect();
        let proposals = outcomes.iter().zip(&spec.metrics).filter_map(|(one, metric)| Some((one.replicas?, metric)));
        let is_complete = outcomes.iter().all(|outcome| outcome.replicas.is_some() && outcome.failure.is_none());
        let highest = proposals.rev().max_by_key(|(replicas, _)| *replicas);
        // While a metric is unavailable, the others can only raise the replicas.
        let highest = highest.filter(|(replicas, _)| is_complete || *replicas > current);
        self.report_metrics(&outcomes, highest.is_some(), now, &mut decision.draft);
        let Some((proposed, metric)) = highest else { return };
        let description = metric.description();
        let message = format!("the HPA was able to successfully calculate a replica count from {description}");
        decision.draft.set_condition(SCALING_ACTIVE, true, "ValidMetricFound", message);

        let is_waking = pods.ready() == 0 && self.left_zero_at.is_some_and(|at| at + WAKE_GRACE > now.monotonic);
        let proposed = proposed.max(i32::from(is_waking && current > 0));
        let stabilized = self.history.stabilize(spec, current, proposed, now.monotonic);
        let (desired, limit) = self.history.limit(spec, current, stabilized, now.monotonic);
        let is_at_minimum = proposed < spec.min_replicas && desired == spec.min_replicas;
        let limit = limit.or(is_at_minimum.then_some(ScalingLimit::TooFewReplicas));
        describe_behavior(
            &mut decision.draft,
            proposed.max(spec.min_replicas),
            stabilized.max(spec.min_replicas),
            limit,
        );
        if desired > current {
            decision.rescale(desired, format!("{description} above target"));
        } else if desired < current {
            decision.rescale(desired, "All metrics below target");
        }
    }

    fn report_metrics(
        &mut self,
        outcomes: &[MetricOutcome],
        is_active: bool,
        now: DecisionTime,
        draft: &mut StatusDraft,
    ) {
        let has_failure = outcomes.iter().any(|outcome| outcome.failure.is_some());
        self.failing_since = has_failure.then(|| self.failing_since.unwrap_or(now.monotonic));
        let is_lasting = self.failing_since.is_some_and(|since| since + FAILURE_GRACE <= now.monotonic);
        let entry = |outcome: &MetricOutcome| {
            let is_unknown = is_lasting && outcome.failure.is_some();
            outcome.status.clone().or_else(|| is_unknown.then(status::unknown_metric))
        };
        draft.metrics = outcomes.iter().map(entry).collect();
        if !is_lasting {
            return;
        }
        let failures = outcomes.iter().zip(&self.spec.metrics);
        let failures: Vec<_> =
            failures.filter_map(|(one, metric)| Some((metric.source.failure_reason(), one.failure.clone()?))).collect();
        draft.warnings.extend(failures.iter().cloned());
        if let Some((reason, cause)) = failures.first().filter(|_| !is_active) {
            // The load during the outage is unknown, so the scale-down window starts again after it.
            self.history.recommend(self.replicas.unwrap_or(0), now.monotonic);
            let message = format!("the HPA was unable to compute the replica count: {cause}");
            draft.set_condition(SCALING_ACTIVE, false, reason, message);
            let counts = format!("{} invalid out of {}", failures.len(), outcomes.len());
            let summary = format!("invalid metrics ({counts}), first error is: {cause}");
            draft.warnings.push(("FailedComputeMetricsReplicas", summary));
        }
    }

    fn observe_replicas(&mut self, replicas: i32, now: DecisionTime) {
        let Some(before) = self.replicas.replace(replicas).filter(|before| *before != replicas) else { return };
        self.rescaled = Some(now);
        // The samples of pods describe another number of pods. Traffic is the same for any number.
        for (window, metric) in self.windows.iter_mut().zip(&self.spec.metrics) {
            if metric.source.is_per_pod() || before == 0 {
                *window = SampleWindow::default();
            }
        }
        if before == 0 {
            // A wake-up or a user may have done this. The zeros in the window must not undo it at once.
            self.history.recommend(replicas, now.monotonic);
            self.left_zero_at = Some(now.monotonic);
        }
    }

    fn leave_zero(&self, draft: &mut StatusDraft) {
        if self.is_scaled_to_zero() {
            let message = "the HPA controller did not scale the workload to zero";
            draft.set_condition(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }

    fn is_scaled_to_zero(&self) -> bool {
        text(status::condition(&self.status, SCALED_TO_ZERO), "/status") == "True"
    }
}

fn describe_behavior(draft: &mut StatusDraft, proposed: i32, stabilized: i32, limit: Option<ScalingLimit>) {
    let (reason, message) = match stabilized.cmp(&proposed) {
        std::cmp::Ordering::Equal => ("ReadyForNewScale", "recommended size matches current size"),
        std::cmp::Ordering::Less => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        std::cmp::Ordering::Greater => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
    };
    draft.set_condition(ABLE_TO_SCALE, true, reason, message);
    let within_range = ("DesiredWithinRange", "the desired count is within the acceptable range");
    let (reason, message) = limit.map_or(within_range, ScalingLimit::describe);
    draft.set_condition(SCALING_LIMITED, limit.is_some(), reason, message);
}

fn update_failure(cause: &str) -> String {
    format!("the HPA controller was unable to update the target scale: {cause}")
}
