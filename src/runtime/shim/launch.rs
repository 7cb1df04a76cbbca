//! What happens in the short-lived fork that makes a container, or another process in one.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::oci_spec::runtime::{LinuxSeccomp, Spec};
use libcontainer::syscall::syscall::SyscallType;
use nix::fcntl::OFlag;
use nix::libc::{S_IFIFO, S_IFMT, S_ISGID, sock_filter};
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use nix::sys::stat::{Mode, fstat, umask};
use nix::unistd::{ForkResult, Pid, fork, pipe2, setpgid};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::create::NewContainer;
use super::executor::{PREFIX, Program};
use super::external::{self, ProcessStreams};
use super::filters;
use super::mounts::{self, EmptyNamespace};
use super::wire::{Exec, Reply, Start, send};
use crate::directory::{Access, Directory};
use crate::handlers::program::OciProgram;
use crate::oci::defaults::UMASK;
use crate::oci::process_of_exec;
use crate::{cgroup, userns};

/// Directory of `libcontainer`'s own state below the pod's.
pub(crate) const STATE: &str = "oci";
/// Bytes of a failure's reason that are kept.
const REASON_BYTES: u64 = 4 << 10;

/// Standard input, output and error.
pub(super) type Stdio = [OwnedFd; 3];

/// A started process, and the master of its terminal.
type Started = (i32, Option<OwnedFd>);

/// Forks; the child makes and starts the container, tells `report`, and ends. Gives its process group.
pub(super) fn start(start: &Start, stdio: Option<Stdio>, empty: &EmptyNamespace, report: &OwnedFd) -> io::Result<Pid> {
    in_child(report, || match &start.external {
        Some(external) => start_external(&external.program, start, stdio),
        None => start_here(start, stdio, empty),
    })
}

/// Forks; the child starts another process in the container, tells `report`, and ends.
pub(super) fn exec(exec: &Exec, stdio: Option<Stdio>, report: &OwnedFd) -> io::Result<()> {
    in_child(report, || exec_here(exec, stdio)).map(drop)
}

fn in_child(report: &OwnedFd, work: impl FnOnce() -> Result<Started, String>) -> io::Result<Pid> {
    // SAFETY: the shim has one thread, so the child may run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            // By both, so that it holds whichever runs first.
            let _ = setpgid(child, child);
            Ok(child)
        }
        ForkResult::Child => {
            let _ = setpgid(Pid::this(), Pid::this());
            let told = as_started_afresh().map_err(|error| error.to_string()).and_then(|()| work());
            let (reply, master) = match told {
                Ok((pid, master)) => (Reply::Running(pid), master),
                Err(reason) => (Reply::Failed(reason), None),
            };
            let fds: Vec<_> = master.iter().map(std::os::fd::AsRawFd::as_raw_fd).collect();
            let code = i32::from(send(report.as_fd(), &reply, &fds).is_err());
            // Neither destructors nor buffers of the shim may run here.
            // SAFETY: ends this process, nothing else.
            unsafe { nix::libc::_exit(code) }
        }
    }
}

/// What a program expects: nothing blocked, and the end of a pipe ends its writer (Rust programs ignore that signal).
fn as_started_afresh() -> nix::Result<()> {
    umask(Mode::from_bits_truncate(UMASK));
    super::inherited::reset_signal_dispositions();
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)
}

