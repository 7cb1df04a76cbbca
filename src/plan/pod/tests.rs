//! Lives of pods as scripts: what happens to a pod, and the whole trace of actions, events and status that must follow.

mod amplification;
mod dynamic_resources;
mod life;
mod stop_signal;
mod volumes;

use serde_json::{Value, json};

use life::check;

fn one(container: Value, spec: Value) -> Value {
    let mut main = json!({ "name": "a", "image": "i:1" });
    main.as_object_mut().unwrap().extend(container.as_object().unwrap().clone());
    let mut pod = json!({ "containers": [main], "terminationGracePeriodSeconds": 30 });
    pod.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    pod
}

#[test]
fn init_containers_run_in_order_and_sidecars_outlive_the_main_container() {
    let init = json!([
        { "name": "s", "image": "i:1", "restartPolicy": "Always" },
        { "name": "i", "image": "i:1" } ]);
    check(
        one(json!({}), json!({ "initContainers": init, "restartPolicy": "Never" })),
        "start
         exit i 0
         exit a 0
         exit s 0",
        "> start
         = Pending s#0=PodInitializing i#0=PodInitializing a#0=PodInitializing
         SetUp .shm@0
         AttachNetwork
         EnsureImage s#0
         CreateSandbox
         Create s#0
         Start s#0
         = Pending s#0=ready i#0=PodInitializing a#0=PodInitializing
         EnsureImage i#0
         Create i#0
         Start i#0
         = Pending s#0=ready i#0=running a#0=PodInitializing
         > exit i 0
         = Pending s#0=ready i#0=Completed(0) a#0=PodInitializing
         EnsureImage a#0
         Create a#0
         Start a#0
         = Running s#0=ready i#0=Completed(0) a#0=ready READY
         > exit a 0
         = Running s#0=ready i#0=Completed(0) a#0=Completed(0)
         BeginEnd
         Stop s within 30s
         Killing: Stopping container s
         Ask s
         > exit s 0
         = Succeeded s#0=Completed(0) i#0=Completed(0) a#0=Completed(0)
         DetachNetwork
         RemoveDirectory",
    );
}

#[test]
fn a_crashing_container_is_restarted_at_once_and_then_less_and_less_often() {
    check(
        one(json!({}), json!({})),
        "start
         exit a 1
         exit a 1
         wait 9
         wait 1
         exit a 1
         wait 20
         wait 1201
         exit a 1",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > exit a 1
         = Running a#0=Error(1)
         EnsureImage a#1
         Create a#1
         = Running a#1=ContainerCreating
         Start a#1
         = Running a#1=ready READY
         > exit a 1
         = Running a#1=CrashLoopBackOff
         TellBackoff a#2
         BackOff: Back-off restarting failed container a in pod p_ns(u)
         > wait 9
         > wait 1
         = Running a#1=Error(1)
         EnsureImage a#2
         Create a#2
         = Running a#2=ContainerCreating
         Start a#2
         = Running a#2=ready READY
         Remove a#0
         > exit a 1
         = Running a#2=CrashLoopBackOff
         TellBackoff a#3
         BackOff: Back-off restarting failed container a in pod p_ns(u)
         > wait 20
         = Running a#2=Error(1)
         EnsureImage a#3
         Create a#3
         = Running a#3=ContainerCreating
         Start a#3
         = Running a#3=ready READY
         Remove a#1
         > wait 1201
         > exit a 1
         = Running a#3=Error(1)
         EnsureImage a#4
         Create a#4
         = Running a#4=ContainerCreating
         Start a#4
         = Running a#4=ready READY
         Remove a#2",
    );
}

#[test]
fn an_image_that_cannot_be_pulled_is_tried_again_with_back_off() {
    check(
        one(json!({}), json!({})),
        "fail EnsureImage ErrImagePull
         start
         wait 10
         heal
         wait 20",
        "> fail EnsureImage ErrImagePull
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         Failed: Failed to pull image \"i:1\": why
         Failed: Error: ErrImagePull
         = Pending a#0=ErrImagePull
         CreateSandbox
         > wait 10
         TellBackoff a#0
         BackOff: Back-off pulling image \"i:1\"
         = Pending a#0=ImagePullBackOff
         EnsureImage a#0
         Failed: Failed to pull image \"i:1\": why
         Failed: Error: ErrImagePull
         = Pending a#0=ErrImagePull
         > heal
         > wait 20
         TellBackoff a#0
         BackOff: Back-off pulling image \"i:1\"
         = Pending a#0=ImagePullBackOff
         EnsureImage a#0
         = Pending a#0=ContainerCreating
         Create a#0
         Start a#0
         = Running a#0=ready READY",
    );
}

