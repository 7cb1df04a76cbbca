//! Pod traffic on links like a cloud's: MTU 1400, and no packet with a source other than the machine's own address.

use super::harness::process::{ip, nft};
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// Gives a machine a cloud's link. Fragments and ICMP errors are dropped too, so a wrong MTU cannot go unnoticed.
fn restrict_link(machine: &Machine) {
    let namespace = machine.namespace();
    ip(&format!("-n {namespace} link set eth0 mtu 1400"));
    nft(
        &namespace,
        "table netdev cloud {\n chain arriving {\n type filter hook ingress device \"eth0\" priority -10;\n \
         ip saddr != 10.77.0.0/16 drop\n ip frag-off & 0x3fff != 0 drop\n icmp type destination-unreachable drop\n }\n}\n",
    );
    let written = machine.inside(|| std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "1"));
    assert!(written.is_ok(), "{written:?}");
}

#[test]
fn three_nodes_pass_pod_traffic_on_links_with_mtu_1400_that_drop_foreign_sources() {
    pass_traffic_on_restricted_links("off");
}

#[test]
fn encrypted_pod_traffic_passes_links_with_mtu_1400_that_drop_foreign_sources() {
    pass_traffic_on_restricted_links("wireguard");
}

fn pass_traffic_on_restricted_links(encryption: &str) {
    let segment = Segment::new();
    let nodes = Machine::cluster(&segment, 3, |machine| {
        machine.set("SHOAL_NETWORK_ENCRYPTION", encryption);
        restrict_link(machine);
    });
    let (api, text) = (&nodes[0], "x".repeat(60_000));
    for Machine { name, .. } in &nodes {
        api.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec:\n  nodeName: {name}\n  \
             containers: [{{name: web, image: shoal.local/toolbox, imagePullPolicy: IfNotPresent, \
             args: [http-echo, --text, {text}]}}]\n"
        ));
        api.kubectl(&["expose", "pod", name, "--port=8080"]);
    }
    wait_until("the pods", 2 * PATIENCE, || api.try_kubectl(&["wait", "pods", "--all", "--for=condition=Ready"]));
    for (nth, from) in nodes.iter().enumerate() {
        let to = &nodes[(nth + 1) % 3].name;
        let pod = format!(
            "{}:8080",
            nodes[(nth + 2) % 3].field(&format!("pod/{}", nodes[(nth + 2) % 3].name), ".status.podIP")
        );
        for host in [&format!("{to}:8080"), &pod] {
            wait_until(host, PATIENCE, || same(api.fetch(&from.name, host)?.len(), text.len()));
        }
        assert_eq!(from.curl(&[&format!("http://{pod}/")]).map(|body| body.len()), Ok(text.len()));
        let vxlan_routes = from.run("ip", &["route", "show", "proto", "83"]).unwrap().matches(".vx").count();
        assert_eq!(vxlan_routes, if encryption == "off" { 2 } else { 0 });
        assert_eq!(api.kubectl(&["exec", &from.name, "--", "cat", "/sys/class/net/eth0/mtu"]).trim(), "1350");
    }
}
