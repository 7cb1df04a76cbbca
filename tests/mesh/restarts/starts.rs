//! What a node starts after a boot without contact, and what it keeps after the loss of its store.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};

use super::super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};
use crate::cluster::node::{text, web};

/// How long a test watches for something that must not happen.
const OBSERVATION: Duration = Duration::from_secs(3);

fn wait_until_ready(api: &Machine, pod: &str) {
    let ready = "-o=jsonpath={.status.containerStatuses[0].ready}";
    wait_until("the pod is ready", 2 * PATIENCE, || same(&*api.try_kubectl(&["get", "pod", pod, ready])?, "true"));
}

#[test]
fn a_booted_replica_or_worker_starts_a_stateful_pod_only_with_contact() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let b = Machine::joined(&segment, "b", "embedded", &a, &a.token(&[]));
    let mut nodes = [b, Machine::worker(&segment, "c", "embedded", &a)];
    let directory = segment.dir().join("started");
    fs::create_dir(&directory).expect("create the directory");
    let has_started = |kind: &str, node: &str| directory.join(format!("{kind}-{node}")).exists();
    let workloads = [("StatefulSet", "b"), ("StatefulSet", "c"), ("Deployment", "b"), ("Deployment", "c")];
    for (kind, node) in workloads {
        let (name, path) = (format!("{}-{node}", kind.to_lowercase()), text(&directory));
        a.apply(&format!(
            "apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{
              selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{
              nodeSelector: {{kubernetes.io/hostname: {node}}},
              automountServiceAccountToken: false, terminationGracePeriodSeconds: 1,
              volumes: [{{name: out, hostPath: {{path: '{path}'}}}}], containers: [{{name: main,
              image: shoal.local/toolbox, imagePullPolicy: IfNotPresent, volumeMounts: [{{name: out, mountPath: /out}}],
              command: [sh, -c, 'echo >/out/{kind}-{node}; sleep forever']}}]}}}}}}"
        ));
    }
    let started = || workloads.map(|(kind, node)| has_started(kind, node));
    wait_until("all pods start", 2 * PATIENCE, || same(started(), [true; 4]));
    for node in &mut nodes {
        wait_until_ready(&a, &format!("statefulset-{}-0", node.name));
        node.terminate_node_process();
        let twice = format!(
            "would then run twice; start the node, or run `shoal down` on that machine: default/statefulset-{}-0",
            node.name
        );
        wait_until("its removal is refused", PATIENCE, || {
            same(a.try_shoal(&["leave", &node.name, "--dry-run"]).is_err_and(|why| why.contains(&twice)), true)
        });
        // Without a node process this only removes the containers, as a power cut does.
        let settings = node.data.with_file_name("test.toml");
        node.local(&["down", "--config", text(&settings)]).expect("remove the containers");
        node.cut_from(&a);
    }
    for (kind, node) in workloads {
        fs::remove_file(directory.join(format!("{kind}-{node}"))).expect("remove the file");
    }
    a.kubectl(&["scale", "statefulset", "statefulset-b", "--replicas=0"]);
    a.kubectl(&["delete", "pod", "statefulset-b-0", "--force", "--ignore-not-found"]);
    nodes.iter_mut().for_each(|node| node.up(&[]));
    wait_until("the stateless pods start", 2 * PATIENCE, || same(started(), [false, false, true, true]));
    holds("the stateful pods wait", OBSERVATION, || same(started(), [false, false, true, true]));
    for node in &nodes {
        assert!(node.whole_log().contains("AwaitingConfirmation"), "{}", node.log());
        node.heal();
    }
    a.heal();
    nodes[0].wait_caught_up(&a);
    wait_until("the confirmed pod starts", 2 * PATIENCE, || same(started(), [false, true, true, true]));
    holds("the deleted pod does not start", OBSERVATION, || same(has_started("StatefulSet", "b"), false));
}

#[test]
fn containers_and_their_service_survive_a_new_store_until_the_restore() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "embedded");
    a.apply(&web("db", 1, "kept").replace("Deployment", "StatefulSet"));
    a.kubectl(&["create", "service", "clusterip", "db", "--tcp=80:8080"]);
    wait_until_ready(&a, "db-0");
    let service = format!("http://{}/", a.field("service/db", ".spec.clusterIP"));
    let is_served = |a: &Machine| same(a.curl(&[&service])?.trim(), "kept");
    wait_until("the Service responds", PATIENCE, || is_served(&a));
    let identity =
        |a: &Machine| [".status.podIP", ".status.containerStatuses[0].containerID"].map(|it| a.field("pod/db-0", it));
    let (before, backup) = (identity(&a), segment.dir().join("cluster.backup"));
    a.shoal(&["backup", "--plain", text(&backup)]);
    a.serve("newer");
    let newer = format!("http://{}:8080/", a.field("pod/newer", ".status.podIP"));
    let edge = a.edge_pid().expect("an edge process");

    a.terminate_node_process();
    for entry in fs::read_dir(a.data.join("store")).expect("list the store") {
        let path = entry.expect("read the entry").path();
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("empty the store");
    }
    fs::remove_file(a.data.join("member.json")).expect("remove member.json");
    a.up(&[]);
    a.wait_usable();
    a.kill_node_process();
    a.up(&[]);
    a.wait_usable();
    assert_eq!(a.edge_pid(), Some(edge));
    kill(edge, Signal::SIGKILL).expect("kill the edge process");
    wait_until("the edge process is replaced", PATIENCE, || same(a.edge_pid().is_some_and(|pid| pid != edge), true));
    holds("both pods respond", OBSERVATION, || a.curl(&[&newer]).and_then(|_| is_served(&a)));
    let alarms = a.quorum().expect("read the status")["alarms"].to_string();
    assert!(alarms.contains("shoal restore"), "{alarms}");

    a.shoal(&["restore", text(&backup)]);
    holds("the Service responds", OBSERVATION, || is_served(&a));
    wait_until("the pod that the backup lacks is gone", PATIENCE, || same(a.curl(&[&newer]).is_ok(), false));
    a.serve("client");
    a.kubectl(&["expose", "pod", "db-0", "--name=added", "--port=80", "--target-port=8080"]);
    wait_until("DNS and Services follow the new store", PATIENCE, || same(&*a.fetch("client", "added")?, "kept"));
    assert_eq!(identity(&a), before);
}
