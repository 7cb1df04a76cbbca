//! Certificates of the signers for kubelets: which requests are signed, and where the result is believed.

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

use super::*;

const NODE: (&str, &str) = ("system:node:two", "system:nodes");
const CLIENT: &[&str] = &["digital signature", "client auth"];
const SERVER: &[&str] = &["digital signature", "key encipherment", "server auth"];

fn dns(name: &str) -> SanType {
    SanType::DnsName(name.try_into().unwrap())
}

/// A key with the certificate that `sign` gives for it.
fn ask(
    (user, group): (&str, &str),
    usages: &[&str],
    names: &[SanType],
    sign: impl Fn(&KubeletRequest<'_>) -> Result<String, SignError>,
) -> Result<Credential, String> {
    let (key, mut params) =
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), CertificateParams::default());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    params.distinguished_name.push(DnType::OrganizationName, group);
    params.distinguished_name.push(DnType::OrganizationalUnitName, issue::VOTER_UNIT);
    params.subject_alt_names = names.to_vec();
    let csr_pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let signed = sign(&KubeletRequest { csr_pem: &csr_pem, usages: usages.to_vec(), lifetime: DAY * 365 });
    Ok(Credential { certificate_pem: signed.map_err(|error| error.to_string())?, key_pem: key.serialize_pem() })
}

fn shown(credential: &Credential) -> Arc<SingleCertAndKey> {
    let chain = vec![CertificateDer::from_pem_slice(credential.certificate_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(credential.key_pem.as_bytes()).unwrap();
    Arc::new(rustls::sign::CertifiedKey::from_der(chain, key, &provider()).unwrap().into())
}

/// A node's configurations, which show another certificate.
fn showing(of: &Member, credential: &Credential, alpn: &[&[u8]]) -> (ClientConfig, ServerConfig) {
    let (mut client, mut server) = (of.live.client_config(alpn).unwrap(), of.live.server_config(alpn).unwrap());
    (client.client_auth_cert_resolver, server.cert_resolver) = (shown(credential), shown(credential));
    (client, server)
}

#[test]
fn requests_are_checked_as_in_kubernetes() {
    let (cluster, serving) = (SigningAuthority::generate(NOW).unwrap(), ServingAuthority::generate(NOW).unwrap());
    let address = SanType::IpAddress("10.0.0.2".parse().unwrap());
    let (mail, uri) = (SanType::Rfc822Name("a@b.c".try_into().unwrap()), SanType::URI("a:b".try_into().unwrap()));
    let both: &[&str] = &["digital signature", "client auth", "server auth"];
    for (subject, usages, names, as_client, as_server) in [
        (NODE, CLIENT, vec![], "signed", "usages did not match"),
        (NODE, SERVER, vec![address.clone()], "usages did not match", "signed"),
        (NODE, both, vec![], "usages did not match", "usages did not match"),
        (NODE, &["client auth"][..], vec![], "usages did not match", "usages did not match"),
        (NODE, SERVER, vec![], "usages", "DNS or IP subjectAltName is required"),
        (NODE, CLIENT, vec![dns("two")], "DNS subjectAltNames are not allowed", "usages"),
        (NODE, CLIENT, vec![address], "IP subjectAltNames are not allowed", "usages"),
        (NODE, CLIENT, vec![mail], "email subjectAltNames are not allowed", "usages"),
        (NODE, SERVER, vec![dns("two"), uri], "usages", "URI subjectAltNames are not allowed"),
        ((NODE.0, ADMINS_GROUP), CLIENT, vec![], "organization is not", "organization is not"),
        ((ADMIN, NODE.1), CLIENT, vec![], "common name does not begin", "common name does not begin"),
        (("system:node:A/b", NODE.1), CLIENT, vec![], "not a valid node name", "not a valid node name"),
    ] {
        let client = ask(subject, usages, &names, |request| cluster.sign_kubelet_client(request, NOW));
        let server = ask(subject, usages, &names, |request| serving.sign(request, NOW));
        for (outcome, expect) in [(client, as_client), (server, as_server)] {
            let said = outcome.err().unwrap_or_else(|| "signed".into());
            assert!(
                said.contains(expect) && !said.contains("failed to sign"),
                "{subject:?} {usages:?} {names:?}: {said}"
            );
        }
    }
}

#[test]
fn a_client_certificate_opens_the_api_until_its_node_is_removed_and_never_the_mesh() {
    let one = Member::founder();
    serve_api(&one, &one);
    let authority = one.identity.authority().unwrap();
    let credential = ask(NODE, CLIENT, &[], |request| authority.sign_kubelet_client(request, NOW)).unwrap();
    let told = first_certificate(&credential.certificate_pem).unwrap();
    assert_eq!((told.node(), told.votes(), told.not_after), (None, false, NOW + DAY * 90));
    assert_eq!((told.leaf.common_name.as_str(), told.leaf.organization.as_str()), NODE);

    let (client, server) = showing(&one, &credential, ALPN);
    let (_, accepted) = shake(client, &one.live.server_config(ALPN).unwrap(), "one").unwrap();
    let chain = accepted.peer_certificates().unwrap();
    assert_eq!(one.live.peer_of(chain), Err(PeerRejection::NotANode));
    let dialled = shake(one.live.client_config(ALPN).unwrap(), &server, "two");
    assert_eq!(invalid(dialled), CertificateError::ApplicationVerificationFailure);

    let mut client = api_client(&one, false);
    client.client_auth_cert_resolver = shown(&credential);
    let api = one.live.api_config(&[b"h2"]).unwrap();
    assert!(shake(client.clone(), &api, SERVER_NAME).unwrap().1.peer_certificates().is_some());
    let mut revoked = Revocations::default();
    revoked.revoke(&name("two"), NOW + Duration::from_secs(1)).unwrap();
    one.live.revoke(revoked);
    assert_eq!(invalid(shake(client, &api, SERVER_NAME)), CertificateError::Revoked);
    assert_eq!(one.live.peer_of(chain), Err(PeerRejection::Revoked(name("two"))), "open connections end by this");
}

#[test]
fn a_serving_certificate_passes_under_its_own_authority_and_for_neither_the_api_nor_a_node() {
    let one = Member::founder();
    let made = ServingAuthority::generate(NOW).unwrap();
    let authority = ServingAuthority::kept(made.credential().clone(), NOW).unwrap();
    let credential =
        ask(NODE, SERVER, &[dns("two"), dns(SERVER_NAME)], |request| authority.sign(request, NOW)).unwrap();
    let (client, server) = showing(&one, &credential, &[b"h2"]);

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(made.credential().certificate_pem.as_bytes()).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions();
    let mut scraper = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
    verify::set_up_client(&mut scraper, &[b"h2"], Arc::new(one.clock.clone()));
    shake(scraper, &server, "two").unwrap();

    assert_eq!(invalid(shake(api_client(&one, false), &server, SERVER_NAME)), CertificateError::UnknownIssuer);
    for refused in [
        shake(one.live.client_config(&[b"h2"]).unwrap(), &server, "two"),
        shake(client, &one.live.server_config(&[b"h2"]).unwrap(), "one"),
    ] {
        invalid(refused);
    }
}
