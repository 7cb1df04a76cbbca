//! A node with its part of the test application, and the flows between such nodes.
//!
//! Node `a` runs the pod `a` and the `hostNetwork` pod `a-host`. Each has a NodePort Service and an Ingress of its name.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::traffic::{Flow, PORT, serve};
use crate::cluster::node::SHOAL;
use crate::mesh::harness::process::{bounded, nft, pin};
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

pub const WIREGUARD_PORT: u16 = 51843;

const APPLICATION: &str = "apiVersion: v1
kind: Pod
metadata: {name: $NAME, labels: {app: $NAME}}
spec:
  nodeName: $NODE
  hostNetwork: $HOST_NETWORK
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: shoal.local/toolbox, imagePullPolicy: IfNotPresent, command: [sleep, forever]}]
---
apiVersion: v1
kind: Service
metadata: {name: $NAME}
spec:
  type: NodePort
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app: $NAME}
  ports: [{name: tcp, port: 8080, nodePort: $NODE_PORT}, {name: udp, port: 8080, nodePort: $NODE_PORT, protocol: UDP}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: $NAME}
spec:
  rules:
  - host: $NAME.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: $NAME, port: {name: tcp}}}}]}
";
const DIAGNOSTICS: &str = "exec 2>&1; wg show $0; ip address; ip rule; ip -6 rule
ip route show table all | grep -v 'table local'
nft list tables | grep -E 'wireguard|site' | while read -r table; do nft list $table; done";

/// A machine that prints the state of its tunnels if the test fails.
pub struct Member {
    pub machine: Machine,
    pub pod: Backend,
    pub host: Backend,
}

/// A pod and its Service. The addresses are in the order of the cluster's IP families.
#[derive(Default)]
pub struct Backend {
    name: String,
    pub namespace: PathBuf,
    pub addresses: Vec<IpAddr>,
    cluster_ips: Vec<IpAddr>,
    pub node_port: u16,
}

impl Member {
    /// The name is one letter.
    pub fn new(segment: &Segment, name: &str) -> Self {
        // A node that a fault has silenced stays a voter.
        let mut machine = Machine::new(segment, name, "embedded");
        machine.set("SHOAL_CONTROL_REPLACE_AFTER", "10m");
        Self { machine, pod: Backend::default(), host: Backend::default() }
    }

    pub fn found(&mut self, encryption: &str) {
        self.machine.set("SHOAL_NETWORK_ENCRYPTION", encryption);
        self.machine.up(&[]);
        self.machine.wait_usable();
        self.deploy();
    }

    pub fn join(&mut self, seed: &Self) {
        self.machine.join(&seed.machine, &seed.machine.token(&[]));
        self.machine.wait_ready();
        self.deploy();
    }

    pub fn start_again(&mut self) {
        self.machine.up(&[]);
        self.machine.wait_ready();
    }

    /// Runs `shoal config set`, which waits for the switch.
    pub fn set_encryption(&self, value: &str) -> Result<String, String> {
        bounded(self.machine.command(SHOAL).args(["config", "set", "network.encryption", value]), 2 * PATIENCE)
    }

    /// The node's own view of its tunnels.
    pub fn report(&self) -> Result<Value, String> {
        let path = format!("/shoal/v1/members/{}/tunnels", self.machine.name);
        serde_json::from_str(&self.machine.try_kubectl(&["get", "--raw", &path])?).map_err(|error| error.to_string())
    }

    /// Waits until the report has this path to `peer`, and returns the peer's entry.
    pub fn wait_path(&self, peer: &Self, path: &str) -> Value {
        let name = peer.machine.name.as_str();
        wait_until(&format!("the path from {} to {name} is {path}", self.machine.name), 2 * PATIENCE, || {
            let report = self.report()?;
            let mut peers = report["peers"].as_array().into_iter().flatten();
            peers.find(|one| one["node"] == name && one["path"] == path).cloned().ok_or_else(|| report.to_string())
        })
    }

    /// One field of `wg show`.
    pub fn wg(&self, field: &str) -> Result<String, String> {
        self.machine.run("wg", &["show", &self.device(), field]).map(|text| text.trim().to_owned())
    }

    pub fn public_key(&self) -> String {
        wait_until("the public key", PATIENCE, || self.wg("public-key"))
    }

    /// Waits until the device has no peer with this key.
    pub fn wait_key_removed(&self, key: &str) {
        let what = format!("{} removes the key {key}", self.machine.name);
        wait_until(&what, PATIENCE, || same(self.wg("peers")?.contains(key), false));
    }

    pub fn is_userspace(&self) -> bool {
        wait_until("the report", PATIENCE, || self.report())["implementation"] == "wireguard-go"
    }

    pub fn device(&self) -> String {
        format!("{}.wg", self.machine.bridge())
    }

    pub fn pod_to_pod(&self, to: &Self) -> Flow {
        let name = format!("{}-pod-to-{}", self.machine.name, to.pod.name);
        Flow::tcp(&name, &self.pod.namespace, SocketAddr::new(to.pod.addresses[0], PORT))
    }

    /// TCP and UDP from the pod and the host to the other pod's address. They need no Service and no node address.
    pub fn flows_to_pod(&self, to: &Self) -> Vec<Flow> {
        let pod = self.pod_to_pod(to);
        let host = Flow::tcp(&format!("{}-host-to-{}", self.machine.name, to.pod.name), &self.host.namespace, pod.to);
        vec![pod.over_udp(), pod, host.over_udp(), host]
    }

