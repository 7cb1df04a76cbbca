//! The choice of voters among nodes that reach each other only through a relay.
#![cfg(test)]

use std::time::Duration;

use serde_json::json;

use super::super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};

fn voters(node: &Machine) -> Result<String, String> {
    Ok(node.voters()?.into_iter().collect())
}

fn wait_until_d_votes(node: &Machine) {
    wait_until("d votes with a and one other node", 2 * PATIENCE, || {
        same(voters(node)?.replacen(['b', 'c', 'e'], "", 1).as_str(), "ad")
    });
}

#[test]
fn nodes_behind_separate_nats_do_not_both_vote() {
    let [public, left, right, third] = [(); 4].map(|()| Segment::new());
    // The first four nodes take all replicas, so d joins as a worker.
    let [mut a, mut b, mut c, mut d, mut extra] =
        [(&public, "a"), (&left, "b"), (&right, "c"), (&public, "d"), (&third, "e")]
            .map(|(segment, name)| Machine::tuned(segment, name, "hollow", "standbys = 1"));
    a.up(&[]);
    a.wait_usable();
    let token = a.token(&[]);
    for (node, site, host) in [(&mut b, &left, 201), (&mut c, &right, 202), (&mut extra, &third, 203)] {
        site.add_nat(&public, host, "masquerade");
        node.join(&a, &token);
        node.wait_ready();
    }
    wait_until("the status names a", PATIENCE, || {
        same(&a.quorum()?["onlyLinks"], &json!([{ "node": "a", "between": [["b", "c"], ["b", "e"], ["c", "e"]] }]))?;
        same(a.try_shoal(&["status", "--check"])?.contains("a is the only link between b and c"), true)
    });
    holds("a votes alone", Duration::from_secs(2), || same(voters(&a)?.as_str(), "a"));

    d.join(&a, &token);
    wait_until_d_votes(&a);
    wait_until("the notice ends", PATIENCE, || same(a.quorum()?["onlyLinks"].is_null(), true));
    a.kill_9();
    wait_until("a write without a", PATIENCE, || {
        d.try_kubectl(&["label", "--overwrite", "namespace", "default", "x=y"])
    });
}

#[test]
fn relayed_voter_is_replaced_by_a_connected_standby() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    let [b, c] = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &token));
    wait_until("three voters", PATIENCE, || same(voters(&a)?.as_str(), "abc"));
    b.cut_from(&c);
    let _d = Machine::joined(&segment, "d", "hollow", &a, &token);
    wait_until_d_votes(&a);
}
