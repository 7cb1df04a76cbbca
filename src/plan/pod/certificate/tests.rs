//! Traces of a `podCertificate` source.

use super::CertificateStep::{CreateRequest, GenerateKey, Wait};
use super::*;

const CHAIN: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

fn minute(count: u64) -> Timestamp {
    Timestamp(1_795_132_800_000_000) + Duration::from_mins(count)
}

fn source() -> PodCertificateProjection {
    let source =
        json!({ "signerName": "a.b/c", "keyType": "ED25519", "credentialBundlePath": "all", "keyPath": "key" });
    serde_json::from_value(source).unwrap()
}

/// A request for the key `request`. An issued one is valid from `start` for an hour, and is refreshed after half of it.
fn response(request: &str, outcome: &str, start: u64) -> Value {
    json!({
        "metadata": { "namespace": "default" },
        "spec": { "stubPKCS10Request": request },
        "status": {
            "conditions": [{ "type": outcome, "reason": "Policy", "message": "no" }],
            "certificateChain": format!("a comment\n{CHAIN}"),
            "beginRefreshAt": minute(start + 30).rfc3339(),
            "notAfter": minute(start + 60).rfc3339(),
        },
    })
}

/// Observes after a restart of the node, and returns the reasons of the warnings.
fn observe(state: &mut CertificateState, request: Option<&Value>, at: u64) -> (CertificateStep, Vec<&'static str>) {
    *state = serde_json::from_slice(&serde_json::to_vec(state).unwrap()).unwrap();
    let (step, warnings) = state.observe(request, minute(at));
    (step, warnings.into_iter().map(|(reason, _)| reason).collect())
}

fn issued() -> CertificateState {
    let mut state = CertificateState::default();
    assert_eq!(observe(&mut state, None, 0), (GenerateKey, vec![]));
    state.begin("uid", "key1\n".into(), "one".into());
    assert!(!is_request_of_another_pod(&state.request_key("default").unwrap(), "uid"));
    assert_eq!(observe(&mut state, None, 0), (CreateRequest, vec![]));
    assert_eq!(observe(&mut state, Some(&response("one", "", 0)), 0), (Wait, vec![]));
    assert!(state.files(&source()).unwrap_err().contains("not issued yet"));
    assert_eq!(observe(&mut state, Some(&response("one", "Issued", 0)), 0), (Wait, vec![]));
    state
}

fn files(key: &str) -> Vec<(String, String)> {
    vec![("all".into(), format!("{key}{CHAIN}")), ("key".into(), key.into())]
}

#[test]
fn pod_certificate_is_refreshed_with_a_new_key() {
    let mut state = issued();
    assert!((minute(30)..minute(35)).contains(&state.next_check(minute(0))));
    assert_eq!(observe(&mut state, None, 29), (Wait, vec![]));
    assert_eq!(observe(&mut state, None, 35), (GenerateKey, vec![]));
    state.begin("uid", "key2\n".into(), "two".into());
    assert_eq!(state.files(&source()), Ok(files("key1\n")));
    assert_eq!(state.next_check(minute(35)), minute(36));
    assert_eq!(observe(&mut state, Some(&response("two", "Issued", 35)), 35), (Wait, vec![]));
    assert_eq!(state.files(&source()), Ok(files("key2\n")));
}

#[test]
fn pod_certificate_stays_mounted_while_its_refresh_is_denied() {
    let mut state = issued();
    state.begin("uid", "key2\n".into(), "two".into());
    let denied = response("two", "Denied", 0);
    assert_eq!(observe(&mut state, Some(&denied), 35), (Wait, vec!["Denied"]));
    assert_eq!(observe(&mut state, Some(&denied), 46), (Wait, vec!["CertificateOverdueForRefresh"]));
    assert_eq!(observe(&mut state, Some(&denied), 61), (Wait, vec!["CertificateExpired"]));
    assert_eq!(observe(&mut state, None, 66), (GenerateKey, vec![]));
    assert_eq!(state.files(&source()), Ok(files("key1\n")));
}

#[test]
fn pod_certificate_failure_is_the_cause_of_the_failed_mount() {
    let mut state = CertificateState::default();
    state.begin("uid", "key1\n".into(), "one".into());
    assert_eq!(observe(&mut state, Some(&response("one", "Failed", 0)), 0), (Wait, vec!["Failed"]));
    assert!(state.files(&source()).unwrap_err().ends_with(r#"failed, reason="Policy", message="no""#));
}

#[test]
fn pod_certificate_for_another_key_is_not_mounted() {
    let mut state = CertificateState::default();
    state.begin("uid", "key1\n".into(), "one".into());
    assert_eq!(observe(&mut state, Some(&response("other", "Issued", 0)), 0), (GenerateKey, vec![]));
    assert!(state.files(&source()).is_err());
}
