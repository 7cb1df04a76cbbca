//! The planner against a model of the server, with a crash or a user's write at every step.

mod world;

use std::time::Duration;

use serde_json::json;

use self::world::{DAY, LIFETIME, START, Stage, World, secret, tls_use};
use super::expiry::{self, ServedCertificate};
use super::protocol::AcmeFailure;
use super::published;
use super::stored::{CertificateState, ChallengeKind, Validity};
use super::wanted::SecretUsers;
use crate::Command;
use crate::net::proxy_settings::AcmeChallenge;
use shoal_model::Timestamp;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn issued(hosts: &[&str]) -> World {
    let mut world = World::new(hosts);
    world.run(MINUTE);
    assert_eq!(world.chain(), Some(format!("0 {}", hosts.join(" "))));
    world
}

fn messages(commands: &[Command]) -> Vec<String> {
    let text = |command: &Command| match command {
        Command::Event { reason, message, .. } => format!("{reason}: {message}"),
        other => panic!("{other:?}"),
    };
    commands.iter().map(text).collect()
}

/// Issues a certificate, and replaces it after a host is added.
fn issue_twice(world: &mut World) {
    world.run(MINUTE);
    world.uses = vec![tls_use("web", &["a.test", "b.test"], &json!({}))];
    world.run(MINUTE);
}

fn steps_without_faults() -> usize {
    let mut world = World::new(&["a.test"]);
    issue_twice(&mut world);
    assert!(world.steps > 30, "{}", world.steps);
    world.steps
}

#[test]
fn acme_order_survives_two_crashes_at_any_steps() {
    let steps = steps_without_faults();
    for (first, second) in (1..=steps).flat_map(|first| (first..=steps + 4).map(move |second| (first, second))) {
        let mut world = World::new(&["a.test"]);
        world.crashes = [first, second].into();
        issue_twice(&mut world);
        let (used, lost): (Vec<_>, Vec<_>) = world.server.orders.iter().partition(|order| order.is_used);
        let context = format!("crashes after the steps {first} and {second}");
        assert_eq!(used.len(), 2, "{context}");
        assert!(used.iter().all(|order| matches!(order.stage, Stage::Issued(_))), "{context}");
        assert!(lost.len() <= world.crashes.len(), "{context}");
        let last = world.server.orders.len() - 1;
        assert_eq!(world.chain(), Some(format!("{last} a.test b.test")), "{context}");
        assert_eq!(world.data(&secret("web"), "tls.key"), Some(format!("key {last}")), "{context}");
        assert!(world.snapshot.get(&published::key()).is_none(), "{context}");
    }
}

#[test]
fn acme_loses_an_order_only_if_its_url_was_not_stored() {
    let loses_order = |step: &usize| {
        let mut world = World::new(&["a.test"]);
        world.crashes = [*step].into();
        issue_twice(&mut world);
        world.server.orders.len() > 2
    };
    assert_eq!((1..=steps_without_faults()).filter(loses_order).count(), 2);
}

#[test]
fn acme_never_overwrites_a_secret_that_a_user_writes_at_any_step() {
    let steps = steps_without_faults();
    for (write, crash) in (1..=steps).flat_map(|write| [0, write, write + 1].map(|crash| (write, crash))) {
        let mut world = World::new(&["a.test"]);
        world.user_write_at = Some(write);
        world.crashes = [crash].into();
        issue_twice(&mut world);
        world.run(LIFETIME);
        assert_eq!(world.chain().as_deref(), Some("user"), "write after {write}, crash after {crash}");
        assert_eq!(world.snapshot.all().count(), 1, "the state and the challenges are removed");
    }
}

