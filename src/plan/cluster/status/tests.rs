//! Verdicts and the JSON form of the status response.

use serde_json::json;

use super::*;

/// A healthy cluster of voters `n1` to `n<count>`, as its leader `n1` reports it.
fn healthy(count: u64) -> StatusReport {
    let replica = |id| ReplicaSummary {
        node: format!("n{id}"),
        raft_id: id,
        standing: if id == 1 { RaftRole::Leader } else { RaftRole::Voter },
        reachable: Some(true),
        ..ReplicaSummary::default()
    };
    let node = |id| NodeSummary { name: format!("n{id}"), ready: true, ..NodeSummary::default() };
    let replicas = (1..=count).map(replica).collect();
    StatusReport {
        quorum: QuorumReport { me: "n1".into(), leader: Some("n1".into()), replicas, ..QuorumReport::default() },
        contact: QuorumContact::Confirmed,
        nodes: (1..=count).map(node).collect(),
        ..StatusReport::default()
    }
}

#[test]
fn a_cluster_without_a_loss_is_healthy_whatever_its_size() {
    for count in [1, 3, 5] {
        assert_eq!(verdict(&healthy(count)), HealthVerdict { health: ClusterHealth::Healthy, reasons: vec![] });
    }
}

#[test]
fn each_problem_degrades_the_cluster_and_is_named() {
    let cases: [(u64, fn(&mut StatusReport), &str); _] = [
        (3, |r| r.members.extend([("dead".into(), 2)]), "dead members: 2; `shoal members` lists them"),
        (3, |r| r.quorum.leader = None, "or the voters are slow"),
        (3, |r| r.detached = true, "on the leader lists it"),
        (1, |r| r.missing_addresses = vec!["192.0.2.1".into()], "if the other nodes have moved too"),
        (3, |r| r.quorum.replicas[2].reachable = Some(false), "voters down: n3; one more loss ends the quorum"),
        (5, |r| r.quorum.replicas[2].reachable = Some(false), "voters down: n3"),
        (
            2,
            |r| (r.quorum.replicas[1].standing, r.quorum.replicas[1].reachable) = (RaftRole::Learner, Some(false)),
            "standbys down: n2",
        ),
        (3, |r| r.nodes[1].ready = false, "nodes not ready: n2"),
        (10, |r| r.nodes.iter_mut().for_each(|node| node.ready = false), "n7, n8 and 2 more"),
        (3, |r| r.nodes[1].pressure = vec!["DiskPressure".into()], "nodes under pressure: n2 (DiskPressure)"),
        (3, |r| r.quorum.alarms = vec!["replicas differ".into()], "alarm: replicas differ"),
        (1, |r| r.quorum.disk.full = true, "the disk of n1 is full"),
        (1, |r| r.tasks.push(TaskSummary { name: "dns".into(), failing: true, ..TaskSummary::default() }), "n1: dns"),
        (1, |r| r.restoring = true, "run it again with the same backup, or repeat the interrupted `shoal import`"),
        (1, |r| r.unavailable_apis.extend([("v1.a.io".into(), "down".into())]), "blocks namespace deletion: down"),
        (1, |r| r.unavailable_apis.extend([("v1.metrics.k8s.io".into(), "down".into())]), "is unavailable: down"),
        (1, |r| r.admission.failing_conversions.extend([("fans.a.io".into(), "down".into())]), "other versions: down"),
        (1, |r| r.nodes.clear(), "node n1 has no Node object"),
        (1, |r| r.quorum.unreadable.count = 2, "objects that cannot be decoded: 2"),
        (3, |r| r.quorum.worker = Some(WorkerSummary::default()), "receives no updates from a replica"),
        (3, |r| r.contact = QuorumContact::Unconfirmed, "or the voters are slow"),
    ];
    for (count, change, reason) in cases {
        let mut report = healthy(count);
        change(&mut report);
        let found = verdict(&report);
        assert_eq!((found.health, found.reasons.len()), (ClusterHealth::Degraded, 1), "{found:?}");
        assert!(found.reasons[0].ends_with(reason), "{found:?}");
    }
}

#[test]
fn without_a_quorum_no_leader_is_named_and_the_advice_is_given() {
    let mut report = healthy(3);
    report.contact = QuorumContact::Lost { seconds: 41 };
    assert!(!verdict(&report).reasons.concat().contains("shoal recover"), "all voters respond");
    report.quorum.replicas[1..].iter_mut().for_each(|replica| replica.reachable = Some(false));
    let report = report.concluded();
    assert_eq!((report.verdict.health, &report.quorum.leader), (ClusterHealth::NoQuorum, &None));
    assert!(report.quorum.replicas.iter().all(|replica| replica.standing == RaftRole::Voter));
    let reasons = &report.verdict.reasons;
    assert!(reasons[0].starts_with("no quorum for 41 s") && reasons[1].ends_with("n2, n3"), "{reasons:?}");
    assert!(reasons[2].contains("shoal recover"), "{reasons:?}");
    let moved = verdict(&StatusReport { missing_addresses: vec!["192.0.2.1".into()], ..report }).reasons.concat();
    assert!(moved.contains("the node's address: 192.0.2.1") && !moved.contains("recover"), "{moved}");
}

#[test]
fn a_removed_node_is_not_advised_to_recover() {
    let found = verdict(&StatusReport { removed: true, contact: QuorumContact::Lost { seconds: 9 }, ..healthy(3) });
    let text = found.reasons.concat();
    assert_eq!(found.health, ClusterHealth::Degraded);
    assert!(text.contains("n1 was removed from the cluster") && !text.contains("recover"), "{text}");
}

#[test]
fn the_fields_of_the_quorum_route_keep_their_names_and_places() {
    let released = json!({
        "me": "a", "term": 2, "revision": 9, "leader": "a", "changingVoters": true,
        "featureLevel": { "cluster": 5, "release": 6 },
        "replicas": [{ "node": "a", "raftId": 1, "standing": "leader", "matched": 9, "lag": null }],
        "workers": 1, "worker": { "follows": null }, "storeKeyMade": null, "backupRecipients": ["age1"],
        "disk": { "syncP99Micros": 7, "full": true },
        "actors": [{ "name": "s", "node": "a", "epoch": 1, "state": "running", "failures": 0, "queue": null,
                     "lastAction": { "at": "t", "what": "w" } }],
        "unreadable": { "count": 1, "objects": [{ "object": "o", "revision": 3, "why": "y" }] },
        "alarms": ["x"],
    });
    let report: StatusReport = serde_json::from_value(released.clone()).unwrap();
    assert_eq!(json!(report.quorum), released);
    let whole = json!(report);
    assert!(released.as_object().unwrap().iter().all(|(name, value)| whole[name] == *value), "{whole}");
    assert_eq!(serde_json::from_value::<StatusReport>(whole).unwrap(), report);
}

#[test]
fn a_node_summary_has_the_pressure_conditions_that_are_true() {
    let conditions = json!([
        { "type": "Ready", "status": "Unknown", "reason": "Silent", "message": "no response" },
        { "type": "DiskPressure", "status": "True" },
        { "type": "MemoryPressure", "status": "False" },
    ]);
    let node = serde_json::from_value(json!({ "metadata": { "name": "a" }, "status": { "conditions": conditions } }));
    let summary = NodeSummary::of(&node.unwrap());
    assert_eq!((summary.ready, summary.why_not_ready.as_deref()), (false, Some("Silent: no response")));
    assert_eq!(summary.pressure, ["DiskPressure"]);
}
