//! Schemas with objects, and what comes of them. The tables are in `rows`.

use serde_json::{Value, json};

use super::format::{Format, Rule};
use shoal_cel::pattern::Patterns;
use super::{Merge, Schema, Violation};

mod ratcheting;
mod rows;

fn read(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn told(faults: &[Violation]) -> Vec<String> {
    faults.iter().map(|fault| format!("{}: {}", fault.path, fault.message)).collect()
}

/// The schema of a kind whose `spec` is of the given schema.
fn schema(spec: &str) -> Schema {
    let root = json!({ "type": "object", "properties": { "spec": read(spec) } });
    Schema::compile(&root, "schema").unwrap_or_else(|faults| panic!("{spec}: {:#?}", told(&faults)))
}

fn object(spec: &str) -> Value {
    json!({ "apiVersion": "a/v1", "kind": "A", "metadata": { "name": "a" }, "spec": read(spec) })
}

#[test]
fn faults_of_an_object_are_told_as_kubernetes_does() {
    for (spec, value, expect) in rows::FAULTS {
        assert_eq!(told(&schema(spec).validate(&object(value))), *expect, "{value} of {spec}");
    }
}

#[test]
fn a_schema_that_is_not_structural_is_refused() {
    for (root, expect) in rows::RULES {
        let faults = Schema::compile(&read(root), "s").err().unwrap_or_default();
        assert_eq!(told(&faults), *expect, "{root}");
    }
}

#[test]
fn unknown_fields_go_and_are_told() {
    for (spec, value, left, paths) in rows::PRUNED {
        let mut object = object(value);
        assert_eq!(schema(spec).prune(&mut object), *paths, "{value} of {spec}");
        assert_eq!(object, self::object(left), "{value} of {spec}");
    }
}

#[test]
fn defaults_are_filled_in() {
    for (spec, value, expect) in rows::DEFAULTS {
        let mut object = object(value);
        schema(spec).apply_defaults(&mut object);
        assert_eq!(object, self::object(expect), "{value} of {spec}");
    }
}

#[test]
fn pruning_and_defaults_change_nothing_the_second_time() {
    let schemas = rows::FAULTS.iter().map(|row| row.0).chain(rows::PRUNED.iter().map(|row| row.0));
    let values = rows::FAULTS.iter().map(|row| row.1).chain(rows::PRUNED.iter().map(|row| row.1));
    let values: Vec<&str> = values.chain(rows::DEFAULTS.iter().map(|row| row.1)).collect();
    for spec in schemas.chain(rows::DEFAULTS.iter().map(|row| row.0)) {
        let schema = schema(spec);
        for value in &values {
            let mut once = object(value);
            schema.prune(&mut once);
            schema.apply_defaults(&mut once);
            let mut twice = once.clone();
            assert!(schema.prune(&mut twice).is_empty(), "{value} of {spec}");
            schema.apply_defaults(&mut twice);
            assert_eq!(once, twice, "{value} of {spec}");
        }
    }
}

#[test]
fn a_format_takes_what_kubernetes_takes() {
    for (format, valid, invalid) in rows::FORMATS {
        let Some(Format { rule: Rule::Text(fits), .. }) = Format::of(format, None) else { panic!("{format}") };
        assert_eq!(valid.iter().find(|text| !fits(text)), None, "valid {format}");
        assert_eq!(invalid.iter().find(|text| fits(text)), None, "invalid {format}");
    }
}

#[test]
fn a_pattern_is_read_as_go_reads_it() {
    for (pattern, matching, other) in rows::PATTERNS {
        let compiled = Patterns::default().compile(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        assert!(compiled.is_match(matching), "{pattern} and {matching:?}");
        assert!(!compiled.is_match(other), "{pattern} and {other:?}");
    }
}

#[test]
fn patterns_that_count_unicode_letters_validate_large_objects() {
    for (pattern, letters) in
        [(r"^[\p{L}\p{N}]{1,63}$", 50), (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{1,1000}$", 1000), (r"\p{L}{1,1000}", 50)]
    {
        let schema = schema(&json!({ "type": "array", "items": { "type": "string", "pattern": pattern } }).to_string());
        let valid = json!({ "spec": vec!["ж".repeat(letters); 500] });
        assert_eq!(told(&schema.validate(&valid)), [""; 0], "{pattern}");
        assert_eq!(schema.validate(&json!({ "spec": ["€"] })).len(), 1, "{pattern}");
    }
    let counted = Patterns::default().compile(r"^\p{L}{1,1000}$").unwrap();
    assert!(!counted.is_match(&"ж".repeat(1001)));
}

#[test]
fn pattern_cost_is_bounded() {
    let ambiguous = schema(r#"{"type":"string","pattern":"(\\p{L}?){1000}\\p{N}"}"#);
    let faults = ambiguous.validate(&json!({ "spec": "a".repeat(1 << 20) }));
    assert!(faults.iter().any(|fault| fault.message.contains("takes too long to validate")));
    for huge in [r"\pL".repeat(1001), r"((\pL{1000}){1000}){1000}".to_owned()] {
        assert!(Patterns::default().compile(&huge).unwrap_err().contains("too large"));
    }
}

#[test]
fn alphabet_compression_does_not_change_matches() {
    let atoms = [r"\p{L}", r"\P{Lu}", r"[^ä]", "ä", "(?i:ж)", r"[α-ω\p{N}]", ".", r"(?-u:\b)", "[a-é]+"];
    let letters = ["a", "Z", "1", "\n", "ä", "Ä", "é", "ж", "Ж", "β", "٣", "€", "\u{80}", "\u{D7FF}", "\u{E000}", "𝒜"];
    for pattern in atoms.iter().flat_map(|first| atoms.map(|second| format!("^{first}{second}$"))) {
        let compressed = Patterns::default().compile(&pattern.replace(r"(?-u:\b)", r"\b")).unwrap();
        let plain = regex::Regex::new(&pattern).unwrap();
        for text in letters.iter().flat_map(|first| letters.map(|second| format!("{first}{second}"))) {
            assert_eq!(compressed.is_match(&text), plain.is_match(&text), "{pattern} and {text:?}");
        }
    }
}

#[test]
fn equal_schemas_are_compiled_once() {
    let root = json!({ "type": "object", "description": "shared", "x-kubernetes-validations": [{ "rule": "true" }] });
    let [first, second] = ["a", "b"].map(|path| Schema::compile_shared(&root, path).unwrap());
    assert!(std::sync::Arc::ptr_eq(&first, &second));
    assert!(second.has_rules());
}

#[test]
fn subschemas_are_shared_only_if_they_are_equal() {
    for (template, one, other, is_shared) in [
        (r#"{"type":"array","items":{"type":"string","description":"$"}}"#, "a", "b", true),
        (r#"{"type":"object","properties":{"a":{"type":"string","description":"$"}}}"#, "a", "b", true),
        (r#"{"type":"array","items":{"type":"string","pattern":"$"}}"#, "a", "b", false),
        (r#"{"type":"object","properties":{"$":{"type":"string"}}}"#, "a", "b", false),
        (r#"{"type":"object","properties":{"description":{"type":"$"}}}"#, "string", "integer", false),
        (r#"{"type":"object","additionalProperties":{"type":"$"}}"#, "string", "integer", false),
        (r#"{"type":"object","additionalProperties":$}"#, "true", r#"{"type":"string"}"#, false),
        (r#"{"type":"integer","default":$}"#, "1", "2", false),
        (r#"{"type":"integer","not":{"minimum":$}}"#, "1", "2", false),
    ] {
        let [one, other] = [one, other].map(|part| schema(&template.replace('$', part)));
        let is_same = std::sync::Arc::ptr_eq(&one.root.fields["spec"], &other.root.fields["spec"]);
        assert_eq!(is_same, is_shared, "{template}");
    }
}

#[test]
fn merges_know_the_keys_of_lists() {
    let schema = schema(
        r#"{"type":"object","properties":{
            "ports":{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["port"],
                "items":{"type":"object","required":["port"],"properties":{"port":{"type":"integer"}}}},
            "names":{"type":"array","x-kubernetes-list-type":"set","items":{"type":"string"}},
            "plain":{"type":"array","items":{"type":"string"}},
            "whole":{"type":"object","x-kubernetes-map-type":"atomic"}}}"#,
    );
    let spec = schema.merge_schema().field("spec").unwrap();
    let merge = |name| spec.field(name).map(super::MergeSchema::merge);
    assert_eq!(spec.merge(), Merge::Fields);
    assert_eq!(merge("ports"), Some(Merge::Keys(&["port".into()])));
    assert_eq!(merge("names"), Some(Merge::Set));
    assert_eq!(merge("plain"), Some(Merge::Atomic));
    assert_eq!(merge("whole"), Some(Merge::Atomic));
    assert_eq!(merge("missing"), None);
    assert_eq!(spec.field("ports").unwrap().items().unwrap().merge(), Merge::Fields);
}

#[test]
fn rules_in_cel_are_found() {
    assert!(schema(r#"{"type":"object","x-kubernetes-validations":[{"rule":"true"}]}"#).has_rules());
    assert!(!schema(r#"{"type":"object","x-kubernetes-validations":[]}"#).has_rules());
}

#[test]
fn embedded_objects_are_found() {
    let schema = schema(
        r#"{"type":"array","items":{"type":"object","x-kubernetes-embedded-resource":true,
            "x-kubernetes-preserve-unknown-fields":true}}"#,
    );
    let object = object(r#"[{"kind":"B"}]"#);
    assert_eq!(schema.metadata(&object)[1..], [("spec[0].metadata".into(), "/spec/0/metadata".into())]);
}

/// Alternatives inside of each other, each of which looks at the whole list again.
#[test]
fn a_hostile_schema_takes_bounded_time() {
    let many: Vec<Value> = (0..20_000).map(|at| json!({ "items": { "maximum": at } })).collect();
    let root = json!({ "type": "object", "properties": {
        "spec": { "type": "array", "items": { "type": "integer" }, "oneOf": many },
    } });
    let schema = Schema::compile(&root, "s").unwrap();
    let object = json!({ "spec": vec![1_000_000; 10_000] });
    let faults = schema.validate(&object);
    assert!(faults.iter().any(|fault| fault.message.contains("takes too long to validate")));
}

#[test]
fn a_large_list_is_compared_once() {
    let schema = schema(r#"{"type":"array","x-kubernetes-list-type":"set","items":{"type":"integer"}}"#);
    let object = json!({ "spec": (0..400_000).collect::<Vec<_>>() });
    assert!(schema.validate(&object).is_empty());
}

#[test]
fn a_schema_is_bounded() {
    let deep = (0..200).fold(json!({ "type": "string" }), |below, _| json!({ "type": "array", "items": below }));
    let root = json!({ "type": "object", "properties": { "spec": deep } });
    let faults = Schema::compile(&root, "s").unwrap_err();
    assert!(told(&faults).iter().any(|fault| fault.starts_with("s: Forbidden: must have at most 100000 schemas")));
}

#[test]
fn a_long_key_is_not_copied_for_every_embedded_object_below_it() {
    let schema = schema(
        r#"{"type":"object","additionalProperties":{"type":"array","items":{"type":"object",
            "x-kubernetes-embedded-resource":true,"x-kubernetes-preserve-unknown-fields":true}}}"#,
    );
    let object = json!({ "spec": { "k".repeat(1 << 20): vec![json!({}); 20] } });
    assert_eq!(schema.metadata(&object).len(), 2);
}

#[test]
fn defaults_are_measured_before_they_are_copied() {
    let text = "x".repeat(10_000);
    let item = json!({ "type": "object", "default": {}, "properties": { "a": { "type": "string", "default": text } } });
    let schema = schema(&json!({ "type": "array", "items": item }).to_string());
    for empty in [json!({}), Value::Null] {
        let mut fitting = json!({ "spec": vec![&empty; 300] });
        schema.try_apply_defaults(&mut fitting).unwrap();
        assert_eq!(fitting["spec"][299]["a"], text);
        let mut large = json!({ "spec": vec![&empty; 400] });
        assert!(schema.try_apply_defaults(&mut large).unwrap_err().contains("more than 3145728 bytes"));
        // A stored object is read in this way.
        schema.apply_defaults(&mut large);
        assert_eq!((&large["spec"][10], large["spec"].as_array().unwrap().len()), (&empty, 400));
    }
}
