//! Tests of whole plans, from a k3s cluster to a new Shoal cluster.

use serde_json::{Value, json};

use super::{ImportPlan, plan};
use crate::objects::{ClusterObjects, ImportContext, ImportOptions, key_text, parse_key};
use crate::report::ImportEntry;
use shoal_kube::catalog::Catalog;

const WEB: &str = "deployments.apps/shop/web";
const WEBHOOK: &str = "validatingwebhookconfigurations.admissionregistration.k8s.io/check";

#[derive(Default)]
struct Clusters {
    source: ClusterObjects,
    target: ClusterObjects,
    options: ImportOptions,
}

/// The UID is `side`, followed by the key.
fn insert(objects: &mut ClusterObjects, side: &str, name: &str, mut object: Value) {
    let key = parse_key(name).unwrap();
    if let Some(resource) = Catalog::built_in().of_key(&key).filter(|_| object["kind"].is_null()) {
        object["apiVersion"] = resource.api_version().into();
        object["kind"] = resource.kind.into();
    }
    object["metadata"]["name"] = json!(&*key.name);
    object["metadata"]["uid"] = format!("{side} {name}").into();
    if !key.namespace.is_empty() {
        object["metadata"]["namespace"] = json!(&*key.namespace);
    }
    objects.insert(key, object);
}

impl Clusters {
    fn new() -> Self {
        let mut clusters = Self::default();
        clusters.add("namespaces/shop", json!({}));
        clusters.add("nodes/old", node("old", "10.42.0.0/24"));
        clusters.add("services/default/kubernetes", json!({ "spec": { "clusterIP": "10.43.0.1" } }));
        clusters.add_to_target("nodes/new", node("new", "10.244.0.0/24"));
        let range = json!({ "spec": { "cidrs": ["10.96.0.0/12"] } });
        clusters.add_to_target("servicecidrs.networking.k8s.io/kubernetes", range);
        clusters
    }

    fn add(&mut self, name: &str, object: Value) {
        insert(&mut self.source, "source", name, object);
    }

    fn add_to_target(&mut self, name: &str, object: Value) {
        insert(&mut self.target, "target", name, object);
    }

    fn add_owned(&mut self, name: &str, owner: &str, mut object: Value) {
        let owner = &self.source[&parse_key(owner).unwrap()];
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": true,
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
        }]);
        self.add(name, object);
    }

    fn plan(&self) -> ImportPlan {
        plan(&ImportContext { source: &self.source, target: &self.target, options: &self.options })
    }

    /// Plans an import that needs no decision, and checks that repeating it writes nothing.
    fn import(&self) -> ImportPlan {
        let first = self.plan();
        assert!(!first.report.is_blocked(), "{:?}", first.report.decisions);
        let mut target = self.target.clone();
        target.extend(first.objects.clone().into_iter().chain(first.deferred_webhooks.clone()));
        let second = plan(&ImportContext { source: &self.source, target: &target, options: &self.options });
        assert!(second.objects.is_empty() && !second.report.is_blocked(), "{:?}", second.report);
        first
    }
}

fn written<'a>(plan: &'a ImportPlan, name: &str) -> &'a Value {
    plan.objects.get(&parse_key(name).unwrap()).unwrap_or(&Value::Null)
}

fn names(entries: &[ImportEntry]) -> Vec<String> {
    entries.iter().map(|entry| key_text(&entry.key)).collect()
}

fn node(name: &str, range: &str) -> Value {
    json!({ "metadata": { "labels": { "kubernetes.io/hostname": name, name: "" } }, "spec": { "podCIDRs": [range] } })
}

fn pod() -> Value {
    json!({ "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [{ "name": "web", "image": "web:1" }] } })
}

fn workload() -> Value {
    json!({ "spec": { "selector": { "matchLabels": { "app": "web" } }, "template": pod() } })
}

fn service(address: &str, node_port: u16) -> Value {
    json!({ "spec": {
        "type": "NodePort", "selector": { "app": "web" }, "clusterIP": address, "clusterIPs": [address],
        "ports": [{ "port": 80, "nodePort": node_port }],
    } })
}

fn from_addon(name: &str) -> Value {
    json!({ "metadata": { "annotations": {
        "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
        "objectset.rio.cattle.io/owner-name": name,
    } } })
}

#[test]
fn the_distribution_and_derived_state_are_left_out() {
    let bootstrap = json!({ "metadata": { "labels": { "kubernetes.io/bootstrapping": "rbac-defaults" } } });
    for (name, object, is_imported) in [
        ("configmaps/kube-system/a", from_addon("ccm"), false),
        ("configmaps/kube-system/a", from_addon("my-app"), true),
        ("configmaps/kube-system/kube-proxy", json!({}), false),
        ("configmaps/shop/kube-proxy", json!({}), true),
        ("configmaps/shop/kube-root-ca.crt", json!({}), false),
        ("configmaps/kube-system/shoal-settings", json!({}), false),
        ("secrets/kube-system/old.node-password.k3s", json!({}), false),
        ("secrets/shop/a", json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }), false),
        ("clusterroles.rbac.authorization.k8s.io/admin", bootstrap, false),
        ("clusterroles.rbac.authorization.k8s.io/system:vpa-actor", json!({}), true),
        ("runtimeclasses.node.k8s.io/spin", from_addon("runtimes"), false),
        ("leases.coordination.k8s.io/shop/leader", json!({}), false),
        ("endpoints/default/kubernetes", json!({}), false),
        ("endpoints/shop/manual", json!({}), true),
    ] {
        let mut clusters = Clusters::new();
        clusters.add(name, object);
        let plan = clusters.import();
        assert_eq!(written(&plan, name).is_object(), is_imported, "{name}");
        assert_ne!(names(&plan.report.left_out).contains(&name.to_owned()), is_imported, "{name}");
    }
}

