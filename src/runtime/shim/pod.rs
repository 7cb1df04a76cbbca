//! A pod's shim: one thread around `poll` that starts, reaps and logs.

mod attach;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, killpg, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use super::attached::Attached;
use super::launch::{self, Stdio};
use super::mounts::EmptyNamespace;
use super::pipes::{pipes, report_pair, set_nonblocking};
use super::signals::{collect_child, end_session};
use super::state::{Container, Strays};
use super::wire::{Exec, Reply, Request, Start, accept, listen_here, receive, send};
use crate::logs::cri::Stream;
use crate::logs::writer::{LogWriter, Rotation};
use crate::{cgroup, uptime};

/// Connections that are served at the same time; more wait.
const CLIENTS: usize = 256;
/// Commands and attached clients at the same time: what is asked for the pod's own sake always finds room.
const SESSIONS: usize = 128;
/// Longest wait while the containers have an end.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The shim of one pod.
pub(super) struct Pod {
    listener: OwnedFd,
    signals: SignalFd,
    clients: BTreeMap<u64, OwnedFd>,
    next_client: u64,
    containers: BTreeMap<String, Container>,
    launches: Vec<Launch>,
    /// Clients by the process that they run.
    execs: BTreeMap<i32, u64>,
    strays: Strays,
    stopping: Option<u64>,
    /// Every container is killed then, by [`uptime`], unless that is put off.
    held: Option<Duration>,
    /// See [`super::wire::External::sandbox_cgroup`].
    sandbox_cgroup: Option<std::path::PathBuf>,
    empty: EmptyNamespace,
}

/// A fork that is at work for a client.
struct Launch {
    report: OwnedFd,
    client: u64,
    /// `None` for an exec.
    container: Option<Container>,
    /// The fork's process group, until the fork is reaped.
    group: Option<Pid>,
}

impl Launch {
    fn starts(&self, name: &str) -> bool {
        self.container.as_ref().is_some_and(|container| container.name == name)
    }

    /// Kills the fork and what it has made so far, which has either its process group or the container's control group.
    fn abort(&self) {
        let Some(container) = &self.container else { return };
        // It may have ended.
        let _ = self.group.map(|group| killpg(group, Signal::SIGKILL));
        cgroup::kill_everything(&container.cgroup);
    }
}

/// What became readable.
enum Event {
    Connection,
    Signal,
    Launch(usize),
    Client(u64),
    Output(String, usize),
    /// A client that has not taken all output of a container can take more.
    Attached(String),
}

impl Pod {
    /// Moves into `directory` and listens there.
    pub(super) fn open(directory: &Path, empty: EmptyNamespace) -> io::Result<Self> {
        std::env::set_current_dir(directory)?;
        // Processes that outlive their parents in the node's PID namespace come here to be reaped.
        nix::sys::prctl::set_child_subreaper(true)?;
        let _ = nix::sys::prctl::set_name(c"shoal-shim");
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        sigprocmask(SigmaskHow::SIG_BLOCK, Some(&mask), None)?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let listener = listen_here()?;
        Ok(Self {
            listener,
            signals,
            clients: BTreeMap::new(),
            next_client: 0,
            containers: BTreeMap::new(),
            launches: Vec::new(),
            execs: BTreeMap::new(),
            strays: Strays::new(),
            stopping: None,
            held: None,
            sandbox_cgroup: None,
            empty,
        })
    }

    /// Serves until it is told to stop and everything has ended.
    pub(super) fn run(mut self) -> io::Result<()> {
        loop {
            for event in self.poll()? {
                self.handle(event);
            }
            self.settle();
            if self.held.is_some_and(|until| until <= uptime()) {
                // A renewal may not have arrived while a log write blocked this thread.
                self.held = crate::fence::deadlines::read_from_shim().filter(|until| *until > uptime());
                if self.held.is_none() {
                    self.kill_all();
                }
            }
            if self.launches.is_empty() {
                self.strays.clear();
            }
            if let Some(client) = self.stopping
                && self.launches.is_empty()
                && !self.containers.values().any(Container::is_running)
            {
                self.answer(client, &Reply::Done);
                return Ok(());
            }
        }
    }

