//! Directories of pods and containers, and the names in them.
//!
//! ```text
//! <run>/pods/<uid>/sandbox.json            what the pod's containers share
//! <run>/pods/<uid>/shim.sock               its shim listens here
//! <run>/pods/<uid>/<name>.<attempt>/       a container: spec.json (ours), config.json (OCI), start.json, state.json
//! <root>/scratch/<uid>/<name>.<attempt>/   what it writes: upper, work, volumes
//! ```

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::container::name_of_pod;
use crate::shim::launch::STATE;
use crate::shim::wire::Start;
use crate::{ContainerId, ContainerSpec, Error, Exit, Phase, PodRuntimeSpec, directory, mounts};

/// Exit code of a container that was never started although its shim is gone.
const NEVER_STARTED: i32 = 128;

/// Directory of the volumes that a container's image declares, beside its writable layer.
pub(super) const IMAGE_VOLUMES: &str = "volumes";

/// An empty file in the directory of a pod whose shim is from commit 6565fc9.
const FIRST_RELEASE_SHIM: &str = "first-release-shim";

/// The two trees.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    pods: PathBuf,
    scratch: PathBuf,
}

impl Layout {
    /// Opens them, and removes what containers wrote whose pods are gone.
    pub(super) fn open(root: &Path, run: &Path) -> Result<Self, Error> {
        let layout = Self { pods: run.join("pods"), scratch: root.join("scratch") };
        make(&layout.pods)
            .and_then(|()| make(&layout.scratch))
            .map_err(|error| system("create directories", &error))?;
        for uid in names(&layout.scratch)? {
            if !layout.pods.join(&uid).exists() {
                directory::remove(&layout.scratch.join(&uid)).map_err(|error| system("clean up", &error))?;
            }
        }
        for uid in layout.pods()? {
            mark_first_release_shim(&layout.pods.join(uid)).map_err(|error| system("adopt a pod", &error))?;
        }
        Ok(layout)
    }

    /// Uids of all pods.
    pub(super) fn pods(&self) -> Result<Vec<String>, Error> {
        names(&self.pods)
    }

    /// A container that was made of an image.
    pub(super) fn user_of(&self, image_id: &str) -> Result<Option<ContainerId>, Error> {
        for uid in self.pods()? {
            let containers = self.pod(&uid)?.containers()?;
            let uses = |prepared: &Prepared| {
                let mut volumes = prepared.spec.mounts.iter().filter_map(|mount| mount.image.as_ref());
                prepared.spec.image_id == image_id || volumes.any(|volume| volume.image_id == image_id)
            };
            if let Some(found) = containers.into_iter().find(uses) {
                return Ok(Some(found.spec.id));
            }
        }
        Ok(None)
    }

    /// The IDs of the images that containers use, as root file systems or as volumes.
    pub(super) fn used_images(&self) -> Result<Vec<String>, Error> {
        let mut images = Vec::new();
        for uid in self.pods()? {
            for Prepared { spec, .. } in self.pod(&uid)?.containers()? {
                images.extend(spec.mounts.into_iter().filter_map(|mount| Some(mount.image?.image_id)));
                images.push(spec.image_id);
            }
        }
        Ok(images)
    }

    /// Removes what the image store did not migrate from commit 6565fc9, once no container of that release is left.
    pub(super) fn retire_layers(&self, images: &Path) -> Result<(), Error> {
        let old = images.join("layers");
        // The request that commit 6565fc9 stored lacks fields that are required now, so an unreadable one counts as a user.
        let may_use_old = |prepared: &Prepared| prepared.start_request().map_or(true, |start| start.layers == old);
        for uid in self.pods()? {
            let containers = self.pod(&uid)?.containers()?;
            if containers.iter().any(may_use_old) {
                return Ok(());
            }
        }
        directory::remove(&old)
            .and_then(|()| directory::remove(&images.join("index.json")))
            .map_err(|error| system("remove layers of an old release", &error))
    }

    /// A pod's directories, whether they are there or not.
    pub(super) fn pod(&self, uid: &str) -> Result<PodDirectory, Error> {
        let uid = name_of_pod(uid)?;
        Ok(PodDirectory { directory: self.pods.join(uid), scratch: self.scratch.join(uid) })
    }
}

/// One pod.
#[derive(Debug, Clone)]
pub(super) struct PodDirectory {
    pub(super) directory: PathBuf,
    scratch: PathBuf,
}

impl PodDirectory {
    pub(super) fn create(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        make(&self.directory)
            .and_then(|()| write(&self.directory.join("sandbox.json"), spec))
            .map_err(|error| system("create a pod's directory", &error))
    }

    pub(super) fn has_first_release_shim(&self) -> bool {
        self.directory.join(FIRST_RELEASE_SHIM).exists()
    }

    /// Call before a new shim starts.
    pub(super) fn forget_shim(&self) -> Result<(), Error> {
        directory::remove(&self.directory.join(FIRST_RELEASE_SHIM)).map_err(|error| system("replace a shim", &error))
    }

    pub(super) fn sandbox(&self) -> Result<Option<PodRuntimeSpec>, Error> {
        read(&self.directory.join("sandbox.json"))
    }

    pub(super) fn remove(&self) -> Result<(), Error> {
        // The directory last: as long as it is there, the pod is listed and its removal is tried again.
        clear(&self.scratch).and_then(|()| clear(&self.directory)).map_err(|e| system("remove a pod's directory", &e))
    }

