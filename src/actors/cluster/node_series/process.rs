//! The standard `process_*` metrics of Prometheus' client libraries, read from `/proc`.

use std::{fmt, fs};

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// `USER_HZ`, the unit of the times in `/proc`, on amd64 and arm64.
const TICKS_PER_SECOND: f64 = 100.0;

/// Omits each value that cannot be read.
pub fn encode(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let [stat, status, limits, system] = ["/proc/self/stat", "/proc/self/status", "/proc/self/limits", "/proc/stat"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    if let Some((user, kernel)) = stat_field(&stat, 14).zip(stat_field(&stat, 15)) {
        let help = "User and system CPU time of the node process in seconds.";
        let metric = encoder.encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?;
        ConstCounter::new((user + kernel) / TICKS_PER_SECOND).encode(metric)?;
    }
    let bytes = |key: &str| number_after(&status, key).map(|kibibytes| kibibytes * 1024.0);
    let started = number_after(&system, "btime").zip(stat_field(&stat, 22));
    let started = started.map(|(boot, ticks)| boot + ticks / TICKS_PER_SECOND);
    let open_files = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as f64);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory of the node process in bytes.", bytes("VmRSS:")),
        ("process_virtual_memory_bytes", "Virtual memory of the node process in bytes.", bytes("VmSize:")),
        ("process_start_time_seconds", "Unix time at which the node process started.", started),
        ("process_open_fds", "Number of open file descriptors.", open_files),
        ("process_max_fds", "Maximum number of open file descriptors.", number_after(&limits, "Max open files")),
        ("process_threads", "Number of threads of the node process.", number_after(&status, "Threads:")),
    ] {
        if let Some(value) = value {
            ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
    }
    Ok(())
}

/// A field by its number in proc_pid_stat(5). Field 2, the command, may contain spaces and parentheses.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number.checked_sub(3)?)?.parse().ok()
}

fn number_after(text: &str, key: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_parse_the_files_of_proc() {
        let stat = "7 (a) b) S 4 5 6 7 8 9 10 11 12 13 14 15";
        assert_eq!([14, 15, 16].map(|number| stat_field(stat, number)), [Some(14.0), Some(15.0), None]);
        let limits = "Max processes  unlimited  unlimited\nMax open files  1024  4096  files\n";
        assert_eq!(["Max open files", "Max processes"].map(|key| number_after(limits, key)), [Some(1024.0), None]);
    }
}