    fn poll(&self) -> io::Result<Vec<Event>> {
        let mut events = Vec::new();
        let mut fds = Vec::new();
        let mut watch = |event, fd: BorrowedFd<'_>| {
            let flags = if matches!(event, Event::Attached(_)) { PollFlags::POLLOUT } else { PollFlags::POLLIN };
            // SAFETY: every descriptor polled here is owned by `self`, which is borrowed until the end.
            fds.push(PollFd::new(unsafe { BorrowedFd::borrow_raw(fd.as_raw_fd()) }, flags));
            events.push(event);
        };
        // Results of forks come first: what is reaped after them is then known.
        self.launches.iter().enumerate().rev().for_each(|(i, launch)| watch(Event::Launch(i), launch.report.as_fd()));
        watch(Event::Signal, self.signals.as_fd());
        for (name, container) in &self.containers {
            let full: Vec<_> = container.attached.iter().flat_map(Attached::full).collect();
            full.iter().for_each(|fd| watch(Event::Attached(name.clone()), fd.as_fd()));
            let outputs = container.outputs.iter().enumerate().rev().filter(|_| full.is_empty());
            outputs.for_each(|(i, (_, fd))| watch(Event::Output(name.clone(), i), fd.as_fd()));
        }
        self.clients.iter().for_each(|(id, fd)| watch(Event::Client(*id), fd.as_fd()));
        if self.clients.len() < CLIENTS {
            watch(Event::Connection, self.listener.as_fd());
        }
        match poll(&mut fds, self.patience()) {
            Err(Errno::EINTR) => return Ok(Vec::new()),
            other => other?,
        };
        let ready: Vec<bool> = fds.iter().map(|fd| fd.any().unwrap_or(false)).collect();
        Ok(events.into_iter().zip(ready).filter_map(|(event, ready)| ready.then_some(event)).collect())
    }

    /// Until the containers are to be killed, rounded up.
    fn patience(&self) -> PollTimeout {
        let behind = self.containers.values().any(|container| container.attached.iter().any(Attached::is_behind));
        let until = match self.held {
            Some(until) => until,
            None if behind => uptime() + LOOK_EVERY,
            None => return PollTimeout::NONE,
        };
        // Timers stand still while the machine is suspended, and `uptime` does not.
        let left = (until.saturating_sub(uptime()) + Duration::from_millis(1)).min(LOOK_EVERY);
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
    }

    fn kill_all(&self) {
        self.launches.iter().for_each(Launch::abort);
        self.sandbox_cgroup.iter().for_each(|group| cgroup::kill_everything(group));
        self.containers.values().for_each(|container| drop(container.signal(Signal::SIGKILL as i32)));
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Connection => self.accept(),
            Event::Signal => self.reap(),
            Event::Launch(index) => self.launched(index),
            Event::Client(id) => self.request(id),
            Event::Attached(name) => self.flush(&name),
            Event::Output(name, index) => {
                if let Some(container) = self.containers.get_mut(&name)
                    && !container.pump(index)
                {
                    container.close_output(index);
                }
            }
        }
    }

    fn accept(&mut self) {
        if let Ok(fd) = accept(&self.listener) {
            self.clients.insert(self.next_client, fd);
            self.next_client += 1;
        }
    }

    fn request(&mut self, id: u64) {
        let Some(client) = self.clients.get(&id) else { return };
        match receive::<Request>(client.as_fd()) {
            Ok(Some((request, fds))) => self.serve(id, request, fds),
            Ok(None) => self.gone(id),
            Err(error) => self.answer(id, &Reply::Failed(format!("bad request: {error}"))),
        }
    }

    fn serve(&mut self, id: u64, request: Request, fds: Vec<OwnedFd>) {
        match request {
            Request::Exec(_) | Request::Attach { .. } if self.sessions() >= SESSIONS => self.answer(id, &Reply::Busy),
            Request::Start(start) => self.start(id, &start),
            Request::Exec(exec) => self.exec(id, &exec, fds),
            Request::Attach { container, stdin } => self.attach(id, &container, stdin, fds),
            Request::Wait { container } => match self.containers.get_mut(&container) {
                Some(container) => match &container.phase {
                    crate::Phase::Exited { exit, .. } => {
                        let reply = Reply::Exited(exit.clone());
                        self.answer(id, &reply);
                    }
                    _ => container.waiters.push(id),
                },
                None => self.answer(id, &Reply::Unknown),
            },
            Request::Signal { container, signal } => {
                if signal == Signal::SIGKILL as i32 {
                    self.launches.iter().filter(|launch| launch.starts(&container)).for_each(Launch::abort);
                }
                let reply = self.containers.get(&container).map_or(Reply::Unknown, |found| found.signal(signal));
                self.answer(id, &reply);
            }
            Request::States => {
                let states = self.containers.iter().map(|(name, found)| (name.clone(), found.phase.clone()));
                let reply = Reply::States(states.collect());
                self.answer(id, &reply);
            }
            Request::Forget { container } => {
                if self.containers.get(&container).is_some_and(|found| !found.is_running()) {
                    self.containers.remove(&container);
                }
                self.answer(id, &Reply::Done);
            }
            Request::Stop => {
                self.stopping = Some(id);
                self.kill_all();
            }
            Request::Hold { within_ms, until_ms } => {
                let within = within_ms.map(|ms| uptime() + Duration::from_millis(ms));
                self.held = until_ms.map(Duration::from_millis).or(within);
                self.answer(id, &Reply::Done);
            }
        }
    }

    fn sessions(&self) -> usize {
        let attached: usize = self.containers.values().map(|container| container.attached.len()).sum();
        let begins = self.launches.iter().filter(|launch| launch.container.is_none()).count();
        self.execs.len() + attached + begins
    }

    fn start(&mut self, id: u64, start: &Start) {
        if self.containers.get(&start.container).is_some_and(Container::is_running) {
            return self.answer(id, &Reply::Done);
        }
        self.held = start.until_ms.map(Duration::from_millis).or(self.held);
        self.sandbox_cgroup = start.external.as_ref().and_then(|external| external.sandbox_cgroup.clone());
        // A restarted node asks again for what is under way.
        if let Some(launch) = self.launches.iter_mut().find(|launch| launch.starts(&start.container)) {
            self.clients.remove(&std::mem::replace(&mut launch.client, id));
        } else if let Err(error) = self.try_start(id, start) {
            self.answer(id, &Reply::Failed(error.to_string()));
        }
    }

    fn try_start(&mut self, id: u64, start: &Start) -> io::Result<()> {
        let log = LogWriter::open(&start.log, Rotation::default())?;
        let mut container = Container::new(start.container.clone(), log, start.cgroup.clone(), start.outlived);
        let stdio = if start.tty { None } else { Some(pipes(&mut container, start.stdin)?) };
        let (report, child) = report_pair()?;
        let group = Some(launch::start(start, stdio, &self.empty, &child)?);
        self.launches.push(Launch { report, client: id, container: Some(container), group });
        Ok(())
    }

    fn exec(&mut self, id: u64, exec: &Exec, fds: Vec<OwnedFd>) {
        if !self.containers.get(&exec.container).is_some_and(Container::is_running) {
            return self.answer(id, &Reply::Unknown);
        }
        let stdio = match (exec.tty, Stdio::try_from(fds)) {
            (true, _) => None,
            (false, Ok(stdio)) => Some(stdio),
            (false, Err(_)) => return self.answer(id, &Reply::Failed("expected three file descriptors".to_owned())),
        };
        match report_pair().and_then(|(report, child)| launch::exec(exec, stdio, &child).map(|()| report)) {
            Ok(report) => self.launches.push(Launch { report, client: id, container: None, group: None }),
            Err(error) => self.answer(id, &Reply::Failed(error.to_string())),
        }
    }

    /// A fork has told how it went, or has died.
    fn launched(&mut self, index: usize) {
        if index >= self.launches.len() {
            return;
        }
        let Launch { report, client, container, .. } = self.launches.remove(index);
        let (reply, mut fds) = match receive::<Reply>(report.as_fd()) {
            Ok(Some(told)) => told,
            _ => (Reply::Failed("the process that starts containers has died".to_owned()), Vec::new()),
        };
        match (container, &reply) {
            (Some(mut container), Reply::Running(pid)) => {
                container.started(*pid);
                if let Some(master) = fds.pop()
                    && set_nonblocking(&master).is_ok()
                {
                    container.stdin = master.try_clone().ok();
                    container.outputs.push((Stream::Stdout, master));
                }
                let name = container.name.clone();
                self.containers.insert(name, container);
                self.answer(client, &reply);
                self.resolve(*pid);
            }
            (None, Reply::Running(pid)) => self.exec_started(client, *pid, &reply, &fds),
            _ => self.answer(client, &reply),
        }
        if self.stopping.is_some() {
            self.kill_all();
        }
    }

    fn exec_started(&mut self, client: u64, pid: i32, reply: &Reply, fds: &[OwnedFd]) {
        let raw: Vec<_> = fds.iter().map(std::os::fd::AsRawFd::as_raw_fd).collect();
        let told = self.clients.get(&client).is_some_and(|socket| send(socket.as_fd(), reply, &raw).is_ok());
        if !told {
            end_session(pid);
            return;
        }
        self.execs.insert(pid, client);
        self.resolve(pid);
    }

    /// Collects every child that has ended.
    fn reap(&mut self) {
        while let Ok(Some(_)) = self.signals.read_signal() {}
        while let Some((pid, code, signal)) = collect_child() {
            for launch in &mut self.launches {
                launch.group.take_if(|group| group.as_raw() == pid);
            }
            self.strays.put(pid, code, signal);
            self.resolve(pid);
        }
    }

    /// Tells of the end of `pid`, where it has ended and something is known to be it.
    fn resolve(&mut self, pid: i32) {
        let container = self.containers.values_mut().find(|found| found.pid == pid && found.is_running());
        if let Some(container) = container {
            let Some((code, signal)) = self.strays.take(pid) else { return };
            let exit = container.ended(code, signal);
            let waiters = std::mem::take(&mut container.waiters);
            for client in waiters {
                self.answer(client, &Reply::Exited(exit.clone()));
            }
        } else if let Some(client) = self.execs.get(&pid).copied()
            && let Some((code, _)) = self.strays.take(pid)
        {
            self.execs.remove(&pid);
            self.answer(client, &Reply::ExecEnded(code));
        }
    }

    /// Answers and closes.
    fn answer(&mut self, client: u64, reply: &Reply) {
        if let Some(socket) = self.clients.remove(&client) {
            // The client may have gone; then nobody wants to know.
            let _ = send(socket.as_fd(), reply, &[]);
        }
    }

    fn gone(&mut self, client: u64) {
        self.clients.remove(&client);
        for container in self.containers.values_mut() {
            container.waiters.retain(|waiter| *waiter != client);
            container.attached.retain(|one| one.client != client);
        }
        let exec = self.execs.iter().find(|(_, owner)| **owner == client).map(|(pid, _)| *pid);
        if let Some(pid) = exec {
            self.execs.remove(&pid);
            end_session(pid);
        }
    }
}
