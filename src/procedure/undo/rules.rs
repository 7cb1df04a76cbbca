//! Which writes enter the history, and which deleted objects can be restored.

use serde_json::Value;

use super::entry::{DeletionCause, DeletionFacts};
use super::resources::{
    CLAIMS, JOBS, LOCAL_DRIVER, NODES, PODS, PURGE, REPLICA_SETS, SERVICE_ACCOUNTS, SNAPSHOT_CONTENTS, SNAPSHOT_NODE,
    SNAPSHOTS, STATEFUL_SETS, VOLUME_SOURCE, VOLUMES, annotation, is_archived_nfs, is_plain_account, items, text,
};
use shoal_model::Timestamp;

/// Resources that only describe the present, and change constantly.
const UNRECORDED: [&str; 9] = [
    "events",
    "leases.coordination.k8s.io",
    "csinodes.storage.k8s.io",
    "csistoragecapacities.storage.k8s.io",
    "volumeattachments.storage.k8s.io",
    "ipaddresses.networking.k8s.io",
    "resourceslices.resource.k8s.io",
    "podcertificaterequests.certificates.k8s.io",
    "certificatesigningrequests.certificates.k8s.io",
];
/// Creating one of these again would not bring back the machine or the data that it stood for.
pub(super) const UNRESTORABLE: [&str; 4] =
    [NODES, SNAPSHOTS, SNAPSHOT_CONTENTS, "storageversionmigrations.storagemigration.k8s.io"];

/// Whether any write to `resource` is recorded.
pub fn is_recorded(resource: &str) -> bool {
    !UNRECORDED.contains(&resource)
}

/// Whether the deletion of `object` can be undone. It cannot if a controller creates the object again.
pub fn is_restorable(resource: &str, object: &Value) -> bool {
    let controller = controller(object);
    let name = text(object, "/metadata/name");
    let is_named_after_owner = controller.is_some_and(|owner| name.starts_with(text(owner, "/name")));
    let controller = controller.map(|owner| text(owner, "/kind"));
    let is_generated = match resource {
        PODS | "controllerrevisions.apps" | "endpointslices.discovery.k8s.io" => controller.is_some(),
        REPLICA_SETS => controller == Some("Deployment"),
        JOBS => controller == Some("CronJob"),
        // A StatefulSet that scales down also gives claims to their pods, but its claims' names end with the pod's.
        CLAIMS => controller == Some("Pod") && is_named_after_owner,
        "resourceclaims.resource.k8s.io" => controller == Some("Pod"),
        "endpoints" => object.pointer("/metadata/labels/endpoints.kubernetes.io~1managed-by").is_some(),
        "configmaps" => name == "kube-root-ca.crt",
        SERVICE_ACCOUNTS => is_plain_account(object),
        VOLUMES => annotation(object, VOLUME_SOURCE).is_some_and(|source| source.split(':').next() == Some(PURGE)),
        _ => false,
    };
    !is_generated && !UNRESTORABLE.contains(&resource)
}

/// Whether a deleted object is saved although it is not [restorable](is_restorable) by creating it alone. Older
/// releases would do just that, so this applies from feature level 13 on.
pub fn needs_own_steps(resource: &str, object: &Value, cause: DeletionCause) -> bool {
    match resource {
        REPLICA_SETS => is_revision(object) && cause != DeletionCause::Request,
        // The controller of local snapshots sets the annotation, and never takes such a snapshot again.
        SNAPSHOTS => {
            annotation(object, "local.shoal.dev/bound-uid") == Some(text(object, "/metadata/uid"))
                && object.pointer("/spec/source/persistentVolumeClaimName").is_some()
                && object.pointer("/status/readyToUse") == Some(&Value::Bool(true))
        }
        SNAPSHOT_CONTENTS => {
            text(object, "/spec/driver") == LOCAL_DRIVER
                && object.pointer("/spec/source/volumeHandle").is_some()
                && text(object, "/spec/deletionPolicy") == "Delete"
        }
        _ => false,
    }
}

/// Whether a deletion by a controller or a node is recorded. Their routine deletions are not, unless data goes with them.
pub fn records_own_deletion(resource: &str, cause: DeletionCause, is_restorable: bool) -> bool {
    // A purge finds the data of an ephemeral volume by its claim's entry.
    resource == CLAIMS || (is_restorable && cause != DeletionCause::Request)
}

/// Extracts what planners need to know about a deleted object.
pub fn deletion_facts(resource: &str, object: &Value, cause: DeletionCause) -> DeletionFacts {
    let owners = items(object, "/metadata/ownerReferences").iter().map(|owner| text(owner, "/uid").to_owned());
    let mut facts = DeletionFacts { cause, owners: owners.collect(), ..DeletionFacts::default() };
    match resource {
        PODS => facts.is_finished = matches!(text(object, "/status/phase"), "Succeeded" | "Failed"),
        JOBS => facts.is_finished = final_condition(object).is_some(),
        CLAIMS => text(object, "/spec/volumeName").clone_into(&mut facts.volume_name),
        VOLUMES => {
            text(object, "/spec/claimRef/uid").clone_into(&mut facts.claim_uid);
            facts.is_reclaimed = text(object, "/spec/persistentVolumeReclaimPolicy") == "Delete";
            facts.is_archived = facts.is_reclaimed && is_archived_nfs(object);
            if text(object, "/spec/csi/driver") == LOCAL_DRIVER {
                text(object, "/spec/csi/volumeAttributes/node").clone_into(&mut facts.node);
            }
        }
        REPLICA_SETS => facts.is_revision = is_revision(object),
        SNAPSHOTS => text(object, "/status/boundVolumeSnapshotContentName").clone_into(&mut facts.volume_name),
        SNAPSHOT_CONTENTS => {
            text(object, "/spec/volumeSnapshotRef/uid").clone_into(&mut facts.claim_uid);
            facts.is_reclaimed = text(object, "/spec/deletionPolicy") == "Delete";
            annotation(object, SNAPSHOT_NODE).unwrap_or_default().clone_into(&mut facts.node);
        }
        STATEFUL_SETS => {
            let prefix = |template| format!("{}-{}-", text(template, "/metadata/name"), text(object, "/metadata/name"));
            facts.claim_prefixes = items(object, "/spec/volumeClaimTemplates").iter().map(prefix).collect();
        }
        _ => {}
    }
    facts
}

/// Whether `job` had finished in an earlier second than the one in which `namespace` was deleted.
pub fn has_finished_before(job: &Value, namespace: &Value) -> bool {
    let finished = final_condition(job).and_then(|condition| Timestamp::parse(text(condition, "/lastTransitionTime")));
    finished < Timestamp::parse(text(namespace, "/metadata/deletionTimestamp"))
}

fn final_condition(job: &Value) -> Option<&Value> {
    let is_final = |one: &&Value| matches!(text(one, "/type"), "Complete" | "Failed") && text(one, "/status") == "True";
    items(job, "/status/conditions").iter().find(is_final)
}

fn is_revision(replica_set: &Value) -> bool {
    controller(replica_set).is_some_and(|owner| text(owner, "/kind") == "Deployment")
}

fn controller(object: &Value) -> Option<&Value> {
    items(object, "/metadata/ownerReferences").iter().find(|owner| owner.get("controller") == Some(&Value::Bool(true)))
}
