//! What a container's processes find as they begin, and how they end.

use std::process::Command;
use std::time::Duration;

use nix::sys::stat::{Mode, umask};
use shoal::runtime::ExecSpec;
use shoal::runtime::container::{Mount, MountPropagation, Resources, Security};

use super::Bed;
use super::scenarios::{PATIENCE, finished, output, shell, started, waited};

/// Whatever the node was started with: its mask, its limits.
pub async fn begin_as_other_runtimes_begin_them(bed: &Bed) {
    // The mask belongs to the process: an overlapping test would save 077, and restore that.
    static MASK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let mask = MASK.lock().await;
    let before = umask(Mode::from_bits_truncate(0o077));
    let (_, text) = output(bed, &shell(bed, "begins", "umask; ulimit -n; touch /tmp/x; ls -l /tmp/x")).await;
    umask(before);
    drop(mask);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], "0022", "{text}");
    // CRI has no field for this limit, so a container inherits the daemon's.
    let most = if bed.runtime.name() == "cri" { u64::MAX } else { 65_536 };
    assert!(lines[1].parse::<u64>().is_ok_and(|files| (1_024..=most).contains(&files)), "{text}");
    assert!(lines[2].starts_with("-rw-r--r--"), "{text}");

    let spec = shell(bed, "terminals", "sleep 1000");
    started(bed, &spec).await;
    let exec =
        |tty| ExecSpec { command: ["sh", "-c", "echo \"<$TERM>\""].map(str::to_owned).into(), tty, stdin: false };
    for (tty, expect) in [(true, "<xterm>\r\n"), (false, "<>\n")] {
        let session = bed.runtime.exec(&spec.id, &exec(tty)).await.unwrap();
        assert_eq!(finished(session, b"").await.1, expect);
    }
    bed.runtime.remove_sandbox("terminals").await.unwrap();
}

/// The image says SIGRTMIN+3, which is 37.
pub async fn end_by_the_signal_of_their_image(bed: &Bed) {
    let spec =
        shell(bed, "asked", "trap 'exit 7' 37; trap 'exit 8' TERM; touch /tmp/ready; while :; do sleep 0.05; done");
    started(bed, &spec).await;
    let is_ready = ExecSpec { command: ["ls", "/tmp/ready"].map(str::to_owned).into(), tty: false, stdin: false };
    while finished(bed.runtime.exec(&spec.id, &is_ready).await.unwrap(), b"").await.0 != 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bed.runtime.stop(&spec.id).await.unwrap();
    assert_eq!(waited(bed, &spec).await.code, 7, "{}", bed.runtime.name());
    bed.runtime.stop(&spec.id).await.expect("asking what has ended is fine");
    bed.runtime.remove_sandbox("asked").await.unwrap();
}

/// Processes of the machine with this word in their command line.
fn with(word: &str) -> usize {
    let all = Command::new("ps").args(["-eo", "args"]).output().unwrap();
    String::from_utf8_lossy(&all.stdout).lines().filter(|line| line.contains(word) && !line.contains("ps -eo")).count()
}

async fn none_with(word: &str, what: &str) {
    let gone = async {
        while with(word) > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, gone).await.unwrap_or_else(|_| panic!("{what} goes on"));
}

/// In the node's process namespace nobody ends them but the runtime; and a command that is given up takes its children with it.
pub async fn do_not_outlive_their_container(bed: &Bed) {
    // The tests of the other runtimes run at the same time, and `ps` shows their processes too.
    let mark: u32 = bed.runtime.name().bytes().map(u32::from).sum();
    let [left, abandoned] = [98761, 98762].map(|seconds| format!("{seconds}{mark:04}"));
    let mut spec = shell(bed, "outlived", &format!("sleep {left} & sleep 0.2"));
    spec.sandbox.host_pid = true;
    started(bed, &spec).await;
    waited(bed, &spec).await;
    if bed.runtime.name() == "embedded" {
        assert_eq!(with(&left), 0, "its end is told when all of it has ended");
    }
    bed.runtime.remove_sandbox("outlived").await.unwrap();
    none_with(&left, "what a container has left").await;

    let spec = shell(bed, "given-up", "sleep 1000");
    started(bed, &spec).await;
    let script = format!("sleep {abandoned} & sleep {abandoned}; true");
    let exec = ExecSpec { command: ["sh", "-c", &script].map(str::to_owned).into(), tty: false, stdin: false };
    let session = bed.runtime.exec(&spec.id, &exec).await.unwrap();
    while with(&format!("sleep {abandoned}")) < 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(session);
    if bed.runtime.name() == "embedded" {
        none_with(&abandoned, "a child of a command that nobody waits for").await;
    }
    bed.runtime.remove_sandbox("given-up").await.unwrap();
}