#[test]
fn a_deleted_pod_runs_its_hook_gets_its_grace_and_leaves_nothing() {
    let hook = json!({ "lifecycle": { "preStop": { "exec": { "command": ["x"] } } } });
    check(
        one(hook, json!({})),
        "hang PreStop
         start
         delete 5
         wait 5
         wait 2",
        "> hang PreStop
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > delete 5
         BeginEnd
         LeaveServices
         Stop a within 5s
         Killing: Stopping container a
         PreStop a
         > wait 5
         Ask a
         > wait 2
         Kill a
         = Failed a#0=Error(137)
         RemoveSandbox
         DetachNetwork
         RemoveDirectory
         DeletePod",
    );
}

#[test]
fn probes_gate_each_other_and_liveness_ends_the_container_in_its_own_grace() {
    let probe = |period: u32, threshold: u32| {
        json!({ "tcpSocket": { "port": 1 }, "periodSeconds": period, "failureThreshold": threshold,
            "terminationGracePeriodSeconds": 3 })
    };
    let probes = json!({ "startupProbe": probe(1, 5), "livenessProbe": probe(2, 2), "readinessProbe": probe(2, 1) });
    check(
        one(probes, json!({})),
        "fail Liveness x
         start
         wait 2
         wait 3",
        "> fail Liveness x
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=running
         Startup a
         Liveness a
         Unhealthy: Liveness probe failed: why
         Readiness a
         = Running a#0=ready READY
         > wait 2
         Liveness a
         Unhealthy: Liveness probe failed: why
         Readiness a
         Stop a within 3s
         Killing: Container a failed liveness probe, will be restarted
         Ask a
         > wait 3
         Kill a
         = Running a#0=Error(137)
         EnsureImage a#1
         Create a#1
         = Running a#1=ContainerCreating
         Start a#1
         = Running a#1=running
         Startup a
         Liveness a
         Unhealthy: Liveness probe failed: why
         Readiness a
         = Running a#1=ready READY",
    );
}

#[test]
fn a_failed_post_start_hook_ends_the_container() {
    let hook = json!({ "lifecycle": { "postStart": { "exec": { "command": ["x"] } } } });
    check(
        one(hook, json!({ "restartPolicy": "Never" })),
        "fail PostStart x
         start
         exit a 143",
        "> fail PostStart x
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         PostStart a
         FailedPostStartHook: PostStartHook failed: why
         = Running a#0=running
         Stop a within 30s
         Killing: FailedPostStartHook
         Ask a
         > exit a 143
         = Failed a#0=Error(143)
         BeginEnd
         DetachNetwork
         RemoveDirectory",
    );
}

#[test]
fn a_pod_past_its_deadline_fails() {
    check(
        one(json!({}), json!({ "activeDeadlineSeconds": 10 })),
        "start
         wait 10
         exit a 143",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > wait 10
         BeginEnd
         LeaveServices
         Stop a within 30s
         Killing: Stopping container a
         Ask a
         > exit a 143
         = Failed a#0=Error(143)
         DetachNetwork
         RemoveDirectory",
    );
}

#[test]
fn a_pod_that_fills_the_disk_is_evicted_and_leaves_nothing_there() {
    let limit = json!({ "resources": { "limits": { "ephemeral-storage": "1Ki" } } });
    check(
        one(limit, json!({})),
        "start
         wait 10
         writes 1025
         wait 10
         exit a 0",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         MeasureDisk
         > wait 10
         MeasureDisk
         > writes 1025
         > wait 10
         MeasureDisk
         Evicted: Pod ephemeral local storage usage exceeds the total limit of containers 1Ki.
         BeginEnd
         LeaveServices
         Stop a within 1s
         Killing: Stopping container a
         Ask a
         > exit a 0
         = Failed a#0=Completed(0)
         RemoveSandbox
         DetachNetwork
         RemoveDirectory",
    );
}

#[test]
fn a_pod_that_is_deleted_while_a_container_is_made_waits_for_it() {
    check(
        one(json!({}), json!({})),
        "hang Create a
         start
         delete 30",
        "> hang Create a
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         > delete 30
         BeginEnd",
    );
}

#[test]
fn a_finished_pod_whose_object_goes_leaves_nothing() {
    check(
        json!({ "restartPolicy": "Never", "containers": [{ "name": "a", "image": "i" }] }),
        "start
         exit a 0
         gone",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > exit a 0
         = Succeeded a#0=Completed(0)
         BeginEnd
         DetachNetwork
         RemoveDirectory
         > gone
         RemoveSandbox",
    );
}

