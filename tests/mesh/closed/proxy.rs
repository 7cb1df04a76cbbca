//! Redirects to HTTPS, and the backends that the proxy may reach.

use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

const ONLY_PROXY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-proxy}
spec:
  podSelector: {}
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {app.kubernetes.io/name: shoal-ingress}}
";

/// The worker serves, although it has neither the pod nor the Node objects of its peers.
#[test]
fn proxy_defaults_hold_on_a_worker_and_spare_the_routes_of_an_upgrade() {
    let segment = Segment::new();
    let node = Machine::found(&segment, "a", "embedded");
    node.serve("web");
    let worker = Machine::worker(&segment, "w", "embedded", &node);
    let kubectl = |line: &str| node.kubectl(&line.split(' ').collect::<Vec<_>>());
    let expect = |method: &str, host: &str, status: &str| {
        let (host, url) = (format!("Host: {host}.test"), format!("http://{}/", worker.ip));
        let arguments = ["-s", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}"];
        let arguments = [&arguments[..], &["-X", method, "-H", &host, &url]].concat();
        wait_until(&format!("{method} for {host} gets {status}"), PATIENCE, || {
            same(node.run("curl", &arguments)?.as_str(), status)
        });
    };
    let [chain, key] = segment.certificate("site.test");
    kubectl("label node w shoal.dev/ingress=true");
    kubectl("expose pod web --port=8080");
    kubectl(&format!("create secret tls site --cert={chain} --key={key}"));
    kubectl("create ingress site --rule=site.test/*=web:8080,tls=site");
    kubectl("create namespace blog");
    let publish = |name: &str, target: &str| {
        kubectl(&format!("create -n blog service externalname {name} --external-name={target}"));
        kubectl(&format!("create -n blog ingress {name} --rule={name}.test/*={name}:8080"));
    };
    publish("name", "web.default.svc.cluster.local");
    let auth = "nginx.ingress.kubernetes.io/auth-url=http://web.default.svc:8080/";
    let moved = "nginx.ingress.kubernetes.io/temporal-redirect=http://example.test/";
    kubectl(&format!(
        "create -n blog ingress auth --rule=auth.test/*=name:8080 --annotation={auth} --annotation={moved}"
    ));
    expect("POST", "site", "308");
    expect("GET", "name", "200");
    expect("GET", "auth", "302");
    publish("node", &worker.ip.to_string());
    expect("GET", "node", "403");

    node.apply(ONLY_PROXY);
    expect("GET", "name", "403");
    expect("GET", "auth", "500");

    kubectl(
        "label --overwrite namespace kube-system defaults.shoal.dev/proxy-backends=pending \
         defaults.shoal.dev/https-redirect=pending",
    );
    wait_until("both defaults are in force again", PATIENCE, || {
        same(kubectl("get namespace kube-system --show-labels").contains("pending"), false)
    });
    kubectl("annotate ingress site shoal.dev/allow-http-writes-");
    publish("address", &node.field("pod/web", ".status.podIP"));
    expect("GET", "address", "403");
    expect("GET", "name", "200");
    expect("GET", "auth", "302");
    expect("GET", "site", "308");
    expect("POST", "site", "200");

    kubectl("annotate service web shoal.dev/allow-routes-from=blog");
    kubectl("annotate --overwrite ingress site shoal.dev/allow-http-writes=false");
    expect("GET", "address", "200");
    expect("POST", "site", "308");
}
