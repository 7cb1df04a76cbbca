//! The rows for the labels and taints that a node registers with.

use crate::settings::row::{Setting, many, one};

pub(super) const SETTINGS: &[Setting] = &[
    many(
        "node_labels",
        "list of KEY=VALUE",
        "Labels that the node registers with, at most 32. They are applied only when the node joins or creates its Node; use `kubectl label` afterwards. Role labels and other reserved labels are rejected.",
        |s, v| s.node.registration.set_labels(v),
    ),
    many(
        "node_taints",
        "list of KEY[=VALUE]:EFFECT",
        "Taints that the node registers with, at most 32. They are applied only when the node joins or creates its Node; use `kubectl taint` afterwards.",
        |s, v| s.node.registration.set_taints(v),
    ),
    one(
        "provider_id",
        "text",
        "ID of the machine at its cloud provider, such as `hcloud://1234`. It becomes `spec.providerID` of a Node that has none. Empty: none, or the one that a cloud controller manager sets.",
        |s, v| s.node.registration.set_provider_id(v),
    ),
];
