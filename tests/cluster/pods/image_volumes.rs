//! Image volumes from a private registry, and pushed images, on both runtimes.

use shoal::runtime::images::Digest;

use super::super::node::{Node, text};
use super::{becomes, field, inside, node_on, pod, ready, shell, until};
use crate::runtime_contract::daemon::Containerd;
use crate::runtime_contract::image;
use crate::runtime_contract::registry::{PASSWORD, Registry, USER};

const WAITING: &str = ".status.containerStatuses[0].state.waiting";
const SECRET: &str = "  imagePullSecrets: [{name: pull}]\n";

#[test]
fn image_volumes_work_on_the_embedded_runtime() {
    check(&mut node_on(None));
}

#[test]
fn image_volumes_work_on_containerd() {
    let daemon = Containerd::start();
    check(&mut node_on(Some(&daemon)));
}

fn check(node: &mut Node) {
    let registry = Registry::start(&node.data.path().join("registry"));
    let reference = registry.name("data:1");
    let server = format!("--docker-server={}", registry.name(""));
    let user = format!("--docker-username={USER}");
    node.kubectl(&[
        "create",
        "secret",
        "docker-registry",
        "pull",
        &server,
        &user,
        &format!("--docker-password={PASSWORD}"),
    ]);
    let layers = [image::file("version", "0"), image::file("deep/file", "deep"), image::file("version", "1")];
    push(node, &registry, &layers);

    let both = "{name: data, mountPath: /data}, {name: data, mountPath: /part, subPath: deep/file}";
    node.apply(&user_pod("first", SECRET, (&reference, "Always"), both));
    ready(node, "first");
    assert_eq!(inside(node, "first", "main", "cat /data/version /part"), "1deep");
    assert!(inside(node, "first", "main", "touch /data/new 2>&1; true").contains("Read-only file system"));

    // The tag moves to an image of one layer.
    push(node, &registry, &[image::file("version", "2")]);
    let whole = "{name: data, mountPath: /data}";
    let has_users =
        node.kubectl(&["get", "node", "node-a", "-o=jsonpath={..runtimeHandlers[0].features.userNamespaces}"]);
    let own_users = format!("{SECRET}  hostUsers: {}\n", has_users != "true");
    let no_path = "{name: data, mountPath: /data, subPath: missing}";
    let manifests = [
        user_pod("stranger", "", (&reference, "IfNotPresent"), whole),
        user_pod("second", &own_users, (&reference, "Always"), whole),
        user_pod("no-path", SECRET, (&reference, "Always"), no_path),
    ];
    node.apply(&manifests.concat());
    ready(node, "second");
    assert_eq!(inside(node, "second", "main", "cat /data/version"), "2");
    becomes(node, "no-path", &format!("{WAITING}.reason"), "CreateContainerError");
    assert!(field(node, "no-path", WAITING).contains("subPath missing: the path does not exist"));
    until("a pod without the pull secret", &true, || field(node, "stranger", WAITING).contains("ErrImagePull"));

    drop(registry);
    node.shoal(&["image", "--data", text(&node.data.path().join("node")), "prune"]);
    node.kill_node_process();
    node.launch();
    // The container may exit before kubectl does.
    let _ = node.try_kubectl(&["exec", "first", "--", "touch", "/tmp/exit"]);
    becomes(node, "first", ".status.containerStatuses[0]['restartCount','ready']", "1 true");
    assert_eq!(inside(node, "first", "main", "cat /data/version /part"), "1deep", "the pod keeps its image");

    let uids = node.kubectl(&["get", "pods", "-o=jsonpath={.items[*].metadata.uid}"]);
    node.kubectl(&["delete", "pods", "--all"]);
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(uids.split(' ').all(|uid| !mounts.contains(uid)), "{mounts}");
    super::pushed_images::check(node);
}

fn push(node: &Node, registry: &Registry, layers: &[Vec<u8>]) {
    let archive = node.data.path().join("data.tar");
    let diff_ids: Vec<String> = layers.iter().map(|layer| Digest::of(layer).to_string()).collect();
    image::write_configured(&archive, "data:1", layers, &diff_ids, serde_json::json!({}));
    registry.push_from("oci-archive", &archive, "data:1");
}

fn user_pod(name: &str, spec: &str, (reference, policy): (&str, &str), mounts: &str) -> String {
    let spec =
        format!("{spec}  volumes: [{{name: data, image: {{reference: {reference:?}, pullPolicy: {policy}}}}}]\n");
    let script = "trap exit 37; until [ -e /tmp/exit ]; do sleep 0.1; done";
    pod(name, &spec, &[shell(script, &format!("volumeMounts: [{mounts}]"))])
}
