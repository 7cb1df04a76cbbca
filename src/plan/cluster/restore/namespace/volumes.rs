//! PersistentVolumes in the restore of one namespace. No volume is deleted, and none is left to be reclaimed.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{AdaptedNamespace, Objects, keys_of, uid};
use crate::cluster::restore::pods::is_terminating;
use crate::cluster::restore::scope::holder;
use crate::storage::local;
use shoal_kube::json::{at, set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The note about a PersistentVolume that the restore of a namespace creates.
pub const RECREATED_WITHOUT_DATA: &str =
    "the PersistentVolume is recreated without its data; if the data was deleted, restore it by hand";

/// Replaces the backup's volumes in `adapted` with the changes that its claims need.
pub(super) fn adapt(adapted: &mut AdaptedNamespace, outside: &Objects) {
    let mut changed = Objects::new();
    let mut kept_claims = BTreeSet::new();
    for key in keys_of(&adapted.wanted, id::PERSISTENT_VOLUMES) {
        let Some(saved) = adapted.wanted.remove(&key) else { continue };
        let Some(claim) = claim_of(&key, &saved, &adapted.wanted) else { continue };
        if let Some((namespace, name)) = outside.get(&key).and_then(|volume| holder(&key, volume)) {
            let reason = format!("its PersistentVolume {} is now bound to the claim {namespace}/{name}", key.name);
            kept_claims.extend(adapted.current.get(&claim).map(|claim| uid(claim).to_owned()));
            adapted.leave_out(&claim, &reason);
            continue;
        }
        if let Some(unclaimed) = outside.get(&key) {
            adapted.current.insert(key.clone(), unclaimed.clone());
        }
        let volume = if let Some(current) = adapted.current.get(&key).filter(|current| !is_reclaimed(current)) {
            rebound(current, &saved)
        } else {
            adapted.notes.push(format!("{key}: {RECREATED_WITHOUT_DATA}"));
            saved
        };
        changed.insert(key, volume);
    }
    let claims = adapted.wanted.iter().filter(|(key, _)| key.is(id::PERSISTENT_VOLUME_CLAIMS));
    kept_claims.extend(claims.map(|(_, claim)| uid(claim).to_owned()));
    for key in keys_of(&adapted.current, id::PERSISTENT_VOLUMES) {
        let Some(volume) = adapted.current.get(&key).filter(|_| !changed.contains_key(&key)) else { continue };
        if loses_its_claim(&key, volume, &adapted.current, &kept_claims) {
            let note = "its claim is not in the backup; the reclaim policy is set to Retain, so the data is kept";
            adapted.notes.push(format!("{key}: {note}"));
            changed.insert(key, retained(volume));
        } else {
            adapted.ignore(&key);
        }
    }
    adapted.wanted.append(&mut changed);
}

/// The key of the claim among `objects` that `volume` is bound to.
fn claim_of(key: &ObjectKey, volume: &Value, objects: &Objects) -> Option<ObjectKey> {
    let (namespace, name) = holder(key, volume)?;
    let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, name);
    (uid(objects.get(&claim)?) == text(volume, "/spec/claimRef/uid")).then_some(claim)
}

fn loses_its_claim(key: &ObjectKey, volume: &Value, current: &Objects, kept_claims: &BTreeSet<String>) -> bool {
    text(volume, "/spec/persistentVolumeReclaimPolicy") != "Retain"
        && claim_of(key, volume, current).is_some()
        && !kept_claims.contains(text(volume, "/spec/claimRef/uid"))
}

/// Whether the object is about to disappear.
fn is_reclaimed(volume: &Value) -> bool {
    let state = at(volume, "/metadata/annotations").get(local::STATE);
    is_terminating(volume) || state.is_some_and(|state| state == local::DELETED)
}

/// `current`, bound to the claim of `saved`. The phase matters too: a node deletes the data of a `Released` volume.
fn rebound(current: &Value, saved: &Value) -> Value {
    let mut volume = current.clone();
    let is_same_claim = at(current, "/spec/claimRef/uid") == at(saved, "/spec/claimRef/uid");
    if is_same_claim && text(current, "/status/phase") == "Bound" {
        return volume;
    }
    if let Some(spec) = volume.get_mut("spec") {
        set(spec, "claimRef", at(saved, "/spec/claimRef").clone());
    }
    set(&mut volume, "status", json!({ "phase": "Bound" }));
    volume
}

fn retained(volume: &Value) -> Value {
    let mut volume = volume.clone();
    if let Some(spec) = volume.get_mut("spec") {
        set(spec, "persistentVolumeReclaimPolicy", "Retain");
    }
    volume
}