fn start_here(start: &Start, stdio: Option<Stdio>, empty: &EmptyNamespace) -> Result<Started, String> {
    let pod = here()?;
    let bundle = pod.join(&start.container);
    let config = configuration(&bundle)?;
    let spec = Spec::deserialize(&config).map_err(|error| format!("config.json: {error}"))?;
    let users = open_users(start)?;
    let working_dir = config.pointer("/process/cwd").and_then(Value::as_str).unwrap_or("/");
    let volume = volume_at(start, &config, Path::new(working_dir));
    if let Some((source, below)) = volume {
        make_in_volume(source, below)
            .map_err(|error| format!("cannot create the working directory {working_dir}: {error}"))?;
    }
    mounts::prepare(start, &pod, empty).map_err(|error| format!("cannot mount the container's file systems: {error}"))?;
    if volume.is_none() {
        make_in_image(&bundle, working_dir, users.as_ref())?;
    }
    give_pipes_to_user(stdio.as_ref(), &config, start)?;
    let (reason, report) = pipe2(OFlag::O_CLOEXEC).map_err(|error| error.to_string())?;
    let console = start.tty.then(|| Console::listen(&start.container)).transpose()?;
    let profile = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref());
    let program = Program::new(&report, profile.map_or(Ok(Vec::new()), filters::compile)?);
    let mut hooks = super::hooks::HookErrors::capture(start, stdio.as_ref().map(|[_, _, stderr]| stderr));
    let state = pod.join(STATE).join(&start.container);
    let socket = console.as_ref().map(|console| console.path.as_path());
    let new = NewContainer { id: &start.container, bundle: &bundle, state, spec, stdio, console: socket, program };
    let mut container = new.create().map_err(|error| hooks.explain(explain(&*error), &config))?;
    hooks.release_container();
    restrict_devices(&start.cgroup, &config)?;
    let pid = container.pid().ok_or("the container has no process")?.as_raw();
    start.mount_label.iter().for_each(|label| crate::selinux::relabel::message_queues(pid, &config, label));
    give_terminal_to_user(pid, &config, start);
    super::inherited::restrict_device_directories(pid, &config);
    super::dev_volume::put_in_place(pid, &config).map_err(|error| {
        cgroup::kill_everything(&start.cgroup);
        format!("cannot mount the volume at /dev: {error}")
    })?;
    container.start().map_err(|error| {
        // After a failed `poststart` hook, the program is already running.
        cgroup::kill_everything(&start.cgroup);
        hooks.explain(explain(&error), &config)
    })?;
    drop(report);
    match read_reason(reason) {
        Some(reason) => Err(reason),
        None => Ok((pid, console.map(Console::accept).transpose()?)),
    }
}

fn start_external(program: &OciProgram, start: &Start, pipes: Option<Stdio>) -> Result<Started, String> {
    let bundle = here()?.join(&start.container);
    give_pipes_to_user(pipes.as_ref(), &configuration(&bundle)?, start)?;
    let console = start.tty.then(|| Console::listen(&start.container)).transpose()?;
    let streams = ProcessStreams { pipes, console: console.as_ref().map(|console| console.path.as_path()) };
    let pid = external::start(program, start, &bundle, streams)?;
    Ok((pid, console.map(Console::accept).transpose()?))
}

fn exec_external(program: &OciProgram, exec: &Exec, process: &Path, pipes: Option<Stdio>) -> Result<Started, String> {
    let console = exec.tty.then(|| Console::listen(&exec.container)).transpose()?;
    let streams = ProcessStreams { pipes, console: console.as_ref().map(|console| console.path.as_path()) };
    let pid = external::exec(program, &exec.container, &here()?.join(&exec.container), process, streams)?;
    Ok((pid, console.map(Console::accept).transpose()?))
}

fn exec_here(exec: &Exec, stdio: Option<Stdio>) -> Result<Started, String> {
    let bundle = here()?.join(&exec.container);
    let config = configuration(&bundle)?;
    let filter = seccomp(&config)?;
    let start: Start = read(&bundle, "start.json")?;
    give_pipes_to_user(stdio.as_ref(), &config, &start)?;
    let opens_own_terminal = start.external.is_none() && super::dev_volume::is_used(&config);
    let process = write_process(exec, &bundle, config, opens_own_terminal)?;
    if let Some(external) = &start.external {
        return exec_external(&external.program, exec, &process, stdio);
    }
    let (reason, report) = pipe2(OFlag::O_CLOEXEC).map_err(|error| error.to_string())?;
    let console = exec.tty.then(|| Console::listen(&exec.container)).transpose()?;
    let connection = console.as_ref().filter(|_| opens_own_terminal).map(Console::connect).transpose()?;
    let program = Program::new(&report, filter).with_console(connection.as_ref());
    let runtime_console = console.as_ref().filter(|_| !opens_own_terminal);
    let builder = builder(&exec.container, stdio, runtime_console)?.with_executor(program);
    // `libcontainer` joins every namespace of the container but this one: the command would be root of the machine.
    if let Some(users) = open_users(&start)? {
        userns::enter(&users).map_err(|error| format!("cannot enter the pod's user namespace: {error}"))?;
    }
    let built = builder.as_tenant().with_process(Some(&process)).with_detach(true).build();
    let _ = fs::remove_file(&process);
    let pid = built.map_err(|error| explain(&error))?.as_raw();
    // Otherwise `accept` would wait forever for a process that was killed.
    drop(connection);
    drop(report);
    match read_reason(reason) {
        Some(reason) => Err(reason),
        None => Ok((pid, console.map(Console::accept).transpose()?)),
    }
}

