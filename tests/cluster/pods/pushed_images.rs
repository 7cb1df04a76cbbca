//! Pushed images on a real runtime. The tests of each runtime call [`check`] with a node that they have anyway.

use serde_json::Value;
use shoal::runtime::images::Digest;

use super::{field, inside, pod, ready, until};
use crate::cluster::node::{Node, text};
use crate::runtime_contract::image;

const APP: &str = "shoal.local/shop/app:1";
const WAITING: &str = ".status.containerStatuses[0].state.waiting.message";

/// A shared image runs. After the sharing has ended, its cached copy is available by no name.
pub(super) fn check(node: &Node) {
    let layers = [image::layer(), image::file("who", "shop")];
    let diff_ids = layers.each_ref().map(|layer| Digest::of(layer).to_string());
    let archive = node.data.path().join("pushed.tar");
    image::write_as(&archive, "test.local/app:1", &layers, &diff_ids);
    node.kubectl(&["create", "namespace", "shop"]);
    node.shoal(&["image", "push", text(&archive), "-n", "shop"]);
    node.shoal(&["image", "share", "app", "--with", "default", "-n", "shop"]);
    node.apply(&sleeper("shared", APP));
    ready(node, "shared");
    assert_eq!(inside(node, "shared", "main", "cat /who"), "shop");

    node.shoal(&["image", "share", "app", "--none", "-n", "shop"]);
    // The same configuration, and thus the same image ID, with other content.
    image::write_as(&archive, "test.local/app:1", &[image::layer(), compressed_empty_layer()], &diff_ids);
    node.shoal(&["image", "push", text(&archive), "-n", "default"]);
    let by_digest = field(node, "shared", ".status.containerStatuses[0].imageID");
    let runtime_name = by_digest.replace("@sha256:", ":pushed-");
    let id = image_id(node, &runtime_name);
    let refused = [
        ("by-tag", APP, "shoal image share app --with default -n shop"),
        ("by-digest", by_digest.as_str(), "is not shared"),
        ("by-runtime-name", runtime_name.as_str(), "is not shared"),
        ("by-id", id.as_str(), "proper credentials"),
        ("mislabeled", "shoal.local/default/app:1", diff_ids[1].as_str()),
    ];
    node.apply(&refused.map(|(name, image, _)| sleeper(name, image)).concat());
    for (name, _, cause) in refused {
        until(name, &true, || field(node, name, WAITING).contains(cause));
    }
    assert_eq!(inside(node, "shared", "main", "cat /who"), "shop");
    node.kubectl(&[&["delete", "pod", "shared"][..], &refused.map(|(name, ..)| name)[..]].concat());
}

/// The diff ID of a compressed layer is first checked by the runtime.
fn compressed_empty_layer() -> Vec<u8> {
    std::process::Command::new("sh").args(["-c", "head -c 1024 /dev/zero | gzip"]).output().unwrap().stdout
}

fn image_id(node: &Node, name: &str) -> String {
    let listed = node.shoal(&["image", "--data", text(&node.data.path().join("node")), "list", "-o", "json"]);
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let image = listed["items"].as_array().unwrap().iter().find(|image| image["names"][0] == name);
    image.unwrap()["id"].as_str().unwrap().to_owned()
}

fn sleeper(name: &str, image: &str) -> String {
    pod(name, "", &[format!("{{name: main, image: {image:?}, imagePullPolicy: Never, command: [sleep, '1000']}}")])
}
