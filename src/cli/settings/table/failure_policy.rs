//! The rows of the table `control` that configure the failure policy.

use std::time::Duration;

use super::DAY;
use crate::settings::parse;
use crate::settings::row::{Setting, one};
use shoal_plan::cluster::failure_policy::MAX_RESTART_GRACE;

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "control.default_toleration",
        "duration",
        "Default `tolerationSeconds` for the `not-ready` and `unreachable` taints of fenced pods and of stateless ReplicaSet and ReplicationController pods, 0s to 24h. If you set it and not `control.eviction_toleration`, it applies to all pods.",
        |s, v| parse::within(v, Duration::ZERO, DAY).map(|wait| s.node.control.default_toleration = wait),
    ).live(),
    one(
        "control.eviction_toleration",
        "duration",
        "Default `tolerationSeconds` of all other pods, 0s to 24h.",
        |s, v| parse::within(v, Duration::ZERO, DAY).map(|wait| s.node.control.eviction_toleration = wait),
    ).live(),
    one(
        "control.restart_grace",
        "duration",
        "How long a node keeps its pods and their traffic while its node process is unavailable and its edge process responds, 0s (no grace) to 1h.",
        |s, v| parse::within(v, Duration::ZERO, MAX_RESTART_GRACE).map(|grace| s.node.control.restart_grace = grace),
    ).live(),
    one(
        "control.fence_stateful_pods",
        "true or false",
        "Fence new StatefulSet pods and new pods with an attached single-node CSI volume, as if they had the annotation `shoal.dev/at-most-one`.",
        |s, v| parse::truth(v).map(|enabled| s.node.control.fence_stateful_pods = enabled),
    ).live(),
    one(
        "control.replace_before_eviction",
        "true or false",
        "Make `kubectl drain` start the replacement of each Deployment pod first: an eviction from a cordoned node returns 429 until the replacement is available.",
        |s, v| parse::truth(v).map(|enabled| s.node.control.replace_before_eviction = enabled),
    ).live(),
];
