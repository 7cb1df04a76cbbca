//! A graceful restart of a node process fails no request of kubectl, which repeats neither a write nor an exec.

use std::fs;
use std::process::Child;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// Creates ConfigMaps over one client until the file `done` exists.
const WRITES: &str = r#"for i in $(seq 5000); do
  [ ! -e done ] || break
  printf '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c%s"}}\n' $i
  sleep 0.02
done | kubectl create --validate=false -f -"#;
/// A command that is running when the shutdown begins.
const SLOW_EXEC: &str = "{ echo first; until [ -e stopping ]; do sleep 0.1; done; sleep 2; echo second; } |
  kubectl exec -i web -- cat";

#[test]
fn restart_of_the_api_address_holder_fails_no_request() {
    let segment = Segment::new();
    let mut all = Machine::cluster(&segment, 3, |_| {});
    wait_until("three voters", PATIENCE, || same(all[0].voters()?.len(), 3));
    let address = segment.address(200).to_string();
    all[0].shoal(&["config", "set", "api.address", &address]);
    let holds = |machine: &Machine| machine.run("ip", &["address"]).is_ok_and(|text| text.contains(&address));
    let holder = wait_until("a node holds the address", PATIENCE, || {
        all.iter().position(holds).ok_or_else(|| "no holder".to_owned())
    });
    let mut holder = all.remove(holder);
    holder.serve("web");
    let directory = segment.dir();
    fs::write(directory.join("kubeconfig"), holder.local(&["kubeconfig"]).unwrap()).unwrap();

    let client = Machine::new(&segment, "client", "hollow");
    let start = |name: &str, script: &str| {
        let mut command = client.command("env");
        let script = format!("cd '{}' && exec >{name} 2>&1 && {script}", directory.display());
        command.args(["HOME=.", "KUBECONFIG=kubeconfig", "timeout", "180", "sh", "-c", &script]).spawn().unwrap()
    };
    let output = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
    let finish = |name: &str, mut child: Child| assert!(child.wait().unwrap().success(), "{name}: {}", output(name));
    let writes = start("writes", WRITES);
    let slow_exec = start("slow-exec", SLOW_EXEC);
    wait_until("the writes have begun", PATIENCE, || same(output("writes").contains("created"), true));
    wait_until("the command runs", PATIENCE, || same(output("slow-exec").as_str(), "first\n"));

    fs::write(directory.join("stopping"), "").unwrap();
    assert!(holder.terminate_node_process().success());
    assert!(all.iter().any(holds), "the process has exited before another node holds the address");
    let waiting_exec = start("waiting-exec", "kubectl exec web -- cat /etc/hostname");
    let written = output("writes").lines().count();
    wait_until("another node serves", PATIENCE, || same(output("writes").lines().count() > written + 20, true));
    holder.up(&[]);
    finish("waiting-exec", waiting_exec);
    fs::write(directory.join("done"), "").unwrap();
    finish("writes", writes);
    finish("slow-exec", slow_exec);
    assert_eq!(output("slow-exec"), "first\nsecond\n");
    assert_eq!(output("waiting-exec").trim(), "web");
}
