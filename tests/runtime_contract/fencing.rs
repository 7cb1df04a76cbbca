//! Fenced pods stop while the file system of the data directory is frozen.

use std::fs;
use std::io::Read as _;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal::runtime::cri::CriRuntime;
use shoal::runtime::hollow::{Hollow, HollowMachine, MachineOptions};
use shoal::runtime::{ContainerSpec, cgroup};
use tokio::time::{sleep, timeout};

use super::scenarios::{log, shell, started, waited};
use super::{Bed, cri, daemon, embedded_options, frozen, handlers, world};

const PATIENCE: Duration = Duration::from_secs(60);
/// Each line blocks the log's writer on a frozen file system.
const SCRIPT: &str = "while :; do echo alive; sleep 0.2; done";

/// A loop file system at `data`.
struct DataDisk(PathBuf);

/// A process that thaws the file system when its input closes, even if the test is killed.
struct DiskFreeze(Child);

impl DataDisk {
    fn mount(root: &Path) -> Self {
        let script = "mkdir data; mkfs.ext4 -q -O ^has_journal disk 1G; mount -o loop,noinit_itable disk data";
        assert!(Command::new("sh").args(["-ec", script]).current_dir(root).status().unwrap().success());
        Self(root.join("data"))
    }

    async fn freeze(&self) -> DiskFreeze {
        let script = "trap '' PIPE; mountpoint -q $0 && fsfreeze -f $0 && { echo; read line; fsfreeze -u $0; }";
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(&self.0).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut freeze = DiskFreeze(command.spawn().unwrap());
        freeze.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the file system is frozen");
        // Time for the pods' next lines.
        sleep(Duration::from_millis(500)).await;
        freeze
    }
}

impl Drop for DataDisk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

