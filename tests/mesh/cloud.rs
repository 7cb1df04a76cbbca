//! A cluster that leaves nodes and load balancers to a cloud controller manager, whose writes the test makes.

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn a_cloud_initialises_nodes_and_serves_balancers_without_a_class() {
    let segment = Segment::new();
    let mut nodes = Machine::cluster(&segment, 2, |machine| {
        machine.set("SHOAL_NETWORK_CLOUD_PROVIDER", "external");
        machine.set("SHOAL_NETWORK_ENCRYPTION", "off");
    });
    let addresses = r#"{"status":{"addresses":[{"type":"ExternalIP","address":"192.0.2.7"}]}}"#;
    for node in &nodes {
        let object = format!("node/{}", node.name);
        assert!(node.field(&object, ".spec.taints").contains("node.cloudprovider.kubernetes.io/uninitialized"));
        assert_eq!(
            node.field(&object, r".metadata.annotations.alpha\.kubernetes\.io/provided-node-ip"),
            node.ip.to_string()
        );
        node.kubectl(&["patch", &object, "--type=merge", "--subresource=status", "-p", addresses]);
        node.kubectl(&["patch", &object, "--type=merge", "-p", r#"{"spec":{"taints":null,"providerID":"x://1"}}"#]);
        wait_until("a tunnel", PATIENCE, || {
            same(node.run("ip", &["route", "show", "proto", "83"])?.contains(".vx"), true)
        });
    }
    // The node writes its status again, and leaves the cloud's addresses.
    nodes[1].kill_9();
    nodes[1].set("SHOAL_AGENT_MAX_PODS", "7");
    nodes[1].up(&[]);
    let api = &nodes[0];
    wait_until("a new status", PATIENCE, || same(api.field("node/n1", ".status.capacity.pods").as_str(), "7"));
    assert_eq!(api.field("node/n1", ".status.addresses[*].address"), "192.0.2.7");
    for (name, port, class) in [("cloud", 81, "null"), ("own", 82, "shoal.dev/l2")] {
        let spec = format!("{{type: LoadBalancer, loadBalancerClass: {class}, ports: [{{port: {port}}}]}}");
        api.apply(&format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {spec}\n"));
    }
    assert_eq!(api.field("service/own", ".status.loadBalancer.ingress[*].ip"), "192.0.2.7");
    assert_eq!(api.field("service/cloud", ".status.loadBalancer"), "{}");
}