#[test]
fn acme_leaves_other_secrets_and_clients_alone() {
    let changes: [fn(&mut World); 6] = [
        World::write_as_user,
        |world| world.settings.email = None,
        |world| world.uses = vec![tls_use("web", &["a.test"], &json!({ "cert-manager.io/cluster-issuer": "x" }))],
        |world| world.uses = vec![tls_use("web", &["a.test"], &json!({ "kubernetes.io/tls-acme": "true" }))],
        |world| world.uses[0].1.namespace = "other".into(),
        |world| {
            let source = issued(&["a.test"]).snapshot.get(&secret("web")).unwrap().value().unwrap();
            world.merge(secret("copy"), &source);
            world.uses = vec![tls_use("copy", &["a.test"], &json!({}))];
        },
    ];
    for (index, change) in changes.iter().enumerate() {
        let mut world = World::new(&["a.test"]);
        change(&mut world);
        world.run(LIFETIME);
        assert_eq!(world.steps, 0, "{index}");
    }
}

#[test]
fn acme_renews_at_two_thirds_without_ari() {
    let mut world = issued(&["a.test"]);
    world.run(LIFETIME);
    assert_eq!(world.chain().as_deref(), Some("1 a.test"));
    assert_eq!(world.server.orders[1].placed_at, START + DAY * 60);
    assert!(!world.server.orders[1].is_replacement);
}

#[test]
fn acme_renews_within_the_ari_window_and_its_limits() {
    for (window, expected) in [((30, 32), (30, 32)), ((95, 99), (72, 72))] {
        let mut world = World::new(&["a.test"]);
        world.server.window = Some((START + DAY * window.0, START + DAY * window.1));
        world.run(DAY * expected.1 + MINUTE);
        let renewal = &world.server.orders[1];
        assert!((START + DAY * expected.0..=START + DAY * expected.1).contains(&renewal.placed_at), "{window:?}");
        assert!(renewal.is_replacement);
    }
    let mut world = World::new(&["a.test"]);
    world.server.window = Some((Timestamp(1), Timestamp(2)));
    world.run(HOUR * 3 + MINUTE);
    assert_eq!(world.server.orders.len(), 4, "a window in the past causes one order per hour");
}

#[test]
fn acme_reissues_after_a_change_of_directory_or_a_deletion() {
    let mut world = issued(&["a.test"]);
    world.settings.directory = "https://other.test/dir".into();
    world.run(MINUTE);
    assert_eq!(world.chain().as_deref(), Some("1 a.test"));
    world.snapshot.remove(&secret("web"));
    world.run(MINUTE);
    assert_eq!(world.chain().as_deref(), Some("2 a.test"));
}

#[test]
fn acme_backs_off_while_the_secret_keeps_being_deleted() {
    let mut world = issued(&["a.test"]);
    for _ in 0..6 * 24 {
        world.snapshot.remove(&secret("web"));
        world.run(HOUR);
    }
    assert_eq!(world.server.orders.len(), 5);
    assert!(messages(&world.plan().notices)[0].starts_with("OrderDelayed: Secret web-tls was deleted repeatedly"));
}

#[test]
fn acme_skips_names_that_cannot_be_validated() {
    let mut world = World::new(&["*.a.test", "192.0.2.1", "A.test", "a.localhost", "a_b.test"]);
    world.run(MINUTE);
    assert_eq!(world.chain().as_deref(), Some("0 a.test"));
    let notices = messages(&world.plan().notices);
    assert_eq!(notices.len(), 4);
    assert!(notices[0].starts_with("HostSkipped: No certificate is ordered for *.a.test: a wildcard"), "{notices:?}");
}

#[test]
fn acme_failing_host_does_not_block_the_others() {
    let mut world = World::new(&["a.test", "b.test"]);
    world.server.unreachable_hosts.insert("b.test".into());
    world.run(Duration::from_secs(10));
    assert_eq!(world.chain().as_deref(), Some("1 a.test"));
    world.run(DAY);
    assert_eq!(world.chain().as_deref(), Some("1 a.test"));
    world.server.unreachable_hosts.clear();
    world.run(HOUR * 6);
    assert!(world.chain().unwrap().ends_with(" a.test b.test"));
}

#[test]
fn acme_keeps_a_failing_host_until_its_certificate_is_about_to_expire() {
    let mut world = issued(&["a.test", "b.test"]);
    world.server.unreachable_hosts.insert("b.test".into());
    world.run(DAY * 80);
    assert_eq!(world.chain().as_deref(), Some("0 a.test b.test"));
    world.run(DAY * 2);
    assert!(world.chain().unwrap().ends_with(" a.test"));
}

