//! The types that expressions get, and the errors of those that have none.

use serde_json::json;

use crate::Env;
use crate::schema::{declare, escape};
use crate::types::Type;

fn env() -> Env {
    let string = json!({"type": "string"});
    let item = json!({"type": "object", "properties": {"name": string}});
    let schema = json!({"type": "object", "properties": {
        "count": {"type": "integer"},
        "port": {"x-kubernetes-int-or-string": true},
        "since": {"type": "string", "format": "date-time"},
        "namespace": string,
        "x-y": {"type": "number"},
        "labels": {"type": "object", "additionalProperties": string},
        "items": {"type": "array", "items": item},
        "others": {"type": "array", "items": item},
        "free": {"x-kubernetes-preserve-unknown-fields": true},
    }});
    let declared = declare(&schema, "T", true).unwrap();
    Env::new().variable("self", declared.cel_type.clone()).variable("any", Type::Dyn).variable("a.b", Type::Int)
}

/// Returns the expression's type, or the first line of its error without the position.
fn outcome(env: &Env, source: &str) -> String {
    match env.compile(source) {
        Ok(program) => program.result_type().to_string(),
        Err(error) => error.to_string().lines().next().unwrap().splitn(3, ": ").last().unwrap().to_owned(),
    }
}

#[test]
fn checker_infers_types() {
    let env = env();
    for (source, expected) in [
        ("self.count + a.b", "int"),
        ("self.port", "dyn"),
        ("self.since - self.since", "duration"),
        ("self.namespace + self.__namespace__ + self.metadata.name", "string"),
        ("self.x__dash__y < 1", "bool"),
        ("self.items.map(i, i.name)", "list(string)"),
        ("self.items.filter(i, true)", "list(T.items.@idx)"),
        ("self.labels.transformMap(k, v, size(v))", "map(string, int)"),
        ("self.?labels.a", "optional_type(string)"),
        ("self.items[?0].name.orValue('')", "string"),
        ("self.items[0] == null", "bool"),
        ("[]", "list(dyn)"),
        ("[] + [1]", "list(int)"),
        ("[?optional.of(1), 2]", "list(int)"),
        ("true ? any : 1", "dyn"),
        ("any + any", "dyn"),
        ("any + 1", "int"),
        ("type(self.port) == string", "bool"),
        ("type(ip('::1')) == net.IP", "bool"),
        ("[1].all(self, self > 0)", "bool"),
        ("'%s %d'.format(['a', 1])", "string"),
    ] {
        assert_eq!(outcome(&env, source), expected, "{source}");
    }
}

#[test]
fn checker_errors_have_upstream_texts() {
    let env = env();
    for (source, expected) in [
        ("self.count > '1'", "found no matching overload for '_>_' applied to '(int, string)'"),
        ("self.count == 1.0", "found no matching overload for '_==_' applied to '(int, double)'"),
        ("self.count == null", "found no matching overload for '_==_' applied to '(int, null)'"),
        ("self.count.startsWith('a')", "found no matching overload for 'startsWith' applied to 'int.(string)'"),
        (
            "self.items[0] == self.others[0]",
            "found no matching overload for '_==_' applied to '(T.items.@idx, T.others.@idx)'",
        ),
        ("self.free", "undefined field 'free'"),
        ("has(self.metadata.labels)", "undefined field 'labels'"),
        ("self.count.a", "type 'int' does not support field selection"),
        ("missing", "undeclared reference to 'missing' (in container '')"),
        ("jsonpatch.escapeKey('a')", "undeclared reference to 'jsonpatch.escapeKey' (in container '')"),
        ("Object{}", "undeclared reference to 'Object' (in container '')"),
        ("true && 1", "expected type 'bool' but found 'int'"),
        ("[1, 'a']", "expected type 'int' but found 'string'"),
        ("{'a': 1, 'b': any}", "expected type 'int' but found 'dyn'"),
        ("[?1]", "expected type 'optional_type(int)' but found 'int'"),
        (
            "self.count.all(i, true)",
            "expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)",
        ),
        ("'a'.matches('(')", "invalid matches argument"),
        ("duration('1 day')", "invalid duration argument"),
        ("duration(5)", "invalid duration argument"),
        ("timestamp('2020')", "invalid timestamp argument"),
        (
            "'%d'.format(['a'])",
            "error during formatting: decimal clause can only be used on integers, was given string",
        ),
        ("'%s%%'.format([1, 2])", "too many arguments supplied to string.format (expected 1, got 2)"),
        ("'%s %s'.format([1])", "index 1 out of range"),
    ] {
        assert_eq!(outcome(&env, source), expected, "{source}");
    }
}

#[test]
fn checker_errors_point_at_the_source() {
    let expected = "ERROR: <input>:1:5: undefined field 'z'\n | self.z == 100\n | ....^";
    assert_eq!(env().compile("self.z == 100").unwrap_err().to_string(), expected);
}

#[test]
fn checker_knows_mutation_types() {
    let env = env().mutation_types();
    for (source, expected) in [
        ("Object{spec: Object.spec{replicas: 1}}", "Object"),
        ("[JSONPatch{op: 'add', path: jsonpatch.escapeKey('a'), value: 1}]", "list(JSONPatch)"),
        ("JSONPatch{op: 1}", "expected type of field 'op' is 'string' but provided type is 'int'"),
        ("JSONPatch{to: 'a'}", "undefined field 'to'"),
        ("int{}", "'int' is not a message type"),
    ] {
        assert_eq!(outcome(&env, source), expected, "{source}");
    }
}

#[test]
fn checker_rejects_exponential_types() {
    let source = format!("[1]{}", ".map(a, {a: a})".repeat(40));
    assert_eq!(outcome(&env(), &source), "expression is too complex to type check");
    let wide = format!("[{}]", vec!["1 < self.count"; 2000].join(","));
    assert_eq!(outcome(&env(), &wide), "list(bool)");
}

#[test]
fn property_names_are_escaped() {
    for (name, expected) in [
        ("plain_name", Some("plain_name")),
        ("if", Some("__if__")),
        ("a.b/c-d__e", Some("a__dot__b__slash__c__dash__d__underscores__e")),
        ("1a", None),
        ("a b", None),
        ("", None),
    ] {
        assert_eq!(escape(name).as_deref(), expected, "{name}");
    }
}
