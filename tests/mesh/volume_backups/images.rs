//! The steps of the volume backup test that follow one pushed image through repair, loss, restore and undo.

use std::fs;

use serde_json::{Value, json};
use shoal::runtime::images::Digest;

use super::super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::SHOAL;
use crate::runtime_contract::image;

const REFERENCE: &str = "shoal.local/shop/web:1";

/// Pushes an image whose command prints `text`.
pub fn push(node: &Machine, name: &str, text: &str) {
    node.apply("---\n{ apiVersion: v1, kind: Namespace, metadata: { name: shop } }");
    let archive = node.data.with_extension("tar");
    let layers = [image::layer(), image::file("who", text)];
    image::write_as(&archive, name, &layers, &layers.each_ref().map(|layer| Digest::of(layer).to_string()));
    node.shoal(&["image", "push", archive.to_str().expect("a path"), name, "-n=shop"]);
}

pub fn wait_for_holders(voter: &Machine, holders: &[&str]) {
    wait_until("the image's holders are recorded", PATIENCE, || {
        let listed: Value = serde_json::from_str(&list(voter)).expect("JSON");
        same(listed.pointer("/items/0/nodes"), Some(&json!(holders)))
    });
}

#[test]
fn leave_repairs_the_damaged_copy_that_remains() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let _b = Machine::worker(&segment, "b", "hollow", &a);
    push(&a, "web:1", "intact");
    wait_for_holders(&a, &["a", "b"]);
    let entries =
        |directory| fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let owners = entries(a.data.join("pushed-images")).filter(|path| path.to_string_lossy().contains("/shop_"));
    let blob = owners.flat_map(entries).next().expect("a blob");
    let intact = fs::read(&blob).expect("the blob");
    fs::write(&blob, vec![0; intact.len()]).expect("the damage");
    let output = a.command(SHOAL).args(["leave", "b", "--server", &format!("https://{}", a.at())]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    assert!(fs::read(&blob).expect("the blob") == intact);
}

/// The other holder, `b`, was just killed.
pub fn last_copy_is_reported(voter: &Machine) {
    fs::remove_dir_all(voter.data.join("pushed-images")).expect("the blobs");
    wait_for_holders(voter, &["b"]);
    wait_until("the status names the image", PATIENCE, || {
        let status = voter.try_shoal(&["status"]).unwrap_or_else(|output| output);
        if status.contains(&format!("{REFERENCE}: no reachable node")) { Ok(()) } else { Err(status) }
    });
    let metrics = voter.kubectl(&["get", "--raw", "/metrics"]);
    assert!(metrics.contains(&format!("shoal_pushed_image_copies{{image=\"{REFERENCE}\"}} 0")), "{metrics}");
    let refusal = voter.try_shoal(&["leave", "b", "--yes"]).expect_err("b has the last copy");
    assert!(refusal.contains(REFERENCE), "{refusal}");
}

/// `own:1` was pushed to this cluster before a restore gave the namespace another UID.
pub fn restored_image_runs(node: &Machine, restore_namespace: &dyn Fn()) {
    let assert_listed = |parts: [&str; 2]| {
        let listed = list(node);
        assert!(parts.iter().all(|part| listed.contains(part)), "{listed}");
    };
    assert_listed([REFERENCE, "shop/own:1"]);
    node.kubectl(&["delete", "namespace", "shop"]);
    node.shoal(&["undo", "namespace/shop"]);
    assert_listed([REFERENCE, "shop/own:1"]);

    node.kubectl(&["delete", "namespace", "shop"]);
    fs::remove_dir_all(node.data.join("pushed-images")).expect("the blobs");
    push(node, "web:1", "newer");
    // The deleted namespace still lists this image, and a later restore brings that namespace back.
    push(node, "own:1", "unsaved");
    restore_namespace();
    assert_listed([REFERENCE, "shop/web:before-restore-"]);
    node.kubectl(&["run", "web", "-n=shop", "--restart=Never", "--image", REFERENCE]);
    wait_until("the restored image runs", PATIENCE, || {
        same(node.try_kubectl(&["logs", "web", "-n=shop"])?.trim(), "backed up")
    });
    node.kubectl(&["delete", "pod", "web", "-n=shop"]);
}

fn list(node: &Machine) -> String {
    node.shoal(&["image", "list", "--pushed", "-n=shop", "-o=json"])
}
