//! Traces of Jobs.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use rand::{RngExt, SeedableRng};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Controller;

fn start(spec: Value) -> (TestCluster, ObjectKey) {
    TestCluster::with(manifest("Job", "work", spec))
}

/// The first running pod by name exits with each code in turn.
#[track_caller]
fn check(spec: Value, codes: &[i32], (end, reason): (&str, &str), status: Value) {
    let (mut cluster, key) = start(spec);
    for code in codes {
        cluster.exit(&cluster.live()[0], *code);
        cluster.after(0);
        cluster.after(600);
    }
    cluster.check_status(&key, status);
    assert_eq!(cluster.condition(&key, end), format!("True/{reason}"));
    assert!(cluster.live().is_empty() && !cluster.snapshot.all().any(|pod| super::is_tracked(pod)));
}

const COMPLETE: (&str, &str) = ("Complete", "CompletionsReached");

fn on_seven(action: &str) -> Value {
    json!({ "rules": [{ "action": action, "onExitCodes": { "operator": "In", "values": [7] } }] })
}

#[test]
fn a_job_ends_as_its_limits_and_policies_say() {
    check(
        json!({ "completions": 3, "parallelism": 2 }),
        &[0, 1, 0, 0],
        COMPLETE,
        json!({ "succeeded": 3, "failed": 1 }),
    );
    check(json!({ "parallelism": 2 }), &[0, 1], COMPLETE, json!({ "succeeded": 1, "failed": 1 }));
    check(json!({ "completions": 0 }), &[], COMPLETE, json!({ "succeeded": null }));
    check(
        json!({ "backoffLimit": 1, "parallelism": 2 }),
        &[1, 1],
        ("Failed", "BackoffLimitExceeded"),
        json!({ "failed": 3 }),
    );
    check(
        json!({ "activeDeadlineSeconds": 9, "completions": 2 }),
        &[0],
        ("Failed", "DeadlineExceeded"),
        json!({ "failed": 1 }),
    );
    check(
        json!({ "backoffLimit": 0, "podFailurePolicy": on_seven("Ignore") }),
        &[7, 0],
        COMPLETE,
        json!({ "failed": null }),
    );
    check(
        json!({ "podFailurePolicy": on_seven("FailJob") }),
        &[1, 7],
        ("Failed", "PodFailurePolicy"),
        json!({ "failed": 2 }),
    );
}

#[test]
fn indexes_succeed_and_fail_one_by_one() {
    let four = |mut spec: Value| {
        json_patch::merge(&mut spec, &json!({ "completionMode": "Indexed", "completions": 4, "parallelism": 2 }));
        spec
    };
    check(four(json!({})), &[0, 1, 0, 0, 0], COMPLETE, json!({ "completedIndexes": "0-3", "succeeded": 4 }));
    let status = json!({ "completedIndexes": "0,2,3", "failedIndexes": "1", "failed": 3 });
    check(four(json!({ "backoffLimitPerIndex": 1 })), &[0, 1, 1, 1, 0, 0], ("Failed", "FailedIndexes"), status);
    let spec = json!({ "backoffLimitPerIndex": 5, "maxFailedIndexes": 1, "podFailurePolicy": on_seven("FailIndex") });
    check(four(spec), &[7, 7], ("Failed", "MaxFailedIndexesExceeded"), json!({ "failedIndexes": "0,1" }));
    for rule in [
        json!({ "succeededCount": 2 }),
        json!({ "succeededIndexes": "1" }),
        json!({ "succeededIndexes": "1-3", "succeededCount": 1 }),
    ] {
        check(
            four(json!({ "successPolicy": { "rules": [rule] } })),
            &[0, 0],
            ("Complete", "SuccessPolicy"),
            json!({ "failed": null }),
        );
    }
}

