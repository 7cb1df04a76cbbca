//! Checks PersistentVolumeClaims.

use serde_json::Value;

use crate::checks::{Advice, Checks, advise};
use crate::facts::{Facts, LONG_GRACE, Lookup, SHORT_GRACE};
use crate::kinds::reference;
use crate::local_volume;
use crate::wire::{ApplicationState, Defect, ObjectRef, PathLink};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::select;
use shoal_plan::storage::{SELECTED_NODE, local, nfs};

const ADVICE: &[Advice] = &[
    ("multi-node", "AccessModeUnsupported", "Use a claim with ReadWriteOnce, or a class that supports shared access."),
    ("storageclass.storage", "StorageClassNotFound", "Create the StorageClass, or use a claim with an existing one."),
    ("no provisioner", "ProvisionerNotResponding", "Install the provisioner, or use a claim with another class."),
    ("no matching", "NoMatchingVolume", "Create a matching PersistentVolume, or let a StorageClass provision one."),
    ("", "ProvisioningFailed", "Check the claim's size, class, access modes and data source."),
];

/// The claims of a pod, including those of its generic ephemeral volumes.
pub(crate) fn names(pod: &Object) -> Vec<String> {
    // Matches `persistentVolumeClaim` and `volumeClaimTemplate`. The object caches this search.
    if !pod.mentions("olumeClaim") {
        return Vec::new();
    }
    let name = |volume: &Value| match at(volume, "/persistentVolumeClaim/claimName").as_str() {
        Some(name) => Some(name.to_owned()),
        None => volume.get("ephemeral").map(|_| format!("{}-{}", pod.key.name, text(volume, "/name"))),
    };
    list(&pod.value().unwrap_or_default(), "/spec/volumes").iter().filter_map(name).collect()
}

/// The claims that a workload's pod template names. They belong to it even while it has no pods.
pub(crate) fn of_template(workload: &Object) -> Vec<String> {
    if !workload.mentions("olumeClaim") {
        return Vec::new();
    }
    let body = workload.value().unwrap_or_default();
    let volumes = list(body.pointer("/spec/jobTemplate").unwrap_or(&body), "/spec/template/spec/volumes");
    volumes
        .iter()
        .filter_map(|volume| at(volume, "/persistentVolumeClaim/claimName").as_str())
        .map(str::to_owned)
        .collect()
}

/// The first fault among the claims of a pod.
pub(crate) fn of_pod(facts: &Facts<'_>, pod: &Object) -> Option<Defect> {
    names(pod).iter().find_map(|name| match facts.get(id::PERSISTENT_VOLUME_CLAIMS, &pod.key.namespace, name) {
        Lookup::Found(claim) => fault(facts, claim, &claim.value().ok()?),
        Lookup::Missing if facts.age(pod) >= SHORT_GRACE => {
            let object = ObjectRef::new("PersistentVolumeClaim", &pod.key.namespace, name);
            let message = format!("{object} does not exist.");
            let cure = "Create the claim in the pod's namespace, or correct claimName.";
            Some(Defect::new(PathLink::Claim, "ClaimNotFound", object, message, cure))
        }
        _ => None,
    })
}

pub(crate) fn check(facts: &Facts<'_>, claim: &Object, checks: &mut Checks) {
    let (body, name) = (claim.value().unwrap_or_default(), &claim.key.name);
    checks.checked(PathLink::Claim);
    if let Some(fault) = fault(facts, claim, &body) {
        checks.report(fault);
    } else if text(&body, "/status/phase") == "Bound" {
        checks.note(ApplicationState::Healthy, format!("Claim {name} is bound."));
    } else {
        checks.unchecked(PathLink::Claim, "The claim has no volume yet.");
        if class_of(facts, &body).is_some_and(|class| waits_for_pod(claim, &class)) {
            checks.note(ApplicationState::Healthy, format!("Claim {name} gets a volume when a pod uses it."));
        } else {
            checks.note(ApplicationState::Progressing, format!("Claim {name} waits for a volume."));
        }
    }
}

fn fault(facts: &Facts<'_>, claim: &Object, body: &Value) -> Option<Defect> {
    if let Some(stranded) = local_volume::stranded(facts, claim, body) {
        return Some(stranded);
    }
    let object = reference(&claim.key);
    match text(body, "/status/phase") {
        "Bound" => None,
        "Lost" => {
            let message = format!("{object} has lost its PersistentVolume {}.", text(body, "/spec/volumeName"));
            Some(Defect::new(PathLink::Claim, "ClaimLost", object, message, "Restore the PersistentVolume."))
        }
        _ => {
            let cause = pending_cause(facts, claim, body)?;
            let (reason, cure) = advise(ADVICE, &cause);
            let modes: Vec<_> = list(body, "/spec/accessModes").iter().filter_map(Value::as_str).collect();
            let size = text(body, "/spec/resources/requests/storage");
            let message = format!("{object} ({size}, {}) gets no volume: {cause}", modes.join(", "));
            let mut fault = Defect::new(PathLink::Claim, reason, object, message, cure);
            let classes: Vec<_> = facts.list(id::STORAGE_CLASSES, None).into_iter().map(|one| &*one.key.name).collect();
            if !classes.is_empty() {
                fault.evidence.push(format!("StorageClasses: {}", classes.join(", ")));
            }
            Some(fault)
        }
    }
}

fn pending_cause(facts: &Facts<'_>, claim: &Object, body: &Value) -> Option<String> {
    let (name, volume) = (text(body, "/spec/storageClassName"), text(body, "/spec/volumeName"));
    let class = class_of(facts, body);
    let no_class = format!("storageclass.storage.k8s.io {name:?} not found");
    let mut warnings = facts.warnings(claim).iter();
    if let Some(event) = warnings.find(|event| class.is_none() || event.message != no_class) {
        return Some(event.message.clone());
    }
    // Events expire, and some causes have no warning.
    if facts.age(claim) < LONG_GRACE {
        return None;
    }
    let no_volume = format!("there is no matching PersistentVolume {volume}").trim_end().to_owned();
    if name.is_empty() || !volume.is_empty() {
        return Some(no_volume);
    }
    if !facts.can_read(id::STORAGE_CLASSES, "") {
        return None;
    }
    let Some(class) = class else { return Some(no_class) };
    let is_shared = list(body, "/spec/accessModes").iter().filter_map(Value::as_str).any(|mode| mode.ends_with("Many"));
    match text(&class, "/provisioner") {
        _ if waits_for_pod(claim, &class) => None,
        local::PROVISIONER => is_shared.then(|| "local volumes do not support multi-node access".to_owned()),
        nfs::PROVISIONER => Some("no node has created its directory on the NFS export".to_owned()),
        "kubernetes.io/no-provisioner" => Some(no_volume),
        driver => matches!(facts.get(id::CSI_DRIVERS, "", driver), Lookup::Missing)
            .then(|| format!("no provisioner named {driver} has responded")),
    }
}

/// The claim's StorageClass. If the caller may not read it, it serves only to rule out a false alarm.
fn class_of(facts: &Facts<'_>, claim: &Value) -> Option<Value> {
    let key = ObjectKey::new(id::STORAGE_CLASSES, "", text(claim, "/spec/storageClassName"));
    facts.input.snapshot.get(&key)?.value().ok()
}

fn waits_for_pod(claim: &Object, class: &Value) -> bool {
    text(class, "/volumeBindingMode") == "WaitForFirstConsumer" && select::annotation(claim, SELECTED_NODE).is_none()
}