#[test]
fn acme_backs_off_after_failed_orders() {
    let mut world = World::new(&["a.test"]);
    world.server.unreachable_hosts.insert("a.test".into());
    world.run(HOUR * 20);
    let seconds: Vec<_> = world.server.orders.iter().map(|order| order.placed_at.since(START).as_secs()).collect();
    assert_eq!(seconds, [0, 15, 75, 315, 1275, 5115, 20_475, 42_075, 63_675]);
    assert!(world.events[1].starts_with("OrderFailed: Failed to get a certificate for Secret web-tls: no route"));
}

#[test]
fn acme_honours_retry_after() {
    let mut world = World::new(&["a.test"]);
    world.server.outage = Some(AcmeFailure { retry_after: Some(DAY), ..AcmeFailure::temporary("rate limited") });
    world.run(HOUR * 23);
    assert_eq!(world.server.requests, 1);
    world.server.outage = None;
    world.run(HOUR * 2);
    assert_eq!(world.chain().as_deref(), Some("0 a.test"));
}

#[test]
fn acme_alternates_challenge_types_only_in_auto_mode() {
    for (challenge, chain) in [(AcmeChallenge::Auto, Some("1 a.test")), (AcmeChallenge::Http01, None)] {
        let mut world = World::new(&["a.test"]);
        world.settings.challenge = challenge;
        world.server.blocked_kind = Some(ChallengeKind::Http01);
        world.run(HOUR);
        assert_eq!(world.chain().as_deref(), chain);
    }
}

#[test]
fn acme_serializes_tls_alpn_orders_for_one_host() {
    let mut world = World::new(&["a.test"]);
    world.settings.challenge = AcmeChallenge::TlsAlpn01;
    world.uses.push(tls_use("other", &["a.test"], &json!({})));
    assert_eq!(world.plan().actions.len(), 1);
    world.run(MINUTE);
    assert!(world.chain().is_some() && world.data(&secret("other"), "tls.crt").is_some());
}

#[test]
fn acme_abandons_an_order_that_makes_no_progress() {
    let mut world = World::new(&["a.test"]);
    world.server.never_signs = true;
    world.run(HOUR + MINUTE * 3);
    assert_eq!(world.server.orders.len(), 2);
    assert!(world.events.iter().any(|event| event.contains("did not complete the order")));
}

#[test]
fn acme_removes_the_state_and_challenges_of_a_deleted_ingress() {
    let mut world = World::new(&["a.test"]);
    world.server.never_signs = true;
    world.run(MINUTE);
    assert_eq!(published::challenges(&world.snapshot).http.len(), 1);
    assert!(world.snapshot.get(&CertificateState::key(&secret("web"))).is_some());
    world.uses.clear();
    world.run(MINUTE);
    assert_eq!(world.snapshot.all().count(), 0);
}

#[test]
fn certificate_expiry_is_reported_in_events_and_status() {
    let (secret, users) = SecretUsers::group(vec![tls_use("web", &["a.test"], &json!({}))]).pop_first().unwrap();
    let validity = Some(Validity { not_before: START, not_after: START + LIFETIME });
    let served = [ServedCertificate { secret, users, validity, is_managed: false }];
    for (day, event, line) in [
        (75, None, "certificates: 1, by ACME: 0; next expiry: shop/web-tls at 2027-02-18T00:00:00Z"),
        (76, Some("CertificateExpiresSoon"), "shop/web-tls expires soon, at 2027-02-18T00:00:00Z"),
        (90, Some("CertificateExpired"), "shop/web-tls expired at 2027-02-18T00:00:00Z"),
    ] {
        let now = START + DAY * day;
        assert_eq!(messages(&served[0].notices(now)).first().and_then(|text| text.split(':').next()), event);
        assert_eq!(expiry::status(&served, |_| None, now).unwrap().lines().last().unwrap(), line);
    }
}
