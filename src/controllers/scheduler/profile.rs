//! Scheduling profiles: each key of the ConfigMap `kube-system/scheduler-profiles` is a `schedulerName`, its value a profile in YAML.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use serde::Deserialize;

use super::NAME;
use super::plugins::PLUGINS;
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::object::DecodeError;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::{Command, Snapshot, write};

const SOURCE: (&str, &str) = ("kube-system", "scheduler-profiles");

/// All profiles. One that cannot be read works as the default one, so that a typing error stops no pod.
pub(super) struct Profiles {
    by_name: BTreeMap<String, Profile>,
    /// An event for each one that cannot be read.
    pub complaints: Vec<Command>,
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Profile {
    pub scoring_strategy: ScoringStrategy,
    /// The resources that the strategy scores, with their weights.
    pub resources: BTreeMap<String, u8>,
    /// For `RequestedToCapacityRatio`: scores (0 to 10) by utilization (0 to 100).
    pub shape: Vec<ShapePoint>,
    /// Weights of plugins, where they differ from Kubernetes'.
    pub weights: BTreeMap<String, u8>,
    pub queue_order: QueueOrder,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
pub(super) enum ScoringStrategy {
    LeastAllocated,
    MostAllocated,
    RequestedToCapacityRatio,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ShapePoint {
    pub utilization: u8,
    pub score: u8,
}

/// Which of two pods of one priority goes first.
#[derive(Clone, Copy, PartialEq, Deserialize)]
pub(super) enum QueueOrder {
    /// The older one.
    Age,
    /// The one whose `activeDeadlineSeconds`, counted from its creation, end first.
    Deadline,
}

/// Whether the profiles are read from this object.
pub(super) fn is_source(key: &ObjectKey) -> bool {
    key.is(id::CONFIG_MAPS) && (&*key.namespace, &*key.name) == SOURCE
}

impl Profiles {
    pub fn read(snapshot: &Snapshot) -> Result<Self, DecodeError> {
        let mut all = Self { by_name: [(NAME.to_owned(), Profile::default())].into(), complaints: Vec::new() };
        let source = snapshot.get(&ObjectKey::new(id::CONFIG_MAPS, SOURCE.0, SOURCE.1));
        let Some(source) = source.filter(|source| source.is_readable()) else { return Ok(all) };
        for (name, text) in source.view::<ConfigMap>()?.data.iter().flatten() {
            let profile = Profile::parse(text).unwrap_or_else(|why| {
                let message = format!("profile {name:?} is invalid, so the default profile is used: {why}");
                all.complaints.push(write::event(source, true, "InvalidProfile", message));
                Profile::default()
            });
            all.by_name.insert(name.clone(), profile);
        }
        Ok(all)
    }

    /// `None` where the name is that of somebody else's scheduler.
    pub fn named(&self, name: &str) -> Option<&Profile> {
        self.by_name.get(name)
    }
}

impl Profile {
    fn parse(text: &str) -> Result<Self, String> {
        let body = decode::decode(text.as_bytes(), Format::Yaml, Limits::REQUEST).map_err(|status| status.message)?;
        let profile: Self = serde_json::from_value(body.value).map_err(|error| error.to_string())?;
        let scores = |name: &&String| PLUGINS.iter().any(|row| row.name == *name && row.weight > 0);
        if let Some(name) = profile.weights.keys().find(|name| !scores(name)) {
            return Err(format!("weights: {name:?} is not a scoring plugin"));
        }
        if profile.shape.is_empty() == (profile.scoring_strategy == ScoringStrategy::RequestedToCapacityRatio) {
            return Err("shape: required for RequestedToCapacityRatio, and not allowed for other strategies".into());
        }
        let rises = profile.shape.is_sorted_by(|a, b| a.utilization < b.utilization);
        if !rises || profile.shape.iter().any(|point| point.utilization > 100 || point.score > 10) {
            return Err(
                "shape: utilization must be increasing and between 0 and 100, and scores must be between 0 and 10"
                    .into(),
            );
        }
        Ok(profile)
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            scoring_strategy: ScoringStrategy::LeastAllocated,
            resources: [("cpu".to_owned(), 1), ("memory".to_owned(), 1)].into(),
            shape: Vec::new(),
            weights: BTreeMap::new(),
            queue_order: QueueOrder::Age,
        }
    }
}
