//! A small pod cannot expand to a huge environment or volume.

use std::cell::Cell;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use serde_json::{Value, json};

use crate::pod::env::{self, EnvBudget};
use crate::pod::fields::{NodeAllocatable, Sources, SpecInputs};
use crate::pod::files;

const ENV_ERROR: &str = "the container's environment, command, args and subPathExpr exceed the limit of 16 MiB";
const VOLUME_ERROR: &str =
    "the volume's files exceed the limit of 64 MiB beyond the size of its ConfigMaps and Secrets";

/// Every ConfigMap exists and has 1 MiB in its key `k`.
#[derive(Default)]
struct LargeMaps {
    reads: Cell<usize>,
}

impl Sources for LargeMaps {
    fn config_map(&self, _: &str, _: &str) -> Result<Option<ConfigMap>, String> {
        self.reads.set(self.reads.get() + 1);
        Ok(Some(ConfigMap { data: Some([("k".to_owned(), "x".repeat(1 << 20))].into()), ..ConfigMap::default() }))
    }

    fn secret(&self, _: &str, _: &str) -> Result<Option<Secret>, String> {
        Ok(None)
    }

    fn token(&self, _: &str, _: i64) -> Result<String, String> {
        Ok(String::new())
    }

    fn services(&self, _: &str) -> Result<Vec<Service>, String> {
        Ok(Vec::new())
    }
}

/// Returns the result of `build` and the number of ConfigMaps that it decoded.
fn with_inputs<T>(build: impl FnOnce(&SpecInputs<'_>) -> T) -> (T, usize) {
    let mut pod = Pod::default();
    pod.metadata.annotations = Some([("a".to_owned(), "x".repeat(1 << 17))].into());
    let maps = LargeMaps::default();
    let allocatable = NodeAllocatable::default();
    let result = build(&SpecInputs { pod: &pod, node_ips: &[], pod_ips: &[], allocatable, sources: &maps });
    (result, maps.reads.get())
}

fn list(count: usize, item: impl Fn(String) -> Value) -> Value {
    (0..count).map(|index| item(format!("n{index}"))).collect()
}

#[test]
fn environment_is_limited_for_every_source() {
    let doubling = |name: String| json!({ "name": "A", "value": format!("$(A)$(A){name}") });
    let source = json!({ "configMapKeyRef": { "name": "m", "key": "k" } });
    let key = |name: String| json!({ "name": name, "valueFrom": source });
    let whole = |name: String| json!({ "prefix": name, "configMapRef": { "name": "m" } });
    for (field, items, expected, reads) in [
        ("env", list(10, doubling), Ok(1), 0),
        ("env", list(24, doubling), Err(ENV_ERROR), 0),
        ("env", list(15, key), Ok(15), 1),
        ("env", list(16, key), Err(ENV_ERROR), 1),
        ("envFrom", list(15, whole), Ok(15), 1),
        ("envFrom", list(16, whole), Err(ENV_ERROR), 1),
    ] {
        let container = serde_json::from_value(json!({ "name": "a", field: items })).unwrap();
        let (found, decoded) = with_inputs(|inputs| env::of(&container, inputs, &mut EnvBudget::default()));
        assert_eq!(found.map(|found| found.variables.len()), expected.map_err(str::to_owned), "{items}");
        assert_eq!(decoded, reads, "{items}");
    }
}

#[test]
fn command_and_args_share_one_budget() {
    let variables = [("A".to_owned(), "x".repeat(1 << 20))];
    let words = vec!["$(A)".to_owned(); 9];
    let mut budget = EnvBudget::default();
    assert_eq!(env::expand_all(&words, &variables, &mut budget).unwrap().len(), 9);
    assert_eq!(env::expand_all(&words, &variables, &mut budget).err().as_deref(), Some(ENV_ERROR));
}

#[test]
fn expansion_keeps_unknown_and_unclosed_references() {
    for (text, expected) in [("$(A)$(B)$$(A)$", "1$(B)$(A)$"), ("$(A)$($$$(A", "1$($$(A"), ("$($(A))", "$($(A))")] {
        let found = env::expand(text, |name| (name == "A").then_some("1"), &mut EnvBudget::default());
        assert_eq!(found.unwrap(), expected);
    }
}

#[test]
fn volume_limit_counts_only_repeated_content() {
    let item = |path: String| json!({ "key": "k", "path": path });
    let same = |_: String| json!({ "configMap": { "name": "m" } });
    let distinct = |name: String| json!({ "configMap": { "name": name } });
    let field = |path: String| json!({ "path": path, "fieldRef": { "fieldPath": "metadata.annotations['a']" } });
    for (kind, source, expected, reads) in [
        ("configMap", json!({ "name": "m", "items": list(64, item) }), Ok(64), 1),
        ("configMap", json!({ "name": "m", "items": list(65, item) }), Err(VOLUME_ERROR), 1),
        ("projected", json!({ "sources": list(70, same) }), Err(VOLUME_ERROR), 1),
        ("projected", json!({ "sources": list(70, distinct) }), Ok(1), 70),
        ("downwardAPI", json!({ "items": list(512, field) }), Err(VOLUME_ERROR), 0),
    ] {
        let volume = serde_json::from_value(json!({ "name": "a", kind: source })).unwrap();
        let (found, decoded) = with_inputs(|inputs| files::of(&volume, inputs));
        assert_eq!(found.map(|found| found.unwrap().len()), expected.map_err(str::to_owned), "{kind}");
        assert_eq!(decoded, reads, "{kind}");
    }
}
