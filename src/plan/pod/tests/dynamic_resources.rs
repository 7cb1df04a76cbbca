//! Traces of a pod with a ResourceClaim.

use serde_json::json;

use super::{check, one};

/// The commands of the script are the lines of `trace` that begin with `>`.
fn check_trace(trace: &str) {
    let claims = json!([{ "name": "gpu", "resourceClaimName": "gpu" }]);
    let script: Vec<&str> = trace.lines().filter_map(|line| line.trim().strip_prefix("> ")).collect();
    check(one(json!({}), json!({ "resourceClaims": claims, "restartPolicy": "Never" })), &script.join("\n"), trace);
}

#[test]
fn dra_claims_are_prepared_before_the_sandbox_and_unprepared_before_the_final_phase() {
    check_trace(
        "> fail PrepareClaims FailedPrepare
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         PrepareClaims
         FailedPrepare: why
         EnsureImage a#0
         > heal
         > wait 1
         PrepareClaims
         CreateSandbox
         Create a#0
         Start a#0
         = Running a#0=ready READY
         > fail UnprepareClaims FailedUnprepare
         > exit a 0
         = Running a#0=Completed(0)
         BeginEnd
         DetachNetwork
         UnprepareClaims
         FailedUnprepare: why
         RemoveDirectory
         > heal
         > wait 1
         UnprepareClaims
         = Succeeded a#0=Completed(0)",
    );
}

#[test]
fn dra_pod_is_deleted_only_after_a_failed_preparation_is_undone() {
    check_trace(
        "> fail PrepareClaims FailedPrepare
         > hang UnprepareClaims
         > start
         = Pending a#0=ContainerCreating
         SetUp .shm@0
         AttachNetwork
         PrepareClaims
         FailedPrepare: why
         EnsureImage a#0
         > delete 30
         BeginEnd
         RemoveSandbox
         DetachNetwork
         UnprepareClaims
         RemoveDirectory
         > release
         DeletePod",
    );
}
