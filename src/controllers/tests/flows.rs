//! Which level the requests of a new cluster's clients are of, and what follows when somebody changes that.

use serde_json::json;

use super::TestCluster;
use crate::flow_control::{FLOW_DEFAULTS, FlowSchemas};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::flow::{FlowRequest, Flows};
use shoal_plan::rights::Access;
use shoal_plan::{Controller, Snapshot};

const LEASE: Access<'_> = object("update", "coordination.k8s.io", "leases", "kube-node-lease");
const PODS: Access<'_> = object("list", "", "pods", "shop");

const fn object(
    verb: &'static str,
    group: &'static str,
    resource: &'static str,
    namespace: &'static str,
) -> Access<'static> {
    Access::Object { verb, group, resource, subresource: "", namespace, name: "" }
}

fn level(snapshot: &Snapshot, user: &str, groups: &[&str], access: Access<'_>) -> (String, String) {
    let flow = snapshot.projection::<Flows>().of(&FlowRequest { user, groups, access }).unwrap();
    (flow.level.name.to_string(), flow.of)
}

#[test]
fn requests_are_of_the_levels_that_kubernetes_has() {
    let mut cluster = TestCluster::new();
    let all: [&dyn Controller; 2] = [&FLOW_DEFAULTS, &FlowSchemas];
    cluster.settle(&all);
    let bot = "system:serviceaccount:shop:bot";
    let accounts: &[&str] = &["system:serviceaccounts", "system:authenticated"];
    for (user, groups, access, expect) in [
        ("root", &["system:masters"][..], PODS, ("exempt", "exempt/")),
        (
            "system:node:n1",
            &["system:nodes", "system:authenticated"],
            LEASE,
            ("node-high", "system-node-high/system:node:n1"),
        ),
        ("system:node:n1", &["system:nodes", "system:authenticated"], PODS, ("system", "system-nodes/system:node:n1")),
        (
            "system:serviceaccount:kube-system:a",
            accounts,
            LEASE,
            ("leader-election", "system-leader-election/system:serviceaccount:kube-system:a"),
        ),
        ("system:serviceaccount:kube-system:a", accounts, PODS, ("workload-high", "kube-system-service-accounts/shop")),
        (bot, accounts, PODS, ("workload-low", "service-accounts/system:serviceaccount:shop:bot")),
        ("jane", &["system:authenticated"], PODS, ("global-default", "global-default/jane")),
        (
            "system:anonymous",
            &["system:unauthenticated"],
            Access::Path { verb: "get", path: "/livez" },
            ("exempt", "probes/"),
        ),
    ] {
        let (level, of) = level(&cluster.snapshot, user, groups, access);
        assert_eq!((level.as_str(), of.as_str()), expect, "{user} {access:?}");
    }
    let schema = ObjectKey::new(id::FLOW_SCHEMAS, "", "service-accounts");
    assert_eq!(cluster.value(&schema)["status"]["conditions"][0]["status"], "False");
    // Changed by hand it is put right, unless it says that it is meant so.
    cluster.edit(&schema, |schema| schema["spec"]["priorityLevelConfiguration"]["name"] = "system".into());
    cluster.settle(&all);
    assert_eq!(level(&cluster.snapshot, bot, accounts, PODS).0, "workload-low");
    cluster.edit(&schema, |schema| {
        schema["metadata"]["annotations"] = json!({ "apf.kubernetes.io/autoupdate-spec": "false" });
        schema["spec"]["priorityLevelConfiguration"]["name"] = "nowhere".into();
    });
    cluster.settle(&all);
    assert_eq!(cluster.value(&schema)["status"]["conditions"][0]["status"], "True", "it dangles");
    assert_eq!(level(&cluster.snapshot, bot, accounts, PODS).0, "catch-all");
}
