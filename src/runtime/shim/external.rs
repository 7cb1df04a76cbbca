//! Starts containers and execs through the OCI runtime program of a RuntimeClass, in the shim's short-lived fork.
//!
//! The program exits once the process runs. The shim is a subreaper, so it inherits the process and handles it like any
//! other. Unlike `libcontainer`, the program runs in the host's mount namespace, as it would under containerd.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use super::overlay;
use super::wire::Start;
use crate::handlers::program::{self, OciProgram};
use crate::mounts;

/// The file in a bundle with the PID of the container. It exists until the program has deleted the container.
pub(crate) const PID_FILE: &str = "runtime.pid";

/// The standard streams of a new process: pipes, or the socket in the bundle that receives its terminal.
pub(super) struct ProcessStreams<'a> {
    pub(super) pipes: Option<[OwnedFd; 3]>,
    pub(super) console: Option<&'a Path>,
}

/// Creates and starts the container. Returns its PID.
pub(super) fn start(
    program: &OciProgram,
    start: &Start,
    bundle: &Path,
    streams: ProcessStreams<'_>,
) -> Result<i32, String> {
    let rootfs = bundle.join("rootfs");
    let log = bundle.join("start.log");
    let pid_file = bundle.join(PID_FILE);
    let call = |verb: &str, options: &[&str]| {
        let mut command = program.command(&log, verb);
        command.args(options).arg(&start.container);
        program::run(command, &log)
    };
    overlay::mount(start, &rootfs).map_err(|error| format!("failed to mount the root file system: {error}"))?;
    let mut create = program.command(&log, "create");
    create.arg("--bundle").arg(bundle).arg("--pid-file").arg(&pid_file);
    connect(&mut create, bundle, streams).arg(&start.container);
    let started = program::run(create, &log).and_then(|()| call("start", &[])).and_then(|()| read_pid(&pid_file));
    if started.is_err() {
        let _ = call("delete", &["--force"]);
    }
    // The container has its own copy of the mount. After a failure here, the removal of the bundle unmounts it.
    let _ = mounts::detach(&rootfs);
    started.map_err(|cause| format!("OCI runtime {} failed: {cause}", name(program)))
}

/// Starts the process that the file `process` describes in the container. Returns its PID.
pub(super) fn exec(
    program: &OciProgram,
    container: &str,
    bundle: &Path,
    process: &Path,
    streams: ProcessStreams<'_>,
) -> Result<i32, String> {
    let log = process.with_extension("log");
    let pid_file = process.with_extension("pid");
    let mut command = program.command(&log, "exec");
    command.arg("--detach").arg("--process").arg(process).arg("--pid-file").arg(&pid_file);
    connect(&mut command, bundle, streams).arg(container);
    let started = program::run(command, &log).and_then(|()| read_pid(&pid_file));
    let _ = (fs::remove_file(process), fs::remove_file(pid_file));
    started
}

fn connect<'a>(command: &'a mut Command, bundle: &Path, streams: ProcessStreams<'_>) -> &'a mut Command {
    if let Some([stdin, stdout, stderr]) = streams.pipes {
        command.stdin(stdin).stdout(stdout).stderr(stderr);
    }
    // The absolute path may be longer than a socket address.
    if let Some(name) = streams.console.and_then(Path::file_name) {
        command.arg("--console-socket").arg(name);
    }
    command.current_dir(bundle)
}

fn read_pid(file: &Path) -> Result<i32, String> {
    let pid = fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok());
    // The shim sends signals to it, and smaller numbers address init or groups of processes.
    pid.filter(|pid| *pid > 1).ok_or_else(|| "the OCI runtime reported no PID".to_owned())
}

/// gVisor's program is an argument of Shoal's own.
fn name(program: &OciProgram) -> std::path::Display<'_> {
    program.arguments.get(1).unwrap_or(&program.path).display()
}
