//! The admission bypass: a limited time in which administrators can repair a webhook or policy that blocks them.
//!
//! It is stored in a ConfigMap that only the cluster writes, so it applies on all nodes. Each node compares the end
//! with its own clock, so the bypass expires without a controller or a quorum.

use std::time::Duration;

use serde_json::{Value, json};

use crate::errors::parse;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_store::Store;

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap.
pub const NAME: &str = "shoal-admission-bypass";
/// Maximum length of a bypass.
pub const MAX_DURATION: Duration = Duration::from_hours(1);
/// The tolerated difference between the clocks of two nodes.
const CLOCK_SKEW: Duration = Duration::from_mins(5);

/// A bypass, which may have expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bypass {
    /// The administrator who started it.
    pub user: String,
    pub until: Timestamp,
}

impl Bypass {
    /// The bypass that is in force at `now`. An unreadable record grants none.
    pub fn active(store: &Store, now: Timestamp) -> Option<Self> {
        let record = store.get(&Self::key())?;
        let object = parse(&record.value).ok()?;
        let until = Timestamp::parse(text(&object, "/data/until"))?;
        // An earlier release does not protect the ConfigMap. An end that is too far away was not set by this code.
        let is_active = now < until && until.since(now) <= MAX_DURATION + CLOCK_SKEW;
        is_active.then(|| Self { user: text(&object, "/data/user").to_owned(), until })
    }

    /// The store key of the ConfigMap.
    pub fn key() -> ObjectKey {
        ObjectKey::new(id::CONFIG_MAPS, NAMESPACE, NAME)
    }

    /// The ConfigMap that records this bypass.
    pub fn to_config_map(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": NAME, "namespace": NAMESPACE },
            "data": { "user": self.user, "until": self.until.rfc3339() },
        })
    }
}
