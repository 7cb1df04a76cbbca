//! Pods come and go in random order while their processes, their shims, the runtime and the node are killed. Afterwards the machine
//! is as it was. `CHURN_PODS` and `CHURN_SEED` change size and order.

use std::fs;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::SeedableRng as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand_chacha::ChaCha8Rng;

use super::super::node::{Node, run, text};
use super::leftovers::marks;
use super::{node_on, pod, processes, ready, shell, until};
use crate::runtime_contract::daemon::Containerd;
use shoal_runtime::logs::pump;

/// Most pods that are created between two faults.
const BATCH: usize = 20;
/// Kinds of faults.
const FAULTS: usize = 4;
const VOLUMES: &str = "  volumes: [{name: a, emptyDir: {}}, {name: b, emptyDir: {medium: Memory}}]\n";
const MOUNTS: &str = "volumeMounts: [{name: a, mountPath: /a, subPath: part}, {name: b, mountPath: /b}]";
const STAYS: &str = "trap exit 37; sleep 10000 & wait";

#[test]
fn pods_and_kills_leave_no_residue_on_the_embedded_runtime() {
    churn(None, setting("CHURN_PODS", 200));
}

#[test]
fn pods_and_kills_leave_no_residue_on_containerd() {
    churn(Some(Containerd::start()), setting("CHURN_PODS", 24));
}

/// Two moments that kills hit rarely: between a snapshot and its container, and before a log pump has opened its pipes.
#[test]
fn a_start_that_was_cut_off_leaves_no_snapshot_and_no_log_pump() {
    let daemon = Containerd::start();
    let node = node_on(Some(&daemon));
    come_and_go(&node);
    let before = snapshot(&node, Some(&daemon));
    node.apply(&pod("one", "", &[shell(STAYS, "")]));
    ready(&node, "one");
    let label = format!("shoal.local/pod={}", node.kubectl(&["get", "pod", "one", "-o=jsonpath={.metadata.uid}"]));
    ctr(&daemon, &["snapshots", "prepare", "lost"]);
    ctr(&daemon, &["snapshots", "label", "lost", &label]);

    let streams = node.data.path();
    run(Command::new("mkfifo").args(pump::FIFOS).current_dir(streams));
    let [log, until_file, cgroup] = ["pumped", "until", "none"].map(|name| streams.join(name));
    let renewed = Default::default();
    let word = pump::Pumped { log, until: until_file, cgroup, streams: streams.to_owned(), renewed }.to_word();
    run(Command::new(env!("CARGO_BIN_EXE_shoal")).arg("log-pump").arg(word).arg(pump::FROM_FIFOS));

    node.kubectl(&["delete", "pod", "one", "--timeout=90s"]);
    becomes_as(&before, &node, Some(&daemon));
}

/// A deletion signals the container. The cleanup of `shoal down` removes it without a signal.
#[test]
fn stuck_containerd_shim_blocks_neither_a_deletion_nor_shoal_down() {
    let daemon = Containerd::start();
    let node = node_on(Some(&daemon));
    come_and_go(&node);
    let before = snapshot(&node, Some(&daemon));
    let start_with_stuck_shim = || {
        node.apply(&pod("one", "", &[shell(STAYS, "")]));
        ready(&node, "one");
        let shims = helpers(text(&daemon.socket()));
        assert_eq!(shims.len(), 1, "{shims:?}");
        kill(Pid::from_raw(shims[0].0), Signal::SIGSTOP).unwrap();
    };
    start_with_stuck_shim();
    node.kubectl(&["delete", "pod", "one", "--timeout=90s"]);
    becomes_as(&before, &node, Some(&daemon));

    start_with_stuck_shim();
    drop(node);
    assert_eq!(ctr(&daemon, &["containers", "list", "-q"]), "");
    until("the shims", &Vec::new(), || helpers(text(&daemon.socket())));
}

