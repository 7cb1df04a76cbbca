//! Protection of VolumeAttributesClasses: one stays while a claim or a volume names it.

use super::{CLAIMS, VOLUMES, protect};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::{Command, Snapshot};

const PROTECTION: &str = "kubernetes.io/vac-protection";
const NAMED_AT: [&str; 3] = [
    "/spec/volumeAttributesClassName",
    "/status/currentVolumeAttributesClassName",
    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
];

/// The class itself; for a claim or a volume, the classes that wait to be deleted.
pub(super) fn marks(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    if object.key.is(CLAIMS) || object.key.is(VOLUMES) {
        let waiting = snapshot.list(id::VOLUME_ATTRIBUTES_CLASSES, None).filter(|class| class.is_terminating());
        return waiting.map(|class| class.key.clone()).collect();
    }
    object.key.is(id::VOLUME_ATTRIBUTES_CLASSES).then(|| object.key.clone()).into_iter().collect()
}

pub(super) fn step(class: &Object, snapshot: &Snapshot) -> Vec<Command> {
    let mut users = snapshot.list(CLAIMS, None).chain(snapshot.list(VOLUMES, None)).filter_map(|one| one.value().ok());
    let in_use = || users.any(|user| NAMED_AT.iter().any(|at| *text(&user, at) == *class.key.name));
    protect(class, PROTECTION, in_use).into_iter().collect()
}
