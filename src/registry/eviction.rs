//! The eviction API: deletes a pod where its disruption budget allows.
//!
//! The store charges the budget before the pod is deleted: evictions at the same time cannot overdraw it, and do not conflict.
//! An eviction that opts in first waits for the pod's `replacement`.

mod replacement;

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use serde_json::{Value, json};

use self::replacement::ReplacingEviction;
use crate::Registry;
use crate::admission::readable;
use crate::caller::Caller;
use crate::errors::{parse, store_failure};
use crate::options::{DeleteOptions, WriteOptions};
use crate::query::Query;
use crate::subresource::check_body;
use crate::target::{ResourceRef, row};
use crate::write::change::Change;
use crate::write::pipeline::Pipeline;
use crate::write::retry::{Failure, until_decided};
use shoal_kube::Typed as _;
use shoal_kube::json::{self, at, list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Reason, Status};
use shoal_kube::strategy;
use shoal_plan::disruption_budget;
use shoal_store::{self as store, Disruption, Expect, Op, OpAction, Record, level};
use shoal_view::Stored as _;
use shoal_world::pool;

impl Registry {
    /// Marks a pod as disrupted and deletes it, as an `Eviction` asks. Returns the warnings.
    ///
    /// Request admission sees the `Eviction` once per attempt, and none of the writes that follow from it.
    pub async fn evict(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Vec<String>, Status> {
        let mut warnings = check_body(place, "eviction", body, options)?;
        if text(body, "/metadata/name") != place.name {
            return Err(Status::bad_request("name in URL does not match name in Eviction object"));
        }
        // Plugins must know of a dry run in whichever of its two places the client asked for it.
        let dry_run = options.dry_run || delete_options(body)?.dry_run;
        let options = WriteOptions { dry_run, ..options.clone() };
        let attempt = || Box::pin(self.evict_once(caller, place, body.clone(), &options));
        warnings.extend(until_decided((!dry_run).then_some(&self.queues), caller, place, attempt).await?);
        Ok(warnings)
    }

    async fn evict_once(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut eviction: Value,
        options: &WriteOptions,
    ) -> Result<Vec<String>, Failure> {
        self.barrier(place.resource).await?;
        // Read first, so that the pod that is deleted is not newer than the one that admission checked.
        let record = self.stored(place);
        let request = self.pipeline(caller, ResourceRef { subresource: Some("eviction"), ..*place });
        let mut warnings = request.admit_unstored(&mut eviction, Some(options)).await?;
        let mut deletion = delete_options(&eviction)?;
        deletion.dry_run |= options.dry_run;
        let record = record.ok_or_else(|| place.not_found())?;
        let option = replacement::option_of(&eviction)?;
        let evicted = self.evict_version(caller, place, &record, deletion, option);
        warnings.extend(pool::run(record.value.len(), evicted).await?);
        Ok(warnings)
    }

    async fn evict_version(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        record: &Record,
        mut deletion: DeleteOptions,
        replace_first: Option<bool>,
    ) -> Result<Vec<String>, Failure> {
        let pod = parse(&record.value)?;
        place.check_preconditions(&pod, &deletion.preconditions)?;
        deletion.preconditions.uid = Some(text(&pod, "/metadata/uid").to_owned());
        let failure = |status: Status| match status.reason {
            Reason::Conflict if self.stored(place).is_none_or(|now| now.modified != record.modified) => {
                Failure::LostRace
            }
            Reason::Conflict => Failure::Contended(status),
            _ => Failure::Rejected(status),
        };
        // The eviction already has the turn in the pod's queue.
        let pipeline = self.pipeline(caller, ResourceRef { subresource: None, ..*place }).inner().unqueued();
        let mut budget = self.budget_of(&pod)?.filter(|budget| !is_free(&pod, budget));
        let mut warnings = Vec::new();
        match ReplacingEviction::select(&pipeline, record.object(), replace_first, deletion.dry_run, &mut warnings) {
            // kubectl would retry a 429 forever, so a dry run assumes one more healthy pod.
            Some(_) if deletion.dry_run => {
                warnings.push(format!("pod {} would be evicted when its replacement is available", place.name));
                budget = budget.filter(|budget| {
                    number(budget, "/status/currentHealthy") < number(budget, "/status/desiredHealthy")
                });
            }
            Some(replacing) => {
                let is_written = replacing.request(pipeline).await.map_err(failure)?;
                replacing.check_ready()?;
                if is_written {
                    return Err(Failure::LostRace);
                }
                // In a later version of the pod, the controller may have given up the replacement.
                deletion.preconditions.resource_version = Some(record.modified.to_string());
                // An attempt that lost the race for that version has already charged the budget.
                budget = budget.filter(|budget| at(budget, "/status/disruptedPods").get(place.name).is_none());
            }
            None => {}
        }
        match budget {
            Some(budget) => self.charge(caller, place, &budget, deletion.dry_run).await.map_err(failure)?,
            // A later version of the pod may be one that a budget protects.
            None => deletion.preconditions.resource_version = Some(record.modified.to_string()),
        }
        if !deletion.dry_run {
            disrupt(pipeline, &mut deletion).await.map_err(failure)?;
        }
        pipeline.delete(&deletion).await.map(|_| warnings).map_err(failure)
    }

    /// The budget that selects a pod; none for one that does not run or is being deleted.
    fn budget_of(&self, pod: &Value) -> Result<Option<Value>, Status> {
        if matches!(text(pod, "/status/phase"), "Pending" | "Succeeded" | "Failed")
            || !at(pod, "/metadata/deletionTimestamp").is_null()
        {
            return Ok(None);
        }
        let mut budgets = readable(&self.store, id::POD_DISRUPTION_BUDGETS, Some(text(pod, "/metadata/namespace")))?;
        budgets.retain(|(_, budget)| {
            let selector =
                PodDisruptionBudget::from_value(budget).ok().and_then(|budget| disruption_budget::selector(&budget));
            selector.is_some_and(|selector| selector.matches_with(|key| at(pod, "/metadata/labels").get(key)?.as_str()))
        });
        if budgets.len() > 1 {
            let why =
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(Status::new(Reason::InternalError, why));
        }
        Ok(budgets.pop().map(|(_, budget)| budget))
    }

    async fn charge(
        &self,
        caller: &Caller,
        pod: &ResourceRef<'_>,
        budget: &Value,
        dry_run: bool,
    ) -> Result<(), Status> {
        let (resource, name) = (row(id::POD_DISRUPTION_BUDGETS)?, text(budget, "/metadata/name"));
        let place = ResourceRef { resource, subresource: Some("status"), namespace: pod.namespace, name };
        if dry_run || self.store.level() < level::DISRUPT {
            return self.charge_by_update(caller, pod, &place, dry_run).await;
        }
        check_allowed(budget)?;
        let action = OpAction::Disrupt(Disruption { pod: pod.name.to_owned(), time: self.world.clock.now().rfc3339() });
        let charge = Op { key: place.key(), expect: Expect::Any, action };
        match self.pipeline(caller, place).commit(vec![charge]).await {
            Ok(_) => Ok(()),
            // The next attempt reads why.
            Err(store::Error::Conflict { .. }) => Err(place.conflict("the budget has changed")),
            Err(error) => Err(store_failure(&error)),
        }
    }

    /// By compare-and-swap, which older replicas know too.
    async fn charge_by_update(
        &self,
        caller: &Caller,
        pod: &ResourceRef<'_>,
        place: &ResourceRef<'_>,
        dry_run: bool,
    ) -> Result<(), Status> {
        let change = |old: &Value| {
            check_allowed(old)?;
            let status = PodDisruptionBudgetStatus::from_value(at(old, "/status"));
            let mut status = status.map_err(|error| Status::internal(error.to_string()))?;
            disruption_budget::spend(&mut status, pod.name, self.world.clock.now());
            let mut new = old.clone();
            json::set(&mut new, "status", json!(status));
            Ok((new, Vec::new()))
        };
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        match self.pipeline(caller, *place).inner().put(Change::With(&change), &options).await {
            // Clients would take "not found" to be about the pod.
            Err(status) if status.reason == Reason::NotFound => Err(place.conflict("the budget was deleted")),
            written => written.map(drop),
        }
    }
}

fn delete_options(eviction: &Value) -> Result<DeleteOptions, Status> {
    DeleteOptions::read(&Query::default(), at(eviction, "/deleteOptions"), &[])
}

/// Adds the condition `DisruptionTarget` to the pod. A `resourceVersion` that `deletion` requires moves on to the result.
async fn disrupt(pod: Pipeline<'_>, deletion: &mut DeleteOptions) -> Result<(), Status> {
    let now = pod.world.clock.now().rfc3339();
    let add_condition = |old: &Value| {
        pod.target.check_preconditions(old, &deletion.preconditions)?;
        let mut new = old.clone();
        let (reason, message) = ("EvictionByEvictionAPI", "Eviction API: evicting");
        let condition = json!({ "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message });
        strategy::set_condition(&mut new, condition, &now);
        Ok((new, Vec::new()))
    };
    let status = Pipeline { target: ResourceRef { subresource: Some("status"), ..pod.target }, ..pod };
    let marked = status.put(Change::With(&add_condition), &WriteOptions::default()).await?;
    if let Some(version) = &mut deletion.preconditions.resource_version {
        *version = marked.revision.to_string();
    }
    Ok(())
}

/// Whether `unhealthyPodEvictionPolicy` lets the pod go without a charge.
fn is_free(pod: &Value, budget: &Value) -> bool {
    let ready = list(pod, "/status/conditions")
        .iter()
        .any(|one| text(one, "/type") == "Ready" && text(one, "/status") == "True");
    let is_met = (1..=number(budget, "/status/currentHealthy")).contains(&number(budget, "/status/desiredHealthy"));
    !ready && (is_met || text(budget, "/spec/unhealthyPodEvictionPolicy") == "AlwaysAllow")
}

fn check_allowed(budget: &Value) -> Result<(), Status> {
    let name = text(budget, "/metadata/name");
    if at(budget, "/status/disruptedPods").as_object().is_some_and(|pods| pods.len() > Disruption::MAX_UNCONFIRMED) {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        let mut status = Status::forbidden("policy", "poddisruptionbudget", name, why);
        let message = format!(
            "The disruption budget {name} does not allow evicting pods currently: too many pending evictions not \
             confirmed by PDB controller"
        );
        status.causes.push(Cause { reason: "DisruptionBudget", message, field: String::new() });
        return Err(status);
    }
    let is_stale = number(budget, "/status/observedGeneration") < number(budget, "/metadata/generation");
    let (needs, has) = (number(budget, "/status/desiredHealthy"), number(budget, "/status/currentHealthy"));
    let why = match list(budget, "/status/conditions").iter().find(|one| text(one, "/reason") == "SyncFailed") {
        _ if is_stale => "is still being processed by the server.".to_owned(),
        _ if number(budget, "/status/disruptionsAllowed") > 0 => return Ok(()),
        Some(failure) => {
            format!("does not allow evicting pods currently because it failed sync: {}", text(failure, "/message"))
        }
        None if has <= needs => format!("needs {needs} healthy pods and has {has} currently"),
        None => "does not allow evicting pods currently".to_owned(),
    };
    let mut status =
        Status::new(Reason::TooManyRequests, "Cannot evict pod as it would violate the pod's disruption budget.");
    status.causes.push(Cause {
        reason: "DisruptionBudget",
        message: format!("The disruption budget {name} {why}"),
        field: String::new(),
    });
    status.retry_after_seconds = is_stale.then_some(10);
    Err(status)
}
