//! ResourceQuotas: counts what a namespace uses, for a quota that does not know it yet. From then on every write counts itself;
//! from time to time all is counted again, in case something was written in another way.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use serde_json::{Map, Value, json};

use shoal_kube::json::at;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::quantity::Family;
use shoal_model::{CollectTree as _, ObjectKey, Quantity, Timestamp};
use shoal_plan::pod::compute::{Quantities, quantities};
use shoal_plan::quota::{QuotaUsage, ScopeFacts};
use shoal_plan::{Command, Controller, Follows, Plan, Projection as _, Snapshot, write};

/// How often a namespace with quotas is counted again; as often as Kubernetes does.
const RECOUNT: Duration = Duration::from_mins(5);

/// Counts for quotas. Its keys are namespaces.
#[derive(Debug, Default)]
pub struct ResourceQuotas;

impl Controller for ResourceQuotas {
    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<QuotaUsage>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::RESOURCE_CLAIMS) || object.key.is(id::DEVICE_CLASSES) {
            return crate::resource::quota::marks(object, snapshot);
        }
        let namespace = if object.key.is(id::RESOURCE_QUOTAS) && !is_counted(object) {
            &object.key.namespace
        } else if object.key.is(id::NAMESPACES) {
            &object.key.name
        } else {
            return Vec::new();
        };
        let has_quotas = snapshot.list(id::RESOURCE_QUOTAS, Some(namespace)).next().is_some();
        has_quotas.then(|| ObjectKey::new(id::NAMESPACES, "", namespace)).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let quotas = snapshot.list(id::RESOURCE_QUOTAS, Some(&key.name));
        let mut quotas = quotas.map(|object| Ok(Count::new(object, object.value()?))).collect::<Result<Vec<_>, _>>()?;
        if quotas.is_empty() {
            return Ok(Plan::default());
        }
        let mut usage = QuotaUsage::clone(&snapshot.projection());
        // What cannot be read exists all the same.
        snapshot.unreadable().filter(|object| object.key.namespace == key.name).for_each(|object| usage.put(object));
        let extended = crate::resource::quota::usage(&key.name, snapshot);
        quotas.iter_mut().for_each(|quota| quota.count(&usage, &extended));
        let commands = quotas.into_iter().flat_map(Count::into_commands).collect();
        Ok(Plan { commands, again_after: Some(RECOUNT) })
    }
}

/// Whether a quota knows what is used of all that it limits.
fn is_counted(object: &Object) -> bool {
    let Ok(quota) = object.value() else { return true };
    let used = at(&quota, "/status/used");
    let mut names = at(&quota, "/spec/hard").as_object().into_iter().flat_map(Map::keys);
    at(&quota, "/spec/hard") == at(&quota, "/status/hard") && names.all(|name| used.get(name).is_some())
}

/// A quota, and what was counted for it.
struct Count<'s> {
    object: &'s Arc<Object>,
    quota: Value,
    used: Quantities,
}

impl<'s> Count<'s> {
    fn new(object: &'s Arc<Object>, quota: Value) -> Self {
        let used =
            quantities(quota.pointer("/spec/hard")).into_keys().map(|name| (name, Quantity::ZERO)).collect_tree();
        Self { object, quota, used }
    }

    fn count(&mut self, usage: &QuotaUsage, extended: &[(String, Quantity)]) {
        let is_unscoped = ScopeFacts::Unscoped.is_counted_by(&self.quota);
        let extended = extended.iter().filter(|_| is_unscoped).map(|(name, amount)| (name.as_str(), *amount));
        for (name, amount) in usage.counted_by(&self.object.key.namespace, &self.quota).chain(extended) {
            if let Some(used) = self.used.get_mut(name) {
                *used = *used + amount;
            }
        }
    }

    /// The status, where it is another one. Whoever has written meanwhile has changed the quota, and all is counted again.
    fn into_commands(self) -> Vec<Command> {
        let hard = at(&self.quota, "/spec/hard").clone();
        let family = |name: &str| {
            let limit = hard.get(name).and_then(Value::as_str).and_then(Quantity::parse_with_family);
            limit.map_or(Family::Decimal, |(_, family)| family)
        };
        let used: Map<String, Value> =
            self.used.iter().map(|(name, used)| (name.clone(), used.format(family(name)).into())).collect_tree();
        let mut status = json!({ "hard": if hard.is_null() { json!({}) } else { hard }, "used": used });
        if *at(&self.quota, "/status") == status {
            return Vec::new();
        }
        write::forget_others(at(&self.quota, "/status"), &mut status);
        let limits = quantities(self.quota.pointer("/spec/hard"));
        let over: Vec<&str> = limits
            .iter()
            .filter(|(name, limit)| self.used.get(*name) > Some(*limit))
            .map(|(name, _)| name.as_str())
            .collect();
        let why =
            format!("Usage exceeds the quota; further requests for these resources are rejected: {}", over.join(", "));
        let warning = (!over.is_empty()).then(|| write::event(self.object, true, "QuotaBelowUsage", why));
        [write::status_fields(self.object, status)].into_iter().chain(warning).collect()
    }
}
