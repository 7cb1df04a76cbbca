//! The undo of a claim whose NFS directory was archived.

use serde_json::{Value, json};

use super::{Objects, claim, deleted, key, plan};
use crate::undo::body::recovery_patch;
use crate::undo::entry::DeletionCause;
use crate::undo::resources::{CLAIMS, PROVISIONED_BY, VOLUME_SOURCE, VOLUME_STATE, VOLUMES};
use crate::undo::restore::RestoreChoices;

const SOURCE: &str = "trash:pv@1-4";

pub(super) fn nfs_volume(archives: &str, state: &str, source: &str) -> Value {
    let annotations = json!({
        PROVISIONED_BY: "nfs.shoal.dev", "nfs.shoal.dev/archive-on-delete": archives,
        VOLUME_STATE: state, VOLUME_SOURCE: source,
    });
    let spec = json!({ "claimRef": { "uid": "data-db-0" }, "persistentVolumeReclaimPolicy": "Delete", "nfs": {} });
    json!({ "metadata": { "annotations": annotations }, "spec": spec })
}

#[test]
fn undo_asks_for_the_archived_nfs_directory() {
    // The class's choice, the live volume's state and source, a second deletion, and the start of the decision.
    let cases = [
        ("true", None, false, "Next(CreateVolumeFromTrash)"),
        ("false", None, false, "Failed"),
        ("true", None, true, "Failed"),
        ("true", Some(("populating", SOURCE)), false, "Waiting"),
        ("true", Some(("provisioned", SOURCE)), false, "Restored"),
        ("true", Some(("deleted", SOURCE)), false, "Failed(\"its archived directory"),
        // A restore from a backup has brought back only the objects.
        ("true", Some(("provisioned", "")), false, "Next(RequestArchive)"),
    ];
    for (archives, live, is_deleted_again, expected) in cases {
        let saved = deleted(4, VOLUMES, "pv", DeletionCause::Owner, &nfs_volume(archives, "deleted", ""));
        let mut deletions = vec![claim(1, DeletionCause::Request), saved];
        deletions.extend(is_deleted_again.then(|| claim(7, DeletionCause::Request)));
        let restored = json!({ "metadata": { "uid": "data-db-0" }, "spec": { "volumeName": "pv" } });
        let mut objects = Objects([(key(CLAIMS, "data-db-0"), restored)].into());
        objects.0.extend(live.map(|(state, source)| (key(VOLUMES, "pv"), nfs_volume(archives, state, source))));
        let decision = format!("{:?}", plan(&deletions, &objects, RestoreChoices::default())[0]);
        assert!(decision.starts_with(expected), "{archives} {live:?} {is_deleted_again}: {decision}");
    }
    let patch = recovery_patch(&nfs_volume("true", "provisioned", ""), SOURCE, false);
    assert_eq!(patch["metadata"]["annotations"][VOLUME_STATE], "populating");
}
