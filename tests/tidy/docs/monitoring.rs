//! Checks that the shipped alert rules and dashboard name only series that exist.
//!
//! The test `metrics_reference_is_current` ties the metrics reference to a running node.

use std::collections::BTreeSet;
use std::fs;

use crate::root;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The words with an underscore that are neither a function nor a Grafana variable.
fn series(query: &str) -> Vec<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_:$(".contains(c);
    let spaced = query.replace('(', "( ");
    let words = spaced.split(|c| !is_word(c));
    words
        .filter(|word| word.contains('_') && !word.ends_with('(') && !word.starts_with('$'))
        .map(str::to_owned)
        .collect()
}

fn exported() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for row in read("docs/reference/metrics.md").lines() {
        let Some((name, rest)) = row.strip_prefix("| `").and_then(|row| row.split_once("` | ")) else { continue };
        let suffixes: &[&str] = if rest.starts_with("histogram") { &["_bucket", "_sum", "_count"] } else { &[""] };
        names.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
    }
    names
}

#[test]
fn monitoring_files_name_only_series_that_exist() {
    let rules = read("examples/monitoring/rules.yaml");
    let mut known = exported();
    known.extend(rules.lines().filter_map(|line| Some(line.trim().strip_prefix("- record: ")?.to_owned())));
    let mut named: BTreeSet<String> = series(&rules).into_iter().collect();
    let dashboard: serde_json::Value = serde_json::from_str(&read("examples/monitoring/dashboard.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        let targets = panel["targets"].as_array().into_iter().flatten();
        named.extend(targets.flat_map(|target| series(target["expr"].as_str().unwrap())));
    }
    assert!(named.contains("shoal_quorum_has_leader") && named.contains("shoal_reconciles_total"), "{named:?}");
    assert_eq!(named.difference(&known).collect::<Vec<_>>(), Vec::<&String>::new());
}
