//! Faults of rules in a schema, and what the rules find in creates and updates.

use serde_json::Value;

use crate::structural::{RUNTIME_BUDGET, RuleOutcome, RuleWrite, Schema, Violation};

/// Parses JSON in which `RULES` abbreviates the keyword.
fn read(text: &str) -> Value {
    let text = text.replace("RULES", "\"x-kubernetes-validations\"");
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn schema(spec: &str) -> Schema {
    Schema::compile(&read(&format!(r#"{{"type":"object","properties":{{"spec":{spec}}}}}"#)), "s").unwrap()
}

fn lines(violations: &[Violation]) -> String {
    violations.iter().map(|found| format!("{}: {}", found.path, found.message)).collect::<Vec<_>>().join("\n")
}

fn faults(schema: &Schema) -> String {
    lines(&schema.rule_faults().all.iter().map(|fault| fault.at("s")).collect::<Vec<_>>())
}

fn evaluate(schema: &Schema, old: Option<&str>, new: &str, budget: u64) -> RuleOutcome {
    let object = |spec: &str| read(&format!(r#"{{"spec":{spec}}}"#));
    let old = old.map(object);
    schema.evaluate_rules(RuleWrite { old: old.as_ref(), new: &object(new), is_subresource: false }, budget)
}

#[test]
fn rule_fields_are_checked() {
    for (rule, field, expected) in [
        (r#""rule":" ""#, "rule", "Required value: rule is not specified"),
        (r#""rule":"self.z == 1""#, "rule", "compilation failed: ERROR: <input>:1:5: undefined field 'z'"),
        (r#""rule":"self = 42""#, "rule", "Syntax error"),
        (r#""rule":"self.x""#, "rule", "cel expression must evaluate to a bool"),
        (r#""rule":"true ||\ntrue""#, "message", "message must be specified if rule contains line breaks"),
        (r#""rule":"true","message":"a\nb""#, "message", "must not contain line breaks"),
        (r#""rule":"true","messageExpression":"1""#, "messageExpression", "must evaluate to a string"),
        (r#""rule":"true","messageExpression":"y""#, "messageExpression", "messageExpression compilation failed"),
        (r#""rule":"true","reason":"Bad""#, "reason", r#"Unsupported value: "Bad": supported values: "FieldValueDup"#),
        (r#""rule":"true","fieldPath":".y""#, "fieldPath", "must be a valid path"),
        (r#""rule":"true","fieldPath":"['x""#, "fieldPath", "must be a valid path"),
        (r#""rule":"true","optionalOldSelf":true"#, "optionalOldSelf", "may not be set if oldSelf is not used in rule"),
    ] {
        let spec = format!(r#"{{"type":"object","properties":{{"x":{{"type":"integer"}}}},RULES:[{{{rule}}}]}}"#);
        let found = faults(&schema(&spec));
        let path = format!("s.properties[spec].x-kubernetes-validations[0].{field}: ");
        assert!(found.starts_with(&path) && found.contains(expected), "{rule}: {found}");
    }
}

#[test]
fn rules_are_checked_against_their_place_in_the_schema() {
    let items = r#""items":{"type":"string",RULES:[{"rule":"self.contains('a')"}]}"#;
    for (spec, expected) in [
        (format!(r#"{{"type":"array","maxItems":31,{items}}}"#), ""),
        (format!(r#"{{"type":"array","maxItems":32,{items}}}"#), "rule cost exceeds budget by factor of 1.006637x"),
        (format!(r#"{{"type":"array","maxItems":320,{items}}}"#), "s: Forbidden: x-kubernetes-validations estimated"),
        (format!(r#"{{"type":"array",{items}}}"#), "exceeds budget by factor of more than 100x"),
        (
            r#"{"type":"array","items":{"type":"integer",RULES:[{"rule":"self == oldSelf"}]}}"#.into(),
            "oldSelf cannot be used on the uncorrelatable portion of the schema within s.properties[spec]",
        ),
        (
            r#"{"type":"integer","default":1,RULES:[{"rule":"self > 1"}]}"#.into(),
            "s.properties[spec].default: Invalid value: 1: failed rule: self > 1",
        ),
        (r#"{"x-kubernetes-preserve-unknown-fields":true,RULES:[{"rule":"true"}]}"#.into(), "Internal error"),
    ] {
        let found = faults(&schema(&spec));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{spec}: {found}");
    }
}

#[test]
fn rule_failures_have_messages_reasons_and_paths() {
    let properties = r#"{"x":{"type":"integer"},"m":{"type":"object","additionalProperties":{"type":"string"}}}"#;
    for (rule, expected) in [
        (r#""rule":"self.x == 1""#, ""),
        (r#""rule":"self.x > 1""#, "spec: Invalid value: failed rule: self.x > 1"),
        (r#""rule":"false","message":"no","reason":"FieldValueForbidden""#, "spec: Forbidden: no"),
        (r#""rule":"false","message":"no","reason":"FieldValueDuplicate""#, "spec: Duplicate value"),
        (r#""rule":"false","message":"no","fieldPath":".m['a.b']""#, "spec.m[a.b]: Invalid value: no"),
        (r#""rule":"false","messageExpression":"'x is %d'.format([self.x])""#, "spec: Invalid value: x is 1"),
        (r#""rule":"false","message":"no","messageExpression":"self.m.a""#, "spec: Invalid value: no"),
        (r#""rule":"false","message":"no","messageExpression":"' '""#, "spec: Invalid value: no"),
        (
            r#""rule":"self.m.a == ''""#,
            r#"spec: Invalid value: "object": no such key: m evaluating rule: self.m.a == ''"#,
        ),
        (r#""rule":"self.x > oldSelf.x""#, ""),
        (r#""rule":"oldSelf.hasValue()","optionalOldSelf":true,"message":"new""#, "spec: Invalid value: new"),
    ] {
        let schema = schema(&format!(r#"{{"type":"object","properties":{properties},RULES:[{{{rule}}}]}}"#));
        assert_eq!(faults(&schema), "");
        assert_eq!(lines(&evaluate(&schema, None, r#"{"x":1}"#, RUNTIME_BUDGET).violations), expected, "{rule}");
    }
}

#[test]
fn rules_are_ratcheted_on_unchanged_values() {
    let schema = schema(
        r#"{"type":"object","properties":{
            "plain":{"type":"array","items":{"type":"integer",RULES:[{"rule":"self > 0"}]}},
            "keyed":{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["k"],
                "items":{"type":"object","required":["k"],"properties":{"k":{"type":"string"},
                    "v":{"type":"integer",RULES:[{"rule":"self > 0"}]}}}},
            "map":{"type":"object","additionalProperties":{"type":"integer",RULES:[{"rule":"self > oldSelf"}]}}}}"#,
    );
    let keyed = r#"{"keyed":[{"k":"a","v":0}]}"#;
    for (old, new, rejected, ratcheted) in [
        (r#"{"plain":[0]}"#, r#"{"plain":[0],"map":{}}"#, "", "spec.plain[0]"),
        (r#"{"plain":[0]}"#, r#"{"plain":[0,1]}"#, "spec.plain[0]", ""),
        (keyed, r#"{"keyed":[{"k":"b","v":0},{"k":"a","v":0}]}"#, "spec.keyed[0].v", "spec.keyed[1].v"),
        (keyed, r#"{"keyed":[{"k":"a","v":-1}]}"#, "spec.keyed[0].v", ""),
        (r#"{"map":{"a":1,"b":1}}"#, r#"{"map":{"a":1,"b":2,"c":0}}"#, "spec.map[a]", ""),
    ] {
        let outcome = evaluate(&schema, Some(old), new, RUNTIME_BUDGET);
        let paths = |found: &[Violation]| found.iter().map(|found| found.path.clone()).collect::<String>();
        assert_eq!([paths(&outcome.violations), paths(&outcome.ratcheted)], [rejected, ratcheted], "{new}");
    }
}

#[test]
fn rules_stop_when_the_budget_is_used_up() {
    // The second rule has no cost, and must still not run without limit.
    for rule in ["self > 0", "true"] {
        let schema = schema(&format!(r#"{{"type":"array","items":{{"type":"integer",RULES:[{{"rule":"{rule}"}}]}}}}"#));
        assert!(!evaluate(&schema, None, "[1,1]", 4).is_out_of_budget);
        let outcome = evaluate(&schema, None, "[1,1,1,1,1,1,1]", 4);
        assert!(outcome.is_out_of_budget && outcome.violations.len() == 1, "{outcome:?}");
        assert!(lines(&outcome.violations).contains("running out of cost budget"));
    }
}

#[test]
fn rules_that_do_not_compile_leave_the_others_in_force() {
    let schema = schema(r#"{"type":"integer",RULES:[{"rule":"self.a"},{"rule":"self > 1"},{"rule":"("}]}"#);
    let described = schema.rule_faults().describe_uncompiled("s").unwrap();
    assert!(described.contains("[0].rule (and 1 more) does not compile") && !described.contains('\n'), "{described}");
    let outcome = evaluate(&schema, None, "1", RUNTIME_BUDGET);
    assert_eq!(lines(&outcome.violations), "spec: Invalid value: 1: failed rule: self > 1");
}

#[test]
fn a_rule_with_a_flag_that_go_lacks_is_a_fault_and_is_still_evaluated() {
    let schema = schema(r#"{"type":"string","maxLength":9,RULES:[{"rule":"self.matches('(?x)a b')"}]}"#);
    assert!(faults(&schema).ends_with("invalid or unsupported Perl syntax: `(?x`"), "{}", faults(&schema));
    for (value, violations) in [(r#""ab""#, 0), (r#""a b""#, 1)] {
        assert_eq!(evaluate(&schema, None, value, RUNTIME_BUDGET).violations.len(), violations);
    }
}
