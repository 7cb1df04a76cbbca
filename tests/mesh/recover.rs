//! Two of three voters gone: what the last one still answers, and a cluster rebuilt from it in one command.

pub mod member_check;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn the_last_of_three_voters_answers_refuses_and_is_recovered_and_the_others_come_back() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    let mut b = Machine::joined(&segment, "b", "hollow", &a, &token);
    let c = Machine::joined(&segment, "c", "hollow", &a, &token);
    wait_until("three vote", PATIENCE * 2, || three_vote(&c));
    a.kubectl(&["create", "configmap", "kept", "--from-literal=k=v"]);
    c.wait_caught_up(&a);
    let refused = c.try_shoal(&["recover", "--dry-run"]).expect_err("a quorum is there");
    assert!(refused.contains("recovery is not needed: the cluster has quorum"), "{refused}");

    a.kill_9();
    b.kill_9();
    // The first read waits for the loss to be known, the others do not.
    wait_until("reads are stale and say so", PATIENCE, || {
        let told = c.try_kubectl(&["get", "configmap", "kept", "-o=name"])?;
        if told.contains("configmap/kept") { Ok(()) } else { Err(told) }
    });
    let output = c.command("kubectl").args(["get", "configmap", "kept"]).output().expect("kubectl runs");
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(warning.contains("Warning: the cluster has no quorum"), "{warning}");
    wait_until("it has counted who is left", PATIENCE, || {
        let refused = c.refuses_a_write();
        if refused.contains("no quorum: 1 of 3 voters are reachable") { Ok(()) } else { Err(refused) }
    });

    let plan = c.shoal(&["recover", "--dry-run"]);
    assert!(plan.contains("c would be the only voter") && plan.contains("given up"), "{plan}");
    let refused = c.try_shoal(&["recover"]).expect_err("nobody has said that the others are gone");
    assert!(refused.contains("recovery would remove a,b") && refused.contains("--given-up a,b"), "{refused}");
    let refused = c.refuses_a_write();
    assert!(refused.contains("no quorum"), "{refused}");
    let seen = revision(&c);
    let done = c.shoal(&["recover", "--given-up", "a,b"]);
    assert!(done.contains("c is the leader; the cluster accepts writes again"), "{done}");
    c.kubectl(&["create", "configmap", "after"]);
    c.kubectl(&["get", "configmap", "kept", "after"]);
    assert!(revision(&c) > seen + 1_000_000, "no revision that anybody may have seen is used again");
    let path = format!("/api/v1/configmaps?watch=true&timeoutSeconds=1&resourceVersion={seen}");
    let told = c.try_kubectl(&["get", "--raw", &path]).unwrap_or_else(|error| error);
    assert!(told.contains("too old") || told.contains("410"), "{told}");

    for back in [&mut a, &mut b] {
        back.up(&[]);
    }
    for back in [&a, &b] {
        wait_until("it follows again", PATIENCE * 2, || back.try_kubectl(&["get", "configmap", "after"]).map(drop));
        assert!(back.whole_log().contains("rebuilding this node's replica"), "it says what it does");
    }
    wait_until("three vote again", PATIENCE * 2, || three_vote(&c));
    c.kubectl(&["create", "configmap", "last"]);
    wait_until("all have it", PATIENCE, || a.try_kubectl(&["get", "configmap", "last"]).map(drop));
}

fn revision(at: &Machine) -> u64 {
    let list = at.kubectl(&["get", "--raw", "/api/v1/configmaps?limit=1"]);
    let list: serde_json::Value = serde_json::from_str(&list).expect("a list");
    list["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).expect("a revision")
}

fn three_vote(at: &Machine) -> Result<(), String> {
    same(at.voters()?.len(), 3)
}