#[test]
fn owners_resolve_and_tokens_are_issued_again() {
    const ACCOUNT: &str = "serviceaccounts/shop/default";
    let mut clusters = Clusters::new();
    clusters.add(ACCOUNT, json!({ "imagePullSecrets": [{ "name": "registry" }] }));
    clusters.add_to_target(ACCOUNT, json!({}));
    let annotations =
        json!({ "kubernetes.io/service-account.name": "default", "kubernetes.io/service-account.uid": "x" });
    let token = json!({
        "metadata": { "annotations": annotations },
        "type": "kubernetes.io/service-account-token", "data": { "token": "b2xk" },
    });
    clusters.add_owned("secrets/shop/token", ACCOUNT, token);
    let managers = json!([{ "manager": "helm", "operation": "Apply", "fieldsV1": { "f:data": {} } }]);
    let metadata = json!({ "finalizers": ["wrangler.cattle.io/node", "example.com/own"], "managedFields": managers });
    clusters.add_owned("secrets/shop/of-node", "nodes/old", json!({ "metadata": metadata }));

    let plan = clusters.import();
    let (account, token) = (written(&plan, ACCOUNT), written(&plan, "secrets/shop/token"));
    assert_eq!(account["metadata"]["uid"], format!("target {ACCOUNT}"));
    assert_eq!(account["imagePullSecrets"][0]["name"], "registry");
    assert_eq!(token["metadata"]["ownerReferences"][0]["uid"], account["metadata"]["uid"]);
    assert_eq!(token["metadata"]["annotations"], json!({ "kubernetes.io/service-account.name": "default" }));
    assert!(token["data"]["token"].is_null());
    let metadata = &written(&plan, "secrets/shop/of-node")["metadata"];
    assert!(metadata["ownerReferences"].is_null());
    assert_eq!(metadata["finalizers"], json!(["example.com/own"]));
    assert_eq!(metadata["managedFields"], managers);
}

#[test]
fn finished_work_stays_finished() {
    const JOB: &str = "jobs.batch/shop/job";
    const POD: &str = "pods/shop/pod";
    for (has_owner, phase, finalizers, expected) in [
        (false, "Running", vec![], Some("Pending")),
        (false, "Succeeded", vec![], Some("Succeeded")),
        (true, "Running", vec!["batch.kubernetes.io/job-tracking"], None),
        (true, "Succeeded", vec!["batch.kubernetes.io/job-tracking"], Some("Succeeded")),
        (true, "Succeeded", vec![], None),
    ] {
        let (mut clusters, mut job, mut pod) = (Clusters::new(), workload(), pod());
        job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
        clusters.add(JOB, job);
        pod["metadata"]["finalizers"] = json!(finalizers);
        pod["spec"]["nodeName"] = "old".into();
        pod["status"]["phase"] = phase.into();
        if has_owner {
            clusters.add_owned(POD, JOB, pod);
        } else {
            clusters.add(POD, pod);
        }
        let plan = clusters.import();
        assert_eq!(written(&plan, JOB)["status"]["conditions"][0]["type"], "Complete");
        assert_eq!(written(&plan, POD)["status"]["phase"].as_str(), expected, "{has_owner} {phase}");
        assert!(written(&plan, POD)["spec"]["nodeName"].is_null());
        assert!(plan.selected.contains(&parse_key(POD).unwrap()));
    }
}