/// On cgroup v2, for a container that is made and has not run its program yet. Where this fails, it never does.
fn restrict_devices(group: &Path, config: &Value) -> Result<(), String> {
    if !cgroup::is_v2() || config.pointer("/linux/resources/devices/0/allow") == Some(&Value::Bool(true)) {
        return Ok(());
    }
    let rules = config.pointer("/linux/resources/devices").and_then(Value::as_array);
    cgroup::devices::restrict(group, rules.map_or(&[], Vec::as_slice)).map_err(|error| {
        cgroup::kill_everything(group);
        format!("cannot restrict the container's devices: {error}")
    })
}

/// Programs that log to `/dev/stdout` open their pipe again, which only its owner may.
fn give_pipes_to_user(stdio: Option<&Stdio>, config: &Value, start: &Start) -> Result<(), String> {
    let uid = host_uid(config, start);
    let is_pipe = |fd: &&OwnedFd| fstat(fd).is_ok_and(|found| found.st_mode & S_IFMT == S_IFIFO);
    let given = stdio.into_iter().flatten().filter(is_pipe).try_for_each(|fd| std::os::unix::fs::fchown(fd, uid, None));
    given.map_err(|error| format!("cannot change the owner of the standard streams to the container's user: {error}"))
}

/// Does the same for the terminal of the created container `pid`, as runc does. Its program must not have started, because
/// that could put another file in the place of its standard output.
fn give_terminal_to_user(pid: i32, config: &Value, start: &Start) {
    if start.tty {
        // If this fails, the container still writes to the descriptors that it inherits.
        let _ = std::os::unix::fs::chown(format!("/proc/{pid}/fd/1"), host_uid(config, start), None);
    }
}

/// The ID of the container's user outside the pod's user namespace.
fn host_uid(config: &Value, start: &Start) -> Option<u32> {
    let uid = u32::try_from(config.pointer("/process/user/uid")?.as_u64()?).ok()?;
    Some(uid.saturating_add(start.users.as_ref().map_or(0, |users| users.first_id)))
}

/// The pod's directory, where the shim lives.
fn here() -> Result<PathBuf, String> {
    std::env::current_dir().map_err(|error| format!("the pod's directory is missing: {error}"))
}

fn builder(container: &str, stdio: Option<Stdio>, console: Option<&Console>) -> Result<ContainerBuilder, String> {
    let common = ContainerBuilder::new(container.to_owned(), SyscallType::default())
        .with_root_path(here()?.join(STATE))
        .map_err(|error| explain(&error))?
        .with_console_socket(console.map(|console| console.path.clone()));
    Ok(match stdio {
        Some([stdin, stdout, stderr]) => common.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr),
        None => common,
    })
}

/// The container's OCI spec.
fn configuration(bundle: &Path) -> Result<Value, String> {
    read(bundle, "config.json")
}

fn read<T: DeserializeOwned>(bundle: &Path, name: &str) -> Result<T, String> {
    let bytes = fs::read(bundle.join(name)).map_err(|error| format!("{name}: {error}"))?;
    serde_json::from_slice(&bytes).map_err(|error| format!("{name}: {error}"))
}

fn open_users(start: &Start) -> Result<Option<File>, String> {
    let opened = start.users.as_ref().map(|users| File::open(&users.path)).transpose();
    opened.map_err(|error| format!("cannot open the pod's user namespace: {error}"))
}

/// What every process of the container is held to. `libcontainer` could do it too, with a C library.
fn seccomp(config: &Value) -> Result<Vec<sock_filter>, String> {
    let Some(profile) = config.pointer("/linux/seccomp") else { return Ok(Vec::new()) };
    let profile = LinuxSeccomp::deserialize(profile).map_err(|error| format!("config.json: {error}"))?;
    filters::compile(&profile)
}

/// Makes a working directory. Links that containers have made in a volume do not lead out of it.
fn make_in_volume(source: &Path, below: &Path) -> io::Result<()> {
    if below.as_os_str().is_empty() {
        return Ok(());
    }
    let volume = Directory::open(source)?;
    // As with `mkdir`, new directories inherit the set-group-ID bit, which `fsGroup` relies on.
    let parent = below.ancestors().find_map(|path| volume.resolve(&Path::new(".").join(path)).ok());
    let inherited = parent.map(fstat).transpose()?.map_or(0, |parent| parent.st_mode & S_ISGID);
    volume.make_all(below, Access { mode: 0o755 | inherited, group: None })
}

/// The volume that a path of the container is in, and the path in it; `None` where it is the image's.
fn volume_at<'a>(start: &'a Start, config: &'a Value, path: &'a Path) -> Option<(&'a Path, &'a Path)> {
    let text = |mount: &'a Value, field: &str| mount.get(field).and_then(Value::as_str).map(Path::new);
    let mounts = config.get("mounts").and_then(Value::as_array)?.iter();
    let holding = mounts.filter_map(|mount| Some((mount, path.strip_prefix(text(mount, "destination")?).ok()?)));
    let (mount, below) = holding.min_by_key(|(_, below)| below.components().count())?;
    let staged = text(mount, "source")?;
    Some((&start.volumes.iter().find(|volume| volume.target == staged)?.source, below))
}

