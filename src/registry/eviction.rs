//! The eviction API: deletes a pod where its disruption budget allows.
//!
//! The store charges the budget before the pod is deleted: evictions at the same time cannot overdraw it, and do not conflict.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use serde_json::{Value, json};

use super::delete::check_preconditions;
use super::execute::row;
use super::subresource::check_body;
use super::update::Modification;
use super::{Caller, MAX_ATTEMPTS, Registry, ResourceRef, parse, store_failure};
use crate::admission::readable;
use crate::options::{DeleteOptions, WriteOptions};
use crate::query::Query;
use shoal_kube::Typed as _;
use shoal_kube::json::{self, at, list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Reason, Status};
use shoal_kube::strategy;
use shoal_plan::disruption_budget;
use shoal_store::{self as store, Disruption, Expect, Op, OpAction, level};

impl Registry {
    /// Marks a pod as disrupted and deletes it, as an `Eviction` asks; the warnings about that.
    pub async fn evict(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: &Value,
        options: &WriteOptions,
    ) -> Result<Vec<String>, Status> {
        let warnings = check_body(place, "eviction", body, options)?;
        if text(body, "/metadata/name") != place.name {
            return Err(Status::bad_request("name in URL does not match name in Eviction object"));
        }
        let asked = body.get("deleteOptions").unwrap_or(&Value::Null);
        let mut deletion = DeleteOptions::read(&Query::default(), asked, &[])?;
        deletion.dry_run |= options.dry_run;
        let place = ResourceRef { subresource: None, ..*place };
        let mut result = Ok(());
        for _ in 0..MAX_ATTEMPTS {
            result = Box::pin(self.evict_once(caller, &place, deletion.clone())).await;
            if !result.as_ref().is_err_and(|status| status.reason == Reason::Conflict) {
                break;
            }
        }
        result.map(|()| warnings)
    }

    async fn evict_once(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut deletion: DeleteOptions,
    ) -> Result<(), Status> {
        self.barrier(place.resource).await?;
        let record = self.stored(place).ok_or_else(|| place.not_found())?;
        let pod = parse(&record.value)?;
        check_preconditions(place, &pod, &deletion.preconditions)?;
        deletion.preconditions.uid = Some(text(&pod, "/metadata/uid").to_owned());
        match self.budget_of(&pod)?.filter(|budget| !is_free(&pod, budget)) {
            Some(budget) => self.charge(caller, place, &budget, deletion.dry_run).await?,
            // A later version of the pod may be one that a budget protects.
            None => deletion.preconditions.resource_version = Some(record.modified.to_string()),
        }
        if !deletion.dry_run {
            self.disrupt(caller, place, &mut deletion).await?;
        }
        self.delete(caller, place, &deletion).await.map(drop)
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
        match self.commit(caller, resource, vec![Op { key: place.key(), expect: Expect::Any, action }]).await {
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
        match self
            .change(caller, place, &Modification::With(&change), &WriteOptions { dry_run, ..WriteOptions::default() })
            .await
        {
            // Clients would take "not found" to be about the pod.
            Err(status) if status.reason == Reason::NotFound => Err(place.conflict("the budget was deleted")),
            written => written.map(drop),
        }
    }

    /// Says on a pod that it ends because of an eviction. A version that the deletion insists on is the next one then.
    async fn disrupt(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        deletion: &mut DeleteOptions,
    ) -> Result<(), Status> {
        let now = self.world.clock.now().rfc3339();
        let change = |old: &Value| {
            check_preconditions(place, old, &deletion.preconditions)?;
            let mut pod = old.clone();
            let (reason, message) = ("EvictionByEvictionAPI", "Eviction API: evicting");
            let condition =
                json!({ "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message });
            strategy::set_condition(&mut pod, condition, &now);
            Ok((pod, Vec::new()))
        };
        let status = ResourceRef { subresource: Some("status"), ..*place };
        let marked = self.change(caller, &status, &Modification::With(&change), &WriteOptions::default()).await?;
        if let Some(version) = &mut deletion.preconditions.resource_version {
            *version = marked.revision.to_string();
        }
        Ok(())
    }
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
        return Err(Status::forbidden("policy", "poddisruptionbudget", name, why));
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