#[test]
fn the_wait_after_failures_doubles() {
    for spec in [json!({}), json!({ "completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 9 })] {
        let (mut cluster, _) = start(spec);
        for wait in [10, 20, 40] {
            cluster.exit(&cluster.live()[0], 1);
            cluster.after(wait - 1);
            assert_eq!(cluster.live(), []);
            cluster.after(1);
        }
    }
}

#[test]
fn suspension_counts_no_failure_and_a_finished_job_goes_after_its_time_to_live() {
    let (mut cluster, key) = start(json!({ "activeDeadlineSeconds": 9, "ttlSecondsAfterFinished": 5 }));
    cluster.patch(&key, json!({ "spec": { "suspend": true } }));
    cluster.after(600);
    cluster.check_status(&key, json!({ "active": null, "failed": null, "startTime": null }));
    cluster.patch(&key, json!({ "spec": { "suspend": false } }));
    cluster.exit(&cluster.live()[0], 0);
    for (seconds, left) in [(0, 1), (4, 1), (1, 0)] {
        cluster.after(seconds);
        assert_eq!([id::JOBS, id::PODS].map(|kind| cluster.names(kind).len()), [left; 2]);
    }
    assert_eq!(start(json!({ "managedBy": "example.com/other" })).0.live(), []);
}

#[test]
fn a_terminating_pod_is_replaced_as_the_policy_says_and_no_finalizer_outlives_the_job() {
    for (policy, active) in [("TerminatingOrFailed", json!(1)), ("Failed", Value::Null)] {
        let (mut cluster, key) = start(json!({ "podReplacementPolicy": policy }));
        let pod = cluster.live().remove(0);
        cluster.patch(&pod, json!({ "spec": { "nodeName": "n1" } }));
        cluster.delete(&pod, None, None);
        cluster.after(60);
        cluster.check_status(&key, json!({ "terminating": 1, "active": active, "failed": active }));
        cluster.remove(&key);
        cluster.after(0);
        assert!(!cluster.snapshot.all().any(|pod| super::is_tracked(pod)));
    }
}

#[test]
fn a_pod_that_is_deleted_before_it_ran_counts_as_failed() {
    let (mut cluster, key) = start(json!({ "podReplacementPolicy": "Failed" }));
    let pod = cluster.live().remove(0);
    cluster.patch(&pod, json!({ "spec": { "nodeName": "n1" }, "status": { "phase": "Pending" } }));
    cluster.delete(&pod, None, Some(0));
    cluster.after(0);
    cluster.check_status(&key, json!({ "active": 1, "failed": 1 }));
}

#[test]
fn counts_are_exact_wherever_plans_are_cut_off_and_however_soon_pods_are_deleted() {
    for seed in 0..30 {
        let mode = if seed % 2 == 0 { "Indexed" } else { "NonIndexed" };
        let (mut cluster, key) =
            start(json!({ "completions": 8, "parallelism": 3, "backoffLimit": 999, "completionMode": mode }));
        let (mut rng, mut ends) = (rand_chacha::ChaCha12Rng::seed_from_u64(seed), [0, 0]);
        for _ in 0..200 {
            if let Some(pod) = cluster.live().first() {
                let fails = ends[1] == 0 || rng.random_bool(0.3);
                ends[usize::from(fails)] += 1;
                cluster.exit(pod, fails.into());
                cluster.delete(pod, None, None);
            }
            let commands = super::Jobs.reconcile(&key, &cluster.snapshot, cluster.now, &mut rng).unwrap().commands;
            let done = rng.random_range(0..=commands.len());
            commands.into_iter().take(done).for_each(|command| assert!(cluster.apply(command)));
        }
        assert_eq!(ends[0], 8);
        cluster.check_status(&key, json!({ "succeeded": 8, "failed": ends[1], "uncountedTerminatedPods": {} }));
    }
}

#[test]
fn ten_thousand_failed_pods_make_a_bounded_plan() {
    let (mut cluster, key) = start(json!({}));
    let mut pod = cluster.list(id::PODS).remove(0);
    for nth in 0..10_000 {
        let name = format!("failed-{nth}");
        json_patch::merge(
            &mut pod,
            &json!({ "metadata": { "name": name, "uid": name }, "status": { "phase": "Failed" } }),
        );
        cluster.put(pod.clone());
    }
    let plan = super::Jobs.reconcile(&key, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    assert_eq!(plan.commands.len(), 1 + 500 + 2);
}
