//! A node on a CRI runtime: containerd's CRI plugin, with Shoal as its CNI plugin.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::Arc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use shoal::runtime::ContainerRuntime;
use shoal::runtime::cri::{CriRuntime, CriSettings};

use super::{becomes, field, inside, node_becomes, pod, processes, ready, shell, until};
use crate::cluster::node::{Node, SHOAL, next_port, outcome, text};
use crate::runtime_contract::{cri, sandbox};

const CONTAINER: &str = ".status.containerStatuses[0].containerID";
const RESTARTS: &str = ".status.containerStatuses[0].restartCount";
const SERVICE: &str = "---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
";
const DENY_ALL: &str = "---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny},
  spec: {podSelector: {matchLabels: {app: web}}}}";
/// More than one log file holds.
const LOG_LINES: usize = 11_000;

/// Another client of the runtime, with one sandbox.
struct OtherClient {
    executor: tokio::runtime::Runtime,
    runtime: Arc<dyn ContainerRuntime>,
    cgroup: String,
    _directory: tempfile::TempDir,
}

impl OtherClient {
    fn start(settings: &CriSettings) -> Self {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let cgroup = format!("shoal-test-other{}", std::process::id());
        let runtime = CriRuntime::open(cri::options(settings, directory.path(), &cgroup)).unwrap();
        executor.block_on(runtime.create_sandbox(&sandbox("foreign"))).unwrap();
        Self { executor, runtime, cgroup, _directory: directory }
    }
}

impl Drop for OtherClient {
    fn drop(&mut self) {
        let _ = self.executor.block_on(self.runtime.release());
        let _ = shoal::runtime::cgroup::remove(self.cgroup.as_ref());
    }
}

fn start(settings: &CriSettings) -> Node {
    let node = Node::start_with("cri", &cri::toml(settings));
    node.busybox();
    node
}

/// Serves `/etc` on a low port as a user other than root.
fn web(host_port: u16) -> String {
    let rest = format!(
        "ports: [{{containerPort: 80, hostPort: {host_port}}}], securityContext: {{runAsUser: 101}}, \
         readinessProbe: {{httpGet: {{path: /hostname, port: 80}}}}, \
         livenessProbe: {{exec: {{command: ['true']}}, periodSeconds: 2, timeoutSeconds: 60, failureThreshold: 1}}"
    );
    let sysctls = "  securityContext: {sysctls: [{name: net.ipv4.tcp_fin_timeout, value: '17'}]}\n";
    pod("web", sysctls, &[shell("exec busybox httpd -f -p 80 -h /etc", &rest)]) + SERVICE
}

fn through_service(node: &Node) -> String {
    inside(node, "client", "main", "busybox timeout 2 busybox wget -qO- http://web/hostname 2>/dev/null; true")
}

fn get_hostname(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.lines().last().map(str::to_owned)
}

fn kubectl_with_input(node: &Node, args: &[&str], input: &str) -> String {
    let mut command = node.command("kubectl", args);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    outcome(&child.wait_with_output().unwrap()).unwrap()
}

fn port_forward_reaches_the_pod(node: &Node) {
    let port = next_port();
    let mut command = node.command("kubectl", &["port-forward", "pod/web", &format!("{port}:80")]);
    let mut forward = command.stdout(Stdio::null()).spawn().unwrap();
    until("port-forward", &Some("web".to_owned()), || get_hostname(&format!("127.0.0.1:{port}")));
    forward.kill().unwrap();
    forward.wait().unwrap();
}

/// The container fills a log file, waits for the rotation, prints the line that is attached to it, and exits.
fn follower_gets_a_rotated_log_and_attached_input(node: &Node) {
    let mut command = node.command("kubectl", &["logs", "-f", "talker"]);
    let follower = command.stdout(Stdio::piped()).spawn().unwrap();
    let follower = std::thread::spawn(move || follower.wait_with_output().unwrap());
    let uid = field(node, "talker", ".metadata.uid");
    let logs = node.data.path().join(format!("node/logs/default_talker_{uid}/main"));
    until("the rotation", &true, || logs.join("0.log.1").exists());
    kubectl_with_input(node, &["attach", "-i", "talker"], "typed\n");
    becomes(node, "talker", ".status.phase", "Succeeded");
    until("the sandbox of the completed pod", &Vec::new(), || processes(node, &uid));
    let followed = outcome(&follower.join().unwrap()).unwrap();
    assert_eq!((followed.lines().count(), followed.lines().last()), (LOG_LINES + 1, Some("got typed")));
}

