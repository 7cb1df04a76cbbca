//! `shoal log-pump WORD`: writes what containerd's shim hands over (standard output on descriptor 3, standard error on
//! 4) as a CRI log. It is started by containerd, so that output is kept while no node process runs. So it is also who ends a
//! container that must not run twice, where nobody puts that off any more. `clients` are those attached to the output.
//!
//! containerd gives no input to a container whose output goes to a program. For one that reads input the node starts
//! `shoal log-pump WORD fifos` itself, which reads named pipes instead.

mod clients;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::Mode;

use super::cri::Stream;
use super::writer::{LogWriter, Rotation};
use crate::{cgroup, uptime};
use clients::PumpClients;
use shoal_world::clock::{Clock as _, SystemClock};

/// The argument that makes it read named pipes.
pub const FROM_FIFOS: &str = "fifos";
/// Their names in [`Pumped::streams`].
pub const FIFOS: [&str; 2] = ["stdout", "stderr"];
/// Bytes that are read at once.
const READ_BYTES: usize = 16 << 10;

/// Longest wait while the container has an end, and while it has none: one may be written down later.
const LOOK_EVERY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// What it works on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pumped {
    /// The log.
    pub log: PathBuf,
    /// The file that says when the container is killed; see [`written`].
    pub until: PathBuf,
    /// The container's group.
    pub cgroup: PathBuf,
    /// Directory of the socket for clients, and of the named pipes.
    pub streams: PathBuf,
    /// The deadline in the run directory, which is renewed even if a write of `until` hangs.
    pub renewed: PathBuf,
}

impl Pumped {
    /// As one word: containerd gives no more in a known order.
    pub fn to_word(&self) -> OsString {
        let paths = [&self.log, &self.until, &self.cgroup, &self.streams, &self.renewed];
        paths.map(|path| path.as_os_str()).join(OsStr::new("\n"))
    }

    fn read(word: &OsStr) -> Option<Self> {
        let mut paths = word.as_bytes().split(|byte| *byte == b'\n').map(|path| PathBuf::from(OsStr::from_bytes(path)));
        Some(Self {
            log: paths.next()?,
            until: paths.next()?,
            cgroup: paths.next()?,
            streams: paths.next().unwrap_or_default(),
            renewed: paths.next().unwrap_or_default(),
        })
    }

    /// Kills the container where its time is over. Gives how long to wait at most.
    fn guard(&self) -> Duration {
        let Some(until) = std::fs::read(&self.until).ok().and_then(|bytes| read_time(&bytes)) else {
            return LOOK_EVERY.1;
        };
        let until = until.max(crate::fence::deadlines::read(&self.renewed).unwrap_or_default());
        let left = until.saturating_sub(uptime());
        if left.is_zero() {
            cgroup::kill_everything(&self.cgroup);
        }
        (left + Duration::from_millis(1)).min(LOOK_EVERY.0)
    }
}

/// A time of [`uptime`] as the file has it: whole milliseconds, little endian.
pub fn written(until: Duration) -> [u8; 8] {
    u64::try_from(until.as_millis()).unwrap_or(u64::MAX).to_le_bytes()
}

fn read_time(bytes: &[u8]) -> Option<Duration> {
    Some(Duration::from_millis(u64::from_le_bytes(bytes.try_into().ok()?)))
}

/// Runs the command; `args` are those after `log-pump`.
pub fn main(args: &[OsString]) -> ExitCode {
    let from_fifos = args.get(1).is_some_and(|word| word == FROM_FIFOS);
    match args.first().and_then(|word| Pumped::read(word)).map(|pumped| run(&pumped, from_fifos)) {
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) => {
            eprintln!("shoal log-pump: {error}");
            ExitCode::FAILURE
        }
        None => ExitCode::FAILURE,
    }
}

