//! Stores that are gone, and copies that were put back: nobody speaks for what he has forgotten, and nobody is left without a
//! way on.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::harness::{Machine, PATIENCE, Segment, wait_until};

/// How soon a node that cannot go on ends: it looks for others for half a minute.
const ENDS: Duration = Duration::from_secs(50);
const REVISION: &str = "-o=jsonpath={.metadata.resourceVersion}";

#[test]
fn who_is_alone_without_its_store_founds_no_empty_cluster_and_goes_on_from_a_backup_as_it_is_told() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    a.kubectl(&["create", "configmap", "kept", "--from-literal=k=v"]);
    let backup = segment.dir().join("cluster.backup");
    let file = backup.to_str().expect("a plain path");
    a.shoal(&["backup", "--plain", file]);
    a.kill_9();
    crate::disks::wipe(&a.data.join("store"));
    let refused = a.refused(&[], ENDS);
    assert!(refused.contains("the store of this node is missing") && refused.contains("shoal restore"), "{refused}");
    fs::remove_file(a.data.join("member.json")).expect("what it says to remove");
    a.up(&[]);
    a.wait_ready();
    a.shoal(&["restore", file]);
    a.kubectl(&["get", "configmap", "kept"]);
}

#[test]
fn the_only_voter_goes_on_with_an_older_disk_under_revisions_that_nobody_has_seen() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let b = Machine::joined(&segment, "b", "hollow", &a, &a.token(&[]));
    a.kubectl(&["create", "configmap", "kept"]);
    b.wait_caught_up(&a);
    a.kill_9();
    let copy = segment.dir().join("copy");
    a.copy_data(&copy);
    a.up(&[]);
    a.wait_ready();
    for name in ["lost1", "lost2"] {
        a.kubectl(&["create", "configmap", name]);
    }
    let seen: u64 = a.kubectl(&["get", "configmap", "lost2", REVISION]).parse().expect("a revision");
    b.wait_caught_up(&a);
    a.kill_9();
    put_back(&copy, &a.data);
    a.up(&[]);
    // Its learner knows more, and says so: the node starts its part again, with new revisions.
    wait_until("revisions have jumped", PATIENCE, || {
        a.try_kubectl(&["delete", "configmap", "new", "--ignore-not-found"])?;
        a.try_kubectl(&["create", "configmap", "new"])?;
        let now: u64 = a.try_kubectl(&["get", "configmap", "new", REVISION])?.parse().map_err(|_| "no revision")?;
        if now > seen + 1_000_000 { Ok(()) } else { Err(format!("{now} after {seen}")) }
    });
    a.kubectl(&["get", "configmap", "kept"]);
    wait_until("b has what a has, and no more", PATIENCE, || {
        b.try_kubectl(&["get", "configmap", "new"])?;
        match b.try_kubectl(&["get", "configmap", "lost2"]) {
            Err(missing) if missing.contains("NotFound") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert!(a.whole_log().contains("continues with new revisions"), "{}", a.log());
}

#[test]
fn the_second_of_two_nodes_goes_on_without_the_founder_and_lets_others_in() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let mut b = Machine::joined(&segment, "b", "hollow", &a, &a.token(&[]));
    a.kubectl(&["create", "configmap", "kept"]);
    a.kubectl(&["create", "secret", "generic", "kept", "--from-literal=k=v"]);
    wait_until("b holds the authority's key, too", PATIENCE, || {
        if b.data.join("pki/ca.key").exists() { Ok(()) } else { Err("it does not".into()) }
    });
    b.wait_caught_up(&a);
    a.kill_9();
    // The founder's disk is gone, and the administrator's kubeconfig with it.
    let kubeconfig = segment.dir().join("saved.kubeconfig");
    fs::copy(a.data.join("admin.kubeconfig"), &kubeconfig).expect("a copy");
    crate::disks::wipe(&a.data);
    b.kubeconfig = kubeconfig;
    let done = b.local(&["recover", "--given-up", "a"]).expect("it is the only one");
    assert!(done.contains("b is the leader; the cluster accepts writes again"), "{done}");
    wait_until("it is Ready", PATIENCE, || b.sees_ready("b", true));
    b.kubectl(&["get", "configmap", "kept"]);
    assert_eq!(b.field("secret/kept", ".data.k"), "dg==", "by its own key");
    let c = Machine::joined(&segment, "c", "hollow", &b, &b.token(&[]));
    c.kubectl(&["get", "configmap", "kept"]);
}

/// As an operator would who thinks that a copy helps.
fn put_back(copy: &Path, data: &Path) {
    crate::disks::wipe(data);
    let copied = std::process::Command::new("cp").arg("-aT").arg(copy).arg(data).status().expect("cp runs");
    assert!(copied.success());
}
