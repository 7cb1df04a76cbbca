//! `kubectl debug`, image changes and `fileKeyRef` with real containers, on both runtimes.

use serde_json::json;

use super::super::node::Node;
use super::{becomes, container, field, inside, on_both_runtimes, pod, ready, shell};
use crate::runtime_contract::image;

/// Writes an env file, and a link that leaves the volume. Kubernetes expands `$$` to `$` in a command.
const WRITE_ENV: &str = r"echo A=\''one $$(B) $$$$'\' > /v/env; busybox ln -s ../../../../member.json /v/out";
const VOLUMES: &str = "  volumes: [{name: v, emptyDir: {}}]\n";

fn debug(node: &Node, name: &str, flags: &[&str], script: &str) -> String {
    let (image, name) = (format!("--image={}", image::NAME), format!("--container={name}"));
    node.kubectl(&[&["debug", "app", &image, &name], flags, &["--", "sh", "-c", script]].concat())
}

fn status(name: &str, path: &str) -> String {
    format!(".status.ephemeralContainerStatuses[?(@.name=='{name}')]{path}")
}

fn joins_the_pid_namespace_of_its_target(node: &Node) {
    let namespace = |container| inside(node, "app", container, "readlink /proc/self/ns/pid");
    debug(node, "joined", &["--profile=general", "--target=main"], "echo up; exec sleep 1000");
    debug(node, "apart", &["--profile=baseline"], "echo up; exec sleep 1000");
    for name in ["joined", "apart"] {
        node.eventually(&["logs", "app", "-c", name], |log| log == "up\n");
    }
    assert_eq!(namespace("joined"), namespace("main"));
    assert_ne!(namespace("apart"), namespace("main"));
    assert!(inside(node, "app", "joined", "ls /proc/1/root/v").contains("mark"));

    // Its children must not stay in the target's namespace.
    debug(node, "leaves", &["--profile=general", "--target=main"], "sleep 4242 & exit 3");
    becomes(node, "app", &status("leaves", ".state.terminated.exitCode"), "3");
    let commands = ["exec", "app", "--", "sh", "-c", "cat /proc/[0-9]*/cmdline"];
    node.eventually(&commands, |commands| !commands.contains("4242"));
    assert_eq!(field(node, "app", ".status.containerStatuses[0]['ready','restartCount']"), "true 0");
}

/// A pod whose init container writes the files from which its containers take variables.
fn env_file_pod() -> String {
    let variable = |name: &str, path: &str, optional: bool| {
        let source = json!({ "volumeName": "v", "path": path, "key": "A", "optional": optional });
        json!({ "name": name, "valueFrom": { "fileKeyRef": source } })
    };
    let script =
        |name: &str, script: &str| json!({ "name": name, "image": image::NAME, "command": ["sh", "-c", script] });
    let mut init = script("init", WRITE_ENV);
    init["volumeMounts"] = json!([{ "name": "v", "mountPath": "/v" }]);
    let mut reads = script("reads", r#"echo "$A ${C-unset}""#);
    reads["env"] = json!([{ "name": "B", "value": "b" }, variable("A", "env", false), variable("C", "absent", true)]);
    let mut escapes = script("escapes", "true");
    escapes["env"] = json!([variable("A", "out", true)]);
    let spec = format!("  restartPolicy: Never\n{VOLUMES}  initContainers: [{init}]\n");
    pod("files", &spec, &[reads.to_string(), escapes.to_string()])
}

fn reads_variables_from_a_file(node: &Node) {
    node.eventually(&["logs", "files", "-c", "reads"], |log| log == "one $(B) $$ unset\n");
    let refusal = "failed to read env file \"out\" of volume \"v\": the path escapes its base directory";
    becomes(node, "files", ".status.containerStatuses[?(@.name=='escapes')].state.waiting.message", refusal);
}

fn restarts_with_a_new_image(node: &Node) {
    ready(node, "once");
    node.kubectl(&["set", "image", "pod/once", &format!("main={}", image::NAME)]);
    let restarted = format!("{} 1 true", image::NAME);
    becomes(node, "once", ".status.containerStatuses[0]['image','restartCount','ready']", &restarted);
    assert_eq!(inside(node, "once", "main", "echo $FROM_IMAGE"), "yes");
}

#[test]
fn debug_containers_env_files_and_image_changes_work_on_real_containers() {
    on_both_runtimes(|node| {
        let app = shell("echo > /v/mark; exec sleep 1000", "volumeMounts: [{name: v, mountPath: /v}]");
        node.apply(&(pod("app", VOLUMES, &[app]) + &env_file_pod()));
        node.apply(&pod("once", "  restartPolicy: Never\n", &[container("main", "command: [sleep, '1000']")]));
        node.eventually(&["exec", "app", "--", "ls", "/v"], |names| names.contains("mark"));
        joins_the_pid_namespace_of_its_target(node);
        reads_variables_from_a_file(node);
        restarts_with_a_new_image(node);
        node.kubectl(&["delete", "pod", "app"]);
    });
}
