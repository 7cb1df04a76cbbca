//! Results, errors and costs of the language itself. `scripts/soak cel` compares many more with Kubernetes.

mod limits;

use std::sync::Arc;

use serde_json::{Value as Json, json};

use crate::types::DeclType;
use crate::{Activation, Budget, Composited, Env, RUNTIME_BUDGET, Type, Value, schema};

const SCHEMA: &str = r#"{"type": "object", "properties": {
    "name": {"type": "string"}, "long": {"type": "string"}, "absent": {"type": "string"}, "a-b": {"type": "integer"},
    "nothing": {"type": "string", "nullable": true}, "ratio": {"type": "number"},
    "port": {"x-kubernetes-int-or-string": true}, "data": {"type": "string", "format": "byte"},
    "wait": {"type": "string", "format": "duration"}, "day": {"type": "string", "format": "date"},
    "at": {"type": "string", "format": "date-time"}, "wrong": {"type": "integer"},
    "numbers": {"type": "array", "items": {"type": "integer"}}, "empty": {"type": "array", "items": {"type": "integer"}},
    "set": {"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"},
    "labels": {"type": "object", "additionalProperties": {"type": "string"}},
    "tables": {"type": "array", "items": {"type": "array", "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}}}}}"#;

const OBJECT: &str = r#"{"name": "web", "long": "a name of thirty-one characters", "a-b": 1, "nothing": null, "ratio": 2,
    "port": "http", "data": "aGk=", "wait": "2 days", "day": "2020-02-29", "at": "2020-02-29T01:00:00+01:00",
    "wrong": "1", "numbers": [1, 2, 3], "empty": [], "set": [1, 2], "labels": {"b": "2", "a": "1"},
    "tables": [[{"k": "a", "v": 1}, {"k": "b", "v": 2}], [{"k": "b", "v": 2}, {"k": "a", "v": 1}], [{"k": "a", "v": 3}]]}"#;

fn declaration() -> Arc<DeclType> {
    schema::declare(&serde_json::from_str(SCHEMA).unwrap(), "selfType", false).unwrap()
}

/// Evaluates with one object as the typed `self` and the dynamic `object`. Returns the result or error, and the cost.
fn run(source: &str) -> (Result<Json, String>, u64) {
    let decl = declaration();
    let object = serde_json::from_str(OBJECT).unwrap();
    let env = Env::new().variable("self", decl.cel_type.clone()).variable("object", Type::Dyn).mutation_types();
    let program = match env.compile(source) {
        Ok(program) => program,
        Err(error) => return (Err(error.to_string()), 0),
    };
    let mut activation = Activation::new();
    activation.bind("self", Value::typed(&object, &decl).unwrap());
    activation.bind("object", Value::json(&object));
    let mut budget = Budget::new(RUNTIME_BUDGET);
    let result = program.evaluate(&activation, &mut budget).and_then(|value| value.to_json());
    (result.map_err(|error| error.to_string()), budget.used())
}

fn assert_true(sources: &str) {
    for source in sources.lines().map(str::trim) {
        assert_eq!(run(source).0, Ok(Json::Bool(true)), "{source}");
    }
}

fn assert_errors(cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        let error = run(source).0.expect_err(source);
        assert_eq!(error.lines().next(), Some(*expected), "{source}");
    }
}

#[test]
fn literals_and_precedence() {
    assert_true(
        r#"1 + 2 * 3 - 4 / 2 % 3 == 5 && 10 - 3 - 2 == 5 && -(-1) == --1 && !!true
        -9223372036854775808 < 0 && 0xffu == 255u && .5 == 5e-1 && 1-1 == 0
        -0x8000000000000000 < 0 && 1in[1] && 1 - -1 == 2 && [-1][0] -1 == -2 && .self.name == 'web'
        true || false && false // a comment
        (false ? 1 : true ? 2 : 3) == 2
        '\x41\101\u0041\U00000041' == "AAAA" && r'\n'.size() == 2 && '''a'b''' == "a'b"
        b'\xff\377'.size() == 2 && '\xff' == 'ÿ' && b'ÿ'.size() == 2
        [1, 2,] == [1, 2] && {'a': 1,}.a == 1 && [,] == []"#,
    );
}

