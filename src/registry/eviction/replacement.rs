//! The Eviction API's part of replacement before eviction; `shoal_plan::replacement` describes the protocol.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use crate::options::WriteOptions;
use crate::target::ResourceRef;
use crate::write::change::Change;
use crate::write::pipeline::Pipeline;
use shoal_kube::json::{at, text};
use shoal_kube::object::Object;
use shoal_kube::status::{Cause, Reason, Status};
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::replacement::{self, ANNOTATION, READY, REQUESTED, ReplacementObstacle, ReplacementRequest};
use shoal_plan::{readiness, write};
use shoal_store::level;
use shoal_view::Stored as _;

/// The eviction of a pod that is replaced first.
pub(super) struct ReplacingEviction {
    object: Object,
    pod: Arc<Pod>,
    is_cordoned: bool,
}

/// Reads the annotation of an Eviction.
pub(super) fn option_of(eviction: &Value) -> Result<Option<bool>, Status> {
    let value = at(eviction, "/metadata/annotations").get(ANNOTATION).and_then(Value::as_str);
    let invalid = |_| Status::bad_request(format!("the annotation {ANNOTATION} must be \"true\" or \"false\""));
    value.map(str::parse).transpose().map_err(invalid)
}

impl ReplacingEviction {
    /// Returns `None` if the pod is evicted as in Kubernetes. Adds a warning if that is not what the user asked for.
    pub(super) fn select(
        pipeline: &Pipeline<'_>,
        object: Object,
        option: Option<bool>,
        dry_run: bool,
        warnings: &mut Vec<String>,
    ) -> Option<Self> {
        let lookup = |key: &ObjectKey| Some(Arc::new(pipeline.store.get(key)?.object()));
        let annotation = replacement::workload_annotation(&object, &lookup);
        let workload = annotation.as_deref().and_then(|value| value.parse().ok());
        if annotation.is_some() && workload.is_none() {
            warnings.push(format!("the annotation {ANNOTATION} is ignored: it must be \"true\" or \"false\""));
        }
        let is_cordoned = replacement::is_on_cordoned_node(&object, &lookup);
        // The setting is for drains only, because a descheduler does not retry. A drain's dry run cordons nothing.
        let is_enabled = pipeline.admission.live_values(|values| values.replace_before_eviction) == Some(true);
        if !replacement::is_wanted(option, workload, is_enabled && (is_cordoned || dry_run)) {
            return None;
        }
        let cause = match replacement::check(&object, &lookup) {
            Err(ReplacementObstacle::NoDeployment | ReplacementObstacle::NotReady) => return None,
            Err(obstacle) => obstacle.to_string(),
            // An older ReplicaSet controller would never create the replacement.
            Ok(()) if pipeline.store.level() < level::PROCEDURES => "the cluster's upgrade is not finalized".to_owned(),
            Ok(()) => return Some(Self { pod: object.view().ok()?, object, is_cordoned }),
        };
        warnings.push(format!("pod {} is not replaced before its eviction: {cause}", object.key.name));
        None
    }

    /// Creates or renews the request if that is due. Returns whether it wrote the pod.
    pub(super) async fn request(&self, pipeline: Pipeline<'_>) -> Result<bool, Status> {
        let now = pipeline.world.clock.now();
        if ReplacementRequest::of(&self.pod).is_some_and(|request| !request.needs_renewal(now)) {
            return Ok(false);
        }
        let since = readiness::condition(&self.pod, REQUESTED).and_then(|known| known.last_transition_time.as_ref());
        let request = ReplacementRequest { renewed: now, is_for_drain: self.is_cordoned };
        let condition = request.condition(since.map_or(now, |time| Timestamp::from(time.0)));
        let add_condition = |old: &Value| {
            if text(old, "/metadata/uid") != self.object.uid() {
                return Err(pipeline.target.conflict("the pod was recreated"));
            }
            let mut new = old.clone();
            let mut conditions = shoal_kube::json::list(old, "/status/conditions").to_vec();
            conditions.retain(|known| text(known, "/type") != REQUESTED);
            conditions.push(condition.clone());
            write::set_at(&mut new, &["status", "conditions"], conditions);
            Ok((new, Vec::new()))
        };
        let status = Pipeline { target: ResourceRef { subresource: Some("status"), ..pipeline.target }, ..pipeline };
        status.put(Change::With(&add_condition), &WriteOptions::default()).await.map(|_| true)
    }

    /// Returns 429 until the replacement is available. `kubectl drain` prints the message and retries after 5 s.
    /// There is no `Retry-After`, with which client-go would first retry ten times without printing anything.
    pub(super) fn check_ready(&self) -> Result<(), Status> {
        let verdict = readiness::condition(&self.pod, READY);
        if verdict.is_some_and(|verdict| verdict.status == "True") {
            return Ok(());
        }
        let cause =
            verdict.and_then(|verdict| verdict.message.as_deref()).unwrap_or("its replacement is being created");
        let mut status = Status::new(Reason::TooManyRequests, format!("Cannot evict pod yet: {cause}"));
        status.causes.push(Cause { reason: "ReplacementPending", message: cause.to_owned(), field: String::new() });
        Err(status)
    }
}
