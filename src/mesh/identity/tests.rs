//! The identity on disk: made once, reused, renewed when it must be, refused when exposed, migrated, switched.

mod handshake;
mod signing;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::*;
use shoal_model::{NodeId, Timestamp};

pub const NOW: Timestamp = Timestamp(1_790_000_000_000_000);

pub fn name(node: &str) -> NodeId {
    NodeId(node.into())
}

pub fn founded(dir: &Path, now: Timestamp) -> Identity {
    Identity::found(&dir.join("pki"), &name("one"), &Lifetimes::default(), now).unwrap()
}

/// A node that joins the founder's cluster with its own key.
pub fn adoption(founder: &Identity, node: &str, now: Timestamp) -> Adoption {
    let (key_pem, csr_pem) = request().unwrap();
    let authority = founder.authority().unwrap();
    let certificate_pem = authority.sign_node(&csr_pem, &name(node), Lifetimes::default().node, now).unwrap();
    Adoption { node: Credential { certificate_pem, key_pem }, bundle: founder.bundle().clone() }
}

fn error(result: &Result<impl Sized, Error>) -> String {
    result.as_ref().err().expect("an error").to_string()
}

fn pki(dir: &Path) -> PathBuf {
    dir.join("pki")
}

#[test]
fn a_restart_finds_the_same_identity_and_files_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let first = founded(dir.path(), NOW);
    let second = founded(dir.path(), NOW + Duration::from_secs(60));
    assert_eq!(first.bundle(), second.bundle());
    assert!(first.node() == second.node());
    assert_eq!(fs::metadata(pki(dir.path())).unwrap().mode() & 0o777, 0o700);
    let mut names = Vec::new();
    for entry in fs::read_dir(pki(dir.path())).unwrap().map(Result::unwrap) {
        assert_eq!(entry.metadata().unwrap().mode() & 0o777, 0o600);
        names.push(entry.file_name().into_string().unwrap());
    }
    names.sort();
    assert_eq!(names, ["authorities.crt", "ca.crt", "ca.key", "node.pem"]);
}

#[test]
fn the_nodes_certificate_is_renewed_before_it_ends_but_the_authority_stays() {
    let dir = tempfile::tempdir().unwrap();
    let first = founded(dir.path(), NOW);
    let early = founded(dir.path(), NOW + Duration::from_hours(15));
    let aged = founded(dir.path(), NOW + Duration::from_hours(17));
    assert!(first.node() == early.node() && early.node() != aged.node());
    assert_eq!(first.bundle(), aged.bundle());
}

#[test]
fn keys_that_others_can_read_are_refused_with_the_command_that_mends_it() {
    for file in ["ca.key", "node.pem", "authorities.crt"] {
        let dir = tempfile::tempdir().unwrap();
        founded(dir.path(), NOW);
        fs::set_permissions(pki(dir.path()).join(file), Permissions::from_mode(0o644)).unwrap();
        let again = Identity::load(&pki(dir.path()), &name("one"), &Lifetimes::default(), NOW);
        let text = error(&again);
        assert!(text.contains("mode 0644") && text.contains("chmod 0600") && text.contains(file), "{text}");
    }
}

#[test]
fn a_damaged_authority_is_never_replaced_but_a_damaged_leaf_is() {
    let dir = tempfile::tempdir().unwrap();
    let first = founded(dir.path(), NOW);
    write_private(&pki(dir.path()).join("node.pem"), b"nonsense").unwrap();
    let mended = founded(dir.path(), NOW);
    assert!(mended.node() != first.node());
    write_private(&pki(dir.path()).join("ca.crt"), b"nonsense").unwrap();
    let again = || Identity::found(&pki(dir.path()), &name("one"), &Lifetimes::default(), NOW);
    assert!(matches!(again(), Err(Error::Authority { .. })));
    fs::remove_file(pki(dir.path()).join("ca.crt")).unwrap();
    assert!(again().is_err());
}

#[test]
fn a_first_start_that_ended_after_the_authoritys_key_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    files::private_dir(&pki(dir.path())).unwrap();
    let made = SigningAuthority::generate(NOW).unwrap();
    write_private(&pki(dir.path()).join("ca.key"), made.credential().key_pem.as_bytes()).unwrap();
    assert_eq!(founded(dir.path(), NOW).bundle().signing(), made.fingerprint());
}

#[test]
fn a_directory_of_an_earlier_release_gets_a_node_certificate_and_loses_the_old_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let (old, path) = (founded(dir.path(), NOW), pki(dir.path()));
    for name in ["authorities.crt", "node.pem"] {
        fs::remove_file(path.join(name)).unwrap();
    }
    let authority = old.authority().unwrap();
    for name in ["server", "node", "admin"] {
        let leaf = authority.issue_client("kube-apiserver", "", DAY * 365, NOW).unwrap();
        write_private(&path.join(format!("{name}.key")), leaf.key_pem.as_bytes()).unwrap();
        write_private(&path.join(format!("{name}.crt")), leaf.certificate_pem.as_bytes()).unwrap();
    }
    let load = || Identity::load(&path, &name("one"), &Lifetimes::default(), NOW).unwrap().unwrap();
    let new = load();
    assert_eq!(new.bundle(), old.bundle());
    assert_eq!(new.certificate().unwrap().node(), Some(NodeId("one".into())));
    for name in ["server.crt", "server.key", "node.crt", "node.key", "admin.crt", "admin.key"] {
        assert!(!path.join(name).exists(), "{name}");
    }
    assert!(load().node() == new.node());
}

