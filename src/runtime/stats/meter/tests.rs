//! The meter on files in the formats of cgroup v1 and v2, and on the kernel's own cgroups.

use std::fs;
use std::process::Command;

use super::*;
use crate::cgroup;
use crate::stats::{DeviceStats, GroupLimits, MemoryStats};

const V1: &[(&str, &str, &str)] = &[
    ("cpuacct", "cpuacct.usage", "3000000000\n"),
    ("cpuacct", "cpuacct.stat", "user 200\nsystem 100\n"),
    ("cpuacct", "cgroup.procs", "41\n42\n"),
    ("cpu", "cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 5000\n"),
    ("cpu", "cpu.shares", "2\n"),
    ("cpu", "cpu.cfs_quota_us", "50000\n"),
    ("cpu", "cpu.cfs_period_us", "100000\n"),
    ("memory", "memory.usage_in_bytes", "1000\n"),
    ("memory", "memory.max_usage_in_bytes", "1200\n"),
    ("memory", "memory.failcnt", "6\n"),
    ("memory", "memory.limit_in_bytes", "9223372036854771712\n"),
    ("memory", "memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"),
    ("memory", "memory.stat", "total_cache 400\ntotal_rss_huge 7\ntotal_rss 600\ntotal_inactive_file 300\n"),
    ("pids", "pids.current", "5\n"),
    ("pids", "pids.max", "100\n"),
    ("blkio", "blkio.throttle.io_service_bytes_recursive", "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\nTotal 30\n"),
    ("blkio", "blkio.throttle.io_serviced_recursive", "8:0 Read 1\n8:0 Write 2\n8:0 Total 3\nTotal 3\n"),
];

const V2: &[(&str, &str, &str)] = &[
    (
        "",
        "cpu.stat",
        "usage_usec 3000000\nuser_usec 2000000\nsystem_usec 1000000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 5\n",
    ),
    ("", "cgroup.procs", "41\n42\n"),
    ("", "cpu.weight", "1\n"),
    ("", "cpu.max", "50000 100000\n"),
    ("", "memory.current", "1000\n"),
    ("", "memory.peak", "1200\n"),
    ("", "memory.max", "max\n"),
    ("", "memory.events", "low 0\nhigh 0\nmax 6\noom 2\noom_kill 1\n"),
    ("", "memory.stat", "anon_thp 7\nanon 600\nfile 400\ninactive_file 300\n"),
    ("", "pids.current", "5\n"),
    ("", "pids.max", "100\n"),
    ("", "io.stat", "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n"),
];

const PROC: &[(&str, &str)] = &[
    ("stat", "cpu  10 0 5 900 9 1 1 0\ncpu0 5 0 2 450 4 0 0 0\ncpu1 5 0 3 450 5 1 1 0\nintr 1\n"),
    ("meminfo", "MemTotal:   100 kB\nMemFree:   10 kB\nMemAvailable:   60 kB\n"),
    ("diskstats", "   8       0 sda 1 2 3\n"),
    ("41/net/dev", "Inter-| Receive\n lo: 1 1 0 0 0 0 0 0 1 1 0 0\n eth0: 70 7 0 1 0 0 0 0 80 8 2 0 0 0 0 0\n"),
    ("self/net/dev", "veth12: 1 1 0 0 0 0 0 0 1 1 0 0\nenp1s0: 1 1 0 0 0 0 0 0 1 1 0 0\n"),
];

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn pod() -> PodRuntimeSpec {
    let spec = serde_json::json!({
        "pod_uid": "u", "namespace": "ns", "name": "web", "hostname": "web", "network_namespace": "/n",
        "host_pid": false, "cgroup": "podu",
    });
    serde_json::from_value(spec).unwrap()
}

