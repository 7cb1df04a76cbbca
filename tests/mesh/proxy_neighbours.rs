//! The built-in proxy beside NetworkPolicies and load balancers.
#![cfg(test)]

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const FROM_PROXY: &str = "[{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, \
                          podSelector: {matchLabels: {app.kubernetes.io/name: shoal-ingress}}}]}]";

fn load_balancer(name: &str, annotations: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: {name}, annotations: {{{annotations}}}}}, \
         spec: {{type: LoadBalancer, {spec}}}}}"
    )
}

fn apply(node: &Machine, object: &str) {
    node.apply(&format!("---\n{object}\n"));
}

/// The body of the response for the host `NAME.test`.
fn get(client: &Machine, name: &str, authority: &str) -> Result<String, String> {
    client.curl(&["--max-time", "1", "-H", &format!("Host: {name}.test"), &format!("http://{authority}/")])
}

fn wait_body(client: &Machine, name: &str, authority: &str, body: &str) {
    wait_until(&format!("{name} at {authority}"), PATIENCE, || same(get(client, name, authority)?.as_str(), body));
}

fn wait_event(node: &Machine, kind: &str, name: &str) {
    let selector = format!("--field-selector=reason=PortInUse,involvedObject.kind={kind},involvedObject.name={name}");
    wait_until(&format!("the event of {name}"), PATIENCE, || {
        same(node.try_kubectl(&["get", "events", &selector, "-o", "name"])?.is_empty(), false)
    });
}

#[test]
fn proxy_coexists_with_policies_and_load_balancers() {
    let segment = Segment::new();
    let voter = Machine::found(&segment, "a", "embedded");
    let worker = Machine::worker(&segment, "b", "embedded", &voter);
    let client = Machine::new(&segment, "client", "hollow");
    voter.serve("near");
    worker.serve("far");
    older_claimant_keeps_the_port(&voter, &client);
    policies_treat_the_proxy_alike_on_both_nodes(&voter, &client);
    voter.shoal(&["config", "set", "network.load_balancer_pools", &format!("{}/31", segment.address(240))]);
    services_share_a_requested_address(&voter, &client, &segment.address(241).to_string());
    proxy_address_follows_the_proxy([&voter, &worker], &client);
}

fn older_claimant_keeps_the_port(node: &Machine, client: &Machine) {
    let (address, spec) = (node.ip.to_string(), "selector: {app: far}, ports: [{port: 80, targetPort: 8080}]");
    apply(node, &load_balancer("older", "", spec));
    wait_body(client, "near", &address, "far");
    // Creation times are in seconds, and the proxy wins a tie.
    std::thread::sleep(std::time::Duration::from_secs(1));
    for name in ["near", "far"] {
        node.kubectl(&["expose", "pod", name, "--port=8080"]);
        node.kubectl(&["create", "ingress", name, &format!("--rule={name}.test/*={name}:8080")]);
    }
    wait_event(node, "Ingress", "near");
    assert_eq!(get(client, "near", &address).as_deref(), Ok("far"), "the proxy listens, and the Service is reached");
    node.kubectl(&["delete", "service", "older"]);
    apply(node, &load_balancer("newer", "", spec));
    wait_event(node, "Service", "newer");
    wait_body(client, "near", &address, "near");
    assert!(!node.field("service/newer", ".status.loadBalancer.ingress[*].ip").split(' ').any(|ip| ip == address));
    node.kubectl(&["delete", "service", "newer"]);
}

fn policies_treat_the_proxy_alike_on_both_nodes(node: &Machine, client: &Machine) {
    let address = node.ip.to_string();
    let from_node = format!("[{{from: [{{ipBlock: {{cidr: {address}/32}}}}]}}]");
    for (rules, is_allowed) in [("[]", false), (FROM_PROXY, true), ("[]", false), (&from_node, true)] {
        let head = "apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}";
        apply(node, &format!("{{{head}, spec: {{podSelector: {{}}, ingress: {rules}}}}}"));
        for name in ["near", "far"] {
            wait_until(&format!("{name} with {rules}"), PATIENCE, || {
                same(get(client, name, &address).is_ok(), is_allowed)
            });
        }
        let trace = node.shoal(&["net", "trace", "-n", "kube-system", "shoal-ingress", "far.default:8080"]);
        assert_eq!(trace.contains("ingress allowed"), is_allowed, "{trace}");
    }
    node.kubectl(&["delete", "networkpolicy", "web"]);
}