fn run(pumped: &Pumped, from_fifos: bool) -> io::Result<()> {
    ignore_sigterm()?;
    let mut writer = LogWriter::open(&pumped.log, Rotation::default())?;
    let mut clients = PumpClients::listen(&pumped.streams);
    let [stdout, stderr] = if from_fifos { named(pumped)? } else { inherited()? };
    let mut sources = vec![(Stream::Stdout, stdout), (Stream::Stderr, stderr)];
    let mut buffer = vec![0; READ_BYTES];
    while !sources.is_empty() || clients.are_behind() {
        let mut readable = wait(&sources, &mut clients, pumped.guard())?.into_iter();
        sources.retain(|(stream, fd)| {
            if !readable.next().unwrap_or(false) {
                return true;
            }
            let Some(bytes) = read(fd.as_fd(), &mut buffer) else { return false };
            // A full disk loses lines, but must not end or block the container.
            let _ = writer.write(SystemClock.now(), *stream, bytes);
            clients.write(*stream, bytes);
            true
        });
    }
    clients.finish();
    writer.finish(SystemClock.now())
}

/// Waits for output and serves clients. Answers which sources are to be read.
fn wait(sources: &[(Stream, OwnedFd)], clients: &mut PumpClients, patience: Duration) -> io::Result<Vec<bool>> {
    let behind = clients.are_behind();
    let sources = if behind { &[] } else { sources };
    let outputs = sources.iter().map(|(_, fd)| PollFd::new(fd.as_fd(), PollFlags::POLLIN));
    let mut fds: Vec<_> = outputs.chain(clients.interests()).collect();
    match poll(&mut fds, PollTimeout::try_from(patience).unwrap_or(PollTimeout::MAX)) {
        Err(nix::errno::Errno::EINTR) => return Ok(Vec::new()),
        other => other?,
    };
    let mut ready: Vec<bool> = fds.iter().map(|fd| fd.any().unwrap_or(false)).collect();
    if ready.split_off(sources.len()).contains(&true) || behind {
        clients.serve();
    }
    Ok(ready)
}

/// `None` at the source's end.
fn read<'a>(fd: BorrowedFd<'_>, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    match nix::unistd::read(fd, buffer) {
        Err(nix::errno::Errno::EINTR | nix::errno::Errno::EAGAIN) => Some(&[]),
        Ok(0) | Err(_) => None,
        Ok(count) => buffer.get(..count),
    }
}

/// Opens the named pipes and goes on in the background: the exit of the first process tells the node that they are read.
fn named(pumped: &Pumped) -> io::Result<[OwnedFd; 2]> {
    let [stdout, stderr] =
        FIFOS.map(|name| open(&pumped.streams.join(name), OFlag::O_RDONLY | OFlag::O_NONBLOCK, Mode::empty()));
    let sources = [stdout?, stderr?];
    // `poll` reports the end of a named pipe only to a reader that has seen a writer, and the node may have died by now.
    for name in FIFOS {
        open(&pumped.streams.join(name), OFlag::O_WRONLY | OFlag::O_NONBLOCK, Mode::empty())?;
    }
    nix::unistd::daemon(true, false)?;
    Ok(sources)
}

/// containerd sends SIGTERM when the container is deleted; the end of the output comes then too, and is what counts.
fn ignore_sigterm() -> io::Result<()> {
    use nix::sys::signal::{SigHandler, Signal, signal};
    // SAFETY: no handler runs; the signal is only ignored.
    unsafe { signal(Signal::SIGTERM, SigHandler::SigIgn) }?;
    Ok(())
}

fn inherited() -> io::Result<[OwnedFd; 2]> {
    for fd in 3..6 {
        // SAFETY: fcntl only looks at the number; this says whether the descriptor is open.
        if unsafe { nix::libc::fcntl(fd, nix::libc::F_GETFD) } < 0 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "this command must be started by containerd's shim",
            ));
        }
    }
    // SAFETY: the descriptors are open (checked above) and nothing else in this fresh process owns them.
    let [stdout, stderr, ready] = [3, 4, 5].map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
    // Closing it tells the shim that it may start the container.
    drop(ready);
    Ok([stdout, stderr])
}
