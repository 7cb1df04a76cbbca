//! RuntimeClasses on a real node. `runtime_contract::handlers` tests the handlers themselves.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::super::node::Node;
use super::leftovers::marks;
use super::{becomes, field, inside, pod, ready, shell, until};

#[test]
fn runtime_class_selects_the_handler_until_the_pod_ends() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("runsc-hostinet");
    fs::write(&script, "#!/bin/sh\nexec runsc --network=host \"$@\"\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let setting = format!("runtime_handlers = [\"sandboxed={}\"]", script.display());
    let mut node = Node::start_with("embedded", &setting);
    node.busybox();
    let handlers = ["get", "node", "node-a", "-o=jsonpath={.status.runtimeHandlers[*].name}"];
    let listed = node.kubectl(&handlers);
    assert!(["runc", "runsc", "sandboxed"].iter().all(|name| listed.split(' ').any(|one| one == *name)), "{listed}");

    let serve = "trap 'exit 7' TERM; echo up >index.html; busybox httpd -p 80; sleep 1000 & wait";
    let container = shell(serve, "readinessProbe: {httpGet: {port: 80}}");
    let manifests = ["unknown", "sandboxed", "runc"].map(|name| {
        let class = format!(
            "---\n{{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {{name: {name}}}, handler: {name}}}\n"
        );
        class + &pod(name, &format!("  runtimeClassName: {name}\n"), std::slice::from_ref(&container))
    });
    node.apply(&manifests.concat());
    let events = ["get", "events", "--field-selector=reason=FailedCreatePodSandBox", "-o=jsonpath={.items[*].message}"];
    node.eventually(&events, |messages| messages.contains("no runtime for \"unknown\" is configured"));
    assert_eq!(field(&node, "unknown", ".status.phase"), "Pending");
    let is_gvisor = "busybox dmesg 2>&1 | busybox grep -c 'Starting gVisor'; true";
    for (name, expected) in [("sandboxed", "1"), ("runc", "0")] {
        ready(&node, name);
        assert_eq!(inside(&node, name, "main", is_gvisor), expected);
    }

    node.kubectl(&["delete", "runtimeclass", "sandboxed", "runc"]);
    node.kill_9();
    fs::write(node.config(), fs::read_to_string(node.config()).unwrap().replace(&setting, "")).unwrap();
    node.launch();
    node.eventually(&handlers, |listed| !listed.contains("sandboxed"));
    for (name, expected) in [("sandboxed", "1"), ("runc", "0")] {
        assert_eq!(field(&node, name, ".status.containerStatuses[0].restartCount"), "0");
        // The exec may be killed with the container.
        let _ = node.try_kubectl(&["exec", name, "--", "kill", "1"]);
        becomes(&node, name, ".status.containerStatuses[0].restartCount", "1");
        ready(&node, name);
        assert_eq!(field(&node, name, ".status.containerStatuses[0].lastState.terminated.exitCode"), "7");
        assert_eq!(inside(&node, name, "main", is_gvisor), expected);
    }

    let uid = field(&node, "sandboxed", ".metadata.uid");
    node.kubectl(&["delete", "pod", "sandboxed", "--timeout=90s"]);
    until("residue", &None, || marks(&node).into_iter().find(|mark| mark.contains(&uid)));
}
