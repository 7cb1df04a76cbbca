//! Traces of a pod with two volumes that it mounts and one that it does not.

use serde_json::json;

use super::{check, one};

/// The commands of the script are the lines of `trace` that begin with `>`.
fn check_trace(trace: &str) {
    let mounts = ["v", "w"].map(|name| json!({ "name": name, "mountPath": format!("/{name}") }));
    let volumes = ["v", "w", "unused"].map(|name| json!({ "name": name, "configMap": { "name": name } }));
    let script: Vec<&str> = trace.lines().filter_map(|line| line.trim().strip_prefix("> ")).collect();
    check(one(json!({ "volumeMounts": mounts }), json!({ "volumes": volumes })), &script.join("\n"), trace);
}

#[test]
fn each_volume_has_its_own_back_off() {
    check_trace(
        "> fail SetUp v FailedMount
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         SetUp v@0
         FailedMount: why
         SetUp w@0
         AttachNetwork
         EnsureImage a#0
         > change w
         SetUp w@1
         > wait 1
         SetUp v@0
         FailedMount: why
         > wait 1
         SetUp v@0
         FailedMount: why
         > heal
         > wait 1
         > change v
         SetUp v@1
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > wait 600",
    );
}

#[test]
fn a_volume_has_one_writer_and_the_newest_generation_wins() {
    check_trace(
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         SetUp v@0
         SetUp w@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > hang SetUp v
         > change v
         SetUp v@1
         > change v
         > change v
         > change w
         SetUp w@1
         > fail SetUp v FailedMount
         > release
         FailedMount: why
         SetUp v@3
         FailedMount: why
         > heal
         > wait 1
         SetUp v@3
         > wait 600",
    );
}

#[test]
fn a_pod_stays_until_each_volume_is_torn_down() {
    check_trace(
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         SetUp v@0
         SetUp w@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > fail TearDown v FailedUnmount
         > delete 30
         BeginEnd
         LeaveServices
         Stop a within 30s
         Killing: Stopping container a
         Ask a
         > exit a 0
         = Succeeded a#0=Completed(0)
         RemoveSandbox
         DetachNetwork
         TearDown v
         FailedUnmount: why
         TearDown w
         > heal
         > wait 10
         TearDown v
         RemoveDirectory
         DeletePod",
    );
}
