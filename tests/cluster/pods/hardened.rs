//! What charts that trust nobody ask for: no root, no capabilities, a root that is read-only, and parts of one volume where programs
//! write.

use super::super::node::{Node, text};
use super::{becomes, container, field, inside, on_both_runtimes, pod, ready, shell, until};

const SPEC: &str = "  securityContext: {runAsUser: 101, runAsNonRoot: true, fsGroup: 1001, \
                    seccompProfile: {type: RuntimeDefault}, supplementalGroupsPolicy: Strict}
  volumes:
  - {name: empty, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: key, secret: {secretName: key, defaultMode: 0400}}
  - {name: host, hostPath: {path: HOST}}
  terminationGracePeriodSeconds: 30
";

const MAIN: &str = "workingDir: /app/work/today, resources: {limits: {memory: 64Mi}},
    livenessProbe: {exec: {command: [sh, -c, '! rm /dev/shm/ill']}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 1}, securityContext: {readOnlyRootFilesystem: true,
    allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}, volumeMounts: [
    {name: empty, mountPath: /tmp, subPath: tmp}, {name: empty, mountPath: /app/logs, subPath: logs},
    {name: empty, mountPath: /app/work, subPath: work}, {name: key, mountPath: /key}, {name: host, mountPath: /host},
      {name: memory, mountPath: /memory}]";