#[test]
fn syntax_errors_have_a_position() {
    assert_eq!(
        run("1 +\n self.name = 'a'").0.unwrap_err(),
        "ERROR: <input>:2:12: Syntax error: token recognition error at: '= '\n |  self.name = 'a'\n | ...........^"
    );
    assert_errors(&[
        ("'a'.contains('x'", "ERROR: <input>:1:17: Syntax error: missing ')' at '<EOF>'"),
        ("1 2", "ERROR: <input>:1:3: Syntax error: mismatched input '2' expecting <EOF>"),
        ("1 +", "ERROR: <input>:1:4: Syntax error: mismatched input '<EOF>' expecting expression"),
        ("true ? 1, 2", "ERROR: <input>:1:9: Syntax error: mismatched input ',' expecting ':'"),
        ("!-self", "ERROR: <input>:1:2: Syntax error: mismatched input '-' expecting expression"),
        ("[1][0] - 'é' - 1", "ERROR: <input>:1:8: found no matching overload for '_-_' applied to '(int, string)'"),
        ("'a", "ERROR: <input>:1:1: Syntax error: token recognition error at: ''a'"),
        ("self.", "ERROR: <input>:1:6: Syntax error: mismatched input '<EOF>' expecting IDENTIFIER"),
        ("9223372036854775808", "ERROR: <input>:1:1: invalid int literal"),
        ("namespace", "ERROR: <input>:1:1: reserved identifier: namespace"),
        ("has(self)", "ERROR: <input>:1:5: invalid argument to has() macro"),
        ("[1].all(1, true)", "ERROR: <input>:1:9: argument must be a simple name"),
        ("[1].all(i, i, true)", "ERROR: <input>:1:12: duplicate variable name: i"),
    ]);
}

#[test]
fn standard_functions() {
    assert_true(
        "dyn(1) == 1.0 && dyn(1u) == 1 && 1 < 1.5 && -1 < 0u && dyn('1') != 1 && 0.0 / 0.0 != 0.0 / 0.0
        'añb'.size() == 3 && 'ab'.contains('b') && 'ab'.startsWith('a') && 'ab'.matches('^a' + '.$')
        2 in [1, 2] && dyn(2.0) in [1, 2] && 'a' in {'a': 1} && !([1] in [[2]]) && {1: 'a'}[dyn(1u)] == 'a'
        int('-7') == -7 && int(1.9) == 1 && uint(1) == 1u && double('1e3') == 1000.0 && bool('T')
        string(1e6) == '1e+06' && string(0.5) == '0.5' && string(b'a') == 'a' && string(duration('90.5s')) == '90.5s'
        type(1) == int && type(object.numbers) == list && type(null) == null_type && type(int) == type
        duration('1h30m') == duration('5400s') && duration('-1.5h').getMinutes() == -90
        timestamp('2020-03-01T00:00:00Z') - timestamp('2020-02-28T00:00:00Z') == duration('48h')
        string(timestamp('9999-12-31T23:59:59.5Z')) == '9999-12-31T23:59:59.5Z'
        timestamp('2020-07-01T00:30:00Z').getHours('Europe/Berlin') == 2 && timestamp(0).getFullYear('-00:30') == 1969
        timestamp(0).getDayOfWeek() == 4 && timestamp(0).getDate() == 1 && timestamp(0).getDayOfYear() == 0
        'A'.matches(r'(?)^\\101\\0?$')
        'añb ñ'.findAll('ñ.?') == ['ñb', 'ñ'] && 'baañ'.findAll('a*') == ['', 'aa', '']",
    );
}

#[test]
fn run_time_errors() {
    assert_errors(&[
        ("9223372036854775807 + 1", "integer overflow"),
        ("0u - 1u", "unsigned integer overflow"),
        ("1 / 0", "division by zero"),
        ("1 % 0", "modulus by zero"),
        ("self.absent", "no such key: absent"),
        ("self.numbers[3]", "index out of bounds: 3"),
        ("self.wrong", "invalid data, expected int, got string"),
        ("object.name + 1", "no such overload"),
        ("object.labels + 1", "no such overload: _+_"),
        ("int(object.labels)", "no such overload: int(map)"),
        ("int(self.name)", "type conversion error from 'string' to 'int'"),
        ("timestamp(253402300799) + duration('1s')", "timestamp overflow"),
        ("timestamp(0).getHours('Mars')", "unknown time zone Mars"),
        ("'a'.find('x++')", "error parsing regexp: invalid nested repetition operator: `++`"),
        ("'a'.matches(self.name + ')')", "error parsing regexp: unexpected ): `web)`"),
        ("optional.none().value()", "optional.none() dereference"),
        ("[1, 2].transformMapEntry(i, v, {0: v})", "insert failed: key 0 already exists"),
        ("object.name.all(x, true)", "got 'types.String', expected iterable type"),
        ("object.name.all(i, x, true)", "unsupported comprehension range type: types.String"),
        ("true && 1 / 0 > 0", "division by zero"),
        ("[1, 0].exists_one(x, 1 / x > 0)", "division by zero"),
    ]);
}

