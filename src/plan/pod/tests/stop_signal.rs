//! A runtime that is unavailable while a pod terminates.

use serde_json::json;

use super::{check, one};

#[test]
fn failed_stop_signal_is_repeated_until_it_is_sent() {
    check(
        one(json!({}), json!({})),
        "fail Ask FailedKillPod
         start
         delete 30
         heal
         wait 20",
        "> fail Ask FailedKillPod
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         EnsureImage a#0
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > delete 30
         BeginEnd
         LeaveServices
         Stop a within 30s
         Killing: Stopping container a
         Ask a
         FailedKillPod: why
         > heal
         > wait 20
         Ask a",
    );
}
