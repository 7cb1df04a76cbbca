//! The kubelet port of a voter and of a worker: its certificate, and who may read which page.

use std::net::TcpListener;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn kubelet_port_verifies_and_authorizes_on_voters_and_workers() {
    let segment = Segment::new();
    let voter = Machine::found(&segment, "a", "hollow");
    let worker = Machine::worker(&segment, "w", "hollow", &voter);
    voter.kubectl(&["create", "serviceaccount", "scraper"]);
    voter.kubectl(&["create", "clusterrole", "scraper", "--verb=get", "--resource=nodes/metrics"]);
    voter.kubectl(&["create", "clusterrolebinding", "s", "--clusterrole=scraper", "--serviceaccount=default:scraper"]);
    let bearer = format!("Authorization: Bearer {}", voter.kubectl(&["create", "token", "scraper"]).trim());
    let ca = segment.dir().join("ca.crt").display().to_string();
    let read_ca = ["get", "configmap", "kube-root-ca.crt", "-o", r"jsonpath={.data.ca\.crt}"];
    std::fs::write(&ca, wait_until("the CA is published", PATIENCE, || voter.try_kubectl(&read_ca))).unwrap();
    // A node may not read the pages of another one.
    let [of_voter, of_worker] = [&voter, &worker].map(|node| node.data.join("pki/node.pem").display().to_string());

    for (node, other) in [(&voter, &of_worker), (&worker, &of_voter)] {
        assert_eq!(voter.field(&format!("node/{}", node.name), ".status.daemonEndpoints..Port"), "10250");
        let code = |host: &str, path: &str, options: &[&str]| {
            let (url, to) = (format!("https://{host}:10250/{path}"), format!("::{}:", node.ip));
            let fixed = ["-s", "-m10", "-o/dev/null", "-w%{http_code}", "--noproxy", "*", "--cacert", &ca];
            voter.run("curl", &[&fixed[..], options, &["--connect-to", &to, &url]].concat())
        };
        let (ip, token) = (node.ip.to_string(), ["-H", bearer.as_str()]);
        wait_until("the token is accepted", PATIENCE, || same(code(&ip, "metrics", &token)?.as_str(), "200"));
        let cases: [(&str, &[&str], &str); 9] = [
            ("metrics/cadvisor", &token, "200"),
            ("metrics/slis", &token, "200"),
            ("metrics/cadvisor", &[], "401"),
            ("metrics", &["-H", "Authorization: Bearer invalid"], "401"),
            ("metrics", &["-H", &bearer, "-XPOST"], "405"),
            ("stats/summary", &token, "403"),
            ("metrics%2F..%2Flogs", &token, "404"),
            ("shoal/usage", &token, "403"),
            ("pods", &["--cert", other], "403"),
        ];
        for (path, options, expected) in cases {
            assert_eq!(code(&node.name, path, options).as_deref(), Ok(expected), "{path} of {}", node.name);
        }
        for host in ["kubernetes", "10.96.0.1", "localhost"] {
            assert!(code(host, "metrics", &token).is_err(), "the certificate of {} is valid for {host}", node.name);
        }
    }
    assert_eq!(voter.field("endpoints/kubernetes", ".subsets[*].addresses[*].ip"), voter.ip.to_string());
}

#[test]
fn kubelet_port_that_is_taken_does_not_stop_the_node() {
    let segment = Segment::new();
    let mut node = Machine::new(&segment, "a", "hollow");
    let _taken = node.inside(|| TcpListener::bind("0.0.0.0:10250")).unwrap();
    node.up(&[]);
    node.wait_usable();
    assert!(node.whole_log().contains("failed to listen on the kubelet port"), "{}", node.log());
    let port = node.kubectl(&["get", "node/a", "-o=jsonpath={.status.daemonEndpoints..Port}"]);
    assert!(matches!(port.as_str(), "" | "0"), "{port}");
    assert!(node.kubectl(&["get", "--raw", "/api/v1/nodes/a/proxy/metrics"]).contains("kubelet_node_name"));
    let options = ["-sk", "--noproxy", "*", "-o/dev/null", "-w%{content_type}", "--oauth2-bearer"];
    node.kubectl(&[
        "create",
        "clusterrolebinding",
        "all",
        "--clusterrole=cluster-admin",
        "--serviceaccount=default:default",
    ]);
    let token = node.kubectl(&["create", "token", "default"]);
    let url = format!("https://{}/api/v1/nodes/a/proxy/runningpods", node.at());
    wait_until("the page is JSON", PATIENCE, || {
        same(node.run("curl", &[&options[..], &[token.trim(), "--fail", &url]].concat())?.as_str(), "application/json")
    });
}