#[test]
fn a_joined_node_keeps_what_it_was_given_and_has_no_authority() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = founded(one.path(), NOW);
    let (path, name, lifetimes) = (pki(two.path()), name("two"), Lifetimes::default());
    assert!(Identity::load(&path, &name, &lifetimes, NOW).unwrap().is_none(), "nothing is there yet");
    Identity::adopt(&path, &name, adoption(&founder, "two", NOW)).unwrap();
    let mut joined = Identity::load(&path, &name, &lifetimes, NOW).unwrap().unwrap();
    assert_eq!((joined.name(), joined.bundle()), (&name, founder.bundle()));
    assert!(joined.authority().is_none());
    let refused = joined.keep_admin_kubeconfig(&two.path().join("k"), "https://x", &lifetimes, NOW);
    assert!(matches!(refused, Err(Error::NoAuthority)) && !two.path().join("k").exists());
    assert_eq!(joined.stale(&lifetimes, NOW), None);
    assert!(joined.stale(&lifetimes, NOW + Duration::from_hours(17)).is_some());
    assert!(joined.reissue(&lifetimes, NOW).is_err());
    let again = Identity::load(&path, &name, &lifetimes, NOW + DAY * 9).unwrap().unwrap();
    assert!(again.certificate().unwrap().not_after < NOW + DAY * 9, "an ended certificate is loaded, and says so");
}

#[test]
fn a_standby_keeps_the_apis_certificate_until_it_is_none_any_more() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = founded(one.path(), NOW);
    let joined = Identity::adopt(&pki(two.path()), &name("two"), adoption(&founder, "two", NOW)).unwrap();
    assert!(joined.api().is_none());
    let made = founder.authority().unwrap().issue_api(&ApiNames::default(), DAY, NOW).unwrap();
    joined.keep_api(Some(&made)).unwrap();
    let again = Identity::load(&pki(two.path()), &name("two"), &Lifetimes::default(), NOW).unwrap().unwrap();
    assert!(again.api() == Some(made));
    again.keep_api(None).unwrap();
    assert!(joined.api().is_none());
}

#[test]
fn founders_and_joined_nodes_do_not_take_each_others_directories_or_certificates() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = founded(one.path(), NOW);
    let two_id = name("two");
    assert!(matches!(
        Identity::adopt(&pki(one.path()), &two_id, adoption(&founder, "two", NOW)),
        Err(Error::Taken { .. })
    ));
    let foreign = founded(two.path(), NOW);
    let three = tempfile::tempdir().unwrap();
    let other = name("three");
    let adopt = |name: &NodeId, adoption| Identity::adopt(&pki(three.path()), name, adoption);
    assert!(matches!(adopt(&other, adoption(&founder, "two", NOW)), Err(Error::Credential(_))));
    let mixed = Adoption { bundle: foreign.bundle().clone(), ..adoption(&founder, "two", NOW) };
    assert!(matches!(adopt(&two_id, mixed), Err(Error::Credential(_))));
    let mut swapped = adoption(&founder, "two", NOW);
    swapped.node.key_pem = request().unwrap().0;
    assert!(matches!(adopt(&two_id, swapped), Err(Error::Credential(_))));
    adopt(&two_id, adoption(&founder, "two", NOW)).unwrap();
    let refounded = Identity::found(&pki(three.path()), &name("two"), &Lifetimes::default(), NOW);
    assert!(matches!(refounded, Err(Error::Taken { .. })));
    write_private(&pki(three.path()).join("node.pem"), b"nonsense").unwrap();
    let damaged = Identity::load(&pki(three.path()), &name("two"), &Lifetimes::default(), NOW);
    let text = error(&damaged);
    assert!(text.contains("join again"), "{text}");
}

#[test]
fn a_switch_to_the_successor_survives_an_end_at_any_step() {
    let lifetimes = Lifetimes::default();
    for step in 0..3 {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = founded(dir.path(), NOW);
        let old = identity.bundle().signing();
        let new = identity.generate_successor(NOW).unwrap().fingerprint();
        assert_eq!(founded(dir.path(), NOW).successor().unwrap().fingerprint(), new, "a restart keeps it");
        assert_eq!(identity.generate_successor(NOW).unwrap().fingerprint(), new, "asked twice, made once");
        for (from, to) in [("ca-next.key", "ca.key"), ("ca-next.crt", "ca.crt")].iter().take(step) {
            files::rename(&pki(dir.path()), from, to).unwrap();
        }
        if step == 0 {
            identity.switch(&lifetimes, NOW).unwrap();
        }
        let after = founded(dir.path(), NOW);
        assert_eq!(after.authority().unwrap().fingerprint(), new, "step {step}");
        assert!(after.successor().is_none() && after.bundle().contains(old), "step {step}");
        assert_eq!(after.bundle().signing(), new);
        assert_eq!(after.stale(&lifetimes, NOW), None, "the node's own is by the new one");
        let mut forgotten = after;
        forgotten.trust(forgotten.bundle().without(old).unwrap()).unwrap();
        assert!(!founded(dir.path(), NOW).bundle().contains(old));
    }
}

