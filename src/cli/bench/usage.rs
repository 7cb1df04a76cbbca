//! What the kernel has counted of the bench's processes and of its network (`clock_getcpuclockid(3)`, `proc_pid_status(5)`, `proc_net(5)`).

use std::io;
use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::figures::{Figure, Figures};

/// Of some processes together.
#[derive(Default)]
struct Processes {
    /// Hundredths of a second on a processor.
    ticks: f64,
    resident_kb: f64,
}

/// At one moment.
pub struct KernelCounts {
    pub at: Instant,
    workers: Processes,
    replicas: Processes,
    bytes: f64,
    packets: f64,
}

impl KernelCounts {
    /// Of this process, which has the workers, and those of the `replicas`.
    pub fn of(replicas: &[u32]) -> io::Result<Self> {
        let (workers, replicas) = (processes(&[std::process::id()])?, processes(replicas)?);
        let sent = |nth| number("/proc/thread-self/net/dev", "lo:", nth);
        Ok(Self { at: Instant::now(), workers, replicas, bytes: sent(0)?, packets: sent(1)? })
    }

    /// The time between both.
    pub fn seconds_since(&self, before: &Self) -> f64 {
        (self.at - before.at).as_secs_f64()
    }

    /// Time on a processor since `before`: of all workers, and of all replicas.
    pub fn processor_seconds_since(&self, before: &Self) -> [f64; 2] {
        [self.workers.ticks - before.workers.ticks, self.replicas.ticks - before.replicas.ticks]
            .map(|ticks| ticks / 100.0)
    }

    /// The share of a core that all workers and all replicas have used since `before`.
    pub fn load_since(&self, before: &Self) -> [f64; 2] {
        self.processor_seconds_since(before).map(|busy| busy / self.seconds_since(before))
    }

    /// Notes what was used since `before`, as that of a cluster at rest.
    pub fn note_rest(&self, before: &Self, workers: u16, replicas: u16, figures: &mut Figures) {
        let (seconds, count) = (self.seconds_since(before), f64::from(workers));
        let [of_workers, of_replicas] = self.load_since(before).map(|load| load * 100.0);
        figures.note(Figure::Worker, &[self.workers.resident_kb / 1024.0 / count, of_workers / count]);
        figures.note(Figure::Replicas, &[self.replicas.resident_kb / 1024.0, of_replicas]);
        let each = seconds * f64::from(workers + replicas);
        figures.note(Figure::Traffic, &[(self.bytes - before.bytes) / each, (self.packets - before.packets) / each]);
    }
}

/// Megabytes that a process has resident, those of them that are no file's, and the percent of a core that it takes for a while.
pub async fn of_process(id: u32, during: Duration) -> io::Result<[f64; 3]> {
    let (before, began) = (processes(&[id])?, Instant::now());
    tokio::time::sleep(during).await;
    let (after, anonymous_kb) = (processes(&[id])?, anonymous_kb(id)?);
    Ok([
        after.resident_kb / 1024.0,
        anonymous_kb / 1024.0,
        (after.ticks - before.ticks) / began.elapsed().as_secs_f64(),
    ])
}

/// What a process has resident that is no file's.
pub fn anonymous_kb(id: u32) -> io::Result<f64> {
    number(&format!("/proc/{id}/status"), "RssAnon:", 0)
}

fn processes(ids: &[u32]) -> io::Result<Processes> {
    let mut sum = Processes::default();
    for id in ids {
        let busy = clock_gettime(clock_getcpuclockid(Pid::from_raw(id.cast_signed()))?)?;
        sum.ticks += Duration::from(busy).as_secs_f64() * 100.0;
        sum.resident_kb += number(&format!("/proc/{id}/status"), "VmRSS:", 0)?;
    }
    Ok(sum)
}

/// The `nth` word behind the last `mark` of a file.
fn number(path: &str, mark: &str, nth: usize) -> io::Result<f64> {
    let text = std::fs::read_to_string(path)?;
    let number = text.rsplit_once(mark).and_then(|(_, rest)| rest.split_whitespace().nth(nth)?.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("failed to parse {path}: no number after {mark:?}")))
}