fn web_has_stats(node: &Node) -> bool {
    let summary = node.kubectl(&["get", "--raw", "/api/v1/nodes/node-a/proxy/stats/summary"]);
    let summary: Value = serde_json::from_str(&summary).unwrap();
    let web = summary["pods"].as_array().into_iter().flatten().find(|pod| pod["podRef"]["name"] == "web");
    web.is_some_and(|web| web["containers"][0]["memory"]["workingSetBytes"].as_u64() > Some(0))
}

fn doctor_line(node: &Node) -> String {
    let data = node.data.path().join("node");
    let output = node.command(SHOAL, &["doctor", "--data", text(&data), "--config", text(&node.config())]).output();
    let report = String::from_utf8(output.unwrap().stdout).unwrap();
    report.lines().find(|line| line.contains("CRI runtime")).unwrap_or(&report).to_owned()
}

#[test]
fn cri_node_runs_pods_and_adopts_them_beside_another_client() {
    let (mut daemon, settings) = cri::start();
    let mut node = start(&settings);
    super::pushed_images::check(&node);
    let host_port = next_port();
    let line = "x".repeat(1_000);
    let talk = format!("yes {line} | busybox head -n {LOG_LINES}; read line; echo got $line");
    node.apply(&web(host_port));
    ready(&node, "web");
    let id = field(&node, "web", CONTAINER);
    daemon.crash();
    node.apply(&pod("client", "", &[shell("exec sleep 10000", "")]));
    node.apply(&pod("talker", "  restartPolicy: Never\n", &[shell(&talk, "stdin: true, stdinOnce: true")]));
    ["web", "client", "talker"].iter().for_each(|name| ready(&node, name));

    let other = OtherClient::start(&settings);

    until("the Service", &"web".to_owned(), || through_service(&node));
    let gateway = field(&node, "web", ".status.podIP").rsplit_once('.').unwrap().0.to_owned() + ".1";
    until("the host port", &Some("web".to_owned()), || get_hostname(&format!("{gateway}:{host_port}")));
    assert_eq!(inside(&node, "web", "main", "cat /proc/sys/net/ipv4/tcp_fin_timeout"), "17");
    assert_eq!(kubectl_with_input(&node, &["exec", "-i", "client", "--", "wc", "-c"], &line).trim(), "1000");
    follower_gets_a_rotated_log_and_attached_input(&node);
    let events = ["get", "events", "-A", "--field-selector=reason=ContainerRuntimeRestarted", "-o=name"];
    node.eventually(&events, |names| !names.is_empty());
    let pids = processes(&node, id.strip_prefix("containerd://").unwrap());

    // The node starts while its runtime is down.
    node.kill_node_process();
    daemon.stop();
    node.launch();
    daemon.start_again();
    let mounts = "volumeMounts: [{name: data, mountPath: /data, readOnly: true, recursiveReadOnly: IfPossible}]";
    node.apply(&pod("late", "  volumes: [{name: data, emptyDir: {}}]\n", &[shell("exec sleep 10000", mounts)]));
    ready(&node, "late");
    let is_supported = node.kubectl(&["get", "node", "node-a", "-o=jsonpath={.status.runtimeHandlers[0].features}"]);
    let expected = if is_supported.contains(r#""recursiveReadOnlyMounts":true"#) { "Enabled" } else { "Disabled" };
    assert_eq!(field(&node, "late", ".status.containerStatuses[0].volumeMounts[0].recursiveReadOnly"), expected);
    assert_eq!([field(&node, "web", CONTAINER), field(&node, "web", RESTARTS)], [id.as_str(), "0"]);
    assert!(processes(&node, "/").contains(&pids[0]));
    until("the Service after the restart", &"web".to_owned(), || through_service(&node));
    port_forward_reaches_the_pod(&node);
    until("the stats", &true, || web_has_stats(&node));
    node.apply(DENY_ALL);
    until("the NetworkPolicy", &String::new(), || through_service(&node));

    node.down();
    // The edge process is listed until init has reaped it.
    until("the node's processes", &Vec::new(), || processes(&node, "/"));
    for directory in [&settings.cni_config_dir, &settings.cni_plugin_dir] {
        assert_eq!(fs::read_dir(directory).unwrap().count(), 0, "{}", directory.display());
    }
    assert_eq!(other.executor.block_on(other.runtime.sandboxes()).unwrap(), ["foreign"]);
}

#[test]
fn cri_node_kills_hung_probes_and_adopts_a_pod_without_its_pause_process() {
    let (_daemon, settings) = cri::start();
    let mut node = start(&settings);
    // The first probe hangs. Later ones pass once it has been killed.
    let probe = "readinessProbe: {periodSeconds: 1, timeoutSeconds: 3, exec: {command: [sh, -c, \
        'test -s /tmp/pid || { echo $$$$ >/tmp/pid; exec sleep 1000; }; test ! -e /proc/`cat /tmp/pid`']}}";
    node.apply(&pod("probed", "  hostPID: true\n", &[shell("exec sleep 10000", probe)]));
    let script = "until test -e /tmp/done; do sleep 1; done";
    node.apply(&pod("job", "  restartPolicy: Never\n", &[shell(script, "")]));
    ready(&node, "job");
    let id = field(&node, "job", CONTAINER);
    for pid in processes(&node, &field(&node, "job", ".metadata.uid")) {
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
        if groups.is_ok_and(|groups| !groups.contains(id.strip_prefix("containerd://").unwrap())) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
    ready(&node, "probed");
    assert!(doctor_line(&node).starts_with("ok"), "{}", doctor_line(&node));

    node.kill_node_process();
    node.launch();
    inside(&node, "job", "main", "(sleep 1; echo >/tmp/done) >/dev/null 2>&1 &");
    becomes(&node, "job", ".status.phase", "Succeeded");
}

fn not_ready_because(node: &Node, cause: &str) {
    let message = "-o=jsonpath={.status.conditions[?(@.type=='Ready')].message}";
    node.eventually(&["get", "node", "node-a", message], |message| message.contains(cause));
}

#[test]
#[ignore = "takes four minutes: scripts/soak node"]
fn cri_faults_become_node_conditions_and_stop_no_pod() {
    let (mut daemon, settings) = cri::start();
    let mut node = start(&settings);
    node.apply(&web(next_port()));
    ready(&node, "web");
    assert!(doctor_line(&node).starts_with("ok"), "{}", doctor_line(&node));

    node.kill_node_process();
    daemon.stop();
    node.launch();
    not_ready_because(&node, text(&settings.socket));
    daemon.start_again();
    node_becomes(&node, "Ready", "True");

    kill(daemon.pid(), Signal::SIGSTOP).unwrap();
    not_ready_because(&node, "no response within");
    daemon.crash();
    node_becomes(&node, "Ready", "True");

    let foreign = settings.cni_config_dir.join("05-other.conflist");
    fs::write(&foreign, r#"{"cniVersion": "1.0.0", "name": "other", "plugins": [{"type": "absent"}]}"#).unwrap();
    not_ready_because(&node, "05-other.conflist");
    assert!(doctor_line(&node).contains("05-other.conflist"));
    fs::remove_file(foreign).unwrap();
    node_becomes(&node, "Ready", "True");
    ready(&node, "web");
    assert_eq!(field(&node, "web", RESTARTS), "0");

    // A lost sandbox is replaced, and the pod keeps its address.
    let address = field(&node, "web", ".status.podIP");
    for pid in processes(&node, &field(&node, "web", ".metadata.uid")) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    node.eventually(&["get", "pod", "web", &format!("-o=jsonpath={{{RESTARTS}}}")], |count| count != "0");
    ready(&node, "web");
    assert_eq!(get_hostname(&format!("{address}:80")).as_deref(), Some("web"));
}