#[test]
fn a_hardened_chart_runs_as_it_is_written() {
    on_both_runtimes(|node| {
        let host = node.data.path().join("made/by/nobody");
        node.kubectl(&["create", "secret", "generic", "key", "--from-literal=k=secret"]);
        let script = "trap 'echo stopped; exit' 37; echo started > /dev/stdout; sleep 1000 & wait";
        node.apply(&pod("hard", &SPEC.replace("HOST", text(&host)), &[shell(script, MAIN)]));
        node.eventually(&["logs", "hard"], |log| log == "started\n");
        let main = |script: &str| inside(node, "hard", "main", script);
        assert_eq!(
            main("for d in /tmp /app/logs /app/work; do touch $d/x && echo $d; done"),
            "/tmp\n/app/logs\n/app/work"
        );
        assert_eq!(main("cat /key/k; pwd; touch /x 2>/dev/null || echo refused"), "secret/app/work/today\nrefused");
        assert_eq!(main("id -G"), "102 1001", "not the group that the image has its user in");
        let user = format!(r#"{{"gid":102,"supplementalGroups":[102,1001],"uid":{}}}"#, main("id -u"));
        super::becomes(node, "hard", ".status.containerStatuses[0].user.linux", &user);
        assert_eq!(
            main("stat -Lc %a:%u /var/run/secrets/kubernetes.io/serviceaccount/token"),
            main("echo 640:$(id -u)")
        );
        assert_eq!(main("stat -c %a /dev/shm /tmp /memory"), "1777\n2777\n3777");
        assert_eq!(main("echo $(($(stat -fc '%b*%S' /memory) >> 20))"), "64", "as large as the pod's memory");
        assert!(host.is_dir(), "a path of the node that is not there is made");

        node.kubectl(&["patch", "secret", "key", "-p", r#"{"stringData":{"k":"newer"}}"#]);
        until("the secret", &"newer".to_owned(), || main("cat /key/k"));
        main("touch /dev/shm/ill");
        becomes(node, "hard", ".status.containerStatuses[0].restartCount", "1");
        ready(node, "hard");
        assert_eq!(node.kubectl(&["logs", "hard", "--previous"]), "started\nstopped\n", "by its image's signal");
        assert_eq!(main("ls /app/logs"), "x");
    });
}

#[test]
fn containers_see_each_others_processes_where_the_pod_says_so_on_both_runtimes() {
    for runtime in ["embedded", "containerd"] {
        let _daemon = (runtime == "containerd").then(crate::runtime_contract::daemon::Containerd::start);
        let settings = _daemon.as_ref().map(|daemon| format!("containerd_socket = {:?}", daemon.socket()));
        let node = Node::start_with(runtime, &settings.unwrap_or_default());
        let both = [container("one", "args: [sleep, \"98763\"]"), container("two", "args: [sleep, \"98764\"]")];
        node.apply(&pod("shared", "  shareProcessNamespace: true\n", &both));
        node.apply(&pod("apart", "", &both));
        ready(&node, "shared");
        ready(&node, "apart");
        let seen = |pod: &str| {
            let said = inside(&node, pod, "one", "ps");
            ["98763", "98764"].map(|word| said.contains(word))
        };
        assert_eq!((seen("shared"), seen("apart")), ([true, true], [true, false]), "{runtime}");
        // One that ends and comes again leaves the other alone.
        let listed = inside(&node, "shared", "two", "ps");
        let of_one = listed.lines().find(|line| line.contains("98763")).and_then(|line| line.split_whitespace().next());
        inside(&node, "shared", "two", &format!("kill -9 {}", of_one.expect("a process")));
        becomes(&node, "shared", ".status.containerStatuses[?(@.name=='one')].restartCount", "1");
        ready(&node, "shared");
        assert_eq!(seen("shared"), [true, true], "{runtime}");
    }
}

#[test]
fn one_busy_pod_keeps_nobody_else_from_logs_and_commands() {
    let node = Node::start("embedded");
    node.apply(&pod("busy", "", &[container("main", "args: [sleep]")]));
    node.apply(&pod("other", "", &[container("main", "args: [sh, -c, \"echo said; sleep forever\"]")]));
    ready(&node, "busy");
    ready(&node, "other");
    // Its shim takes nothing any more, as one does that waits for a disk.
    let uid = field(&node, "busy", ".metadata.uid");
    let shim = shim_of(&node, &uid);
    let stopped = nix::unistd::Pid::from_raw(shim);
    nix::sys::signal::kill(stopped, nix::sys::signal::Signal::SIGSTOP).unwrap();
    assert_eq!(inside(&node, "other", "main", "echo runs"), "runs");
    assert_eq!(node.kubectl(&["logs", "other"]), "said\n");
    nix::sys::signal::kill(stopped, nix::sys::signal::Signal::SIGCONT).unwrap();
    assert_eq!(inside(&node, "busy", "main", "echo again"), "again");
}

/// The process whose directory is that of the pod.
pub fn shim_of(node: &Node, uid: &str) -> i32 {
    let pods = node.data.path().join("node/run").join("pods").join(uid);
    let all =
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_it = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == pods);
    let found: Vec<i32> = all.filter(is_it).collect();
    assert_eq!(found.len(), 1, "{found:?} in {}", pods.display());
    found[0]
}

#[test]
fn a_lost_bridge_and_a_lost_table_come_back() {
    let node = Node::start("embedded");
    let probe = "args: [http-echo, --text, served], readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}";
    node.apply(&pod("web", "", &[container("main", probe)]));
    ready(&node, "web");
    let ip = field(&node, "web", ".status.podIP");
    let (bridge, table) = (node.bridge(), format!("shoal_{}", node.bridge()));
    let run = |program: &str, arguments: &[&str]| {
        super::super::node::run(std::process::Command::new(program).args(arguments))
    };
    run("ip", &["link", "del", bridge]);
    run("nft", &["delete", "table", "ip", &table]);
    // The repair may come before any probe has failed.
    until("the route to the pod", &true, || run("ip", &["route"]).contains(&format!("dev {bridge} ")));
    ready(&node, "web");
    let served = || {
        let mut command = std::process::Command::new("curl");
        let said = command.args(["-sS", "--max-time", "2", &format!("http://{ip}:8080/")]).output().unwrap();
        String::from_utf8_lossy(&said.stdout).trim().to_owned()
    };
    until("the pod's answer", &"served".to_owned(), served);
    let listed =
        || std::process::Command::new("nft").args(["list", "table", "ip", &table]).output().unwrap().status.success();
    until("the table", &true, listed);
}
