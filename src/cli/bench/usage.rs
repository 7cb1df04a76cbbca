//! What the kernel has counted of the bench's processes and of its network (`proc_pid_stat(5)`, `proc_net(5)`).

use std::io;

use tokio::time::Instant;

/// Of some processes together.
#[derive(Default)]
struct Processes {
    /// Hundredths of a second on a processor.
    ticks: f64,
    resident_kb: f64,
}

/// At one moment.
pub struct KernelCounts {
    at: Instant,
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

    /// What was used since `before`.
    pub fn print(&self, before: &Self, workers: u16, replicas: u16) {
        let seconds = (self.at - before.at).as_secs_f64();
        let line = |who: &str, now: &Processes, before: &Processes, count: f64| {
            let (memory, busy) = (now.resident_kb / 1024.0 / count, (now.ticks - before.ticks) / seconds / count);
            println!("{who:<29} {memory:.1} MB, {busy:.2} % of a core");
        };
        line("at rest, a worker", &self.workers, &before.workers, workers.into());
        line("at rest, all replicas", &self.replicas, &before.replicas, 1.0);
        let each = seconds * f64::from(workers + replicas);
        let (bytes, packets) = ((self.bytes - before.bytes) / each, (self.packets - before.packets) / each);
        println!("at rest, a node sends         {bytes:.0} bytes/s in {packets:.0} packets/s");
    }
}

fn processes(ids: &[u32]) -> io::Result<Processes> {
    let mut sum = Processes::default();
    for id in ids {
        let stat = format!("/proc/{id}/stat");
        sum.ticks += number(&stat, ")", 11)? + number(&stat, ")", 12)?;
        sum.resident_kb += number(&format!("/proc/{id}/status"), "VmRSS:", 0)?;
    }
    Ok(sum)
}

/// The `nth` word behind the last `mark` of a file.
fn number(path: &str, mark: &str, nth: usize) -> io::Result<f64> {
    let text = std::fs::read_to_string(path)?;
    let number = text.rsplit_once(mark).and_then(|(_, rest)| rest.split_whitespace().nth(nth)?.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("{path} has no number behind {mark:?}")))
}
