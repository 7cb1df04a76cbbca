//! Creates a container's first process and has `libcontainer` set it up.
//!
//! This replaces `libcontainer`'s builder, which forks an intermediate process for every container and searches the
//! mount table once for each controller of cgroup v1. The process still runs `container_init_process`, which applies
//! mounts, users and capabilities. The state directory is the one that the builder writes, because `exec` reads it.

use std::error::Error;
use std::fs::{self, File};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use libcontainer::config::YoukiConfig;
use libcontainer::container::{Container, ContainerStatus};
use libcontainer::error::{ErrInvalidSpec, LibcontainerError, MissingSpecError};
use libcontainer::hooks::run_hooks;
use libcontainer::namespaces::Namespaces;
use libcontainer::notify_socket::{NOTIFY_FILE, NotifyListener};
use libcontainer::oci_spec::runtime::{Linux, LinuxNamespaceType, Process, Spec};
use libcontainer::process::args::{ContainerArgs, ContainerType};
use libcontainer::process::channel::{MainSender, init_channel, main_channel};
use libcontainer::process::init::container_init_process;
use libcontainer::syscall::syscall::{SyscallType, create_syscall};
use libcontainer::validator::Validator;
use libcontainer::{apparmor, tty, utils};
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::unistd::{ForkResult, Pid, fork, geteuid};

use super::executor::Program;
use crate::cgroup;

type Failure = Box<dyn Error>;

/// A container to create.
pub(super) struct NewContainer<'a> {
    pub(super) id: &'a str,
    pub(super) bundle: &'a Path,
    /// `libcontainer`'s directory for this container, which must not exist.
    pub(super) state: PathBuf,
    pub(super) spec: Spec,
    /// The standard streams of a container without a terminal.
    pub(super) stdio: Option<[OwnedFd; 3]>,
    /// The socket that receives the master of the container's terminal.
    pub(super) console: Option<&'a Path>,
    pub(super) program: Program,
}

impl NewContainer<'_> {
    /// Returns when the process waits for [`Container::start`]. A failure leaves no process, cgroup or state behind.
    ///
    /// Call it only in a fork of the shim: the caller becomes non-dumpable and gets the container's `oom_score_adj`.
    pub(super) fn create(mut self) -> Result<Container, Failure> {
        validate(&self.spec)?;
        self.spec.canonicalize_rootfs(self.bundle)?;
        // `libcontainer` would mount a procfs even for an empty list.
        if let Some(linux) = self.spec.linux_mut() {
            linux.sysctl_mut().take_if(|values| values.is_empty());
        }
        if self.state.exists() {
            return Err(LibcontainerError::Exist.into());
        }
        let state = self.state.clone();
        let group = utils::get_cgroup_path(linux(&self.spec)?.cgroups_path(), self.id);
        fs::create_dir_all(&state)?;
        self.create_in(&group).inspect_err(|_| {
            // The node removes both again with the container.
            let _ = cgroup::remove(&group);
            let _ = fs::remove_dir_all(&state);
        })
    }

    fn create_in(self, group: &Path) -> Result<Container, Failure> {
        let mut container = Container::new(self.id, ContainerStatus::Creating, None, self.bundle, &self.state)?;
        container.set_systemd(false).set_annotations(self.spec.annotations().clone());
        YoukiConfig::from_spec(&self.spec, self.id)?.save(&self.state)?;
        let console = self.console.map(|socket| tty::setup_console_socket(&self.state, socket, "console-socket"));
        let console = console.transpose()?;
        let stream = |index: usize| self.stdio.as_ref().and_then(|stdio| stdio.get(index)).map(OwnedFd::as_raw_fd);
        let mut arguments = ContainerArgs {
            container_type: ContainerType::InitContainer,
            syscall: SyscallType::default(),
            rootfs: self.spec.root().as_ref().ok_or(MissingSpecError::Root)?.path().clone(),
            spec: Rc::new(self.spec),
            console_socket: console.as_ref().map(OwnedFd::as_raw_fd),
            notify_listener: NotifyListener::new(&self.state.join(NOTIFY_FILE))?,
            preserve_fds: 0,
            container: Some(container.clone()),
            // Only for a new user namespace. A container joins that of its pod.
            user_ns_config: None,
            cgroup_config: cgroup::container::config(group, self.id),
            detached: true,
            executor: Box::new(self.program),
            no_pivot: false,
            stdin: stream(0),
            stdout: stream(1),
            stderr: stream(2),
            as_sibling: false,
            pid_file: None,
        };
        run_until_ready(&mut arguments, &mut container)?;
        container.set_status(ContainerStatus::Created).set_creator(geteuid().as_raw()).save()?;
        Ok(container)
    }
}

