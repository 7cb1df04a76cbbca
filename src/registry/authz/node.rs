//! What a node may ask of the API: what its own pods need. The rules are those of Kubernetes' node authorizer; what a write
//! may contain is `admission::NodeRestriction`'s to say.

use std::sync::Arc;

use super::{Authorizer, Decision, Grant, Named, RequestAttributes};
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::{Snapshot, references};
use shoal_view::ObjectCache;

/// Namespace of the nodes' Leases.
pub const NODE_LEASES: &str = "kube-node-lease";

const OWN_SLICES: &str = "a node can access only ResourceSlices whose spec.nodeName is its own name";

/// Decides for nodes, and for nobody else.
pub struct NodeAuthorizer {
    /// Which pods are bound to which node, and what they name.
    pub objects: Arc<ObjectCache>,
}

impl Authorizer for NodeAuthorizer {
    fn decide(&self, action: &RequestAttributes<'_>) -> Decision {
        let (Some(node), Some(object)) = (action.identity.node_name(), &action.object) else {
            return Decision::no_opinion();
        };
        // The agent reports on its local volumes. Through the API, a JSON patch could test the fields of any volume.
        if object.plural == id::PERSISTENT_VOLUMES.plural && !action.identity.is_agent() {
            return Decision::no_opinion();
        }
        match decide(node, action.verb, object, &self.objects.snapshot()) {
            Ok(()) => Decision::Allow(Grant::Node),
            Err(reason) => Decision::NoOpinion(reason),
        }
    }
}

/// Whether `node` may do `verb` to an object, or why not.
pub fn decide(node: &str, verb: &str, object: &Named<'_>, objects: &Snapshot) -> Result<(), String> {
    // Who lists or watches one object by its name asks for that one.
    let object = &Named { name: object.one_name(), ..object.clone() };
    let own = object.name == node;
    let Some(resource) = Catalog::built_in().by_names(object.group, object.plural) else { return custom(verb, object) };
    let (may, why) =
        match (resource.id, object.subresource, verb) {
            (id::NODES, "", "create") => (true, ""),
            (id::NODES, "", "get" | "list" | "watch" | "update" | "patch")
            | (id::NODES, "status", "update" | "patch") => (own, "a node can access only its own Node"),
            (id::PODS, "", "get") => (runs(node, object, objects), "the pod is not bound to this node"),
            (id::PODS, "", "list" | "watch") => (
                object.selects("spec.nodeName", node) || runs(node, object, objects),
                "a node can list and watch pods only with a spec.nodeName field selector for its own name",
            ),
            // Of which pod is checked with the pod at hand.
            (id::PODS, "", "create" | "delete") | (id::PODS, "status", "update" | "patch") => (true, ""),
            (id::PODS, "eviction", "create") => (true, ""),
            (id::SECRETS | id::CONFIG_MAPS, "", "get" | "list" | "watch") | (id::SERVICE_ACCOUNTS, "", "get") => {
                let named = references::is_named(objects, node, resource.id, (object.namespace, object.name));
                (named, "no pod bound to this node references this object")
            }
            // Of which volume is checked with the volume at hand.
            (id::PERSISTENT_VOLUMES, "", "patch") => (true, ""),
            (id::PERSISTENT_VOLUME_CLAIMS, "status", "update" | "patch") => (
                references::is_claimed(objects, node, (object.namespace, object.name)),
                "no pod bound to this node uses this object",
            ),
            (id::SERVICES, "", "get" | "list" | "watch") | (id::ENDPOINTS, "", "get") => (true, ""),
            // For which pod is checked where the token is made.
            (id::SERVICE_ACCOUNTS, "token", "create") => {
                let named = references::is_named(objects, node, resource.id, (object.namespace, object.name));
                (named, "no pod bound to this node uses this ServiceAccount")
            }
            (id::CLUSTER_TRUST_BUNDLES, "", "get" | "list" | "watch")
            | (id::POD_CERTIFICATE_REQUESTS, "", "create") => (true, ""),
            (id::POD_CERTIFICATE_REQUESTS, "", "get" | "list" | "watch") => {
                (is_own_request(node, verb, object, objects), "a node can read only its own PodCertificateRequests")
            }
            (id::RESOURCE_CLAIMS, "", "get") => (
                references::uses_resource_claim(objects, node, (object.namespace, object.name)),
                "no pod bound to this node uses this object",
            ),
            (id::RESOURCE_SLICES, "", _) => (may_access_slices(node, verb, object, objects), OWN_SLICES),
            (id::CSI_NODES, "", "create") => (true, ""),
            (id::CSI_NODES, "", "get" | "update" | "patch") => (own, "a node can access only its own CSINode"),
            (id::LEASES, "", "create") => {
                (object.namespace == NODE_LEASES, "a node can access Leases only in the namespace kube-node-lease")
            }
            (id::LEASES, "", "get" | "update" | "patch" | "delete") => {
                (own && object.namespace == NODE_LEASES, "a node can access only its own Lease")
            }
            (id::EVENTS | id::EVENTS_V1, "", "create" | "update" | "patch") => (true, ""),
            _ => (false, ""),
        };
    if may { Ok(()) } else { Err(why.to_owned()) }
}

/// Of custom resources, a node may write the status of a snapshot. `NodeRestriction` checks that it has the data.
fn custom(verb: &str, object: &Named<'_>) -> Result<(), String> {
    let contents = shoal_plan::storage::volume_snapshot::SNAPSHOT_CONTENTS;
    let allowed = (contents.group, contents.plural, "status", "patch");
    if (object.group, object.plural, object.subresource, verb) == allowed { Ok(()) } else { Err(String::new()) }
}

fn is_own_request(node: &str, verb: &str, request: &Named<'_>, objects: &Snapshot) -> bool {
    if verb != "get" {
        return request.selects("spec.nodeName", node);
    }
    let found = objects.get(&ObjectKey::new(id::POD_CERTIFICATE_REQUESTS, request.namespace, request.name));
    found
        .and_then(|found| found.value().ok())
        .is_some_and(|found| shoal_kube::json::text(&found, "/spec/nodeName") == node)
}

fn may_access_slices(node: &str, verb: &str, slice: &Named<'_>, objects: &Snapshot) -> bool {
    match verb {
        // `NodeRestriction` checks these with the slice at hand.
        "create" | "delete" => true,
        "list" | "watch" | "deletecollection" => slice.selects("spec.nodeName", node),
        "get" | "update" | "patch" => {
            let found = objects.get(&ObjectKey::new(id::RESOURCE_SLICES, "", slice.name));
            let body = found.and_then(|found| found.value().ok());
            body.is_some_and(|body| shoal_kube::json::text(&body, "/spec/nodeName") == node)
        }
        _ => false,
    }
}

/// Whether a pod is bound to the node.
fn runs(node: &str, pod: &Named<'_>, objects: &Snapshot) -> bool {
    let found = objects.get(&ObjectKey::new(id::PODS, pod.namespace, pod.name));
    found.is_some_and(|found| found.pod_node() == Some(node))
}