#[test]
fn skip_settles_a_decision_and_includes_dependents() {
    let mut unschedulable = workload();
    unschedulable["spec"]["template"]["spec"]["nodeSelector"] = json!({ "old": "" });
    for (name, object, problem) in [
        (WEB, workload(), "is taken"),
        ("deployments.apps/shop/pinned", unschedulable, "no node"),
        ("deployments.apps/shop/empty", json!({}), "is invalid"),
        (
            "podsecuritypolicies.policy/a",
            json!({ "apiVersion": "policy/v1beta1", "kind": "PodSecurityPolicy" }),
            "not serve",
        ),
        ("ciliumnetworkpolicies.cilium.io/shop/a", json!({}), "not enforce"),
        (WEBHOOK, webhook("pods", "Fail", json!({})), "Service shop/web"),
    ] {
        let mut clusters = Clusters::new();
        clusters.add_to_target(WEB, workload());
        clusters.add(name, object);
        clusters.add_owned("secrets/shop/owned", name, json!({}));
        let decisions = clusters.plan().report.decisions;
        assert_eq!(names(&decisions), [name]);
        assert!(decisions[0].message.contains(problem), "{decisions:?}");
        clusters.options.skip.push(parse_key(name).unwrap());
        assert_eq!(clusters.import().selected.iter().map(key_text).collect::<Vec<_>>(), ["namespaces/shop"]);
    }
}

#[test]
fn a_renamed_node_starts_no_rollout() {
    let (mut clusters, mut pinned) = (Clusters::new(), workload());
    pinned["spec"]["template"]["spec"]["nodeSelector"] = json!({ "kubernetes.io/hostname": "old" });
    clusters.add(WEB, pinned.clone());
    clusters.add_owned("replicasets.apps/shop/web-1", WEB, pinned);
    let plan = clusters.import();
    let template = &written(&plan, WEB)["spec"]["template"];
    assert_eq!(template["spec"]["nodeSelector"]["kubernetes.io/hostname"], "new");
    assert_eq!(written(&plan, "replicasets.apps/shop/web-1")["spec"]["template"], *template);
}

#[test]
fn services_keep_the_allocations_that_are_free() {
    const SERVICE: &str = "services/shop/web";
    for (old, other_name, other, address, port) in [
        ("10.43.7.7", "services/a/b", service("10.96.0.5", 30001), "10.43.7.7", 30080),
        ("10.96.0.5", "services/a/b", service("10.96.0.5", 30080), "10.111.255.254", 32767),
        ("10.43.7.7", "nodes/new", node("new", "10.43.9.0/24"), "10.111.255.254", 30080),
        ("fd00:43::7", "secrets/a/b", json!({}), "10.111.255.254", 30080),
    ] {
        let mut clusters = Clusters::new();
        clusters.add(SERVICE, service(old, 30080));
        clusters.add_to_target(other_name, other);
        let plan = clusters.import();
        let spec = &written(&plan, SERVICE)["spec"];
        assert_eq!((&spec["clusterIPs"], &spec["ports"][0]["nodePort"]), (&json!([address]), &json!(port)));
        assert!(written(&plan, &format!("ipaddresses.networking.k8s.io/{address}")).is_object());
        assert_eq!(written(&plan, &format!("nodeports.allocation.shoal.local/tcp-{port}"))["owner"], "shop/web");
        assert_eq!(written(&plan, "servicecidrs.networking.k8s.io/imported-10-43-0-0-16").is_object(), old == address);
        assert_eq!(plan.report.warnings.is_empty(), old == address, "{:?}", plan.report.warnings);

        // An interrupted import has written the records, but not the Service.
        clusters.target.extend(plan.objects.clone().into_iter().filter(|(key, _)| key.namespace.is_empty()));
        assert_eq!(written(&clusters.import(), SERVICE)["spec"], *spec);
    }
}

#[test]
fn ip_blocks_follow_the_pod_range() {
    const POLICY: &str = "networkpolicies.networking.k8s.io/shop/a";
    let only = |range: &str| json!({ "ipBlock": { "cidr": range } });
    let except = |ranges: &[&str]| json!({ "ipBlock": { "cidr": "0.0.0.0/0", "except": ranges } });
    for (peer, expected) in [
        (only("10.42.0.0/16"), vec![only("10.42.0.0/16"), only("10.244.0.0/24")]),
        (only("10.42.0.7/32"), vec![only("10.42.0.7/32")]),
        (only("10.0.0.0/8"), vec![only("10.0.0.0/8")]),
        (except(&["10.42.0.0/16"]), vec![except(&["10.42.0.0/16", "10.244.0.0/24"])]),
    ] {
        let mut clusters = Clusters::new();
        clusters.add(POLICY, json!({ "spec": { "podSelector": {}, "egress": [{ "to": [peer] }] } }));
        assert_eq!(written(&clusters.import(), POLICY)["spec"]["egress"][0]["to"], json!(expected));
    }
}

