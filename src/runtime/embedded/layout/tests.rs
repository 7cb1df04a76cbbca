//! The directories that an earlier release left behind.

use std::fs;

use serde_json::json;

use super::Layout;

/// `spec.json` in the format of commit 6565fc9.
const FIRST_RELEASE_SPEC: &str = r#"{
  "id": {"pod_uid": "u", "container": "a", "attempt": 0},
  "sandbox": {"pod_uid": "u", "namespace": "default", "name": "p", "hostname": "p", "network_namespace": null,
    "ipc_namespace": null, "uts_namespace": null, "host_pid": false, "cgroup": "podu"},
  "image_id": "sha256:0", "command": [], "args": [], "env": [], "working_dir": "", "mounts": [],
  "resources": {"cpu_request_millis": 0, "cpu_limit_millis": 0, "memory_limit_bytes": 0, "oom_score_adj": 0},
  "security": {"run_as_user": null, "run_as_group": null, "run_as_non_root": false, "supplemental_groups": [],
    "privileged": false, "read_only_root": false, "no_new_privileges": false, "add_capabilities": [],
    "drop_capabilities": [], "sysctls": {}},
  "tty": false, "log_path": "/log", "labels": {}
}"#;

#[test]
fn layers_of_the_first_release_stay_while_a_container_uses_them() {
    let root = tempfile::tempdir().unwrap();
    let images = root.path().join("images");
    let (old_layers, container) = (images.join("layers"), root.path().join("pods/u/a.0"));
    fs::create_dir_all(&old_layers).unwrap();
    fs::create_dir_all(&container).unwrap();
    fs::write(container.join("spec.json"), FIRST_RELEASE_SPEC).unwrap();
    let layout = Layout::open(root.path(), root.path()).unwrap();
    let mut start = json!({
        "container": "a.0", "log": "/log", "tty": false, "layers": old_layers, "lower": ["0"],
        "upper": "/upper", "work": "/work", "cgroup": "/shoal/podu/a.0",
    });
    let keeps_layers = |start: &serde_json::Value| {
        fs::write(container.join("start.json"), start.to_string()).unwrap();
        layout.retire_layers(&images).unwrap();
        old_layers.exists()
    };

    assert!(keeps_layers(&start));
    start["volumes"] = json!([]);
    assert!(keeps_layers(&start));
    start["layers"] = json!(images.join("sha256"));
    assert!(!keeps_layers(&start));
}

#[test]
fn a_shim_of_the_first_release_is_recognized_until_it_is_replaced() {
    let root = tempfile::tempdir().unwrap();
    let spec: serde_json::Value = serde_json::from_str(FIRST_RELEASE_SPEC).unwrap();
    fs::create_dir_all(root.path().join("pods/u")).unwrap();
    fs::write(root.path().join("pods/u/sandbox.json"), spec["sandbox"].to_string()).unwrap();
    let open = || Layout::open(root.path(), root.path()).unwrap().pod("u").unwrap();

    // A resize stores the sandbox in the current format.
    let pod = open();
    pod.create(&pod.sandbox().unwrap().unwrap()).unwrap();
    assert!(open().has_first_release_shim());
    pod.forget_shim().unwrap();
    assert!(!open().has_first_release_shim());
}
