//! The gVisor sandbox of one pod. Its directory holds the bundle of its first container, and runsc's records.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;

use super::addresses;
use super::annotations::SANDBOX_ID;
use crate::handlers::program::{self, OciProgram};
use crate::{cgroup, directory};

/// A sandbox, running or not.
pub(super) struct Sandbox {
    pub(super) id: String,
    pub(super) directory: PathBuf,
    pub(super) cgroup: PathBuf,
    network_namespace: Option<PathBuf>,
    runsc: OciProgram,
}

impl Sandbox {
    /// Reads the bundle in `directory`.
    pub(super) fn open(runsc: PathBuf, directory: PathBuf) -> Result<Self, String> {
        let failed = |error: &dyn std::fmt::Display| format!("failed to read the spec of the gVisor sandbox: {error}");
        let bytes = fs::read(directory.join("config.json")).map_err(|error| failed(&error))?;
        let spec: Value = serde_json::from_slice(&bytes).map_err(|error| failed(&error))?;
        let id = spec.get("annotations").and_then(|annotations| annotations.get(SANDBOX_ID)?.as_str());
        let cgroup = spec.pointer("/linux/cgroupsPath").and_then(Value::as_str);
        let mut namespaces = spec.pointer("/linux/namespaces").and_then(Value::as_array).into_iter().flatten();
        let network = namespaces.find(|one| one.get("type").is_some_and(|kind| kind == "network"));
        Ok(Self {
            id: id.ok_or_else(|| failed(&"it has no ID"))?.to_owned(),
            cgroup: cgroup.ok_or_else(|| failed(&"it has no cgroup"))?.into(),
            network_namespace: network.and_then(|network| network.get("path")?.as_str()).map(PathBuf::from),
            runsc: OciProgram { path: runsc, arguments: Vec::new(), root: directory.join("state") },
            directory,
        })
    }

    /// Whether it was started completely and still runs. The cgroup rules out a reused PID.
    pub(super) fn is_running(&self) -> bool {
        let pid = fs::read_to_string(self.directory.join("started")).ok().and_then(|pid| pid.trim().parse().ok());
        pid.is_some_and(|pid: i32| cgroup::processes(&self.cgroup).contains(&pid))
    }

    /// Starts it unless it runs, after removing the remains of an earlier one.
    pub(super) fn ensure_running(&self) -> Result<(), String> {
        let failed = |error: &dyn std::fmt::Display| format!("failed to start the gVisor sandbox: {error}");
        // The containers of a pod are created concurrently.
        let lock = File::open(&self.directory).map_err(|error| failed(&error))?;
        let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| failed(&error))?;
        if self.is_running() {
            return Ok(());
        }
        let pid_file = self.directory.join("created");
        cgroup::remove(&self.cgroup)
            .and_then(|()| directory::remove(&self.runsc.root))
            .map_err(|error| failed(&error))?;
        if let Some(namespace) = &self.network_namespace {
            addresses::save_or_restore(namespace, &self.directory.join("addresses")).map_err(|error| failed(&error))?;
        }
        let created = self.run("create", |command| {
            command.arg("--bundle").arg(&self.directory).arg("--pid-file").arg(&pid_file).arg(&self.id)
        });
        if let Err(cause) = created.and_then(|()| self.run("start", |command| command.arg(&self.id))) {
            cgroup::kill_everything(&self.cgroup);
            return Err(failed(&cause));
        }
        fs::rename(pid_file, self.directory.join("started")).map_err(|error| failed(&error))
    }

    /// Runs `runsc VERB` with the arguments and streams that `complete` sets.
    pub(super) fn run(&self, verb: &str, complete: impl FnOnce(&mut Command) -> &mut Command) -> Result<(), String> {
        let log = self.directory.join(format!("{}.log", std::process::id()));
        let mut command = self.runsc.command(&log, verb);
        // A shim kills the process group of a start that it aborts, which must not hit the sandbox's file servers.
        complete(&mut command).process_group(0);
        program::run(command, &log)
    }

    /// Builds `runsc wait`.
    pub(super) fn wait_command(&self, id: &str) -> Command {
        let mut command = self.runsc.command("/dev/null".as_ref(), "wait");
        command.arg(id);
        command
    }
}