fn services_share_a_requested_address(node: &Machine, client: &Machine, address: &str) {
    let annotations = format!("metallb.io/allow-shared-ip: key, metallb.io/loadBalancerIPs: {address}");
    for (name, port) in [("near", 81), ("far", 82)] {
        let spec = format!("selector: {{app: {name}}}, ports: [{{port: {port}, targetPort: 8080}}]");
        apply(node, &load_balancer(&format!("shared-{name}"), &annotations, &spec));
        wait_body(client, name, &format!("{address}:{port}"), name);
    }
}

fn proxy_address_follows_the_proxy(nodes: [&Machine; 2], client: &Machine) {
    let [voter, worker] = nodes;
    let spec = "loadBalancerClass: shoal.dev/l2, allocateLoadBalancerNodePorts: false, ports: [{port: 80}]";
    apply(voter, &load_balancer("proxy", "shoal.dev/served-by-proxy: 'true'", spec));
    let address = voter.field("service/proxy", ".status.loadBalancer.ingress[0].ip");
    let holds = |node: &Machine| node.run("ip", &["address"]).map(|text| text.contains(&format!("{address}/32")));
    for expect in [[true, false], [false, true]] {
        wait_until("the holder", PATIENCE, || same([holds(voter)?, holds(worker)?], expect));
        for from in [client, voter, worker] {
            wait_body(from, "near", &address, "near");
        }
        for pod in ["near", "far"] {
            let response = voter.fetch(pod, &address);
            assert!(response.as_ref().is_err_and(|error| error.contains("404")), "{pod}: {response:?}");
        }
        voter.kubectl(&["label", "--overwrite", "node", &worker.name, "shoal.dev/ingress=true"]);
    }
}

#[test]
fn former_voter_serves_ingress_until_it_is_released() {
    let segment = Segment::new();
    let mut former = Machine::found(&segment, "a", "embedded");
    // The demotion deletes the original.
    let kubeconfig = segment.dir().join("kubeconfig");
    std::fs::copy(&former.kubeconfig, &kubeconfig).unwrap();
    former.kubeconfig = kubeconfig;
    let voter = Machine::joined(&segment, "b", "embedded", &former, &former.token(&[]));
    let address = former.ip.to_string();
    voter.serve("far");
    voter.kubectl(&["expose", "pod", "far", "--port=8080"]);
    voter.kubectl(&["create", "ingress", "old", "--rule=old.test/*=far:8080"]);
    let head = "apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}";
    apply(&voter, &format!("{{{head}, spec: {{podSelector: {{}}, ingress: {FROM_PROXY}}}}}"));
    wait_body(&voter, "old", &address, "far");
    assert_eq!(voter.field("node/a", r".metadata.labels.shoal\.dev/default-ingress"), "true");

    voter.kubectl(&["label", "node", "a", "shoal.dev/control=false"]);
    wait_until("a is a worker", 2 * PATIENCE, || {
        assert_eq!(voter.curl(&["-H", "Host: old.test", &format!("http://{address}/")]).as_deref(), Ok("far"));
        same(former.own_status()?["worker"].is_object(), true)
    });
    let [certificate, key] = segment.certificate("new.test");
    voter.kubectl(&["create", "secret", "tls", "new", "--cert", &certificate, "--key", &key]);
    voter.kubectl(&["create", "ingress", "new", "--rule=new.test/*=far:8080,tls=new"]);
    let resolve = format!("new.test:443:{address}");
    let wait_serves = |serves: bool| {
        wait_until(&format!("a serves: {serves}"), PATIENCE, || {
            same(voter.curl(&["--cacert", &certificate, "--resolve", &resolve, "https://new.test/"]).is_ok(), serves)?;
            same(voter.field("ingress/new", ".status.loadBalancer.ingress[*].ip").contains(&address), serves)
        });
    };
    wait_serves(true);
    voter.kubectl(&["label", "node", "a", "shoal.dev/ingress=false"]);
    wait_serves(false);
}