/// In a child with its root there, so that no link leads outside.
fn make_in_image(bundle: &Path, directory: &str, users: Option<&File>) -> Result<(), String> {
    if directory == "/" {
        return Ok(());
    }
    // SAFETY: this process has one thread, so the child may run any code.
    match unsafe { fork() }.map_err(|error| error.to_string())? {
        ForkResult::Parent { child } => {
            let _ = nix::sys::wait::waitpid(child, None);
            Ok(())
        }
        ForkResult::Child => {
            let made = nix::unistd::chroot(&bundle.join("rootfs")).map_err(io::Error::from);
            let as_their_root = |users| userns::enter(users).and_then(|()| userns::become_user(0));
            let made = made.and_then(|()| users.map_or(Ok(()), as_their_root));
            // A failure shows when the container is started: it cannot change to the directory.
            let _ = made.and_then(|()| std::env::set_current_dir("/")).and_then(|()| fs::create_dir_all(directory));
            // SAFETY: ends this process, nothing else.
            unsafe { nix::libc::_exit(0) }
        }
    }
}

/// The process description of an exec: the container's own, with another command.
fn write_process(exec: &Exec, bundle: &Path, config: Value, opens_own_terminal: bool) -> Result<PathBuf, String> {
    let mut process = process_of_exec(config, &exec.command, exec.tty).ok_or("no process")?;
    if opens_own_terminal && let Some(terminal) = process.get_mut("terminal") {
        *terminal = Value::Bool(false);
    }
    let path = bundle.join(format!("exec-{}.json", std::process::id()));
    let bytes = serde_json::to_vec(&process).map_err(|error| error.to_string())?;
    fs::write(&path, bytes).map_err(|error| error.to_string())?;
    Ok(path)
}

/// Reads until the program runs (the pipe closes) or its start has failed.
fn read_reason(pipe: OwnedFd) -> Option<String> {
    let mut text = String::new();
    let _ = File::from(pipe).take(REASON_BYTES).read_to_string(&mut text);
    (!text.is_empty()).then_some(text)
}

/// The text of an error and of what caused it; a failure of the program itself stands alone.
fn explain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    let text = text.replace('\0', "");
    match text.find(PREFIX) {
        Some(at) => text.get(at..).unwrap_or_default().trim_end_matches('"').replace("\\\"", "\""),
        None => text,
    }
}

/// Where a terminal's master arrives.
struct Console {
    listener: UnixListener,
    path: PathBuf,
}

impl Console {
    fn listen(container: &str) -> Result<Self, String> {
        let name = format!("tty-{}.sock", std::process::id());
        let path = here()?.join(container).join(&name);
        // Bound by a relative path: the absolute one may be longer than a socket's name can be.
        let relative = Path::new(container).join(&name);
        let listener = UnixListener::bind(relative).map_err(|error| format!("terminal socket: {error}"))?;
        Ok(Self { listener, path })
    }

    fn connect(&self) -> Result<UnixStream, String> {
        let stream = self.listener.local_addr().and_then(|address| UnixStream::connect_addr(&address));
        stream.map_err(|error| format!("terminal socket: {error}"))
    }

    fn accept(self) -> Result<OwnedFd, String> {
        let _ = fs::remove_file(&self.path);
        let (stream, _) = self.listener.accept().map_err(|error| format!("terminal socket: {error}"))?;
        let mut bytes = [0u8; 64];
        let mut control = nix::cmsg_space!([std::os::fd::RawFd; 1]);
        let mut parts = [io::IoSliceMut::new(&mut bytes)];
        let flags = nix::sys::socket::MsgFlags::MSG_CMSG_CLOEXEC;
        let message = nix::sys::socket::recvmsg::<()>(stream.as_raw_fd(), &mut parts, Some(&mut control), flags)
            .map_err(|error| error.to_string())?;
        for part in message.cmsgs().map_err(|error| error.to_string())? {
            if let nix::sys::socket::ControlMessageOwned::ScmRights(fds) = part
                && let Some(fd) = fds.first()
            {
                // SAFETY: the kernel has just made this descriptor for this process.
                return Ok(unsafe { OwnedFd::from_raw_fd(*fd) });
            }
        }
        Err("no terminal descriptor was received".to_owned())
    }
}
