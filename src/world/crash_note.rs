//! Records what a thread was doing when it ended the process by an abort, a stack overflow or a memory fault.
//!
//! Only the failing thread's own note is written, and only if the kernel or that thread raised the signal. A kill, a
//! power cut or a crash of another thread therefore blames no work. Nothing is written while the process is healthy.

use std::cell::Cell;
use std::ffi::{CString, c_int, c_void};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::FromRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

const FATAL_SIGNALS: [Signal; 3] = [Signal::SIGABRT, Signal::SIGSEGV, Signal::SIGILL];

struct Installed {
    path: CString,
    /// These include the standard library's handler, which reports a stack overflow.
    previous: Vec<(Signal, SigAction)>,
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

thread_local! {
    /// Points to the `&dyn Display` of the innermost [`during`], or is null.
    static NOTE: Cell<*const c_void> = const { Cell::new(std::ptr::null()) };
}

/// Makes a crash within [`during`] write its note to `path`. Only the first call of a process has an effect.
pub fn install(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let action = SigAction::new(SigHandler::SigAction(on_fatal_signal), SaFlags::SA_ONSTACK, SigSet::empty());
    // SAFETY: the handler calls only async-signal-safe functions.
    let replace = |signal| unsafe { sigaction(signal, &action) }.ok().map(|previous| (signal, previous));
    INSTALLED.get_or_init(|| Installed { path, previous: FATAL_SIGNALS.into_iter().filter_map(replace).collect() });
    Ok(())
}

/// Calls `work`. A signal handler formats `note`, so that must neither allocate nor lock.
pub fn during<T>(note: &dyn Display, work: impl FnOnce() -> T) -> T {
    struct Restore(*const c_void);
    impl Drop for Restore {
        fn drop(&mut self) {
            NOTE.set(self.0);
        }
    }
    let _restore = Restore(NOTE.replace((&raw const note).cast()));
    // The compiler must not delay the store, which only the signal handler reads.
    std::sync::atomic::compiler_fence(std::sync::atomic::Ordering::SeqCst);
    work()
}

extern "C" fn on_fatal_signal(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    let Some(installed) = INSTALLED.get() else { return };
    // SAFETY: the kernel passes a valid `info`. `NOTE` is null or points into a live frame of this thread. All system
    // calls here are async-signal-safe.
    unsafe {
        let is_fault = (*info).si_code > 0;
        let is_own = is_fault || (*info).si_pid() == libc::getpid();
        if let Some(note) = NOTE.get().cast::<&dyn Display>().as_ref().filter(|_| is_own) {
            // Of two threads that crash together, the first one writes.
            let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL | libc::O_CLOEXEC;
            let descriptor = libc::open(installed.path.as_ptr(), flags, 0o600);
            if descriptor >= 0 {
                let _ = writeln!(File::from_raw_fd(descriptor), "{note}");
            }
        }
        for (signal, previous) in &installed.previous {
            let _ = sigaction(*signal, previous);
        }
        // A fault repeats when this handler returns.
        if !is_fault {
            libc::raise(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    fn recurse(depth: u64) -> u64 {
        if std::hint::black_box(depth) == u64::MAX { 0 } else { std::hint::black_box(recurse(depth + 1)) + 1 }
    }

    fn crash(how: &str) {
        install(Path::new("note")).unwrap();
        during(&"finished work", || ());
        if how == "afterwards" {
            std::process::abort();
        }
        during(&"the work", || match how {
            "abort" => std::process::abort(),
            "overflow" => _ = recurse(0),
            "other thread" => _ = std::thread::spawn(|| recurse(0)).join(),
            // The kernel prefers the thread whose ID is named.
            _ => _ = Command::new("sh").arg("-c").arg(format!("kill -ABRT {}", nix::unistd::gettid())).status(),
        });
    }

    #[test]
    fn crash_note_blames_only_the_work_that_crashed() {
        if let Ok(how) = std::env::var("SHOAL_TEST_CRASH") {
            return crash(&how);
        }
        for (how, is_blamed) in
            [("abort", true), ("overflow", true), ("other thread", false), ("kill", false), ("afterwards", false)]
        {
            let directory = tempfile::tempdir().unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("crash_note_blames").env("SHOAL_TEST_CRASH", how).current_dir(&directory);
            assert_eq!(child.output().unwrap().status.signal(), Some(libc::SIGABRT), "{how}");
            let note = std::fs::read_to_string(directory.path().join("note")).ok();
            assert_eq!(note.as_deref(), is_blamed.then_some("the work\n"), "{how}");
        }
    }
}