#[test]
fn a_fence_stops_all_at_once_without_hooks_and_opens_without_back_off() {
    let lifecycle = json!({ "lifecycle": { "preStop": { "exec": { "command": ["sleep", "60"] } } } });
    check(
        one(lifecycle, json!({})),
        "start
         exit a 1
         fence hold
         wait 100
         fence stop
         wait 2
         fence run",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > exit a 1
         = Running a#0=Error(1)
         EnsureImage a#1
         Create a#1
         = Running a#1=ContainerCreating
         Start a#1
         = Running a#1=ready READY
         > fence hold
         > wait 100
         > fence stop
         Stop a within 1s
         Killing: Stopping container a: the node has lost the quorum
         Ask a
         > wait 2
         Kill a
         = Running a#1=CrashLoopBackOff
         > fence run
         = Running a#1=Error(137)
         EnsureImage a#2
         Create a#2
         = Running a#2=ContainerCreating
         Start a#2
         = Running a#2=ready READY
         Remove a#0",
    );
}

#[test]
fn exit_codes_decide_where_a_container_has_rules_for_them() {
    let rules = json!({ "restartPolicy": "Never",
        "restartPolicyRules": [{ "action": "Restart", "exitCodes": { "operator": "In", "values": [42] } }] });
    check(
        one(rules, json!({ "restartPolicy": "Never" })),
        "start
         exit a 42
         exit a 1",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > exit a 42
         = Running a#0=Error(42)
         EnsureImage a#1
         Create a#1
         = Running a#1=ContainerCreating
         Start a#1
         = Running a#1=ready READY
         > exit a 1
         = Failed a#1=Error(1)
         BeginEnd
         DetachNetwork
         RemoveDirectory",
    );
}

#[test]
fn what_could_not_be_asked_changes_nothing_and_what_ends_is_still_asked_whether_it_serves() {
    let probe = json!({ "tcpSocket": { "port": 1 }, "periodSeconds": 1, "failureThreshold": 1 });
    check(
        one(json!({ "livenessProbe": probe, "readinessProbe": probe }), json!({})),
        "start
         fail Liveness unknown
         wait 2
         heal
         fail Liveness warning
         wait 1
         heal
         fail Readiness x
         delete 30
         wait 1",
        "> start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=running
         Liveness a
         Readiness a
         = Running a#0=ready READY
         > fail Liveness unknown
         > wait 2
         Liveness a
         Unhealthy: Liveness probe errored and resulted in unknown state: why
         Readiness a
         Liveness a
         Unhealthy: Liveness probe errored and resulted in unknown state: why
         Readiness a
         > heal
         > fail Liveness warning
         > wait 1
         Liveness a
         ProbeWarning: Liveness probe warning: why
         Readiness a
         > heal
         > fail Readiness x
         > delete 30
         BeginEnd
         LeaveServices
         Stop a within 30s
         Killing: Stopping container a
         Ask a
         > wait 1
         Readiness a
         Unhealthy: Readiness probe failed: why
         = Running a#0=running",
    );
}

#[test]
fn what_is_left_of_failed_starts_goes_and_a_removal_that_fails_waits() {
    check(
        one(json!({}), json!({})),
        "fail Start StartError
         start
         wait 10
         fail Remove x
         wait 20
         wait 9
         heal
         wait 31",
        "> fail Start StartError
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         Failed: Error: why
         = Running a#0=StartError(128)
         EnsureImage a#1
         Create a#1
         = Running a#1=ContainerCreating
         Start a#1
         Failed: Error: why
         = Running a#1=CrashLoopBackOff
         TellBackoff a#2
         BackOff: Back-off restarting failed container a in pod p_ns(u)
         > wait 10
         = Running a#1=StartError(128)
         EnsureImage a#2
         Create a#2
         = Running a#2=ContainerCreating
         Start a#2
         Failed: Error: why
         = Running a#2=CrashLoopBackOff
         TellBackoff a#3
         BackOff: Back-off restarting failed container a in pod p_ns(u)
         Remove a#0
         > fail Remove x
         > wait 20
         = Running a#2=StartError(128)
         EnsureImage a#3
         Create a#3
         = Running a#3=ContainerCreating
         Start a#3
         Failed: Error: why
         = Running a#3=CrashLoopBackOff
         TellBackoff a#4
         BackOff: Back-off restarting failed container a in pod p_ns(u)
         Remove a#1
         x: why
         > wait 9
         > heal
         > wait 31
         Remove a#1
         = Running a#3=StartError(128)
         EnsureImage a#4
         Create a#4
         = Running a#4=ContainerCreating
         Start a#4
         = Running a#4=ready READY
         Remove a#2",
    );
}
