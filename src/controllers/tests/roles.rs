//! The RBAC roles of the controllers.

use super::TestCluster;
use crate::Cluster;
use crate::rbac::defaults;
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::rights::controllers::{CONTROLLER_PREFIX, allows, names};
use shoal_plan::rights::{Access, Rights};

#[test]
fn every_controller_has_a_role_and_every_role_an_actor() {
    let address = [10, 96, 0, 1].into();
    let cluster = Cluster {
        ca_pem: String::new(),
        api_address: address,
        api_port: 6443,
        api_service_ip: None,
        dns_service_ip: Some(address),
        balancer_pools: Vec::new(),
        service_range: "10.96.0.0/16".parse().unwrap(),
        cloud: CloudProvider::BuiltIn,
    };
    let mut actors = vec!["account-tokens", "client-certificates", "node-lifecycle", "placement", "shoal"];
    actors.extend(crate::controllers(&cluster).iter().map(|controller| controller.name()));
    // The autoscalers run on the leader, outside `controllers`.
    actors.extend(["horizontal-pod-autoscaler", "sleep-controller", crate::vertical::NAME]);
    actors.push(shoal_plan::net::acme::planner::NAME);
    actors.sort_unstable();
    assert_eq!(names().collect::<Vec<_>>(), actors);
}

#[test]
fn the_objects_show_what_the_table_decides() {
    let mut cluster = TestCluster::new();
    cluster.snapshot.keep::<Rights>();
    cluster.settle(&[&defaults::DEFAULT_ROLES]);
    let shown = cluster.snapshot.projection::<Rights>();
    for (name, verb, resource, subresource, namespace, expect) in [
        ("default-scheduler", "create", "pods", "binding", "a", true),
        ("default-scheduler", "create", "events", "", "a", true),
        ("default-scheduler", "create", "pods", "", "a", false),
        ("default-scheduler", "create", "secrets", "", "a", false),
        ("shoal", "create", "secrets", "", "kube-system", true),
        ("shoal", "create", "secrets", "", "a", false),
        ("shoal", "create", "pods", "", "kube-system", true),
        ("shoal", "create", "pods", "", "a", false),
        ("shoal", "delete", "pods", "", "kube-system", false),
        ("stranger", "create", "events", "", "a", false),
    ] {
        let access = Access::Object { verb, group: "", resource, subresource, namespace, name: "" };
        let by_objects = shown.allow(&format!("{CONTROLLER_PREFIX}{name}"), std::iter::empty(), access);
        assert_eq!((allows(name, access), by_objects), (expect, expect), "{name} {access:?}");
    }
}
