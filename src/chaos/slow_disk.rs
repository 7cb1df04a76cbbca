//! A slow disk: `strace` delays the return of every `fsync` and `fdatasync` of a machine's processes.
//!
//! Unlike a frozen file system or a throttled device, this needs no kernel module and ends when the tracer dies.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::processes;
use super::test_bed::Plot;
use super::test_bed::program::within;
use shoal_cli::failure::Failure;

/// How long `strace` may take to attach, and the interval between checks.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// The tracer of one machine. Dropping it removes the delay.
pub struct SlowDisk {
    tracer: Child,
    trace: PathBuf,
}

impl SlowDisk {
    /// Attaches to the machine's processes and containers, and waits until the node process `node` is traced.
    ///
    /// # Errors
    /// If `strace` cannot be started or cannot attach.
    pub async fn start(plot: &Plot, node: u32, delay: Duration) -> Result<Self, Failure> {
        let trace = plot.dir.join("syncs.trace");
        let mut command = within(&plot.namespace, Path::new("strace"))?;
        command.args(["-f", "-b", "execve", "-qq", "-e", "signal=none", "-e", "trace=fsync,fdatasync", "-e"]);
        command.arg(format!("inject=fsync,fdatasync:delay_exit={}", delay.as_micros())).arg("-o").arg(&trace);
        command.args(processes::of_machine(&plot.namespace, true)?.iter().map(|pid| format!("-p{pid}")));
        let slow = Self { tracer: command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?, trace };
        let traced = format!("TracerPid:\t{}\n", slow.tracer.id());
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while !std::fs::read_to_string(format!("/proc/{node}/status"))?.contains(&traced) {
            if Instant::now() > deadline {
                return Err(Failure::new(format!("strace did not attach to the node process of {}", plot.name)));
            }
            sleep(POLL).await;
        }
        Ok(slow)
    }

    /// Removes the delay; returns the number of syncs that were delayed.
    pub fn finish(self) -> usize {
        let trace = self.trace.clone();
        drop(self);
        std::fs::read_to_string(trace).map_or(0, |text| text.matches("(DELAYED)").count())
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // The kernel detaches and resumes all tracees when their tracer exits.
        let _ = self.tracer.kill();
        let _ = self.tracer.wait();
    }
}
