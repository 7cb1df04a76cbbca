//! Tests of the upkeep of pushed images. Nodes and digests are single letters.

use super::*;
use shoal_model::json_text;

/// A catalog as stores and backups hold it. Never change this file: every later release must read it.
const STORED: &[u8] = include_bytes!("catalog-1.json");

fn catalog() -> ImageCatalog {
    json_text::read(STORED).unwrap()
}

fn letters(text: &str) -> BTreeSet<String> {
    text.chars().map(String::from).collect()
}

#[test]
fn image_catalog_of_the_first_format_is_read_whole() {
    assert_eq!(serde_json::to_value(catalog()).unwrap(), json_text::read::<serde_json::Value>(STORED).unwrap());
}

#[test]
fn image_repair_chooses_targets_and_holders() {
    // Each word is a node that responded, and the digests that it lacks.
    for (responses, restarting, targets, holders) in [
        ("x b a", "", "", "ab"),
        ("a xmcl", "", "x", "ab"),
        ("a xmcl", "b", "", "ab"),
        ("a x", "", "", "ax"),
        ("xmcl a bl", "", "bx", "a"),
        ("ac bl", "", "ab", ""),
        ("al xmcl", "", "", "b"),
    ] {
        let missing = responses.split(' ').map(|word| (word[..1].to_owned(), letters(&word[1..]))).collect();
        let survey = CopySurvey { missing, restarting: letters(restarting) };
        let image = catalog().images.remove(0);
        assert_eq!(survey.targets(&image).concat(), targets, "{responses}");
        assert_eq!(survey.holders(&image).concat(), holders, "{responses}");
    }
}

#[test]
fn image_collection_spares_images_that_a_permitted_namespace_uses() {
    let late = Timestamp(0) + UNTAGGED_GRACE;
    assert!(!ImageUses::default().collect(&mut catalog(), late));
    for (namespace, digest, now, is_collected) in [
        ("shop", "m", late, false),
        ("partner", "c", late, false),
        ("stranger", "m", late, true),
        ("shop", "l", late, true),
        ("shop", "l", Timestamp(1), false),
    ] {
        let mut catalog = catalog();
        catalog.untag("web", "latest", Timestamp(0));
        let mut uses = ImageUses::default();
        uses.add(namespace, digest);
        assert_eq!(uses.collect(&mut catalog, now), is_collected, "{namespace} {digest}");
    }
}

#[test]
fn surplus_image_copy_stays_while_a_holder_is_down() {
    assert_eq!(retained_digests(&catalog(), "a", &|_| true), letters("mcl"));
    assert_eq!(retained_digests(&catalog(), "x", &|_| true), letters(""));
    assert_eq!(retained_digests(&catalog(), "x", &|node| node != "b"), letters("mcl"));
}

#[test]
fn image_restore_gives_a_displaced_image_a_tag() {
    let mut current = catalog();
    current.images[0].manifest.digest = "sha256:0123456789abcdef".into();
    current.sharing.clear();
    let displaced = merge_restored(&mut current, &catalog(), Timestamp(5));
    assert_eq!(displaced, ["shoal.local/shop/web:before-restore-0123456789ab"]);
    assert!(merge_restored(&mut current, &catalog(), Timestamp(6)).is_empty());
    assert_eq!(current.images[1..], catalog().images);
    assert_eq!(current.sharing, catalog().sharing);
}
