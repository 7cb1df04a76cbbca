//! Manifests of static pods, and the pods that run as their files change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::manifest::parse;
use super::set::{FileState, StaticPodSet};
use super::{StaticPod, is_static_uid};
use shoal_kube::json::text;
use shoal_model::Timestamp;

fn manifest(image: &str, spec: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{name: c, image: {image}}}], {spec}}}\n"
    )
}

fn read(content: &str) -> Result<StaticPod, String> {
    parse("p.yaml", content.as_bytes(), "n1").map(|(pod, _)| pod)
}

/// Plays a listing such as `a=1 b=!` (file and image; `!` is invalid, `?` is changing), and prints the pods.
fn play(set: &mut StaticPodSet, second: u64, listing: &str) -> String {
    let file = |entry: &str| {
        let (name, image) = entry.split_once('=').unwrap();
        let state = match image {
            "!" => FileState::Invalid("invalid".into()),
            "?" => FileState::Changing,
            _ => FileState::Valid(Arc::new(read(&manifest(&format!("i{image}"), "")).unwrap())),
        };
        (name.to_owned(), state)
    };
    let listing: BTreeMap<_, _> = listing.split_whitespace().map(file).collect();
    let problems = set.observe(&listing, Duration::from_secs(second)).problems;
    set.advance(Timestamp(0));
    let print = |pod: &StaticPod| {
        let state = if pod.is_terminating() { " terminating" } else { "" };
        format!("{}{state}", pod.0["spec"]["containers"][0]["image"].as_str().unwrap())
    };
    set.pods().map(print).chain(problems).collect::<Vec<_>>().join(", ")
}

fn only_uid(set: &StaticPodSet) -> String {
    set.pods().next().unwrap().uid().to_owned()
}

#[test]
fn static_pod_gets_the_kubelets_name_annotations_and_toleration() {
    let pod = read(&manifest("i", "nodeName: other, priorityClassName: system-node-critical")).unwrap();
    assert!(is_static_uid(pod.uid()));
    assert_eq!((&*pod.key().namespace, &*pod.key().name), ("default", "p-n1"));
    let annotations = json!({ "kubernetes.io/config.hash": pod.uid(), "kubernetes.io/config.source": "file" });
    assert_eq!(pod.0["metadata"]["annotations"], annotations);
    let spec = &pod.0["spec"];
    assert_eq!(spec["tolerations"], json!([{ "operator": "Exists", "effect": "NoExecute" }]));
    assert_eq!((text(spec, "/nodeName"), text(spec, "/restartPolicy")), ("n1", "Always"));
    assert_eq!(spec["priority"], 2_000_001_000);
}

#[test]
fn static_pod_uid_depends_on_content_and_node_only() {
    let uid = |content: &str, node| parse("f", content.as_bytes(), node).unwrap().0.uid().to_owned();
    let json =
        r#"{"spec":{"containers":[{"image":"i","name":"c"}]},"metadata":{"name":"p"},"kind":"Pod","apiVersion":"v1"}"#;
    let plain = uid(&manifest("i", ""), "n1");
    // A release that computes another UID restarts every static pod.
    assert_eq!(plain, "377a5c27b93aa630adb88ee4c47b62f9");
    assert_eq!(plain, uid(json, "n1"));
    assert_eq!(plain, uid(&format!("\u{FEFF}# note\r\n---\r\n{}", manifest("i", "").replace('\n', "\r\n")), "n1"));
    assert_ne!(plain, uid(json, "n2"));
    assert_ne!(plain, uid(&manifest("j", ""), "n1"));
}