impl Drop for DiskFreeze {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fencing_needs_no_disk_on_the_embedded_runtime() {
    run_with_handlers(None, &["external", "hostinet"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fencing_needs_no_disk_on_containerd() {
    let daemon = daemon::Containerd::start();
    run_with_handlers(Some(daemon.socket()), &["hostinet", "shim"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fencing_needs_no_disk_on_cri() {
    let (_daemon, settings) = cri::start();
    let directory = tempfile::tempdir().unwrap();
    let disk = DataDisk::mount(directory.path());
    let group = cgroup_name(directory.path());
    let options = cri::options(&settings, directory.path(), &group);
    until("the CRI plugin serves", async || options.probe().await.is_ok()).await;
    let open = move || std::future::ready(CriRuntime::open(options.clone()).unwrap());
    run(Bed::new(directory, &group, true, open).await, disk, &[]).await;
}

async fn run_with_handlers(socket: Option<PathBuf>, names: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let disk = DataDisk::mount(directory.path());
    let group = cgroup_name(directory.path());
    let options = embedded_options(directory.path(), &group);
    let table = handlers::table(directory.path());
    let open = move || handlers::open(options.clone(), socket.clone(), table.clone());
    run(Bed::new(directory, &group, true, open).await, disk, names).await;
}

async fn run(mut bed: Bed, disk: DataDisk, names: &[&str]) {
    let _namespaces: Vec<_> = names.iter().map(|name| handlers::namespaces(&bed.path(name))).collect();
    let unfenced = shell(&bed, "unfenced", "exec sleep 1000");
    started(&bed, &unfenced).await;
    bed.runtime.hold("unfenced", None).await.unwrap();
    assert_eq!(guard_pid(&bed), None, "unfenced pods need no guard");

    let pods = start_fenced(&bed, names, 0).await;
    renewal_needs_no_disk(&bed, &disk, &pods).await;
    println!("the node process alone");
    signal_group(&bed, "fence-guard", Signal::SIGSTOP);
    expire(&mut bed, &disk, &pods, false).await;
    signal_group(&bed, "fence-guard", Signal::SIGCONT);

    println!("the guard alone");
    let former = guard_pid(&bed).unwrap();
    bed.restart().await;
    let pods = start_fenced(&bed, names, 1).await;
    until("a new guard replaces the former", async || !is_alive(former) && guard_pid(&bed) != Some(former)).await;
    expire(&mut bed, &disk, &pods, true).await;

    assert!(is_running(&bed.cgroup_of(&unfenced)));
    rollback_ends_the_guard(&mut bed).await;
    bed.runtime.remove_sandbox("unfenced").await.unwrap();
}

async fn start_fenced(bed: &Bed, names: &[&str], round: u32) -> Vec<ContainerSpec> {
    let mut pods = vec![shell(bed, "snapshot", SCRIPT), shell(bed, "default", SCRIPT)];
    pods.extend(names.iter().map(|name| handlers::container(bed, name, "main", 0, SCRIPT)));
    for pod in &mut pods {
        pod.log_path = bed.path(&format!("data/logs/{}/main/{round}.log", pod.id.pod_uid));
    }
    hold(bed, &pods, 600).await;
    for pod in &pods {
        started(bed, pod).await;
        until("the pod logs", async || log(pod).await.contains("alive")).await;
    }
    until("the guard is ready", async || guard_pid(bed).is_some()).await;
    pods
}

/// After the thaw, shims and log pumps get a deadline that has expired since, but was renewed in time.
async fn renewal_needs_no_disk(bed: &Bed, disk: &DataDisk, pods: &[ContainerSpec]) {
    let freeze = disk.freeze().await;
    hold(bed, pods, 5).await;
    hold(bed, pods, 600).await;
    drop(freeze);
    sleep(Duration::from_secs(1)).await;
    for pod in pods {
        assert!(is_running(&bed.cgroup_of(pod)), "{} was killed", pod.id);
    }
    hold(bed, pods, 600).await;
    let status = fs::read_to_string(format!("/proc/{}/status", guard_pid(bed).unwrap())).unwrap();
    let locked = status.lines().find(|line| line.starts_with("VmLck:")).unwrap();
    assert!(!locked.ends_with(" 0 kB"), "the guard's memory is not locked");
}

async fn expire(bed: &mut Bed, disk: &DataDisk, pods: &[ContainerSpec], ends_node: bool) {
    let sandbox = |pod: &ContainerSpec| bed.cgroup.join(&pod.sandbox.cgroup).join("POD.0");
    let groups: Vec<_> = pods.iter().flat_map(|pod| [bed.cgroup_of(pod), sandbox(pod)]).collect();
    assert!(pods.iter().all(|pod| is_running(&bed.cgroup_of(pod))));
    signal_group(bed, "cri-guard", Signal::SIGSTOP);
    let freeze = disk.freeze().await;
    frozen::freeze(&bed.cgroup.join(&pods[0].sandbox.cgroup));
    hold(bed, pods, 1).await;
    if ends_node {
        end_node(bed);
    }
    for group in &groups {
        until(&format!("{} is killed", group.display()), async || !is_running(group)).await;
    }
    drop(freeze);
    signal_group(bed, "cri-guard", Signal::SIGCONT);
    bed.restart().await;
    bed.runtime.containers().await.unwrap();
    for pod in pods {
        assert_eq!(waited(bed, pod).await.code, 137, "{}", pod.id);
        bed.runtime.remove_sandbox(&pod.id.pod_uid).await.unwrap();
    }
}

/// Release 0.2.0 binds the control socket, but renews only the runtime's own copy of a deadline.
async fn rollback_ends_the_guard(bed: &mut Bed) {
    let former = guard_pid(bed);
    hold(bed, &[shell(bed, "unfenced", "")], 600).await;
    until("a new guard is ready", async || guard_pid(bed) != former).await;
    let deadline = bed.path("run/fence/unfenced");
    let socket = bed.path("run/control.sock");
    UnixListener::bind(&socket).unwrap();
    sleep(Duration::from_millis(300)).await;
    assert!(deadline.is_symlink(), "the socket of this release changes nothing");
    end_node(bed);
    fs::remove_file(&socket).unwrap();
    UnixListener::bind(&socket).unwrap();
    until("the guard exits", async || !guard_pid(bed).is_some_and(is_alive)).await;
    assert!(!deadline.is_symlink());
    bed.restart().await;
}

async fn hold(bed: &Bed, pods: &[ContainerSpec], seconds: u64) {
    let deadline = Some(bed.runtime.uptime() + Duration::from_secs(seconds));
    let calls = join_all(pods.iter().map(|pod| bed.runtime.hold(&pod.id.pod_uid, deadline)));
    timeout(PATIENCE, calls).await.expect("setting a deadline does not block").into_iter().for_each(Result::unwrap);
}

/// Drops the runtime, and with it the node's fencing thread.
fn end_node(bed: &mut Bed) {
    bed.runtime = Hollow::new(HollowMachine::new(MachineOptions::default(), world()));
}

fn signal_group(bed: &Bed, name: &str, signal: Signal) {
    for pid in cgroup::processes(&bed.cgroup.join(name)) {
        // An idle guard may have exited.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

fn guard_pid(bed: &Bed) -> Option<i32> {
    fs::read_link(bed.path("run/fence/guard.pid")).ok()?.to_str()?.parse().ok()
}

fn is_running(group: &Path) -> bool {
    cgroup::processes(group).into_iter().any(is_alive)
}

/// A killed process has no executable any more, even if the rest of its exit waits for the disk.
fn is_alive(pid: i32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok()
}

fn cgroup_name(root: &Path) -> String {
    format!("shoal-test-f{}{}", std::process::id(), root.file_name().unwrap().display())
}

async fn until(what: &str, is_met: impl AsyncFn() -> bool) {
    let met = async {
        while !is_met().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, met).await.expect(what);
}