/// A shim runs so many commands at once and refuses more; it still answers for its pod.
pub async fn hundreds_of_commands_hold_nothing_up(bed: &Bed) {
    if bed.runtime.name() != "embedded" {
        return;
    }
    let spec = shell(bed, "crowded", "sleep 1000");
    started(bed, &spec).await;
    let exec = ExecSpec { command: ["sleep", "1000"].map(str::to_owned).into(), tty: false, stdin: false };
    let mut sessions = Vec::new();
    for _ in 0..320 {
        match bed.runtime.exec(&spec.id, &exec).await {
            Err(shoal::runtime::Error::Busy(_)) => {}
            other => sessions.push(other.unwrap().exit),
        }
    }
    assert_eq!(sessions.len(), 128);
    assert_eq!(output(bed, &shell(bed, "beside", "echo runs")).await.1, "runs\n");
    bed.runtime.remove_sandbox("crowded").await.unwrap();
}

/// What a pod uses is known, and its group has what its containers ask for.
pub async fn are_counted(bed: &Bed) {
    let mut spec = shell(bed, "counted", "while :; do :; done & sleep 1000");
    spec.sandbox.resources =
        Resources { cpu_request_millis: 250, memory_limit_bytes: 64 << 20, ..Resources::default() };
    started(bed, &spec).await;
    let has_run = async {
        loop {
            let used = bed.runtime.usage("counted").await.unwrap();
            if used.containers.get("main").is_some_and(|main| main.cpu_nanos > 50_000_000 && main.processes >= 2) {
                return used;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let used = tokio::time::timeout(PATIENCE, has_run).await.expect("CPU time and processes are counted");
    let main = used.containers["main"];
    assert!(main.memory_bytes > 0, "{used:?}");
    assert!(used.whole.cpu_nanos >= main.cpu_nanos, "{used:?}");
    let group = std::path::Path::new("/sys/fs/cgroup/memory").join(&bed.cgroup).join("burstable/podcounted");
    if group.exists() {
        let read = |path: std::path::PathBuf| std::fs::read_to_string(path).unwrap().trim().to_owned();
        assert_eq!(read(group.join("memory.limit_in_bytes")), (64 << 20).to_string());
        let class = std::path::Path::new("/sys/fs/cgroup/cpu").join(&bed.cgroup).join("burstable");
        assert_eq!([read(class.join("podcounted/cpu.shares")), read(class.join("cpu.shares"))], ["256", "256"]);
    }
    bed.runtime.remove_sandbox("counted").await.unwrap();
}

/// A working directory that nobody has made, in a volume, for a user without rights there.
pub async fn work_where_they_are_told(bed: &Bed) {
    let volume = bed.path("work");
    std::fs::create_dir_all(&volume).unwrap();
    let mut spec = shell(bed, "works", "readlink /proc/self/cwd");
    spec.mounts = vec![Mount {
        source: volume.clone(),
        destination: "/data".into(),
        read_only: false,
        read_only_below: false,
        empty_dir: false,
        image: None,
        relabel: false,
        relabel_shared: false,
        propagation: MountPropagation::Private,
    }];
    spec.working_dir = "/data/deep/er".into();
    spec.security = Security { run_as_user: Some(101), ..Security::default() };
    assert_eq!(output(bed, &spec).await.1, "/data/deep/er\n", "{}", bed.runtime.name());
    assert!(volume.join("deep/er").is_dir());
}
