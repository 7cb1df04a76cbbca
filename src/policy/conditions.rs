//! The `matchConditions` of webhooks and policies.

use serde_json::Value;

use shoal_kube::json::list;

#[derive(Debug)]
pub struct MatchConditions(Vec<Value>);

/// The result of all conditions together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionOutcome {
    Matched,
    /// The condition of this name is false.
    Excluded(String),
    /// No condition is false, and at least one has an error. The failure policy decides.
    Failed(String),
}

impl MatchConditions {
    pub fn of_webhook(webhook: &Value) -> Self {
        Self(list(webhook, "/matchConditions").to_vec())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
