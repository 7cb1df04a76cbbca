//! Gateway API on a worker. The upstream CRDs and the conformance suite are in `scripts/soak.d/gateway`.
#![cfg(test)]

use serde_json::json;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const KINDS: [(&str, &str); 10] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("ListenerSet", "listenersets"),
    ("HTTPRoute", "httproutes"),
    ("GRPCRoute", "grpcroutes"),
    ("TLSRoute", "tlsroutes"),
    ("TCPRoute", "tcproutes"),
    ("UDPRoute", "udproutes"),
    ("ReferenceGrant", "referencegrants"),
    ("BackendTLSPolicy", "backendtlspolicies"),
];

const OBJECTS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: certificates, namespace: kube-public}
spec:
  from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: default}]
  to: [{group: '', kind: Secret}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: shoal
  listeners:
  - {name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: shop, namespace: kube-public}]}}
  - {name: tcp, protocol: TCP, port: 9000}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: edge}], hostnames: [shop.test], rules: [{backendRefs: [{name: web, port: 8080}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: web}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 8080}]}]}
";

/// CRDs without schemas.
fn definitions() -> String {
    let definition = |(kind, plural): (&str, &str)| {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": schema, "subresources": { "status": {} } });
        let approval = json!({ "api-approved.kubernetes.io": "unapproved, for a test" });
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.gateway.networking.k8s.io"), "annotations": approval },
            "spec": {
                "group": "gateway.networking.k8s.io", "names": { "plural": plural, "kind": kind }, "versions": [version],
                "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
            },
        })
    };
    json!({ "apiVersion": "v1", "kind": "List", "items": KINDS.map(definition) }).to_string()
}

#[test]
fn gateway_is_served_by_a_worker_at_its_own_address_and_at_a_pool_address() {
    let segment = Segment::new();
    let voter = Machine::found(&segment, "a", "embedded");
    let worker = Machine::worker(&segment, "b", "embedded", &voter);
    voter.kubectl(&["label", "node", "b", "shoal.dev/ingress=true"]);
    voter.apply(&definitions());
    voter.serve("web");
    voter.kubectl(&["expose", "pod", "web", "--port=8080"]);
    let [certificate, key] = segment.certificate("shop.test");
    voter.kubectl(&["-n", "kube-public", "create", "secret", "tls", "shop", "--cert", &certificate, "--key", &key]);
    wait_until("the class is accepted", PATIENCE, || {
        voter.try_kubectl(&["wait", "gatewayclass/shoal", "--for=condition=Accepted"])
    });
    voter.apply(OBJECTS);

    let https = |address: &str| {
        voter.curl(&["--cacert", &certificate, "--resolve", &format!("shop.test:443:{address}"), "https://shop.test/"])
    };
    let is_served_at = |address: &str| {
        wait_until("both routes are served", PATIENCE, || {
            same(voter.field("gateway/edge", ".status.addresses[*].value").as_str(), address)?;
            same(https(address)?.trim(), "web")?;
            same(voter.curl(&[&format!("http://{address}:9000/")])?.trim(), "web")
        });
    };
    is_served_at(&worker.ip.to_string());
    voter.kubectl(&["wait", "gateway/edge", "--for=condition=Programmed"]);
    assert_eq!(voter.field("httproute/web", ".status.parents[0].conditions[*].status"), "True True");

    let pooled = segment.address(240).to_string();
    voter.shoal(&["config", "set", &format!("network.load_balancer_pools={pooled}/32")]);
    is_served_at(&pooled);

    voter.kubectl(&["-n", "kube-public", "delete", "referencegrant", "certificates"]);
    wait_until("the certificate is withdrawn", PATIENCE, || same(https(&pooled).is_err(), true));
    wait_until("the listener reports it", PATIENCE, || {
        let reasons = voter.field("gateway/edge", ".status.listeners[0].conditions[*].reason");
        same(reasons.as_str(), "Accepted Invalid RefNotPermitted NoConflicts")
    });
    voter.kubectl(&["delete", "gateway", "edge"]);
    wait_until("its Service is deleted", PATIENCE, || {
        same(voter.kubectl(&["get", "services"]).contains("gateway-"), false)
    });
}
