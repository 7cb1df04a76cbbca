//! Pods of RuntimeClass handlers on the embedded runtime and on containerd. Needs `crun` and `runsc`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal::runtime::assignment::SandboxSettings;
use shoal::runtime::container::Stdin;
use shoal::runtime::containerd::{Containerd, ContainerdOptions};
use shoal::runtime::embedded::{Embedded, EmbeddedOptions};
use shoal::runtime::handlers::HandlerTable;
use shoal::runtime::netns::{self, NamespaceKind};
use shoal::runtime::stats::StatsDetail;
use shoal::runtime::{CgroupSize, ContainerRuntime, ContainerSpec, Error, ExecSpec, ResizeTarget, cgroup};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::scenarios::{PATIENCE, finished, log, shell, started, waited};
use super::{Bed, daemon, embedded_options, world};

/// Debian 12's runsc starts its network stack only on older kernels, so it uses that of the pod's network namespace.
const RUNSC: &str = "exec runsc --network=host \"$@\"";
/// crun needs a host with one cgroup version. On a host with both, its mount namespace has only version 1.
const CRUN: &str =
    "exec unshare -m --propagation slave sh -c 'umount /sys/fs/cgroup/unified 2>/dev/null; exec crun \"$@\"' - \"$@\"";

/// The programs run in the pod's own network namespace, which is removed when this is dropped.
pub struct Namespaces(PathBuf);