#[test]
fn stats_are_the_same_on_both_cgroup_versions() {
    for (is_v2, table) in [(false, V1), (true, V2)] {
        let directory = tempfile::tempdir().unwrap();
        let files = KernelFiles { cgroups: directory.path().join("c"), proc: directory.path().join("p"), is_v2 };
        for (controller, file, text) in table {
            write(&files.directory(controller, Path::new("pods/podu/app.3")).join(file), text);
            let exited = if ["cgroup.procs", "pids.current"].contains(file) { "" } else { text };
            write(&files.directory(controller, Path::new("pods/podu/init.0")).join(file), exited);
        }
        PROC.iter().for_each(|(file, text)| write(&files.proc.join(file), text));
        let meter = Meter::new(files, Path::new("pods"), || Duration::ZERO);
        meter.add(&pod());

        let node = meter.read(StatsDetail::Full);
        let memory = MemoryStats {
            usage_bytes: 1_000,
            working_set_bytes: 700,
            rss_bytes: 600,
            cache_bytes: 400,
            max_usage_bytes: 1_200,
            failures: 6,
            ..MemoryStats::default()
        };
        let group = GroupStats {
            path: "/pods/podu/app.3".into(),
            cpu_read_at: Some(Duration::ZERO),
            cpu_nanos: 3_000_000_000,
            cpu_user_nanos: 2_000_000_000,
            cpu_system_nanos: 1_000_000_000,
            cpu_periods: 9,
            cpu_throttled_periods: 4,
            cpu_throttled_nanos: 5_000,
            memory: Some(memory),
            oom_kills: 1,
            threads: 5,
            processes: 2,
            devices: vec![DeviceStats {
                device: "/dev/sda".into(),
                read_bytes: 10,
                written_bytes: 20,
                reads: 1,
                writes: 2,
            }],
            limits: GroupLimits {
                cpu_shares: 2,
                cpu_quota_us: 50_000,
                cpu_period_us: 100_000,
                memory_bytes: 0,
                threads: 100,
            },
        };
        assert_eq!(node.pods[0].containers, BTreeMap::from([("app".to_owned(), ContainerStats { attempt: 3, group })]));
        let [eth0] = node.pods[0].interfaces.as_slice() else { panic!("{node:?}") };
        assert_eq!((eth0.received.bytes, eth0.received.dropped, eth0.sent.bytes, eth0.sent.errors), (70, 1, 80, 2));
        assert_eq!((node.cpus, node.machine.cpu_nanos), (2, 170_000_000));
        assert_eq!(node.machine.memory.unwrap().working_set_bytes, 40 << 10);
        assert_eq!(node.interfaces.iter().map(|one| &*one.name).collect::<Vec<_>>(), ["enp1s0"]);
    }
}

#[test]
fn stats_include_a_container_whose_processes_are_in_nested_cgroups() {
    let directory = tempfile::tempdir().unwrap();
    let files = KernelFiles { cgroups: directory.path().join("c"), proc: directory.path().join("p"), is_v2: true };
    for (controller, file, text) in V2.iter().filter(|(_, file, _)| *file != "cgroup.procs") {
        write(&files.directory(controller, Path::new("pods/podu/app.0")).join(file), text);
    }
    let meter = Meter::new(files, Path::new("pods"), || Duration::ZERO);
    meter.add(&pod());
    assert_eq!(meter.read(StatsDetail::Cpu).pods[0].containers["app"].group.cpu_nanos, 3_000_000_000);
}

#[test]
fn stats_follow_a_container_through_its_restart() {
    let root = PathBuf::from(format!("/shoal-test-{}-meter", std::process::id()));
    let meter = Meter::new(KernelFiles::of_host(cgroup::is_v2()), &root, crate::uptime);
    meter.add(&pod());
    let mut seen = vec![meter.read(StatsDetail::Cpu).pods];
    for attempt in ["app.0", "app.1"] {
        let group = root.join("podu").join(attempt);
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        cgroup::enter(&group, child.id()).unwrap();
        seen.push(meter.read(StatsDetail::Cpu).pods);
        child.kill().unwrap();
        child.wait().unwrap();
        cgroup::remove(&group).unwrap();
    }
    seen.push(meter.read(StatsDetail::Cpu).pods);
    cgroup::remove(&root).unwrap();
    let attempts: Vec<_> = seen.iter().map(|pods| pods.first().map(|pod| pod.containers["app"].attempt)).collect();
    assert_eq!(attempts, [None, Some(0), Some(1), None]);
}