#[test]
fn static_pod_manifests_are_rejected_with_the_cause() {
    let volume = |source: &str| manifest("i", &format!("volumes: [{{name: v, {source}}}]"));
    let plain = manifest("i", "");
    for (content, cause) in [
        (String::new(), "p.yaml: expected one Pod, found 0 objects"),
        (format!("{plain}---\n{plain}"), "found 2 objects"),
        (plain.replace("Pod", "Service"), "expected a Pod of v1, found a Service"),
        (plain.replace("name: p", "generateName: p"), "needs metadata.name"),
        (plain.replace("name: p", "name: ../p"), "metadata.name: Invalid value"),
        (plain.replace("name: p", "name: p, annotations: {shoal.dev/at-most-one: 'true'}"), "without a quorum"),
        ("apiVersion: v1\nkind: Pod\nmetadata: {name: p}\n".to_owned(), "spec.containers: Required value"),
        (manifest("i", "hostNetwrk: true"), "unknown field \"spec.hostNetwrk\""),
        (manifest("i", "hostNetwork: 1"), "spec.hostNetwork"),
        (manifest("i", "serviceAccount: a"), "static pods may not reference serviceaccounts"),
        (manifest("i", "imagePullSecrets: [{name: s}]"), "may not reference secrets"),
        (manifest("i, envFrom: [{configMapRef: {name: m}}]", ""), "may not reference configmaps"),
        (manifest("i", "resourceClaims: [{name: r, resourceClaimName: r}]"), "may not reference resourceclaims"),
        (volume("persistentVolumeClaim: {claimName: c}"), "may not reference persistentvolumeclaims"),
        (volume("csi: {driver: d}"), "may not reference csidrivers"),
        (volume("projected: {sources: [{serviceAccountToken: {path: t}}]}"), "may not reference serviceaccounts"),
    ] {
        let error = read(&content).unwrap_err();
        assert!(error.starts_with("p.yaml") && error.contains(cause), "{content}\n{error}");
    }
    assert!(read(&volume("projected: {sources: [{downwardAPI: {items: []}}]}")).is_ok());
}

#[test]
fn static_pod_survives_invalid_changing_renamed_and_briefly_missing_files() {
    let mut set = StaticPodSet::default();
    for (second, listing, expected) in [
        (0, "b=?", ""),
        (1, "b=1", "i1"),
        (2, "b=?", "i1"),
        (100, "b=!", "i1, invalid"),
        (101, "", "i1"),
        (110, "", "i1"),
        (111, "b=1", "i1"),
        (112, "a=2 b=1", "i1, a: the file b already defines the pod default/p-n1"),
        (113, "a=2", "i1, a: the file b already defines the pod default/p-n1"),
        (114, "c=1", "i1"),
        (200, "c=1", "i1"),
        (201, "", "i1"),
        (211, "", "i1 terminating"),
    ] {
        assert_eq!(play(&mut set, second, listing), expected, "at second {second}");
    }
}

#[test]
fn static_pod_is_replaced_only_after_it_has_terminated() {
    let mut set = StaticPodSet::default();
    play(&mut set, 0, "a=1");
    assert!(!set.remove(&only_uid(&set)));
    assert_eq!(play(&mut set, 1, "a=2"), "i1 terminating");
    assert_eq!(play(&mut set, 2, "a=3"), "i1 terminating");
    assert!(set.remove(&only_uid(&set)));
    assert_eq!(play(&mut set, 3, "a=3"), "i3");
}

#[test]
fn static_pod_recovery_depends_on_its_file_containers_and_status() {
    for (listing, is_running, reason, expected) in [
        ("a=!", false, "", "i1, invalid"),
        ("", true, "", "i1"),
        ("", false, "", "i1 terminating"),
        ("a=1", false, "Terminated", "i1 terminating"),
        ("a=1", false, "DeadlineExceeded", "i1"),
    ] {
        let mut set = StaticPodSet::default();
        play(&mut set, 0, "a=1");
        assert!(set.apply_status("default", "p-n1", &json!({ "status": { "reason": reason } })));
        let mut set: StaticPodSet = serde_json::from_value(serde_json::to_value(&set).unwrap()).unwrap();
        let running: BTreeSet<String> = is_running.then(|| only_uid(&set)).into_iter().collect();
        set.recover(|_| !listing.is_empty(), &running, Timestamp(0));
        assert_eq!(play(&mut set, 0, listing), expected, "{listing:?} {is_running} {reason:?}");
    }
}