    pub fn proxy_to(&self, to: &Backend) -> Flow {
        let name = format!("{}-proxy-to-{}", self.machine.name, to.name);
        let flow = Flow::tcp(&name, &self.host.namespace, SocketAddr::from(([127, 0, 0, 1], 80)));
        Flow { host: format!("{}.test", to.name), ..flow }
    }

    fn flows_to(&self, other: &Self, outside: &Machine) -> Vec<Flow> {
        let mut flows = vec![self.proxy_to(&other.pod), self.proxy_to(&other.host)];
        let is_public = self.machine.ip.octets()[..3] == outside.ip.octets()[..3];
        for (family, pod_address) in self.pod.addresses.iter().enumerate() {
            for (to, is_pod) in [(&other.pod, true), (&other.host, false)] {
                let mut add = |kind: &str, from: &Path, addresses: &[IpAddr], port: u16, source: Option<IpAddr>| {
                    let version = if pod_address.is_ipv4() { 4 } else { 6 };
                    let name = format!("{}-{kind}-{}-ipv{version}", self.machine.name, to.name);
                    let flow = Flow { source, ..Flow::tcp(&name, from, SocketAddr::new(addresses[family], port)) };
                    flows.extend([flow.over_udp(), flow]);
                };
                let source = is_pod.then_some(*pod_address);
                add("pod-to", &self.pod.namespace, &to.addresses, PORT, source);
                add("pod-to-service", &self.pod.namespace, &to.cluster_ips, PORT, source);
                add("pod-to-node-port", &self.pod.namespace, &other.host.addresses, to.node_port, None);
                add("host-to-service", &self.host.namespace, &to.cluster_ips, PORT, None);
                add("host-to-node-port", &self.host.namespace, &other.host.addresses, to.node_port, None);
                if is_pod {
                    add("host-to", &self.host.namespace, &to.addresses, PORT, None);
                }
                if is_public {
                    add("node-port-to", &pin(&outside.namespace()), &self.host.addresses, to.node_port, None);
                }
            }
        }
        flows
    }

    fn deploy(&mut self) {
        let node = self.machine.name.clone();
        self.machine.kubectl(&["label", "node", &node, "shoal.dev/ingress=true"]);
        self.pod = self.start_backend(node.clone(), false);
        self.host = self.start_backend(format!("{node}-host"), true);
    }

    /// The first letter of the name selects the node port.
    pub fn start_backend(&self, name: String, is_host: bool) -> Backend {
        let machine = &self.machine;
        let node_port = 30_000 + 2 * u16::from(name.as_bytes()[0]) + u16::from(is_host);
        let manifest = APPLICATION.replace("$NODE_PORT", &node_port.to_string()).replace("$NODE", &machine.name);
        machine.apply(&manifest.replace("$NAME", &name).replace("$HOST_NETWORK", &is_host.to_string()));
        let parse = |list: String| -> Vec<IpAddr> { list.split(' ').map(|one| one.parse().unwrap()).collect() };
        let pod = format!("pod/{name}");
        let addresses = parse(machine.field(&pod, ".status.podIPs[*].ip"));
        let cluster_ips = parse(machine.field(&format!("service/{name}"), ".spec.clusterIPs[*]"));
        let namespace = if is_host {
            pin(&machine.namespace())
        } else {
            machine.data.join(format!("run/ns/{}/net", machine.field(&pod, ".metadata.uid")))
        };
        addresses.iter().for_each(|address| serve(&namespace, *address));
        Backend { name, namespace, addresses, cluster_ips, node_port }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let name = &self.machine.name;
        // The other nodes may be gone already, so the API gets little time.
        let mut paths = self.machine.command(SHOAL);
        paths.args(["members", "--paths", "--node", name, "--server", &format!("https://{}", self.machine.at())]);
        let paths = bounded(&mut paths, Duration::from_secs(3));
        for text in [paths, self.machine.run("sh", &["-c", DIAGNOSTICS, &self.device()])] {
            eprintln!("network of node {name}:\n{}", text.unwrap_or_else(|error| error));
        }
    }
}

/// Every kind of traffic from each member to each other. `outside` uses the node ports of the members on its segment.
pub fn flows_between(members: &[&Member], outside: &Machine) -> Vec<Flow> {
    let mut flows = Vec::new();
    for from in members {
        let others = members.iter().filter(|to| to.machine.name != from.machine.name);
        flows.extend(others.flat_map(|to| from.flows_to(to, outside)));
    }
    flows
}

/// Drops the packets that arrive in a namespace and match an nftables expression, until [`unblock`].
pub fn block(namespace: &str, expression: &str) {
    let chain = "add chain inet block arriving { type filter hook prerouting priority -400; }";
    nft(namespace, &format!("add table inet block; {chain}; add rule inet block arriving {expression} drop\n"));
}

pub fn unblock(namespace: &str) {
    nft(namespace, "delete table inet block\n");
}

/// Prints the next phase of a test, with the time since the first.
pub fn phase(name: &str) {
    static START: std::sync::LazyLock<tokio::time::Instant> = std::sync::LazyLock::new(tokio::time::Instant::now);
    eprintln!("{:6.1} s: {name}", START.elapsed().as_secs_f64());
}