impl Drop for Namespaces {
    fn drop(&mut self) {
        let _ = netns::unpin(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_run_pods_on_the_embedded_runtime() {
    run(None, &["external", "hostinet"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_run_pods_on_containerd() {
    run(Some(&daemon::Containerd::start()), &["external", "hostinet", "shim"]).await;
}

/// Debian 12's crun rejects hosts that have controllers in both cgroup versions. Its runsc mistakes every network
/// namespace of a recent kernel for the host's, and then does not start its network stack.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs cgroup v2 and a current runsc: RUNSC=FILE scripts/soak gvisor"]
async fn handlers_detected_on_the_host_run_pods() {
    run(None, &["crun", "runsc"]).await;
    run(Some(&daemon::Containerd::start()), &["crun", "runsc"]).await;
}

async fn run(daemon: Option<&daemon::Containerd>, handlers: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_owned();
    let group = format!("shoal-test-h{}{}", std::process::id(), root.file_name().unwrap().display());
    let table = table(&root);
    let socket = daemon.map(daemon::Containerd::socket);
    let options = embedded_options(&root, &group);
    let without_table = || open(options.clone(), socket.clone(), HandlerTable::default());
    let with_table = {
        let (options, socket) = (options.clone(), socket.clone());
        move || open(options.clone(), socket.clone(), table.clone())
    };
    let mut bed = Bed::new(directory, &group, true, with_table).await;
    unknown_handlers_are_rejected(&bed).await;
    if daemon.is_some() {
        missing_shim_fails_the_sandbox(&bed).await;
    }
    for handler in handlers {
        println!("handler {handler} on {}", bed.runtime.name());
        assert!(bed.runtime.handlers().await.iter().any(|listed| listed.name == *handler));
        let _namespaces = namespaces(&bed.path(handler));
        containers_share_the_pod(&bed, handler).await;
        terminals_work(&bed, handler).await;
        if *handler == "shim" {
            slow_shim_keeps_its_sandbox(&bed, handler).await;
        }
        // The node restarts, and its settings no longer have the handler.
        bed.runtime = without_table().await;
        adopted_containers_stop_and_restart(&bed, handler).await;
        fencing_kills_the_containers(&bed, handler).await;
        stopped_sandbox_keeps_exit_codes(&bed, handler).await;
        bed.runtime.remove_sandbox(&uid(&bed, handler)).await.unwrap();
        assert_eq!(bed.runtime.containers().await.unwrap(), []);
        assert!(cgroup::directories(&pod_cgroup(&bed, handler)).iter().all(|group| !group.exists()));
        bed.restart().await;
    }
    assert_eq!(shoal::runtime::mounts::below(&root).unwrap(), Vec::<PathBuf>::new());
}

/// The handlers of the tests, whose scripts are written to `root`.
pub fn table(root: &Path) -> HandlerTable {
    let entry = |handler: &str, file: &str, script: &str| {
        let file = root.join(file);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        format!("{handler}={}", file.display())
    };
    let shim = "shim=io.containerd.runc.v2".to_owned();
    let missing = "missing=io.containerd.missing.v2".to_owned();
    let entries = [entry("external", "crun-script", CRUN), entry("hostinet", "runsc-script", RUNSC), shim, missing];
    HandlerTable::parse(&entries).unwrap()
}

pub async fn open(
    options: EmbeddedOptions,
    socket: Option<PathBuf>,
    handlers: HandlerTable,
) -> Arc<dyn ContainerRuntime> {
    let sandboxes = SandboxSettings { handlers, selinux: false };
    let Some(socket) = socket else {
        return Embedded::open(EmbeddedOptions { sandboxes, ..options }, world()).unwrap();
    };
    let options = ContainerdOptions {
        socket,
        root: options.root,
        run: options.run,
        log_binary: options.shim_binary,
        cgroup_root: options.cgroup_root,
        memory_bytes: 0,
        registries: options.registries,
        sandboxes,
    };
    Containerd::connect(options, world()).await.unwrap()
}

async fn unknown_handlers_are_rejected(bed: &Bed) {
    for (handler, cause) in [("nothing", "no runtime for \"nothing\""), ("hostinet", "does not support hostNetwork")] {
        let mut sandbox = shell(bed, "rejected", "").sandbox;
        sandbox.handler = Some(handler.to_owned());
        let error = bed.runtime.create_sandbox(&sandbox).await.unwrap_err();
        assert!(matches!(&error, Error::Config(message) if message.contains(cause)), "{error}");
    }
    assert_eq!(bed.runtime.sandboxes().await.unwrap(), Vec::<String>::new());
}

async fn missing_shim_fails_the_sandbox(bed: &Bed) {
    let _namespaces = namespaces(&bed.path("missing"));
    let spec = container(bed, "missing", "main", 0, "");
    let error = bed.runtime.create_sandbox(&spec.sandbox).await.unwrap_err();
    assert!(error.to_string().contains("containerd-shim-missing-v2"), "{error}");
    // A restarted node goes on to the container.
    let error = bed.runtime.create(&spec).await.unwrap_err();
    assert!(matches!(error, Error::SandboxGone(_)), "{error}");
    bed.runtime.remove_sandbox(&spec.id.pod_uid).await.unwrap();
}

async fn slow_shim_keeps_its_sandbox(bed: &Bed, handler: &str) {
    let sandbox_processes = || cgroup::processes(&pod_cgroup(bed, handler).join("POD.0"));
    let before = sandbox_processes();
    let status = fs::read_to_string(format!("/proc/{}/status", before[0])).unwrap();
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    assert_eq!(fs::read_to_string(format!("/proc/{parent}/comm")).unwrap(), "containerd-shim\n");
    let shim = Pid::from_raw(parent.parse().unwrap());
    kill(shim, Signal::SIGSTOP).unwrap();
    let created = bed.runtime.create(&container(bed, handler, "late", 0, "")).await;
    kill(shim, Signal::SIGCONT).unwrap();
    assert!(matches!(&created, Err(Error::System(message)) if message.contains("does not respond")), "{created:?}");
    assert_eq!(sandbox_processes(), before);
}

async fn containers_share_the_pod(bed: &Bed, handler: &str) {
    let serve = "trap 'exit 7' TERM; busybox hostname; busybox nc -l -p 80 -e echo served & sleep 1000 & wait";
    let server = container(bed, handler, "server", 0, serve);
    let fetch = "until busybox nc 127.0.0.1 80 2>&1 | busybox grep served; do sleep 0.1; done; echo failed >&2; exit 3";
    let client = container(bed, handler, "client", 0, fetch);
    started(bed, &server).await;
    start(bed, &client).await.unwrap();
    assert_eq!(waited(bed, &client).await.code, 3);
    let mut lines: Vec<_> = log(&client).await.lines().map(str::to_owned).collect();
    lines.sort();
    assert_eq!(lines, ["failed", "served"]);

    let exec =
        command("busybox hostname; cat; busybox dmesg 2>&1 | busybox grep -c 'Starting gVisor' >&2; exit 4", false);
    let result = finished(bed.runtime.exec(&server.id, &exec).await.unwrap(), b"input").await;
    let is_gvisor = matches!(handler, "hostinet" | "runsc");
    assert_eq!(result, (4, "pod\ninput".to_owned(), format!("{}\n", u8::from(is_gvisor))));

    let missing = ContainerSpec { command: vec!["missing".to_owned()], ..container(bed, handler, "broken", 0, "") };
    let error = start(bed, &missing).await.unwrap_err();
    assert!(matches!(&error, Error::Start(message) if message.contains("missing")), "{error}");

    let size = CgroupSize { cpu_request_millis: 100, cpu_limit_millis: 0, memory_limit_bytes: 768 << 20 };
    let target = ResizeTarget { pod: size, containers: [(("server".to_owned(), 0), size)].into() };
    bed.runtime.resize(&uid(bed, handler), &target).await.unwrap();
    let file = if cgroup::is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
    for group in [pod_cgroup(bed, handler), pod_cgroup(bed, handler).join("server.0")] {
        let limit = cgroup::directories(&group).iter().find_map(|group| fs::read_to_string(group.join(file)).ok());
        assert_eq!(limit.unwrap().trim(), size.memory_limit_bytes.to_string());
    }
    let stats = bed.runtime.stats(StatsDetail::Full).await.unwrap();
    let containers = &stats.pods[0].containers;
    assert!(containers.contains_key("server") && !containers.contains_key("client"), "{:?}", containers.keys());
    assert!(containers[if is_gvisor { "POD" } else { "server" }].group.cpu_nanos > 0);
}

async fn terminals_work(bed: &Bed, handler: &str) {
    let mut spec = container(bed, handler, "terminal", 0, "read word; [ -t 0 ] && echo \"got $word\"; sleep 1000");
    spec.tty = true;
    spec.stdin = Stdin::Open;
    start(bed, &spec).await.unwrap();
    let mut session = bed.runtime.attach(&spec.id, &command("", true)).await.unwrap().unwrap();
    session.stdin.as_mut().unwrap().write_all(b"this\n").await.unwrap();
    let mut output = Vec::new();
    while !String::from_utf8_lossy(&output).contains("got this") {
        output.push(tokio::time::timeout(PATIENCE, session.stdout.read_u8()).await.unwrap().unwrap());
    }
    let exec = ExecSpec { stdin: false, ..command("[ -t 1 ] && exit 5", true) };
    assert_eq!(finished(bed.runtime.exec(&spec.id, &exec).await.unwrap(), b"").await.0, 5);

    // An exec that its client abandons, like a probe that has timed out, is killed.
    let mut session = bed.runtime.exec(&spec.id, &command("echo; exec sleep 2000", false)).await.unwrap();
    session.stdout.read_u8().await.unwrap();
    drop(session);
    let gone = command("while busybox ps | busybox grep -q 'sleep [2]000'; do sleep 0.1; done", false);
    assert_eq!(finished(bed.runtime.exec(&spec.id, &gone).await.unwrap(), b"").await.0, 0);
    bed.runtime.remove(&spec.id).await.unwrap();
}

async fn adopted_containers_stop_and_restart(bed: &Bed, handler: &str) {
    let server = container(bed, handler, "server", 0, "");
    bed.runtime.signal(&server.id, nix::libc::SIGTERM).await.unwrap();
    assert_eq!(waited(bed, &server).await.code, 7);
    assert_eq!(log(&server).await, "pod\n");
    let mut successor = container(bed, handler, "server", 1, "sleep 1000");
    successor.sandbox.handler = None;
    start(bed, &successor).await.unwrap();
    let exec = command("busybox dmesg 2>&1 | busybox grep -q 'Starting gVisor'", false);
    let code = finished(bed.runtime.exec(&successor.id, &exec).await.unwrap(), b"").await.0;
    assert_eq!(code == 0, matches!(handler, "hostinet" | "runsc"), "it stays in the pod's sandbox");
}

async fn fencing_kills_the_containers(bed: &Bed, handler: &str) {
    bed.runtime.hold(&uid(bed, handler), Some(bed.runtime.uptime())).await.unwrap();
    assert_eq!(waited(bed, &container(bed, handler, "server", 1, "")).await.code, 137);
    sandbox_ends(bed, handler).await;
    // The next container gets a new sandbox.
    bed.runtime.hold(&uid(bed, handler), None).await.unwrap();
    let successor = container(bed, handler, "server", 2, "busybox ip address | busybox grep -q 192.0.2.2 && exit 6");
    start(bed, &successor).await.unwrap();
    assert_eq!(waited(bed, &successor).await.code, 6);
}

async fn stopped_sandbox_keeps_exit_codes(bed: &Bed, handler: &str) {
    bed.runtime.stop_sandbox(&uid(bed, handler)).await.unwrap();
    sandbox_ends(bed, handler).await;
    assert_eq!(waited(bed, &container(bed, handler, "server", 2, "")).await.code, 6);
}

async fn sandbox_ends(bed: &Bed, handler: &str) {
    let sandbox = pod_cgroup(bed, handler).join("POD.0");
    let emptied = async {
        while !cgroup::processes(&sandbox).is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, emptied).await.expect("the sandbox is killed too");
}

pub fn namespaces(directory: &Path) -> Namespaces {
    fs::create_dir(directory).unwrap();
    let create = || {
        let kinds = [NamespaceKind::Net, NamespaceKind::Ipc, NamespaceKind::Uts];
        netns::unshare_and_pin(directory, &kinds, "pod", None).unwrap();
        let script = "ip link set lo up; ip link add eth0 type veth peer name other; ip link set eth0 up
            ip address add 192.0.2.2/24 dev eth0";
        assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success());
    };
    std::thread::scope(|scope| scope.spawn(create).join().unwrap());
    Namespaces(directory.to_owned())
}

/// The uid of the pod that tests `handler`. gVisor derives an abstract socket from it, so concurrent tests need their own.
fn uid(bed: &Bed, handler: &str) -> String {
    format!("{handler}-{}-{}", bed.runtime.name(), std::process::id())
}

pub fn container(bed: &Bed, handler: &str, name: &str, attempt: u32, script: &str) -> ContainerSpec {
    let mut spec = shell(bed, &uid(bed, handler), script);
    name.clone_into(&mut spec.id.container);
    spec.id.attempt = attempt;
    spec.log_path = bed.path(&format!("logs/{handler}/{name}/{attempt}.log"));
    spec.sandbox.handler = Some(handler.to_owned());
    "pod".clone_into(&mut spec.sandbox.hostname);
    let pin = |kind| Some(netns::pin_path(&bed.path(handler), kind));
    spec.sandbox.network_namespace = pin(NamespaceKind::Net);
    spec.sandbox.ipc_namespace = pin(NamespaceKind::Ipc);
    spec.sandbox.uts_namespace = pin(NamespaceKind::Uts);
    spec
}

async fn start(bed: &Bed, spec: &ContainerSpec) -> Result<(), Error> {
    bed.runtime.create(spec).await?;
    bed.runtime.start(&spec.id).await
}

fn command(script: &str, tty: bool) -> ExecSpec {
    ExecSpec { command: ["sh", "-c", script].map(str::to_owned).to_vec(), tty, stdin: true }
}

fn pod_cgroup(bed: &Bed, handler: &str) -> PathBuf {
    bed.cgroup.join(shell(bed, &uid(bed, handler), "").sandbox.cgroup)
}