/// Runs the checks of `libcontainer`'s builder, and rejects the features that only the builder implements.
fn validate(spec: &Spec) -> Result<(), Failure> {
    Validator::validate_spec(spec)?;
    if process(spec)?.apparmor_profile().is_some() && !apparmor::is_enabled()? {
        return Err(ErrInvalidSpec::AppArmorNotEnabled.into());
    }
    let mounts = spec.mounts().as_deref().unwrap_or_default();
    utils::validate_mount_options(mounts)?;
    for mount in mounts {
        let has_option = mount.options().iter().flatten().any(|option| option == "idmap" || option == "ridmap");
        if has_option || mount.uid_mappings().is_some() || mount.gid_mappings().is_some() {
            return Err(ErrInvalidSpec::MountIdmapUnsupported.into());
        }
    }
    let linux = linux(spec)?;
    let needs_builder = linux.namespaces().iter().flatten().any(|namespace| match namespace.typ() {
        LinuxNamespaceType::User => namespace.path().is_none(),
        kind => kind == LinuxNamespaceType::Time,
    });
    if needs_builder || linux.net_devices().is_some() || linux.intel_rdt().is_some() {
        return Err("new user namespaces, time namespaces, network devices and Intel RDT are not supported".into());
    }
    Ok(())
}

/// Forks the container's process, runs the hooks that belong to the runtime, and waits until the process is set up.
fn run_until_ready(arguments: &mut ContainerArgs, container: &mut Container) -> Result<(), Failure> {
    // The child inherits the score. Only a dumpable process may write it.
    if let Some(score) = process(&arguments.spec)?.oom_score_adj() {
        fs::write("/proc/self/oom_score_adj", score.to_string())?;
    }
    // Processes in a shared PID namespace must not reach the host through the child's entries in /proc.
    prctl::set_dumpable(false)?;
    let (mut sender, mut receiver) = main_channel()?;
    let (mut hook_sender, mut hook_receiver) = init_channel()?;
    let pid = fork_in_namespaces(arguments, &mut sender, |arguments, sender| {
        let _ = prctl::set_name(c"shoal-init");
        hook_sender.close()?;
        super::container_mounts::create(Rc::make_mut(&mut arguments.spec), &arguments.rootfs)?;
        Ok(container_init_process(arguments, sender, &mut hook_receiver)?)
    })?;
    container.set_pid(pid);
    // The channel must end if the child dies.
    sender.close()?;
    if let Some(hooks) = arguments.spec.hooks() {
        receiver.wait_for_hook_request()?;
        #[allow(deprecated, reason = "CDI files may still use prestart hooks")]
        let stages = [hooks.prestart(), hooks.create_runtime()];
        for stage in stages {
            run_hooks(stage.as_ref(), Some(&container.state), None, container.pid(), None)
                .map_err(|error| format!("failed to run hooks: {error}"))?;
        }
        hook_sender.hook_done()?;
    }
    Ok(receiver.wait_for_init_ready()?)
}

