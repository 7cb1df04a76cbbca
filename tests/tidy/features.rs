//! All documented commands build third-party crates with the same features, so none compiles them again.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use super::{none, root};

/// The third-party crates that `cargo tree` lists with these arguments, each with its features.
#[cfg(test)]
fn features(arguments: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(root()).args(["tree", "--frozen", "--prefix=none", "--format={p} {f}"]).args(arguments.split(' '));
    let output = tree.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap().replace(" (*)", "");
    lines.lines().filter(|line| !line.is_empty() && !line.contains(" (/")).map(str::to_owned).collect()
}

#[test]
fn product_and_tests_use_the_same_features() {
    let tests = features("--edges=normal,dev,no-proc-macro --workspace --exclude=shoal-fuzz");
    let product = features("--edges=normal,no-proc-macro --package=shoal");
    let listed = features("--edges=normal,no-proc-macro --package=workspace-features");
    assert!(product.iter().any(|line| line.starts_with("tokio v1.")), "{product:?}");
    let fewer = product.difference(&tests).map(|line| format!("the tests enable more features than {line}"));
    let missing = tests.difference(&listed).map(|line| format!("tests/features/Cargo.toml lacks {line}"));
    none(&fewer.chain(missing).collect::<Vec<_>>());
}

#[test]
fn crates_with_tests_depend_on_all_features() {
    let mut faults = Vec::new();
    for entry in fs::read_dir(root().join("src")).unwrap() {
        let path = entry.unwrap().path().join("Cargo.toml");
        let Ok(manifest) = fs::read_to_string(&path) else { continue };
        if !manifest.contains("\ntest = false") && !manifest.contains("\nworkspace-features.workspace = true") {
            faults.push(format!("{}: add workspace-features to the dev-dependencies", path.display()));
        }
    }
    none(&faults);
}

/// With `raw_value` or `arbitrary_precision`, one key of an object has a special meaning. Without `float_roundtrip`,
/// numbers change when they are parsed.
#[test]
fn serde_json_has_no_feature_that_changes_the_meaning_of_a_text() {
    for packages in ["--package=shoal", "--workspace --exclude=shoal-fuzz"] {
        let crates = features(&format!("--edges=normal,no-proc-macro {packages}"));
        let line = crates.iter().find(|line| line.starts_with("serde_json v")).unwrap();
        let enabled = ["raw_value", "arbitrary_precision", "float_roundtrip"].map(|feature| line.contains(feature));
        assert_eq!(enabled, [false, false, true], "{line}");
    }
}
