//! The node's files about its CRI pods, in `RUN/cri/<pod uid>/`. Like the sandboxes, they do not survive a reboot.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::io_failure;
use crate::container::name_of_pod;
use crate::{Error, PodRuntimeSpec, directory};

const RECORD: &str = "pod.json";
/// The fencing deadline: milliseconds of uptime, in decimal.
const DEADLINE: &str = "deadline";

/// A guard process of an earlier release may read this, so fields can only be added.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CriPodRecord {
    pub spec: PodRuntimeSpec,
    /// The pod's cgroup, as an absolute path below the roots of the hierarchies.
    pub cgroup: PathBuf,
    /// The ID of the sandbox that has the pod's network interface.
    #[serde(default)]
    pub connected_sandbox: Option<String>,
}

#[derive(Debug, Clone)]
pub struct PodRecords {
    pub root: PathBuf,
}

impl PodRecords {
    pub fn in_run_directory(run: &Path) -> Self {
        Self { root: run.join("cri") }
    }

    pub fn directory(&self, uid: &str) -> Result<PathBuf, Error> {
        Ok(self.root.join(name_of_pod(uid)?))
    }

    pub fn uids(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name_of_pod(name).is_ok()).collect()
    }

    pub fn get(&self, uid: &str) -> Result<Option<CriPodRecord>, Error> {
        let failed = |error: &dyn std::fmt::Display| io_failure(&format!("read the record of pod {uid}"), error);
        match fs::read(self.directory(uid)?.join(RECORD)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(&error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&error)),
        }
    }

    pub fn put(&self, record: &CriPodRecord) -> Result<(), Error> {
        let bytes = serde_json::to_vec(record).map_err(|error| io_failure("encode a pod's record", &error))?;
        self.write(&record.spec.pod_uid, RECORD, &bytes).map(drop)
    }

    pub fn deadline(&self, uid: &str) -> Option<Duration> {
        let text = fs::read_to_string(self.directory(uid).ok()?.join(DEADLINE)).ok()?;
        text.parse().ok().map(Duration::from_millis)
    }

    pub fn set_deadline(&self, uid: &str, until: Option<Duration>) -> Result<(), Error> {
        if let Some(until) = until {
            return self.write(uid, DEADLINE, until.as_millis().to_string().as_bytes()).map(drop);
        }
        let directory = self.directory(uid)?;
        directory::remove(&directory.join(DEADLINE)).map_err(|error| io_failure("remove a pod's deadline", &error))?;
        // It is empty if the pod never had a sandbox.
        let _ = fs::remove_dir(directory);
        Ok(())
    }

    /// Replaces a file in the pod's directory atomically, and returns its path.
    pub fn write(&self, uid: &str, name: &str, bytes: &[u8]) -> Result<PathBuf, Error> {
        let directory = self.directory(uid)?;
        let path = directory.join(name);
        let draft = directory.join(format!("{name}.new"));
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            fs::write(&draft, bytes)?;
            fs::rename(&draft, &path)
        };
        write().map_err(|error| io_failure(&format!("write {}", path.display()), &error))?;
        Ok(path)
    }

    pub fn remove(&self, uid: &str) -> Result<(), Error> {
        directory::remove(&self.directory(uid)?).map_err(|error| io_failure("remove a pod's record", &error))
    }
}