#[test]
fn a_bundle_that_cannot_be_read_is_an_error_and_its_text_reads_back() {
    let dir = tempfile::tempdir().unwrap();
    let identity = founded(dir.path(), NOW);
    let one = identity.bundle().clone();
    let more: Vec<SigningAuthority> = (0..3).map(|_| SigningAuthority::generate(NOW).unwrap()).collect();
    let two = one.with_trusted(more[0].certificate_pem()).unwrap();
    assert_eq!((two.authorities().len(), two.signing()), (2, one.signing()));
    assert_eq!(Bundle::from_pem(&two.pem()), Ok(two.clone()));
    let turned = two.with_signing(more[0].certificate_pem()).unwrap();
    assert_eq!((turned.authorities().len(), turned.signing()), (2, more[0].fingerprint()));
    assert_eq!(turned.without(more[0].fingerprint()), Err(BundleError::Signing));
    let three = two.with_trusted(more[1].certificate_pem()).unwrap();
    assert_eq!(three.with_trusted(more[2].certificate_pem()), Err(BundleError::TooMany));
    assert_eq!(Bundle::from_pem(""), Err(BundleError::Empty));
    assert!(matches!(
        Bundle::from_pem(&identity.node().certificate_pem),
        Err(BundleError::Certificate { place: 1, .. })
    ));
    let broken = one.pem().replace("BEGIN CERTIFICATE-----\nM", "BEGIN CERTIFICATE-----\nA");
    assert!(Bundle::from_pem(&broken).is_err());
    let phases = shoal_model::authority::phase(&two.picture());
    assert!(matches!(phases, shoal_model::authority::RotationPhase::TrustBoth { .. }), "{phases:?}");
}

#[test]
fn the_admin_kubeconfig_embeds_everything_and_is_private() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = founded(dir.path(), NOW);
    identity.generate_successor(NOW).unwrap();
    let (path, lifetimes) = (dir.path().join("admin.kubeconfig"), Lifetimes::default());
    identity.keep_admin_kubeconfig(&path, "https://127.0.0.1:6443", &lifetimes, NOW).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    let config = kube::config::Kubeconfig::read_from(&path).unwrap();
    assert_eq!(config.current_context.as_deref(), Some("shoal"));
    let cluster = config.clusters[0].cluster.as_ref().unwrap();
    assert_eq!(cluster.server.as_deref(), Some("https://127.0.0.1:6443"));
    assert_eq!(cluster.tls_server_name.as_deref(), Some("kubernetes"));
    let encoded = cluster.certificate_authority_data.as_deref().unwrap();
    let decoded = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, encoded).unwrap();
    assert_eq!(String::from_utf8(decoded).unwrap(), identity.bundle().pem(), "both authorities");
    assert!(config.auth_infos[0].auth_info.as_ref().unwrap().client_key_data.is_some());
}

#[test]
fn the_admin_kubeconfig_is_renewed_in_time_and_where_it_says_something_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = founded(dir.path(), NOW);
    let (path, lifetimes) = (dir.path().join("admin.kubeconfig"), Lifetimes::default());
    let keep = |identity: &Identity, server: &str, now| {
        identity.keep_admin_kubeconfig(&path, server, &lifetimes, now).unwrap();
        fs::read_to_string(&path).unwrap()
    };
    let first = keep(&identity, "https://a", NOW);
    assert_eq!(keep(&identity, "https://a", NOW + DAY * 200), first);
    assert_ne!(keep(&identity, "https://a", NOW + DAY * 300), first, "it expires soon");
    let postdated = keep(&identity, "https://a", NOW + DAY * 900);
    assert_ne!(keep(&identity, "https://a", NOW + DAY * 300), postdated, "the clock was ahead");
    let moved = keep(&identity, "https://b", NOW);
    identity.generate_successor(NOW).unwrap();
    let both = keep(&identity, "https://b", NOW);
    assert!(moved.contains("https://b") && both != moved, "a new authority is trusted");
    write_private(&path, b"nonsense").unwrap();
    assert!(keep(&identity, "https://b", NOW).contains("https://b"));
}

#[test]
fn a_kubeconfig_that_came_with_a_join_is_taken_away_and_others_stay() {
    let dir = tempfile::tempdir().unwrap();
    let identity = founded(dir.path(), NOW);
    let path = dir.path().join("admin.kubeconfig");
    for (user, stays) in [("kubernetes-admin:two", false), ("kubernetes-admin", true), ("jane", true)] {
        let credential = identity.authority().unwrap().issue_client(user, ADMINS_GROUP, DAY, NOW).unwrap();
        write_private(&path, identity.kubeconfig("https://a", user, &credential).as_bytes()).unwrap();
        forget_given(&path).unwrap();
        assert_eq!(path.exists(), stays, "{user}");
    }
}
