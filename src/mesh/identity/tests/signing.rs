//! What the authority signs, and what it does not.

use base64::Engine as _;

use super::*;

fn authority() -> SigningAuthority {
    SigningAuthority::generate(NOW).unwrap()
}

fn sign(authority: &SigningAuthority, csr: &str) -> Result<String, SignError> {
    authority.sign_node(csr, &name("two"), DAY, NOW)
}

#[test]
fn a_nodes_certificate_names_the_node_and_shows_the_authority_behind_it() {
    let authority = authority();
    let (_, csr) = request().unwrap();
    let chain = sign(&authority, &csr).unwrap();
    let told = first_certificate(&chain).unwrap();
    assert_eq!(told.node(), Some(name("two")));
    assert_eq!(told.leaf, issue::Leaf::node(&name("two")));
    assert_eq!((told.issued, told.not_after), (NOW, NOW + DAY));
    assert_eq!(told.not_before + CLOCK_SKEW, NOW);
    assert!(chain.ends_with(authority.certificate_pem()) && !told.is_authority);
    let later = authority.sign_node(&csr, &name("two"), DAY, NOW + Duration::from_micros(7)).unwrap();
    assert_eq!(first_certificate(&later).unwrap().issued, NOW + Duration::from_micros(7), "finer than a second");
}

#[test]
fn of_a_request_only_the_key_counts() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "kubernetes-admin");
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:masters");
    params.is_ca = rcgen::IsCa::NoCa;
    let csr = params.serialize_request(&key).unwrap().pem().unwrap();
    let told = first_certificate(&sign(&authority(), &csr).unwrap()).unwrap();
    assert_eq!(told.leaf, issue::Leaf::node(&name("two")));
}

#[test]
fn only_a_node_that_has_the_authoritys_key_shows_that_it_votes() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = founded(one.path(), NOW);
    assert!(founder.certificate().unwrap().votes());
    // Another may ask for it as it likes.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, issue::VOTER_UNIT);
    let csr = params.serialize_request(&key).unwrap().pem().unwrap();
    let signed = sign(founder.authority().unwrap(), &csr).unwrap();
    assert!(!first_certificate(&signed).unwrap().votes());
    let client = founder.authority().unwrap().issue_client("jane", issue::VOTER_UNIT, DAY, NOW).unwrap();
    assert!(!first_certificate(&client.certificate_pem).unwrap().votes());

    let (name, lifetimes) = (name("two"), Lifetimes::default());
    let joined = adoption(&founder, "two", NOW + Duration::from_secs(9));
    let mut joined = Identity::adopt(&pki(two.path()), &name, joined).unwrap();
    assert!(!joined.certificate().unwrap().votes());
    joined.distribute_key(founder.keys().unwrap(), NOW).unwrap();
    assert!(joined.stale(&lifetimes, NOW).is_some(), "it has the key now and does not show it");
    joined.reissue(&lifetimes, NOW).unwrap();
    let certificate = joined.certificate().unwrap();
    assert!(certificate.votes() && joined.stale(&lifetimes, NOW).is_none());
    assert_eq!(certificate.issued, NOW + Duration::from_secs(9), "never older than what the leader's clock has dated");
    joined.dismiss().unwrap();
    assert!(joined.stale(&lifetimes, NOW).is_some(), "it shows a key that it has no longer");
}

/// Whether a node gets a certificate by asking for the API's name.
fn a_request_for_a_name_is_signed() -> bool {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new([SERVER_NAME.to_owned()]).unwrap();
    match sign(&authority(), &params.serialize_request(&key).unwrap().pem().unwrap()) {
        Ok(_) => true,
        Err(error) => {
            assert!(matches!(&error, SignError::Stray(name) if name.contains(SERVER_NAME)), "{error}");
            false
        }
    }
}

#[test]
fn a_node_that_asks_for_a_name_gets_nothing() {
    assert!(!a_request_for_a_name_is_signed());
}

#[cfg(feature = "mutants")]
#[test]
fn a_stray_name_is_caught_where_names_are_not_checked() {
    assert!(crate::mutant::planted("sign-any-name", a_request_for_a_name_is_signed));
}

#[test]
fn the_apis_certificate_has_the_names_of_the_api_and_is_no_nodes_and_no_clients() {
    let addresses = ["10.0.0.9".parse().unwrap(), "fd00::9".parse().unwrap()].into();
    let names = ApiNames { cluster_domain: "cluster.local".into(), addresses, ..ApiNames::default() };
    let made = authority().issue_api(&names, DAY, NOW).unwrap();
    let told = first_certificate(&made.certificate_pem).unwrap();
    assert_eq!(told.node(), None);
    assert_eq!(told.leaf.addresses, names.addresses);
    for name in ["kubernetes", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"] {
        assert!(told.leaf.names.contains(name), "{name}");
    }
}

#[test]
fn requests_that_are_broken_forged_or_too_large_are_refused() {
    let authority = authority();
    let (_, csr) = request().unwrap();
    for bad in ["", "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n", &csr[..200]] {
        assert!(matches!(sign(&authority, bad), Err(SignError::Request(_))), "{bad}");
    }
    assert!(matches!(sign(&authority, &"x".repeat(1 << 20)), Err(SignError::TooMuch(_))));
    // Another key in the same request: its signature no longer fits.
    let engine = base64::engine::general_purpose::STANDARD;
    let body: String = csr.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = engine.decode(body).unwrap();
    let last = der.len() - 1;
    der[last] ^= 1;
    let forged =
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n", engine.encode(der));
    assert!(matches!(sign(&authority, &forged), Err(SignError::Request(_))));
    let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&other).unwrap().pem().unwrap();
    assert_eq!(sign(&authority, &csr), Err(SignError::Key));
}

#[test]
fn names_that_are_none_are_refused() {
    let (_, csr) = request().unwrap();
    for node in ["", "UPPER", "a b", "a..b", "-a", "a-", "system:node:x", &"a".repeat(254)] {
        let signed = authority().sign_node(&csr, &name(node), DAY, NOW);
        assert!(matches!(signed, Err(SignError::Name(_))), "{node}");
    }
}

#[test]
fn a_clients_certificate_is_never_a_nodes() {
    let authority = authority();
    let issue = |user: &str, group: &str| authority.issue_client(user, group, DAY, NOW);
    let told = first_certificate(&issue(ADMIN, ADMINS_GROUP).unwrap().certificate_pem).unwrap();
    assert_eq!(told.node(), None);
    assert_eq!(told.leaf, issue::Leaf::client(ADMIN, ADMINS_GROUP));
    for (user, group) in [
        ("system:node:two", "x"),
        ("system:controller:scheduler", "x"),
        ("system:anonymous", "x"),
        ("jane", "system:nodes"),
        ("", "x"),
    ] {
        assert!(matches!(issue(user, group), Err(SignError::User(_))), "{user} {group}");
    }
}
