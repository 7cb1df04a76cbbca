//! The command line's use of automatic backups: their key, and the way back from a restore.

use std::path::{Path, PathBuf};

use http::Method;

use crate::client::{self, JSON, Session};
use shoal_plan::cluster::automatic_backups::{BEFORE_RESTORE_PATH, DIRECTORY, KEY_FILE, ReplicaBackups};
use shoal_plan::cluster::restore::{MARK_NAME, MARK_NAMESPACE};

/// The node's key file, if `backup` is in the directory of its automatic backups.
pub(super) fn key_of(backup: &Path) -> Option<PathBuf> {
    let backup = backup.canonicalize().ok()?;
    let directory = backup.ancestors().nth(2).filter(|directory| directory.ends_with(DIRECTORY))?;
    Some(directory.with_file_name(KEY_FILE))
}

pub(super) async fn is_restoring(session: &Session) -> bool {
    session.get(&format!("/api/v1/namespaces/{MARK_NAMESPACE}/configmaps/{MARK_NAME}"), JSON).await.is_ok()
}

/// Has the replicas save the objects as they are now, and returns a sentence about how to go back to them.
pub(super) async fn save_before_restore(session: &Session, namespace: Option<&str>) -> String {
    if is_restoring(session).await {
        return "note: an unfinished restore has already changed the objects, so they are not saved again; its first \
                attempt printed the way back, if there is one"
            .to_owned();
    }
    let response = match client::request(Method::POST, BEFORE_RESTORE_PATH, JSON, None) {
        Ok(request) => session.client.request::<Vec<ReplicaBackups>>(request).await.map_err(|error| error.to_string()),
        Err(failure) => Err(failure.message().to_owned()),
    };
    let cause = match response {
        Ok(replicas) => {
            if let Some(file) = replicas.iter().find_map(|replica| replica.files.first()) {
                let scope = namespace.map_or_default(|name| format!(" --namespace {name}"));
                return format!(
                    "to take back this restore's changes to objects, but not to volume data, run on node {}: \
                     sudo shoal restore {}{scope}",
                    file.node, file.path
                );
            }
            let problem = replicas.into_iter().find_map(|replica| replica.problem);
            let causes = "backup.automatic is false, the upgrade is not finalized, or no replica finished in time";
            problem.unwrap_or_else(|| causes.to_owned())
        }
        Err(error) => error,
    };
    format!("warning: this restore cannot be taken back, because the current objects were not saved: {cause}")
}
