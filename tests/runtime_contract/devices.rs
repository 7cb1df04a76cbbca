//! CDI edits take effect: variables, device nodes with their cgroup rules, mounts, groups and hooks.
#![cfg(test)]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use shoal::runtime::cdi::SpecCache;
use shoal::runtime::{ContainerSpec, Error};

use super::Bed;
use super::scenarios::{output, shell};

/// Major number 60 is reserved for local use and has no driver. Opening a node gives ENXIO if the cgroup allows it, and
/// EPERM otherwise.
const PROBE: &str = r#"
    try() { echo "$1 $(sh -c "true $1" 2>&1 | busybox sed 's/.*: //')"; }
    busybox mknod /dev/other c 60 9
    try '>/dev/card'; try '</dev/sub/ro'; try '>/dev/sub/ro'; try '</tmp/outside'; try '</dev/other'
    busybox stat -c '%a %g' /dev/card
    echo "$FROM_IMAGE $SHARED $(id -G) $(cat /usr/lib/libcard.so /dev/created /dev/started)"
    try '>/usr/lib/libcard.so'
"#;

const EXPECTED: &str = "\
>/dev/card No such device or address
</dev/sub/ro No such device or address
>/dev/sub/ro Operation not permitted
</tmp/outside No such device or address
</dev/other Operation not permitted
640 44
replaced 1 0 44 library
in the container's namespace
in the container's root
>/usr/lib/libcard.so Read-only file system
";

/// Like NVIDIA's hook, it finds the root file system through the state on its standard input.
const HOOK: &str = r#"#!/bin/sh
bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
echo "$1" >>"$RECORD"
[ "$1" != createContainer ] || echo "in the container's namespace" >"$bundle/rootfs/dev/created"
"#;

pub async fn cdi_edits_take_effect(bed: &Bed) {
    // A CRI runtime reads the CDI files itself.
    if !["embedded", "containerd"].contains(&bed.runtime.name()) {
        return;
    }
    let (hook, record, library) = (bed.path("cdi-hook"), bed.path("cdi-record"), bed.path("libcard.so"));
    fs::write(&hook, HOOK).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&library, "library\n").unwrap();
    let env = [format!("RECORD={}", record.display()), "PATH=/usr/bin:/bin".to_owned()];
    let stages = ["prestart", "createRuntime", "createContainer", "poststart", "poststop"];
    let on_host = |stage| json!({ "hookName": stage, "path": hook, "args": ["hook", stage], "env": env });
    let mut hooks = stages.map(on_host).to_vec();
    let args = ["sh", "-c", "echo \"in the container's root\" >/dev/started"];
    hooks.push(json!({ "hookName": "startContainer", "path": "/bin/sh", "args": args, "timeout": 60 }));
    let edits = json!({
        "env": ["FROM_IMAGE=replaced", "SHARED=1"],
        "deviceNodes": [
            { "path": "/dev/card", "type": "c", "major": 60, "minor": 0, "fileMode": 0o640, "gid": 44 },
            { "path": "/dev/sub/ro", "type": "c", "major": 60, "minor": 1, "permissions": "r" },
            { "path": "/tmp/outside", "type": "c", "major": 60, "minor": 2 },
        ],
        "mounts": [{ "hostPath": library, "containerPath": "/usr/lib/libcard.so", "options": ["ro", "nosuid", "bind"] }],
        "additionalGids": [44],
        "hooks": hooks,
    });
    let (exit, text) = output(bed, &with_edits(bed, "cdi", PROBE, &edits)).await;
    assert_eq!((exit.code, text.as_str()), (0, EXPECTED), "{}", bed.runtime.name());
    assert_eq!(fs::read_to_string(record).unwrap().lines().collect::<Vec<_>>(), stages, "{}", bed.runtime.name());

    for (uid, stage) in [("cdi-runtime-hook", "createRuntime"), ("cdi-container-hook", "createContainer")] {
        let args = ["sh", "-c", "echo no driver >&2; exit 3"];
        let failing = json!({ "hooks": [{ "hookName": stage, "path": "/bin/sh", "args": args }] });
        let spec = with_edits(bed, uid, "true", &failing);
        bed.runtime.create_sandbox(&spec.sandbox).await.unwrap();
        bed.runtime.create(&spec).await.unwrap();
        let error = bed.runtime.start(&spec.id).await.unwrap_err();
        let has_cause = matches!(&error, Error::Start(reason) if reason.contains("no driver"));
        assert!(has_cause, "{} {stage}: {error}", bed.runtime.name());
        bed.runtime.remove_sandbox(uid).await.unwrap();
    }
    volumes_may_provide_device_nodes(bed).await;
}

async fn volumes_may_provide_device_nodes(bed: &Bed) {
    let nodes = ["/dev/host/zero", "/dev/single"].map(|path| json!({ "path": path, "hostPath": "/dev/zero" }));
    let script = "busybox stat -c %t:%T /dev/host/zero /dev/single";
    let mut spec = with_edits(bed, "cdi-covered", script, &json!({ "deviceNodes": nodes }));
    for (source, destination) in [("/dev", "/dev/host"), ("/dev/zero", "/dev/single")] {
        let mount =
            json!({ "source": source, "destination": destination, "read_only": true, "propagation": "Private" });
        spec.mounts.push(serde_json::from_value(mount).unwrap());
    }
    assert_eq!(output(bed, &spec).await.1, "1:5\n1:5\n", "{}", bed.runtime.name());
}

fn with_edits(bed: &Bed, uid: &str, script: &str, edits: &Value) -> ContainerSpec {
    let directory = bed.path("cdi");
    let devices = [json!({ "name": "card", "containerEdits": edits })];
    let file = json!({ "cdiVersion": "0.7.0", "kind": "example.com/test", "devices": devices });
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("test.json"), file.to_string()).unwrap();
    let mut spec = shell(bed, uid, script);
    spec.devices.cdi_names.push("example.com/test=card".to_owned());
    spec.devices.resolve(&SpecCache::default().scan(&[directory]), &Path::to_owned).unwrap();
    spec
}