fn webhook(resource: &str, policy: &str, namespaces: Value) -> Value {
    json!({ "webhooks": [{
        "name": "check.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": { "service": { "namespace": "shop", "name": "web" } },
        "failurePolicy": policy, "namespaceSelector": namespaces,
        "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource] }],
    }] })
}

#[test]
fn only_a_webhook_that_blocks_its_own_pod_is_deferred() {
    for (configuration, is_deferred) in [
        (webhook("pods", "Fail", json!({})), true),
        (webhook("*/*", "Fail", json!({})), true),
        (webhook("pods", "Ignore", json!({})), false),
        (webhook("services", "Fail", json!({})), false),
        (webhook("pods", "Fail", json!({ "matchLabels": { "checked": "true" } })), false),
    ] {
        let mut clusters = Clusters::new();
        clusters.add(WEB, workload());
        clusters.add("services/shop/web", service("10.43.0.7", 30080));
        clusters.add(WEBHOOK, configuration.clone());
        let plan = clusters.import();
        assert_eq!(plan.deferred_webhooks.len(), usize::from(is_deferred), "{configuration}");
        assert_eq!(written(&plan, WEBHOOK).is_null(), is_deferred);
    }
}

#[test]
fn a_namespace_brings_only_the_cluster_objects_that_it_needs() {
    let mut clusters = Clusters::new();
    clusters.options.namespace = Some("shop".to_owned());
    for name in ["shop", "other"] {
        let binding = json!({
            "roleRef": { "kind": "ClusterRole", "name": name },
            "subjects": [{ "kind": "ServiceAccount", "namespace": name, "name": "default" }],
        });
        let rule = json!({ "apiGroups": ["example.com"], "resources": [name], "verbs": ["list"] });
        let mut pod = pod();
        pod["spec"]["priorityClassName"] = name.into();
        clusters.add(&format!("namespaces/{name}"), json!({}));
        clusters.add(&format!("clusterrolebindings.rbac.authorization.k8s.io/{name}"), binding);
        clusters.add(&format!("clusterroles.rbac.authorization.k8s.io/{name}"), json!({ "rules": [rule] }));
        clusters.add(&format!("customresourcedefinitions.apiextensions.k8s.io/{name}.example.com"), json!({}));
        clusters.add(&format!("priorityclasses.scheduling.k8s.io/{name}"), json!({ "value": 1 }));
        clusters.add(&format!("pods/{name}/{name}"), pod);
    }
    let expected: Vec<_> = clusters.source.keys().filter(|key| key.name.starts_with("shop")).collect();
    assert_eq!(clusters.plan().objects.keys().collect::<Vec<_>>(), expected);
}

#[test]
fn metallb_is_replaced_and_flux_does_not_install_it_again() {
    const POOL: &str = "ipaddresspools.metallb.io/metallb-system/lan";
    const SPEAKER: &str = "daemonsets.apps/metallb-system/speaker";
    const RELEASES: &str = "helmreleases.helm.toolkit.fluxcd.io";
    let mut clusters = Clusters::new();
    let definition = json!({ "spec": { "group": "helm.toolkit.fluxcd.io", "versions": [{ "name": "v2" }] } });
    clusters.add_to_target(&format!("customresourcedefinitions.apiextensions.k8s.io/{RELEASES}"), definition);
    for (name, release) in [(SPEAKER, "metallb"), (WEB, "web")] {
        let mut object = workload();
        object["metadata"]["labels"] =
            json!({ "helm.toolkit.fluxcd.io/namespace": "shop", "helm.toolkit.fluxcd.io/name": release });
        clusters.add(name, object);
        clusters.add(&format!("{RELEASES}/shop/{release}"), json!({ "apiVersion": "helm.toolkit.fluxcd.io/v2" }));
    }
    let mut balanced = service("10.43.0.7", 30080);
    balanced["spec"]["type"] = "LoadBalancer".into();
    balanced["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.70" }] } });
    clusters.add("services/shop/web", balanced);
    clusters.add(POOL, json!({ "spec": { "addresses": ["192.0.2.64/27"] } }));
    assert_eq!(names(&clusters.plan().report.decisions), [POOL]);

    let settings = json!({ "data": { "network.load_balancer_pools": "192.0.2.64/27" } });
    clusters.add_to_target("configmaps/kube-system/shoal-settings", settings);
    let plan = clusters.import();
    assert_eq!(
        written(&plan, "services/shop/web")["metadata"]["annotations"]["metallb.io/loadBalancerIPs"],
        "192.0.2.70"
    );
    assert!(written(&plan, SPEAKER).is_null() && plan.selected.contains(&parse_key(SPEAKER).unwrap()));
    assert_eq!(written(&plan, &format!("{RELEASES}/shop/metallb"))["spec"]["suspend"], true);
    assert!(written(&plan, &format!("{RELEASES}/shop/web"))["spec"].is_null());
}
