//! The scheduler's input about bindings that are still in flight.

use std::collections::BTreeMap;

use crate::snapshot::Input;
use shoal_model::ObjectKey;

/// The pods that the scheduler treats as bound although the snapshot may not show it yet, like kube-scheduler's assumed pods.
#[derive(Debug, Clone, Default)]
pub struct AssumedPods(pub BTreeMap<ObjectKey, AssumedPod>);

/// A binding in flight.
#[derive(Debug, Clone)]
pub struct AssumedPod {
    /// The pod's uid. A later pod of the same name is not assumed.
    pub uid: String,
    pub node: String,
}

impl Input for AssumedPods {}
