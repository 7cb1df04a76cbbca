//! Which violations an update may keep.

use serde_json::json;

use super::{object, schema, told};

const SHORT: &str = r#"{"type":"string","maxLength":2}"#;
const ATOMIC: &str = r#"{"type":"array","items":{"type":"string","maxLength":2}}"#;
const SET: &str = r#"{"type":"array","x-kubernetes-list-type":"set","items":{"type":"string"}}"#;
const MAP: &str = r#"{"type":"object","additionalProperties":{"type":"string","maxLength":2}}"#;
const KEYED: &str = r#"{"type":"array","maxItems":2,"x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["k"],
    "items":{"type":"object","required":["k"],"properties":{"k":{"type":"integer"},"v":{"type":"string","maxLength":2}}}}"#;
const REQUIRED: &str =
    r#"{"type":"object","required":["a"],"properties":{"a":{"type":"string"},"b":{"type":"string"}}}"#;
const JUNCTORS: &str = r#"{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"string"}},
    "allOf":[{"properties":{"a":{"maxLength":2}}}],"not":{"required":["a"],"properties":{"a":{"enum":["no"]}}}}"#;

/// Schema, old value, new value, and whether the update is accepted.
const UPDATES: &[(&str, &str, &str, bool)] = &[
    (SHORT, r#""long""#, r#""long""#, true),
    (SHORT, r#""long""#, r#""longer""#, false),
    (ATOMIC, r#"["long"]"#, r#"["long"]"#, true),
    (ATOMIC, r#"["long"]"#, r#"["long","a"]"#, false),
    (MAP, r#"{"a":"long"}"#, r#"{"a":"long","b":"ok"}"#, true),
    (MAP, r#"{"a":"long"}"#, r#"{"b":"long"}"#, false),
    (KEYED, r#"[{"k":1,"v":"long"}]"#, r#"[{"k":0},{"k":1,"v":"long"}]"#, true),
    (KEYED, r#"[{"k":1,"v":"long"}]"#, r#"[{"k":2,"v":"long"}]"#, false),
    (KEYED, r#"[{"k":1},{"k":2},{"k":3}]"#, r#"[{"k":3},{"k":2},{"k":1}]"#, true),
    (KEYED, r#"[{"k":1},{"k":2},{"k":3}]"#, r#"[{"k":1},{"k":2},{"k":4}]"#, false),
    (KEYED, r#"[{"k":1}]"#, r#"[{"k":1},{"k":1}]"#, false),
    (SET, r#"["a","a"]"#, r#"["b","a","a"]"#, true),
    (SET, r#"["a"]"#, r#"["a","a"]"#, false),
    (REQUIRED, r#"{"b":"x"}"#, r#"{"b":"x"}"#, true),
    (REQUIRED, r#"{"b":"x"}"#, r#"{"b":"y"}"#, false),
    (REQUIRED, r#"{"a":"x","b":"x"}"#, r#"{"b":"x"}"#, false),
    (JUNCTORS, r#"{"a":"long"}"#, r#"{"a":"long"}"#, true),
    (JUNCTORS, r#"{"a":"long"}"#, r#"{"a":"long","b":"x"}"#, false),
    (JUNCTORS, r#"{"a":"ok"}"#, r#"{"a":"ok","b":"x"}"#, true),
];

#[test]
fn ratcheting_ignores_only_violations_of_unchanged_values() {
    for (spec, old, new, is_accepted) in UPDATES {
        let mut updated = object(new);
        updated["metadata"]["labels"] = json!({ "changed": "yes" });
        let faults = told(&schema(spec).validate_update(&object(old), &updated));
        assert_eq!(faults.is_empty(), *is_accepted, "{old} to {new}: {faults:?}");
    }
}

#[test]
fn ratcheting_finds_one_new_violation_among_many_old_ones() {
    let schema = schema(&KEYED.replace(r#""maxItems":2,"#, ""));
    let items = |keys: std::ops::Range<i32>| keys.map(|key| json!({ "k": key, "v": "long" }));
    let old = json!({ "spec": items(1..20_000).collect::<Vec<_>>() });
    let new = json!({ "spec": items(0..20_000).rev().collect::<Vec<_>>() });
    assert_eq!(told(&schema.validate_update(&old, &new)), ["spec[19999].v: Too long: may not be more than 2 bytes"]);
}