/// Runs `work` in a child that is in the container's cgroup, user namespace and PID namespace, and has its rlimits.
/// Returns its PID.
fn fork_in_namespaces(
    arguments: &mut ContainerArgs,
    sender: &mut MainSender,
    work: impl FnOnce(&mut ContainerArgs, &mut MainSender) -> Result<(), Failure>,
) -> Result<i32, Failure> {
    let namespaces = Namespaces::try_from(linux(&arguments.spec)?.namespaces().as_ref())?;
    let pids = namespaces.get(LinuxNamespaceType::Pid)?;
    let select_pid_namespace = || pids.map_or(Ok(()), |pids| namespaces.unshare_or_setns(pids));
    let Some(users) = namespaces.get(LinuxNamespaceType::User)? else {
        let own = File::open("/proc/self/ns/pid")?;
        select_pid_namespace()?;
        let pid = spawn(sender, |sender| {
            join_cgroup(arguments)?;
            set_rlimits(&arguments.spec)?;
            work(arguments, sender)
        })?;
        // Later children of this process, such as hooks, belong to the host.
        setns(own, CloneFlags::CLONE_NEWPID)?;
        return Ok(pid.as_raw());
    };
    // The user namespace must own the PID namespace, and this process must stay root of the host. So another child
    // enters it first. Its child is then reparented to this process.
    prctl::set_child_subreaper(true)?;
    let (mut pid_sender, mut pid_receiver) = main_channel()?;
    let intermediate = spawn(&mut pid_sender, |pid_sender| {
        join_cgroup(arguments)?;
        namespaces.unshare_or_setns(users)?;
        create_syscall().set_id(0.into(), 0.into())?;
        set_rlimits(&arguments.spec)?;
        select_pid_namespace()?;
        let pid = spawn(sender, |sender| {
            pid_sender.close()?;
            work(arguments, sender)
        })?;
        // `libcontainer` has another version of `nix`, whose `Pid` only `Container` can construct for this crate.
        let pid = Container::default().set_pid(pid.as_raw()).pid();
        Ok(pid_sender.intermediate_ready(pid.ok_or("the container has no process")?)?)
    })?;
    pid_sender.close()?;
    nix::sys::wait::waitpid(intermediate, None)?;
    Ok(pid_receiver.wait_for_intermediate_ready()?.as_raw())
}

/// Runs `work` in a child, which sends a failure to `sender` and exits.
fn spawn(sender: &mut MainSender, work: impl FnOnce(&mut MainSender) -> Result<(), Failure>) -> nix::Result<Pid> {
    // SAFETY: this process has one thread, so the child may run any code.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        return Ok(child);
    }
    let code = match work(sender) {
        Ok(()) => 0,
        Err(error) => {
            // The channel is closed once the process is set up; the executor reports later failures.
            let _ = sender.exec_failed(error.to_string());
            255
        }
    };
    // SAFETY: ends this process without the destructors of its parent.
    unsafe { nix::libc::_exit(code) }
}

fn join_cgroup(arguments: &ContainerArgs) -> Result<(), Failure> {
    Ok(cgroup::container::join(&arguments.cgroup_config, linux(&arguments.spec)?.resources().as_ref())?)
}

fn set_rlimits(spec: &Spec) -> Result<(), Failure> {
    let syscall = create_syscall();
    Ok(process(spec)?.rlimits().iter().flatten().try_for_each(|limit| syscall.set_rlimit(limit))?)
}

fn linux(spec: &Spec) -> Result<&Linux, MissingSpecError> {
    spec.linux().as_ref().ok_or(MissingSpecError::Linux)
}

fn process(spec: &Spec) -> Result<&Process, MissingSpecError> {
    spec.process().as_ref().ok_or(MissingSpecError::Process)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(linux: &Value, mounts: &Value) -> Result<(), String> {
        let process = json!({ "user": { "uid": 0, "gid": 0 }, "cwd": "/" });
        let spec = json!({ "ociVersion": "1.0.2", "process": process, "linux": linux, "mounts": mounts });
        validate(&serde_json::from_value(spec).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn create_rejects_features_that_it_would_ignore() {
        let bind = |option: &str| json!([{ "destination": "/d", "source": "/s", "options": ["rbind", option] }]);
        assert_eq!(check(&json!({}), &bind("ro")), Ok(()));
        assert!(check(&json!({}), &bind("idmap")).is_err());
        for linux in [json!({ "namespaces": [{ "type": "time" }] }), json!({ "netDevices": { "eth1": {} } })] {
            assert!(check(&linux, &json!([])).unwrap_err().contains("not supported"), "{linux}");
        }
    }
}
