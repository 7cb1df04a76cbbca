//! Device taints, tolerations and DeviceTaintRules.

use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRule, DeviceToleration};

/// The effect that prevents allocation and evicts pods.
pub const NO_EXECUTE: &str = "NoExecute";
/// The effect that only prevents allocation.
pub const NO_SCHEDULE: &str = "NoSchedule";

/// Whether `toleration` matches `taint`. An empty key or effect matches all.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let matches = |wanted: Option<&str>, actual: &str| wanted.is_none_or(|text| text.is_empty() || text == actual);
    let value_matches = match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default(),
        operator => operator == "Exists",
    };
    value_matches
        && matches(toleration.effect.as_deref(), &taint.effect)
        && matches(toleration.key.as_deref(), &taint.key)
}

/// Whether `taint` keeps a request with these tolerations off its device. `None` and unknown effects do not.
pub fn prevents_allocation(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> bool {
    matches!(taint.effect.as_str(), NO_EXECUTE | NO_SCHEDULE)
        && !tolerations.iter().any(|toleration| tolerates(toleration, taint))
}

/// Whether `rule` taints a device. A rule without a selector taints none, and one with an empty selector all.
pub fn rule_selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        let wanted = [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)];
        wanted.iter().all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == *actual))
    })
}
