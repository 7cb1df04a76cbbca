//! Child processes that the kernel kills when this process exits.
//!
//! `PR_SET_PDEATHSIG` fires when the *thread* that spawned the child exits (see prctl(2)). A Tokio worker thread can exit
//! at any time: `block_in_place` turns it into a blocking thread, which expires when idle. Async code must therefore use
//! [`BoundChild`]. Code that blocks until its child has exited needs only [`kill_with_thread`].

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};
use std::sync::mpsc;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use tokio::process::Child;
use tokio::runtime::Handle;

/// A child process that is killed when this value is dropped or this process exits.
pub(crate) struct BoundChild {
    pub(crate) process: Child,
    /// The child's parent thread exits when this is dropped.
    _release: mpsc::Sender<()>,
}

impl BoundChild {
    /// Spawns `command` from a new thread. Blocks until the program is executed, as [`Command::spawn`] does.
    ///
    /// Each child has its own thread, because a shared thread would not be in the namespaces of the caller.
    pub(crate) fn spawn(mut command: Command) -> io::Result<Self> {
        kill_with_thread(&mut command);
        let runtime = Handle::try_current().map_err(io::Error::other)?;
        let (report, spawned) = mpsc::sync_channel(1);
        let (release, released) = mpsc::channel::<()>();
        std::thread::Builder::new().name("shoal-parent".into()).spawn(move || {
            let _context = runtime.enter();
            let _ = report.send(tokio::process::Command::from(command).kill_on_drop(true).spawn());
            let _ = released.recv();
        })?;
        let process = spawned.recv().map_err(|_| io::Error::other("the thread that spawns the program panicked"))??;
        Ok(Self { process, _release: release })
    }

    /// Waits for the child to exit, and collects the streams that are piped.
    pub(crate) async fn wait_with_output(self) -> io::Result<Output> {
        self.process.wait_with_output().await
    }
}

/// Makes the kernel kill the child of `command` when the thread that spawns it exits.
pub(crate) fn kill_with_thread(command: &mut Command) -> &mut Command {
    // SAFETY: one system call, which takes no lock and allocates nothing.
    unsafe { command.pre_exec(|| Ok(set_pdeathsig(Signal::SIGKILL)?)) }
}

/// Runs `job` on a new thread in the current runtime's context, and returns after that thread has exited.
#[cfg(test)]
pub(crate) fn run_on_short_lived_thread<T: Send>(job: impl FnOnce() -> T + Send) -> T {
    let runtime = Handle::current();
    let run = || {
        let _context = runtime.enter();
        (job(), std::fs::canonicalize("/proc/thread-self").unwrap())
    };
    let (result, task) = std::thread::scope(|scope| scope.spawn(run).join().unwrap());
    // `join` returns before the kernel sends the parent-death signals. The entry in `/proc` is removed after them.
    while task.exists() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    result
}
