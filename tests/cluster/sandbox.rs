//! `shoal sandbox`: the cluster is usable at once, and nothing remains of it.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::node::{SHOAL, run};

const WITHOUT_CONTROLLERS: &str = r#"
kubectl create -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: bolts.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {plural: bolts, kind: Bolt}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
END
kubectl create deployment web --image=web
kubectl run single --image=web
kubectl create rolebinding ann --clusterrole=edit --user=ann
kubectl wait --for=condition=Established crd/bolts.example.com
test "$(kubectl get pods,replicasets --as=ann -o 'jsonpath={.items[*].status.phase}')" = Pending
test "$(kubectl get deployment web -o 'jsonpath={.status}')" = '{}'
HTTPS_PROXY=http://127.0.0.1:9 "$0" get pods
"$0" down 2>&1 | grep 'belongs to a sandbox'
test -z "$KUBERNETES_SERVICE_HOST"
sleep 3600 &
exit 7
"#;

const WITH_CONTAINERS: &str = r#"
{
  kubectl run web --image=shoal.local/toolbox --image-pull-policy=IfNotPresent \
    --overrides='{"spec": {"nodeName": "sandbox-2"}}' -- http-echo --port 8080 --text hello
  kubectl expose pod web --type=LoadBalancer --port=8080
  kubectl wait --for=condition=Ready --timeout=180s pod/web
  timeout 90 sh -c 'until curl -sm 2 "$SANDBOX_ADDRESS:8080" | grep hello; do sleep 0.2; done'
  cd "$SHOAL_DATA/.."
  tar -cf layer resolv.conf
  printf '{"rootfs": {"type": "layers", "diff_ids": ["sha256:%.64s"]}}' "$(sha256sum layer)" >config
  echo '[{"Config": "config", "RepoTags": ["piped:1"], "Layers": ["layer"]}]' >manifest.json
  tar -c layer config manifest.json | "$0" image import -
  "$0" image list | grep piped
} >&2
echo "$KUBECONFIG"
exec sleep 3600
"#;

#[test]
fn sandbox_without_controllers_serves_the_api_and_passes_the_exit_code() {
    let parent = tempfile::tempdir().unwrap();
    // The output ends only if the background process is killed.
    let output =
        sandbox(parent.path(), &["--no-controllers", "--", "sh", "-exc", WITHOUT_CONTROLLERS, SHOAL]).output().unwrap();
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    assert_removed(parent.path());
}

#[test]
fn sandbox_reports_a_failed_start() {
    let parent = tempfile::tempdir().unwrap();
    for (argument, code, message) in [
        (["--set", "lisen=1"], 1, "there is no setting"),
        (["--set", "name=other"], 2, "cannot change name"),
        (["--", "./missing"], 127, "failed to run ./missing"),
    ] {
        let output = sandbox(parent.path(), &["--hollow"]).args(argument).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
        assert_removed(parent.path());
    }
}

#[test]
fn sandboxes_run_at_once_until_a_signal() {
    let parent = tempfile::tempdir().unwrap();
    let (first, line) = start(parent.path(), &["--hollow", "--nodes=2"]);
    let (second, _) = start(parent.path(), &["--hollow", "--", "sh", "-c", "echo ready; exec sleep 3600"]);
    assert_eq!(stop(second, Signal::SIGTERM), Some(143));
    let nodes = run(Command::new("sh").arg("-c").arg(format!("{line} kubectl get nodes")));
    assert_eq!(nodes.matches(" Ready").count(), 2, "{nodes}");
    assert_eq!(stop(first, Signal::SIGINT), Some(0));
    assert_removed(parent.path());
}

#[test]
fn sandbox_with_containers_is_removed_after_sigkill() {
    let parent = tempfile::tempdir_in("/var/tmp").unwrap();
    let (process, line) = start(parent.path(), &["--nodes=2", "--", "sh", "-exc", WITH_CONTAINERS, SHOAL]);
    let id = &line.split_once("shoal-sandbox-").unwrap().1[..8];
    let find_traces = || {
        ["ip link", "nft list tables", "ls /sys/fs/cgroup /sys/fs/cgroup/*/ || true", "cat /proc/mounts"]
            .map(|listing| run(Command::new("sh").args(["-c", listing])).contains(id))
    };
    let while_running = find_traces();
    assert_eq!(stop(process, Signal::SIGKILL), None);
    assert_eq!(while_running, [true, true, true, false]);
    assert_eq!(find_traces(), [false; 4]);
    assert_removed(parent.path());
}

fn sandbox(parent: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(SHOAL);
    command.arg("sandbox").args(arguments).env("TMPDIR", parent).stdin(Stdio::null());
    // The sandbox must ignore these.
    command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    command.env("SHOAL_AGENT_MAX_PODS", "invalid").env("KUBECONFIG", parent.join("kubeconfig"));
    command
}

/// Returns the process and its first line of output.
fn start(parent: &Path, arguments: &[&str]) -> (Child, String) {
    let mut command = sandbox(parent, arguments);
    // SAFETY: only one system call is made between fork and exec. It ends the sandbox of a failed test.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
    let mut process = command.process_group(0).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(!line.is_empty(), "the sandbox failed");
    (process, line)
}

/// Also waits for the supervisor, which holds the output open.
fn stop(process: Child, signal: Signal) -> Option<i32> {
    killpg(Pid::from_raw(process.id().cast_signed()), signal).unwrap();
    process.wait_with_output().unwrap().status.code()
}

fn assert_removed(parent: &Path) {
    assert_eq!(fs::read_dir(parent).unwrap().count(), 0);
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!line.contains(parent.to_str().unwrap()), "{line}");
    }
}
