//! Certificates that live for a minute renew themselves; the authority is replaced while everybody works on.

use std::path::PathBuf;
use std::time::Duration;

use super::harness::{Machine, Segment, same, wait_until};
use super::recover::member_check::stays_member;

/// Certificates live for a minute.
const MINUTE: [&str; 2] = ["--set", "mesh.certificate_lifetime=1m"];
/// How long a renewal may take: certificates of a minute are renewed every few seconds.
const RENEWED: Duration = Duration::from_secs(40);
/// How long a new authority may take to replace the old one in a cluster of two.
const REPLACED: Duration = Duration::from_mins(2);

#[test]
fn certificates_renew_themselves_and_a_new_authority_takes_over() {
    let segment = Segment::new();
    let mut a = Machine::new(&segment, "a", "hollow");
    a.up(&MINUTE);
    a.wait_ready();
    let token = a.token(&[]);
    // Of two nodes both hold the authority's key: each signs for itself.
    let mut b = Machine::new(&segment, "b", "hollow");
    b.take_credentials_of(&a);
    b.up(&["--join", &a.at(), "--token", &token, MINUTE[0], MINUTE[1]]);
    b.wait_ready();

    for node in [&a, &b] {
        let first = read(node, "node.pem");
        wait_until("the certificate is another", RENEWED, || changed(&read(node, "node.pem"), &first));
    }
    b.sees_ready("a", true).and_then(|()| a.sees_ready("b", true)).expect("both are Ready");

    let old = read(&b, "authorities.crt");
    a.shoal(&["authority", "rotate", "--overlap", "3s"]);
    wait_until("the old authority is forgotten by both", REPLACED, || {
        let (here, there) = (read(&a, "authorities.crt"), read(&b, "authorities.crt"));
        let one = here.matches("BEGIN").count() == 1;
        if here == there && one && here != old { Ok(()) } else { Err(format!("{here}\n{there}")) }
    });
    wait_until("both are Ready and see each other", RENEWED, || {
        a.sees_ready("b", true)?;
        b.sees_ready("a", true)?;
        a.sees(&[("a", "alive"), ("b", "alive")])
    });
    // At its start, a replica asks whether it is still a member.
    b.kill_9();
    b.up(&MINUTE);
    b.wait_ready();
    stays_member(&[&a, &b]);
    // A token of the new authority lets in a node that has never heard of the old one.
    let token = a.token(&[]);
    let c = Machine::joined(&segment, "c", "hollow", &a, &token);
    wait_until("c sees everybody", RENEWED, || c.sees(&[("a", "alive"), ("b", "alive"), ("c", "alive")]));
}

#[test]
fn a_node_that_was_off_for_longer_than_its_certificate_lives_comes_back_without_a_token() {
    let segment = Segment::new();
    let mut a = Machine::tuned(&segment, "a", "hollow", "voters_max = 1");
    a.up(&MINUTE);
    a.wait_ready();
    let token = a.token(&[]);
    let others = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &token));
    // One of them holds the authority's key as well, and would sign for itself.
    let holds_key = |node: &Machine| node.data.join("pki/ca.key").exists();
    wait_until("a second one holds the key", RENEWED, || same(others.iter().filter(|one| holds_key(one)).count(), 1));
    let mut others = others.into_iter();
    let (first, second) = (others.next().expect("two"), others.next().expect("two"));
    let (mut away, _other) = if holds_key(&first) { (second, first) } else { (first, second) };
    away.kill_9();
    // The name is its own, also while it is off.
    let mut twin = Machine::new(&segment, "twin", "hollow");
    twin.name.clone_from(&away.name);
    let refused = twin.refused(&["--join", &a.at(), "--token", &token], RENEWED);
    assert!(refused.contains("is already a member"), "{refused}");
    std::thread::sleep(Duration::from_secs(75));
    away.up(&[]);
    wait_until("it is back", RENEWED, || a.sees_ready(&away.name, true).and_then(|()| away.sees_ready("a", true)));
    assert!(away.whole_log().contains("the cluster recognized its key"), "{}", away.log());
}

fn read(node: &Machine, file: &str) -> String {
    let path: PathBuf = node.data.join("pki").join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn changed(now: &str, first: &str) -> Result<(), String> {
    if now == first { Err("it is the first one still".into()) } else { Ok(()) }
}