    pub(super) fn container(&self, id: &ContainerId) -> Result<Option<Prepared>, Error> {
        self.load(&name_of(id))
    }

    pub(super) fn containers(&self) -> Result<Vec<Prepared>, Error> {
        let found = names(&self.directory)?.into_iter().filter_map(|name| self.load(&name).transpose());
        found.collect()
    }

    /// Where each container writes, by its name: all incarnations that are here.
    pub(super) fn written(&self) -> Result<Vec<(String, PathBuf)>, Error> {
        let names = names(&self.scratch)?.into_iter();
        // `<name>.<attempt>`, see `name_of`.
        let written = names.map(|name| (name.rsplit_once('.').map_or("", |(name, _)| name).to_owned(), name));
        let parts = |(container, name): (String, String)| {
            ["upper", IMAGE_VOLUMES].map(|part| (container.clone(), self.scratch.join(&name).join(part)))
        };
        Ok(written.flat_map(parts).filter(|(_, path)| path.exists()).collect())
    }

    /// A container's directory and where it writes.
    pub(super) fn paths(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.directory.join(name), self.scratch.join(name))
    }

    fn load(&self, name: &str) -> Result<Option<Prepared>, Error> {
        let (directory, scratch) = self.paths(name);
        let spec = read(&directory.join("spec.json"))?;
        Ok(spec.map(|spec| Prepared { name: name.to_owned(), spec, directory, scratch }))
    }
}

/// A container that was made.
#[derive(Debug, Clone)]
pub(super) struct Prepared {
    pub(super) name: String,
    pub(super) spec: ContainerSpec,
    pub(super) directory: PathBuf,
    scratch: PathBuf,
}

impl Prepared {
    pub(super) fn start_request(&self) -> Result<Start, Error> {
        let start = read(&self.directory.join("start.json"))?;
        start.ok_or_else(|| Error::System(format!("start.json of {} is missing", self.directory.display())))
    }

    /// Its OCI spec.
    pub(super) fn configuration(&self) -> Result<Value, Error> {
        Ok(read(&self.directory.join("config.json"))?.unwrap_or_default())
    }

    /// Its OCI spec with only the field `process`, which is a small part of the file.
    pub(super) fn process_configuration(&self) -> Result<Value, Error> {
        #[derive(serde::Deserialize)]
        struct ProcessOnly {
            process: Value,
        }
        let spec: Option<ProcessOnly> = read(&self.directory.join("config.json"))?;
        Ok(serde_json::json!({ "process": spec.map(|spec| spec.process) }))
    }

    /// What the shim wrote down last.
    pub(super) fn last_phase(&self) -> Phase {
        match read(&self.directory.join("state.json")) {
            Ok(Some(phase)) => phase,
            _ => Phase::Created,
        }
    }

    /// For a container that its shim does not know: it was not started yet, or its start failed.
    pub(super) fn failed_phase(&self) -> Phase {
        match self.last_phase() {
            Phase::Running { started_at } => {
                let exit = Exit { code: NEVER_STARTED, signal: None, oom_killed: false, finished_at: started_at };
                Phase::Exited { started_at: Some(started_at), exit }
            }
            phase => phase,
        }
    }

    pub(super) fn save_phase(&self, phase: &Phase) {
        // Only a memory of what would otherwise be found out again.
        let _ = write(&self.directory.join("state.json"), phase);
    }

    pub(super) fn remove(&self) -> Result<(), Error> {
        let of_library = self.directory.with_file_name(STATE).join(&self.name);
        clear(&self.scratch)
            .and_then(|()| clear(&of_library))
            .and_then(|()| clear(&self.directory))
            .map_err(|error| system("remove a container", &error))
    }
}

/// Only commit 6565fc9 stored a sandbox without `resources`. The mark outlasts a later rewrite of the sandbox.
fn mark_first_release_shim(pod: &Path) -> io::Result<()> {
    match read::<Value>(&pod.join("sandbox.json")) {
        Ok(Some(sandbox)) if sandbox.get("resources").is_none() => fs::write(pod.join(FIRST_RELEASE_SHIM), ""),
        _ => Ok(()),
    }
}

/// The name of a container's directories and cgroup: unique in its pod.
pub(super) fn name_of(id: &ContainerId) -> String {
    format!("{}.{}", id.container, id.attempt)
}

/// Makes a directory that only root may look into, with its parents.
pub(super) fn make(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Writes a value as JSON, whole or not at all.
pub(super) fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, serde_json::to_vec(value)?)?;
    fs::rename(temporary, path)
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| Error::System(format!("{} is corrupt: {error}", path.display()))),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(Error::System(format!("cannot read {}: {error}", path.display()))),
    }
}

fn names(directory: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(system("list directories", &error)),
    };
    let directories = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut names: Vec<_> = directories.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}

/// Removes a directory with what containers have written, and whatever is still mounted in it.
fn clear(directory: &Path) -> io::Result<()> {
    match directory::remove(directory) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            mounts::detach_below(directory)?;
            // A shim of commit 6565fc9 leaves a container's directory mounted on itself.
            mounts::detach(directory)?;
            directory::remove(directory)
        }
        other => other,
    }
}

pub(super) fn system(what: &str, error: &io::Error) -> Error {
    Error::System(format!("cannot {what}: {error}"))
}

#[cfg(test)]
mod tests;