#[test]
fn decisive_operand_absorbs_errors() {
    assert_true(
        "1 / 0 > 0 || true
        !(1 / 0 > 0 && false)
        [0, 1].exists(x, 1 / x > 0) && ![0, 1].all(x, 1 / x > 1)",
    );
}

#[test]
fn macros_and_optionals() {
    assert_true(
        "self.numbers.map(x, x > 1, x * 2) == [4, 6] && self.numbers.filter(x, x != 2) == [1, 3]
        self.numbers.exists_one(x, x == 2) && !self.numbers.existsOne(i, v, v > i)
        [1, 2].all(x, [3].all(y, [5].all(x, x > y)) && x < 3)
        self.labels.map(k, k) == ['a', 'b'] && {'b': 1, 'a': 2}.transformList(k, v, v) == [2, 1]
        self.numbers.transformMap(i, v, i > 0, v) == {1: 2, 2: 3} && self.numbers.sortBy(x, -x) == [3, 2, 1]
        has(self.name) && !has(self.absent) && !has(self.nothing) && has(object.nothing) && !has(object.?a.b)
        self.?absent.orValue('x') == 'x' && object.?labels.a.value() == '1' && !self.numbers[?3].hasValue()
        self.?name.optMap(n, n.size()).value() == 3 && !self.?name.optFlatMap(n, self.labels[?n]).hasValue()
        optional.of([1]).optMap(x, x.map(x, x + 1)).value() == [2] && optional.of(1).optMap(x, [2].all(y, x < y)).value()
        [?self.?absent, ?self.?name] == ['web'] && {?'a': optional.ofNonZeroValue('')} == {}",
    );
}

#[test]
fn schema_decides_how_json_is_read() {
    assert_true(
        "self.a__dash__b == 1 && object['a-b'] == 1 && type(self.ratio) == double && type(object.ratio) == int
        self.port == 'http' && self.data == b'hi' && self.wait == duration('48h') && self.day == self.at
        self.set == [2, 1] && self.numbers != [3, 2, 1] && (self.set + [2, 3]).size() == 3
        [] + self.set == [2, 1] && optional.ofNonZeroValue([] + self.empty).hasValue()
        optional.ofNonZeroValue(self.empty.distinct()).hasValue() && optional.ofNonZeroValue(self.empty.sort()).hasValue()
        !optional.ofNonZeroValue(self.empty.sortBy(x, x)).hasValue()
        !self.?empty.optFlatMap(list, optional.ofNonZeroValue(list)).hasValue()
        self.tables[0] == self.tables[1] && object.tables[0] != object.tables[1]
        (self.tables[0] + self.tables[2]).map(row, row.v) == [3, 2]",
    );
}

#[test]
fn costs_follow_cel_go() {
    for (source, cost) in [
        ("[1, 2].size() + int('1')", 2),
        ("self.name == 'web'", 3),
        ("self.long == self.long", 8),
        ("self.long + self.long", 11),
        ("object.long + object.long", 5),
        ("has(self.name)", 1),
        ("has((true ? self.labels : {}).a)", 1),
        ("self.name in ['a', 'b']", 2),
        ("1 in self.numbers", 5),
        ("self.labels[self.name]", 4),
        ("true ? self.name : self.long", 1),
        ("self.?absent.orValue('')", 1),
        ("self.long.matches('^[a-z -]+$')", 14),
        ("self.numbers.all(x, x > 0)", 18),
        ("self.numbers.exists(x, x == 1)", 12),
        ("self.numbers.exists_one(x, x == 1)", 12),
        ("self.numbers.map(x, x)", 42),
        ("{'a': [self.name]}", 42),
    ] {
        assert_eq!(run(source).1, cost, "{source}");
    }
}

#[test]
fn shadowed_variable_of_opt_map_costs_as_much_as_an_unused_one() {
    for body in ["[1].all(y, y > 0)", "[1].all(i, y, y > 0)", "optional.of(1).optMap(y, y)"] {
        let with_variable = |name: &str| run(&format!("self.?name.optMap({name}, {body})"));
        assert_eq!(with_variable("y"), with_variable("unused"), "{body}");
    }
}