#[test]
fn a_container_that_a_real_time_signal_kills_is_seen_to_end() {
    let node = node_on(None);
    node.apply(&pod(
        "one",
        "  shareProcessNamespace: true\n  restartPolicy: Never\n",
        &[shell("kill -37 $$$$; sleep 1000", "")],
    ));
    super::becomes(&node, "one", ".status.containerStatuses[0].state.terminated.exitCode", "165");
}

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn churn(mut daemon: Option<Containerd>, pods: usize) {
    let mut node = node_on(daemon.as_ref());
    let mut random = ChaCha8Rng::seed_from_u64(setting("CHURN_SEED", 1) as u64);
    if let Some(daemon) = &daemon {
        // A new node imports it in the background. What an import that is cut off leaves, the daemon keeps until its lease ends.
        until("the toolbox's image", &true, || ctr(daemon, &["images", "list", "-q"]).contains("toolbox"));
    }
    come_and_go(&node);
    let before = snapshot(&node, daemon.as_ref());
    let (all, mut living): (Vec<usize>, Vec<String>) = ((0..pods).collect(), Vec::new());
    for (round, batch) in all.chunks(BATCH.min(pods.div_ceil(FAULTS))).enumerate() {
        node.apply(&batch.iter().map(|nth| manifest(*nth)).collect::<String>());
        living.extend(batch.iter().map(|nth| format!("p{nth}")));
        // One of them has started; the others are anywhere on their way.
        let first = ["get", "pod", &format!("p{}", batch[0]), "-o=jsonpath={.status.containerStatuses[0].containerID}"];
        node.eventually(&first, |id| !id.is_empty());
        living.shuffle(&mut random);
        let leaving = living.split_off(living.len() / 3);
        let how = ["--wait=false", "--force"].choose(&mut random).unwrap();
        run(node.command("kubectl", &["delete", "pod", how]).args(leaving));
        fault(&mut node, daemon.as_mut(), round % FAULTS, &mut random);
    }
    node.kubectl(&["delete", "pods", "--all", "--wait=false"]);
    node.eventually(&["get", "pods", "--no-headers"], str::is_empty);
    come_and_go(&node);
    becomes_as(&before, &node, daemon.as_ref());
}

fn becomes_as(before: &[String], node: &Node, daemon: Option<&Containerd>) {
    let residue = || snapshot(node, daemon).into_iter().filter(|mark| !before.contains(mark)).collect();
    until("residue", &Vec::new(), residue);
}

/// Shows that the node works, and starts what all pods share.
fn come_and_go(node: &Node) {
    node.apply(&pod("one", "  shareProcessNamespace: true\n", &[shell(STAYS, "")]));
    ready(node, "one");
    node.kubectl(&["delete", "pod", "one", "--timeout=90s"]);
}

fn manifest(nth: usize) -> String {
    let (spec, container) = match nth % 7 {
        0 => (VOLUMES, shell(STAYS, MOUNTS)),
        1 => (VOLUMES, shell("exit 1", MOUNTS)),
        2 => ("", shell("", "").replace("[sh,", "[absent,")),
        3 => ("  restartPolicy: Never\n", shell("echo done", "")),
        4 => ("  hostPID: true\n", shell(STAYS, "")),
        5 => ("  shareProcessNamespace: true\n", shell(STAYS, "")),
        _ => ("", shell(STAYS, "stdin: true")),
    };
    pod(&format!("p{nth}"), spec, &[container])
}

fn fault(node: &mut Node, daemon: Option<&mut Containerd>, kind: usize, random: &mut ChaCha8Rng) {
    let victims = match (kind, daemon) {
        (0, _) => processes(node, "/pod"),
        (1, Some(daemon)) => helpers(text(&daemon.socket())).into_iter().map(|(pid, _)| pid).collect(),
        (2, Some(daemon)) => return daemon.crash(),
        (1 | 2, None) => processes(node, "/shims"),
        _ => {
            if rand::RngExt::random_bool(random, 0.5) {
                node.kill_9()
            } else {
                node.kill_node_process()
            }
            return node.launch();
        }
    };
    for pid in victims.sample(random, 3) {
        // It may have ended by itself.
        let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
    }
}

/// Shims of containerd and log pumps whose command line has `path`, which is of this test alone.
fn helpers(path: &str) -> Vec<(i32, String)> {
    let pids =
        fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let lines = pids.filter_map(|pid| Some((pid, fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?)));
    lines
        .filter(|(_, line)| line.contains(path) && (line.contains("containerd-shim") || line.contains("log-pump")))
        .collect()
}

fn ctr(daemon: &Containerd, args: &[&str]) -> String {
    run(Command::new("ctr").args(["--address", text(&daemon.socket()), "--namespace", "shoal"]).args(args))
}

fn snapshot(node: &Node, daemon: Option<&Containerd>) -> Vec<String> {
    let mut found = marks(node);
    // The zygote and the current edge process stay.
    let edge = node.edge_pid().map(Pid::as_raw);
    found.extend(
        processes(node, "/").iter().filter(|pid| Some(**pid) != edge).skip(1).map(|pid| format!("process {pid}")),
    );
    let Some(daemon) = daemon else { return found };
    let socket = daemon.socket();
    found.extend([text(&socket), text(node.data.path())].into_iter().flat_map(helpers).map(|(_, line)| line));
    for kind in ["containers", "tasks", "snapshots"] {
        let list = ctr(daemon, &[kind, "list"]);
        // Committed snapshots are layers of images.
        found.extend(
            list.lines()
                .filter(|line| !line.contains("Committed"))
                .filter_map(|line| line.split(' ').next())
                .map(|id| format!("{kind} {id}")),
        );
    }
    found
}
