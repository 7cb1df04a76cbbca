//! `shoal runsc PROGRAM DIRECTORY ...`: gives gVisor's `runsc` the behaviour of runc, for the embedded runtime's shim and
//! for containerd's.
//!
//! gVisor runs all containers of a pod in one sandbox, and a container is not a process of the host. Both shims expect a
//! child process for each container. This command therefore starts the pod's `sandbox` when a container needs it, and
//! reports the PID of a `monitor`. `addresses` preserves the pod's network for a later sandbox.

mod addresses;
pub(crate) mod annotations;
mod monitor;
mod sandbox;

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use nix::sys::signal::{SigHandler, Signal, signal};
use serde_json::{Value, json};

use crate::cgroup;
use sandbox::Sandbox;

/// runc's global options that have a value.
const VALUE_OPTIONS: [&str; 4] = ["--root", "--log", "--log-format", "--criu"];

/// One call, after its global options.
struct Call {
    verb: String,
    arguments: Vec<String>,
}

/// Runs `shoal runsc`; `args` are those after `runsc`.
pub fn main(args: &[OsString]) -> ExitCode {
    let [program, directory, rest @ ..] = args else { return ExitCode::FAILURE };
    let mut words = rest.iter().map(|word| word.to_string_lossy().into_owned());
    let mut log = None;
    let verb = loop {
        let Some(word) = words.next() else { return ExitCode::FAILURE };
        if !word.starts_with('-') {
            break word;
        }
        let value = if VALUE_OPTIONS.contains(&word.as_str()) { words.next() } else { None };
        log = value.filter(|_| word == "--log").or(log);
    };
    let call = Call { verb, arguments: words.collect() };
    let Err(cause) = Sandbox::open(program.into(), directory.into()).and_then(|sandbox| call.run(&sandbox)) else {
        return ExitCode::SUCCESS;
    };
    if let Some(Ok(mut log)) = log.map(|log| fs::File::options().create(true).append(true).open(log)) {
        let _ = writeln!(log, "{}", json!({ "level": "error", "msg": cause }));
    }
    eprintln!("{cause}");
    ExitCode::FAILURE
}

/// Runs `shoal idle`, the first process of a sandbox. The kernel reaps the orphans that it inherits.
pub fn idle() -> ExitCode {
    // SAFETY: no handler runs; the signal is only ignored.
    let _ = unsafe { signal(Signal::SIGCHLD, SigHandler::SigIgn) };
    loop {
        nix::unistd::pause();
    }
}

impl Call {
    fn run(&self, sandbox: &Sandbox) -> Result<(), String> {
        let id = self.arguments.last().ok_or("no container ID")?;
        match self.verb.as_str() {
            "create" => self.create(sandbox, id),
            "start" => monitor::request_start(sandbox, id),
            "exec" => self.exec(sandbox),
            "kill" => self.kill(sandbox),
            "delete" => {
                // The records of a sandbox that has ended name PIDs that other processes may have by now.
                if sandbox.is_running() {
                    sandbox.run("delete", |command| command.args(["--force", id.as_str()]))?;
                }
                monitor::remove(sandbox, id);
                Ok(())
            }
            verb => sandbox.run(verb, |command| command.args(&self.arguments).stdout(Stdio::inherit())),
        }
    }

    fn create(&self, sandbox: &Sandbox, id: &str) -> Result<(), String> {
        let config = Path::new(self.option("--bundle")?).join("config.json");
        let failed = |error: &dyn std::fmt::Display| format!("failed to adapt {}: {error}", config.display());
        let bytes = fs::read(&config).map_err(|error| failed(&error))?;
        let mut spec: Value = serde_json::from_slice(&bytes).map_err(|error| failed(&error))?;
        adapt(&mut spec, &sandbox.id);
        let draft = config.with_extension("draft");
        fs::write(&draft, spec.to_string())
            .and_then(|()| fs::rename(&draft, &config))
            .map_err(|error| failed(&error))?;
        let group = spec.pointer("/linux/cgroupsPath").and_then(Value::as_str).ok_or("the spec has no cgroup")?;
        sandbox.ensure_running()?;
        sandbox.run("create", |command| command.args(&self.arguments))?;
        let has_terminal = self.option("--console-socket").is_ok();
        let pid = monitor::spawn(sandbox, id, Path::new(group), has_terminal)?;
        fs::write(self.option("--pid-file")?, pid.to_string())
            .map_err(|error| format!("failed to write a PID: {error}"))
    }

    fn exec(&self, sandbox: &Sandbox) -> Result<(), String> {
        let id = self.arguments.last().ok_or("no container ID")?;
        let pid_file = PathBuf::from(self.option("--pid-file")?);
        let inner_pid_file = pid_file.with_extension("inner");
        // The processes that stay end with the sandbox.
        cgroup::enter(&sandbox.cgroup, std::process::id())
            .map_err(|error| format!("failed to join a cgroup: {error}"))?;
        let started = sandbox.run("exec", |command| {
            command.arg("--internal-pid-file").arg(&inner_pid_file).args(&self.arguments);
            command.stdin(Stdio::inherit()).stdout(Stdio::inherit()).stderr(Stdio::inherit())
        });
        let read = |path: &Path| fs::read_to_string(path).ok()?.trim().parse::<i32>().ok();
        if let (Ok(()), Some(pid), Some(inner_pid)) = (&started, read(&pid_file), read(&inner_pid_file)) {
            monitor::guard_exec(sandbox, id, pid, inner_pid);
        }
        let _ = fs::remove_file(inner_pid_file);
        started
    }

    fn kill(&self, sandbox: &Sandbox) -> Result<(), String> {
        let [.., id, signal] = self.arguments.as_slice() else { return Err("no signal".to_owned()) };
        let sent = if sandbox.is_running() {
            sandbox.run("kill", |command| command.args(&self.arguments))
        } else {
            Err("the sandbox has ended".to_owned())
        };
        match sent {
            // The monitor of a container that was never started would wait forever.
            Err(_) if signal == "9" => {
                monitor::kill(sandbox, id);
                Ok(())
            }
            // containerd recognizes runc's words.
            sent => sent.map_err(|cause| format!("container not running: {cause}")),
        }
    }

    fn option(&self, name: &str) -> Result<&str, String> {
        let value = self.arguments.iter().skip_while(|word| *word != name).nth(1);
        value.map(String::as_str).ok_or_else(|| format!("{} needs {name}", self.verb))
    }
}

/// Turns a spec for runc into that of a container in the sandbox.
fn adapt(spec: &mut Value, sandbox_id: &str) {
    annotations::join_sandbox(spec, sandbox_id);
    // A path names a PID namespace of the host. Without an entry, the container joins the sandbox's own.
    if let Some(Value::Array(namespaces)) = spec.pointer_mut("/linux/namespaces") {
        namespaces.retain(|one| one.get("type").is_none_or(|kind| kind != "pid") || one.get("path").is_none());
    }
    // runsc rejects `rro`. In the sandbox, a volume is one mount together with all mounts below it.
    let mounts = spec.get_mut("mounts").and_then(Value::as_array_mut).into_iter().flatten();
    let options = mounts.filter_map(|mount| mount.get_mut("options")?.as_array_mut()).flatten();
    options.filter(|option| **option == "rro").for_each(|option| *option = "ro".into());
}
