//! Tests of the Pod Security Standards. `scripts/soak` also compares them with Kubernetes on generated pods.

use serde_json::{Value, json};

use super::*;

fn details(standard: &str, pod: &Value) -> String {
    check_pod(standard.parse().unwrap(), pod).details()
}

/// A pod that is allowed at every level, with a merge patch for its spec and one for its container.
fn hardened(spec: &str, container: &str) -> Value {
    let context = json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
    let mut first = json!({ "name": "a", "image": "i", "securityContext": context });
    json_patch::merge(&mut first, &serde_json::from_str(container).unwrap());
    let context = json!({ "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } });
    let mut all = json!({ "securityContext": context, "containers": [first] });
    json_patch::merge(&mut all, &serde_json::from_str(spec).unwrap());
    json!({ "metadata": { "name": "p" }, "spec": all })
}

/// Each line: the standard, the patch of the spec, the patch of the container, and the expected details.
const CASES: &str = r#"
restricted | {} | {} |
privileged | {"hostPID":true} | {} |
baseline | {"hostIPC":true,"hostNetwork":true} | {} | host namespaces (hostNetwork=true, hostIPC=true)
baseline | {"volumes":[{"name":"v","hostPath":{}}]} | {} | hostPath volumes (volume "v")
restricted | {"volumes":[{"name":"v","hostPath":{}},{"name":"w"}]} | {} | restricted volume types (volumes "v", "w" use restricted volume types "hostPath", "unknown")
baseline | {} | {"ports":[{"hostPort":80},{"hostPort":443},{}]} | hostPort (container "a" uses hostPorts 443, 80)
baseline | {} | {"livenessProbe":{"tcpSocket":{"host":"h"}}} | probe or lifecycle host (container "a" uses probe or lifecycle host "h")
baseline:v1.33 | {} | {"livenessProbe":{"tcpSocket":{"host":"h"}}} |
baseline | {} | {"securityContext":{"capabilities":{"add":["KILL","SYS_ADMIN"]}}} | non-default capabilities (container "a" must not include "SYS_ADMIN" in securityContext.capabilities.add)
restricted | {} | {"securityContext":{"capabilities":{"drop":null,"add":["KILL"]}}} | unrestricted capabilities (container "a" must set securityContext.capabilities.drop=["ALL"]; container "a" must not include "KILL" in securityContext.capabilities.add)
restricted:v1.21 | {} | {"securityContext":{"capabilities":{"drop":null,"add":["KILL"]}}} |
baseline | {"hostUsers":false} | {"securityContext":{"procMount":"Unmasked"}} |
baseline:v1.34 | {"hostUsers":false} | {"securityContext":{"procMount":"Unmasked"}} | procMount (container "a" must not set securityContext.procMount to "Unmasked")
restricted | {"hostUsers":false} | {"securityContext":{"procMount":"Unmasked","runAsUser":0}} | procMount (container "a" must not set securityContext.procMount to "Unmasked")
restricted | {"securityContext":{"runAsUser":0}} | {"securityContext":{"runAsUser":0}} | runAsUser=0 (pod and container "a" must not set runAsUser=0)
restricted | {"securityContext":{"runAsNonRoot":null}} | {} | runAsNonRoot != true (pod or container "a" must set securityContext.runAsNonRoot=true)
restricted | {} | {"securityContext":{"runAsNonRoot":false}} | runAsNonRoot != true (container "a" must not set securityContext.runAsNonRoot=false)
restricted | {"securityContext":{"seccompProfile":null}} | {} | seccompProfile (pod or container "a" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")
baseline | {"securityContext":{"seccompProfile":{"type":"Unconfined"}}} | {} | seccompProfile (pod must not set securityContext.seccompProfile.type to "Unconfined")
baseline:v1.18 | {"securityContext":{"seccompProfile":{"type":"Unconfined"}}} | {} |
restricted | {"os":{"name":"windows"},"securityContext":{"seccompProfile":null}} | {"securityContext":null} |
baseline:v1.30 | {"securityContext":{"seLinuxOptions":{"role":"r"}}} | {"securityContext":{"seLinuxOptions":{"type":"container_engine_t"}}} | seLinuxOptions (pod and container "a" set forbidden securityContext.seLinuxOptions: type "container_engine_t"; role may not be set)
baseline:v1.31 | {} | {"securityContext":{"seLinuxOptions":{"type":"container_engine_t"}}} |
baseline:v1.31 | {"securityContext":{"sysctls":[{"name":"net.ipv4.tcp_rmem"},{"name":"net.ipv4.tcp_fin_timeout"}]}} | {} | forbidden sysctls (net.ipv4.tcp_rmem)
baseline:v1.36 | {"securityContext":{"sysctls":[{"name":"net.ipv4.tcp_notsent_lowat"}]}} | {} | forbidden sysctls (net.ipv4.tcp_notsent_lowat)
baseline:v1.37 | {"securityContext":{"sysctls":[{"name":"net.ipv4.tcp_notsent_lowat"},{"name":"net.ipv4.tcp_slow_start_after_idle"}]}} | {} |
baseline:v1.99 | {"securityContext":{"sysctls":[{"name":"net.ipv4.tcp_rmem"}]}} | {} |
baseline | {"securityContext":{"windowsOptions":{"hostProcess":true}}} | {} | hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)
restricted | {"hostPID":true} | {"securityContext":{"privileged":true,"allowPrivilegeEscalation":null}} | host namespaces (hostPID=true), privileged (container "a" must not set securityContext.privileged=true), allowPrivilegeEscalation != false (container "a" must set securityContext.allowPrivilegeEscalation=false)
"#;

#[test]
fn pod_security_checks_have_the_messages_of_kubernetes() {
    for line in CASES.lines().skip(1) {
        let parts: Vec<&str> = line.split('|').map(str::trim).collect();
        assert_eq!(details(parts[0], &hardened(parts[1], parts[2])), parts[3], "{line}");
    }
}

#[test]
fn pod_security_checks_annotations() {
    let mut pod = hardened("{}", r#"{"securityContext":{"appArmorProfile":{"type":"Unconfined"}}}"#);
    pod["metadata"]["annotations"] = json!({
        "container.apparmor.security.beta.kubernetes.io/a": "é\u{1}\u{200b}\"",
        "seccomp.security.alpha.kubernetes.io/pod": "unconfined",
    });
    let app_armor = r#"forbidden AppArmor profiles (container "a" and annotation must not set AppArmor profile type to "Unconfined", "container.apparmor.security.beta.kubernetes.io/a="é\x01\u200b\""")"#;
    let seccomp = r#"seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod="unconfined")"#;
    assert_eq!(details("baseline", &pod), app_armor);
    assert_eq!(details("baseline:v1.18", &pod), format!("{app_armor}, {seccomp}"));
}

#[test]
fn pod_security_labels_override_the_defaults() {
    for (labels, expected, errors) in [
        ("", "privileged:latest baseline:v1.30 privileged:latest", 0),
        ("enforce=baseline enforce-version=v1.5", "baseline:v1.5 baseline:v1.30 baseline:v1.5", 0),
        ("enforce=restricted warn=privileged", "restricted:latest baseline:v1.30 privileged:latest", 0),
        ("enforce=Baseline", "restricted:latest baseline:v1.30 privileged:latest", 1),
        ("audit=x audit-version=v1.05 warn-version=1.5", "privileged:latest privileged:latest privileged:latest", 3),
    ] {
        let pairs = labels.split(' ').filter_map(|pair| pair.split_once('='));
        let labels: Value = pairs.map(|(key, value)| (format!("{LABEL_PREFIX}{key}"), value)).collect();
        let config = PodSecurityConfig::from_settings(|key| (key == "pod_security.audit").then_some("baseline:v1.30"));
        let (policy, found) = NamespacePolicy::from_labels(&labels, config.defaults);
        assert_eq!(format!("{} {} {}", policy.enforce, policy.audit, policy.warn), expected, "{labels}");
        assert_eq!(found.len(), errors, "{labels}");
    }
}

#[test]
fn pod_security_groups_existing_pods_by_their_violations() {
    let mut existing = ExistingPods::new("baseline".parse().unwrap());
    for (name, spec) in [("c", r#"{"hostPID":true}"#), ("b", r#"{"hostIPC":true}"#), ("a", "{}")] {
        let mut pod = hardened(spec, "{}");
        pod["metadata"]["name"] = name.into();
        existing.check(&pod);
    }
    let expected = [
        "new PodSecurity enforce level only checked against the first 3 of 5 existing pods",
        r#"existing pods in namespace "n" violate the new PodSecurity enforce level "baseline:latest""#,
        "b (and 1 other pod): host namespaces",
    ];
    assert_eq!(existing.into_warnings("n", 2), expected);
}

#[test]
fn pod_security_checks_only_updates_of_containers_and_images() {
    let old = hardened("{}", "{}");
    assert!(!is_significant_update(&old, &hardened(r#"{"activeDeadlineSeconds":1}"#, "{}")));
    assert!(is_significant_update(&old, &hardened("{}", r#"{"image":"other"}"#)));
    assert!(is_significant_update(&old, &hardened(r#"{"ephemeralContainers":[{"name":"debug"}]}"#, "{}")));
}
