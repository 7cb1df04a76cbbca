//! Addresses and ports of pods, and what the containers of one share.

use super::super::node::{Node, next_port};
use super::{container, field, inside, pod, ready};

#[test]
fn pods_are_reached_by_address_by_host_port_and_on_the_nodes_own_network() {
    let node = Node::start_with("embedded", &format!("address = \"{}\"", address()));
    let (host_port, own_port) = (next_port(), next_port());
    let probe = "readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}";
    let server =
        format!("args: [http-echo, --text, served], ports: [{{containerPort: 8080, hostPort: {host_port}}}], {probe}");
    let own = format!("args: [http-echo, --port, \"{own_port}\", --text, on-the-node]");
    node.apply(&pod("server", "", &[container("web", &server)]));
    let beside = container("web", "args: [http-echo, --port, \"9090\", --text, beside]");
    node.apply(&pod("client", "", &[container("main", "args: [sleep]"), beside]));
    node.apply(&pod("own", "  hostNetwork: true\n", &[container("web", &own)]));
    ["server", "client", "own"].iter().for_each(|name| ready(&node, name));

    let ip = field(&node, "server", ".status.podIP");
    assert!(ip.starts_with("10.2"), "an address of the pod range: {ip}");
    assert_eq!(get(&format!("http://{ip}:8080/")), "served");
    assert_eq!(inside(&node, "client", "main", &format!("wget -q -O - http://{ip}:8080/")), "served");
    let other = field(&node, "client", ".status.podIP");
    assert_eq!(inside(&node, "server", "web", &format!("wget -q -O - http://{other}:9090/")), "beside");
    assert_eq!(inside(&node, "client", "main", "wget -q -O - http://127.0.0.1:9090/"), "beside", "one network");

    let host_ip = field(&node, "own", ".status.hostIP");
    assert_eq!(get(&format!("http://127.0.0.1:{host_port}/")), "served", "from the node's loopback");
    assert_eq!(get(&format!("http://{host_ip}:{host_port}/")), "served", "from the node's address");
    assert_eq!(inside(&node, "client", "main", &format!("wget -q -O - http://{host_ip}:{host_port}/")), "served");
    assert_eq!(get(&format!("http://127.0.0.1:{own_port}/")), "on-the-node");
    assert_eq!(field(&node, "own", ".status.podIP"), host_ip);

    assert_eq!(inside(&node, "client", "main", "hostname"), "client");
    let hosts = inside(&node, "client", "main", "cat /etc/hosts");
    assert!(hosts.contains(&other) && hosts.contains("client"), "{hosts}");
    assert!(!inside(&node, "client", "main", "cat /etc/resolv.conf").is_empty());
}

/// The machine's own address on its way out; nothing is sent.
fn address() -> String {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").expect("a socket");
    socket.connect("192.0.2.1:9").expect("a way out");
    socket.local_addr().expect("an address").ip().to_string()
}

fn get(url: &str) -> String {
    let mut command = std::process::Command::new("curl");
    super::super::node::run(command.args(["-sS", "--max-time", "5", url])).trim_end().to_owned()
}

#[test]
fn a_pod_on_the_nodes_network_has_its_names() {
    let node = super::node_on(None);
    let spec = "  hostNetwork: true\n  hostAliases: [{ip: 192.0.2.7, hostnames: [alias]}]\n";
    node.apply(&pod("own", spec, &[super::shell("sleep 1000", "")]));
    ready(&node, "own");
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(inside(&node, "own", "main", "hostname; cat /etc/hostname; echo $HOSTNAME"), name.repeat(3).trim_end());
    let hosts = inside(&node, "own", "main", "cat /etc/hosts");
    assert!(
        hosts.contains(std::fs::read_to_string("/etc/hosts").unwrap_or_default().trim()) && hosts.ends_with("alias"),
        "{hosts}"
    );
}

#[test]
fn datagrams_from_one_source_port_reach_the_next_pod_at_a_host_port() {
    use std::net::UdpSocket;
    let node = super::node_on(None);
    let (client, port) = (UdpSocket::bind("127.0.0.1:0").unwrap(), next_port());
    let ports = format!("ports: [{{containerPort: 5000, hostPort: {port}, protocol: UDP}}]");
    for name in ["first", "second"] {
        node.apply(&pod(name, "", &[super::shell("exec sleep 1000", &ports)]));
        ready(&node, name);
        let network = format!("/proc/{}/ns/net", super::processes(&node, "/pod")[0]);
        let listen = move || {
            shoal::runtime::netns::enter(network.as_ref()).unwrap();
            UdpSocket::bind("0.0.0.0:5000").unwrap()
        };
        let server = std::thread::spawn(listen).join().unwrap();
        server.set_nonblocking(true).unwrap();
        super::until(name, &true, || {
            client.send_to(b"x", ("127.0.0.1", port)).unwrap();
            server.recv(&mut [0]).is_ok()
        });
        node.kubectl(&["delete", "pod", name, "--timeout=90s"]);
    }
}