#[test]
fn struct_literals_convert_to_json() {
    let apply = "Object{metadata: Object.metadata{labels: {'a': self.name}, ?name: self.?absent}, items: [1.0]}";
    assert_eq!(run(apply).0, Ok(json!({ "metadata": { "labels": { "a": "web" } }, "items": [1] })));
    let patch = "[JSONPatch{op: 'add', path: '/a', value: object.labels}]";
    assert_eq!(run(patch).0, Ok(json!([{ "op": "add", "path": "/a", "value": { "a": "1", "b": "2" } }])));
    assert_errors(&[("JSONPatch{op: object.ratio}", "unexpected type int for JSONPatchType 'op' field")]);

    let program = Env::new().mutation_types().compile("Object{spec: [Object.status{}]}").unwrap();
    let error = program.evaluate(&Activation::new(), &mut Budget::new(1000)).unwrap().check_type_names().unwrap_err();
    assert!(error.starts_with(r#"unexpected type name "Object.status", expected "Object.spec""#), "{error}");
}

/// Compiles variables named `v0`, `v1` and so on, each of which may read the earlier ones.
fn compile_variables(sources: &[impl AsRef<str>]) -> (Env, Vec<Composited>) {
    let fields = (0..sources.len()).map(|index| (format!("v{index}"), Type::Dyn)).collect();
    let env = Env::new().composited("variables", fields);
    let variables = sources.iter().enumerate().map(|(index, source)| Composited {
        name: format!("v{index}"),
        program: env.compile(source.as_ref()).map_err(|_| "invalid".into()),
    });
    let variables = variables.collect();
    (env, variables)
}

#[test]
fn composited_variables_are_lazy_and_charged_once() {
    let (env, variables) = compile_variables(&["[1, 2].map(x, x)", "variables.v0[1]", "1 / 0", "("]);
    let programs = ["variables.v1 + variables.v1", "variables.v1", "variables.v2", "variables.v3"];
    let programs = programs.map(|source| env.compile(source).unwrap());
    let mut activation = Activation::new();
    activation.set_composited("variables", &variables);
    let outcomes = programs.each_ref().map(|program| {
        let mut budget = Budget::new(RUNTIME_BUDGET);
        let outcome = program.evaluate(&activation, &mut budget);
        (outcome.map_or_else(|error| error.to_string(), |value| value.to_string()), budget.used())
    });
    let expected = [
        ("4", 35),
        ("2", 2),
        (r#"composited variable "v2" fails to evaluate: division by zero"#, 3),
        (r#"composited variable "v3" fails to compile: invalid"#, 2),
    ];
    assert_eq!(outcomes, expected.map(|(text, cost)| (text.to_owned(), cost)));
}

#[test]
fn unchecked_program_dispatches_at_run_time() {
    let program = Env::new().compile_unchecked("x.?a.orValue(size(x)) + y").unwrap();
    assert!(program.uses("y") && program.selects("x", "a") && !program.selects("y", "a"));
    let object = json!({ "b": 0 });
    let mut activation = Activation::new();
    activation.bind("x", Value::json(&object));
    let error = program.evaluate(&activation, &mut Budget::new(100)).unwrap_err();
    assert_eq!(error.to_string(), "no such attribute(s): y");
    activation.bind("y", Value::Int(2));
    assert_eq!(program.evaluate(&activation, &mut Budget::new(100)).unwrap().as_int(), Some(3));
}

#[test]
fn double_accepts_an_underscore_only_between_digits() {
    assert_eq!(run("double('1_0') == 10.0 && double('1.2_5e0_1') == 12.5").0, Ok(json!(true)));
    for text in ["_1", "1_", "1__0", "1_.0", "1e_1", "i_nf"] {
        assert!(run(&format!("double('{text}')")).0.is_err(), "{text}");
    }
}

#[test]
fn regex_flags_that_go_lacks_fail_only_validation() {
    for (pattern, is_valid) in [("(?x)a b", false), ("(?iR:ab)", false), (r"(?i)\bAB", true), (r"ab|\(?x|[(?x)]", true)]
    {
        let source = format!("'ab'.matches(r'{pattern}')");
        assert_eq!(Env::new().compile(&source).unwrap().check_regex_flags().is_ok(), is_valid, "{pattern}");
        assert_eq!(run(&source).0, Ok(json!(true)), "{pattern}");
    }
}
