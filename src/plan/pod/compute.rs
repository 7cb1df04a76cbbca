//! What containers of a pod ask for and may have, by the names of the resources, as untyped objects say it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::peak::{Amount, InitAmount, peak};
use shoal_model::{CollectTree as _, Quantity};

/// Amounts by resource, e.g. `cpu`.
pub type Quantities = BTreeMap<String, Quantity>;

/// Requests and limits of a container, or of all containers of a pod that run at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ComputeResources {
    /// What is set aside.
    pub requests: Quantities,
    /// What is the most.
    pub limits: Quantities,
}

impl ComputeResources {
    /// Of one container.
    pub fn of_container(container: &Value) -> Self {
        let read = |part: &str| quantities(container.pointer(&format!("/resources/{part}")));
        Self { requests: read("requests"), limits: read("limits") }
    }

    /// Of a pod at its largest moment, without the overhead of its sandbox. Pod-level values take precedence.
    pub fn of_pod(pod: &Value) -> Self {
        let containers =
            |list: &str| pod.pointer(&format!("/spec/{list}")).and_then(Value::as_array).into_iter().flatten();
        let stays = |init: &Value| init.get("restartPolicy").is_some_and(|policy| policy == "Always");
        let init = containers("initContainers");
        let init = init.map(|init| InitAmount { own: Self::of_container(init), stays: stays(init) });
        let mut all = peak(containers("containers").map(Self::of_container), init);
        all.replace_with(Self::of_pod_level(pod));
        all
    }

    /// The pod-level resources alone.
    pub fn of_pod_level(pod: &Value) -> Self {
        pod.get("spec").map(Self::of_container).unwrap_or_default()
    }

    /// Replaces the amounts that `others` has.
    pub fn replace_with(&mut self, others: Self) {
        self.requests.extend(others.requests);
        self.limits.extend(others.limits);
    }

    fn merge(&mut self, others: &Self, merged: impl Fn(Quantity, Quantity) -> Quantity) {
        for (own, others) in [(&mut self.requests, &others.requests), (&mut self.limits, &others.limits)] {
            for (name, amount) in others {
                let known = own.entry(name.clone()).or_default();
                *known = merged(*known, *amount);
            }
        }
    }
}

impl Amount for ComputeResources {
    fn add(&mut self, more: &Self) {
        self.merge(more, |one, other| one + other);
    }

    fn add_matching(&mut self, more: &Self) {
        for (own, more) in [(&mut self.requests, &more.requests), (&mut self.limits, &more.limits)] {
            for (name, amount) in own {
                *amount = *amount + more.get(name).copied().unwrap_or_default();
            }
        }
    }

    fn raise_to(&mut self, least: &Self) {
        self.merge(least, Ord::max);
    }
}

/// The amounts of a list of resources.
pub fn quantities(list: Option<&Value>) -> Quantities {
    let amounts = list.and_then(Value::as_object).into_iter().flatten();
    amounts.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(amount.as_str()?)?))).collect_tree()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn peak_is_computed_for_each_resource_name() {
        let init = json!([
            { "resources": { "requests": { "a": "1", "b": "2" } }, "restartPolicy": "Always" },
            { "resources": { "requests": { "a": "10", "c": "5" } } },
            { "resources": { "requests": { "c": "3" } }, "restartPolicy": "Always" },
        ]);
        let main = json!([{ "resources": { "requests": { "a": "1", "b": "1" } } }]);
        let found = ComputeResources::of_pod(&json!({ "spec": { "initContainers": init, "containers": main } }));
        assert_eq!(found.requests, quantities(Some(&json!({ "a": "11", "b": "3", "c": "5" }))));
    }
}
