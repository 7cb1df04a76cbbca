//! The staged data of interrupted restores. The repository still has it, so it is released before the trash.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use super::contents::{LocalVolumes, STAGING, remove_data};
use super::label;
use shoal_model::Timestamp;
use shoal_node::volume::NodeVolume;
use shoal_procedure::copies::CopyLabel;

const LIFETIME: Duration = Duration::from_hours(24);

impl LocalVolumes {
    /// Starts the origin of staged data that a restore has not completed. The label has the time of the last attempt.
    pub const UNFINISHED: &'static str = "restoring:";

    /// Keeps the volume's unfinished data until the guard is dropped.
    pub async fn hold_unfinished(&self, volume: &NodeVolume) -> OwnedMutexGuard<()> {
        self.copy_locks.lock(&hold_name(&volume.handle)).await
    }

    /// Deletes the data of restores that were not resumed in time. It blocks.
    pub fn expire_unfinished(&self, now: Timestamp) {
        self.release_unfinished(&|found| now.since(found.time) >= LIFETIME);
    }

    /// Deletes the data of interrupted restores until more than `bytes` are spare.
    pub(super) fn release_unfinished_for(&self, bytes: u64) {
        let needs_space = || self.spare_bytes().is_ok_and(|spare| spare <= bytes);
        if needs_space() {
            self.release_unfinished(&|_| needs_space());
        }
    }

    /// Failures are only logged, so that the caller goes on to the trash.
    fn release_unfinished(&self, is_due: &dyn Fn(&CopyLabel) -> bool) {
        for path in fs::read_dir(self.area_path(STAGING)).into_iter().flatten().flatten().map(|file| file.path()) {
            if let Err(error) = self.release_staged(&path, is_due) {
                tracing::warn!(%error, path = %path.display(), "failed to delete the data of an interrupted restore");
            }
        }
    }

    /// Waits for no lock, because the copy that needs the space may hold it.
    fn release_staged(&self, path: &Path, is_due: &dyn Fn(&CopyLabel) -> bool) -> io::Result<()> {
        let Some(_hold) = self.copy_locks.try_lock(&hold_name(label::volume_name(path))) else { return Ok(()) };
        let Some(_copy) = self.copy_locks.try_lock(&path.display().to_string()) else { return Ok(()) };
        if label::read(path)?.is_some_and(|found| found.origin.starts_with(Self::UNFINISHED) && is_due(&found)) {
            tracing::info!(path = %path.display(), "deleting the data of an interrupted restore");
            remove_data(path)?;
        }
        Ok(())
    }
}

fn hold_name(volume: &str) -> String {
    format!("{}{volume}", LocalVolumes::UNFINISHED)
}

#[cfg(test)]
mod tests {
    use super::super::contents::CopySettings;
    use super::*;

    #[tokio::test]
    async fn only_data_of_interrupted_restores_expires_and_yields_space() {
        let top = tempfile::tempdir().unwrap();
        // With this threshold, any disk is under pressure.
        let settings = CopySettings { eviction_percent: 100, ..CopySettings::default() };
        let volumes = LocalVolumes::new(top.path().to_owned(), settings);
        let stage = |name: &str, origin: &str, time: i64| {
            let path = volumes.area(STAGING).unwrap().join(name);
            fs::create_dir(&path).unwrap();
            let new = CopyLabel { origin: origin.to_owned(), time: Timestamp(time), ..CopyLabel::default() };
            label::write(&path, &path, new).unwrap();
            path
        };
        let paths = [
            stage("old", "restoring:t", 0),
            stage("recent", "restoring:t", 1),
            stage("running", "restoring:t", 0),
            stage("moving", "move:m", 0),
        ];
        let existing = || paths.each_ref().map(|path| path.exists());
        let hold = volumes.hold_unfinished(&NodeVolume { handle: "running".to_owned(), ..NodeVolume::default() }).await;
        volumes.expire_unfinished(Timestamp(0) + LIFETIME);
        assert_eq!(existing(), [false, true, true, true]);
        volumes.check_space(1).unwrap_err();
        assert_eq!(existing(), [false, false, true, true]);
        drop(hold);
        volumes.release_trash_for(0).unwrap();
        assert_eq!(existing(), [false, false, false, true]);
    }
}
