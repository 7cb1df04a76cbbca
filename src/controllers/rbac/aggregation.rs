//! Roles that are made of others: `admin`, `edit`, `view`, and those of users.

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// Gives each the rules of the roles that its selectors find.
#[derive(Debug, Default)]
pub struct AggregatedRoles;

impl Controller for AggregatedRoles {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CLUSTER_ROLES])
    }

    /// Any role may be part of any that is made of others; there are few of those.
    fn marks(&self, _object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let is_made = |object: &&std::sync::Arc<Object>| {
            object.view::<ClusterRole>().is_ok_and(|role| role.aggregation_rule.is_some())
        };
        snapshot.list(id::CLUSTER_ROLES, None).filter(is_made).map(|object| object.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        let role = object.view::<ClusterRole>()?;
        let Some(rule) = &role.aggregation_rule else { return Ok(Plan::default()) };
        let mut rules: Vec<PolicyRule> = Vec::new();
        for selector in rule.cluster_role_selectors.iter().flatten() {
            let value = serde_json::to_value(selector).unwrap_or_default();
            let Ok(Some(selector)) = LabelSelector::from_value(&value) else { continue };
            for part in snapshot.list(id::CLUSTER_ROLES, None).filter(|part| part.key != *key) {
                let part = part.view::<ClusterRole>()?;
                let labels = part.metadata.labels.clone().unwrap_or_default();
                if selector.matches(&labels) {
                    let new = part.rules.iter().flatten().filter(|rule| !rules.contains(rule)).cloned();
                    let new: Vec<PolicyRule> = new.collect();
                    rules.extend(new);
                }
            }
        }
        if role.rules.as_deref().unwrap_or_default() == rules {
            return Ok(Plan::default());
        }
        let mut body = object.value()?;
        write::set(&mut body, "rules", json!(rules));
        Ok(Plan { commands: vec![write::replace(object, None, body)], again_after: None })
    }
}
