//! Any text as a CEL expression: compilation, estimation and evaluation end within their limits, and repeat exactly.
#![no_main]

use std::sync::{Arc, LazyLock};

use serde_json::Value as Json;
use shoal_cel::types::DeclType;
use shoal_cel::{Activation, Budget, Env, EvalError, Patterns, Program, Type, Value, schema};

/// Small enough for many inputs a second.
const BUDGET: u64 = 20_000;

const SCHEMA: &str = r#"{"type":"object","properties":{"s":{"type":"string","maxLength":9},"n":{"type":"integer"},
"t":{"type":"string","format":"date-time"},"m":{"type":"object","additionalProperties":{"type":"number"}},
"l":{"type":"array","x-kubernetes-list-type":"set","items":{"type":"string"}}}}"#;

const OBJECT: &str = r#"{"s":"añb","n":3,"t":"2020-02-29T00:00:00Z","m":{"a":1,"b":0.5},"l":["a","b"]}"#;

const SEEDS: [&str; 12] = [
    "self.l.all(x, x in self.m && self.m[x] > 0.0) || has(object.a.b) ? -self.n % 2 : 0x1 / int('3')",
    "self.l.map(x, x != '', x + self.s).filter(x, x.matches('^a[^b]{1,2}')).exists_one(i, x, x.size() > i)",
    "self.m.transformMapEntry(k, v, {uint(v + 2.5e0): [k]}) == {1u: [r'\\'], ?2u: optional.of([string(b'\\x41')])}",
    "object.?m.c.or(self.m[?'a']).optMap(x, type(x) == double).orValue(false)",
    "(self.t - duration('1h2.5s')).getDayOfYear('Europe/Berlin') < int(timestamp(0))",
    "'%s %.2f %x'.format([self.l, 1.5, self.s]).replace('a', 'bb').split(' ', 2).join().substring(1).findAll('b*')",
    "lists.range(9).sortBy(x, -x).slice(1, 3).reverse().distinct().sum() + [[1], [2]].flatten().max()",
    "sets.intersects(self.l + ['c'], object.l) && self.l == ['b', 'a']",
    "url('https://a:1/b?c=d').getQuery().c[0] == string(cidr('10.0.0.0/8').masked().containsIP(ip('::1')))",
    "quantity('1.5Gi').add(1).isGreaterThan(quantity('1e3')) && semver('v1.2', true).major() == 1",
    "format.dns1123Label().validate(self.s).value()",
    "[JSONPatch{op: 'add', path: jsonpatch.escapeKey('a/b'), value: Object.spec{a: \"\\u00e9\"}}] // comment",
];

static INPUT: LazyLock<(Arc<DeclType>, Json)> = LazyLock::new(|| {
    let parse = |text| serde_json::from_str(text).expect("the constant is JSON");
    (schema::declare(&parse(SCHEMA), "selfType", false).expect("the schema has a type"), parse(OBJECT))
});

fn evaluate(program: &Program) -> (Result<String, EvalError>, u64) {
    let (decl, object) = &*INPUT;
    let mut activation = Activation::new();
    activation.bind("self", Value::typed(object, decl).expect("the object fits the schema"));
    activation.bind("object", Value::json(object));
    let mut budget = Budget::new(BUDGET);
    let outcome = program.evaluate(&activation, &mut budget);
    assert!(outcome.is_err() || budget.used() <= BUDGET);
    (outcome.map(|value| value.to_string()), budget.used())
}

fn run(bytes: &[u8]) {
    let Ok(source) = std::str::from_utf8(bytes) else { return };
    let decl = &INPUT.0;
    let env = Env::new().variable("self", decl.cel_type.clone()).variable("object", Type::Dyn).mutation_types();
    if let Ok(checked) = env.check(source) {
        checked.estimated_cost(Some(decl));
        if let Ok(program) = env.plan(&checked, &mut Patterns::default()) {
            assert_eq!(evaluate(&program), evaluate(&program));
        }
    }
    // Without the checker, every function receives operands of every type.
    if let Ok(program) = env.compile_unchecked(source) {
        drop(evaluate(&program));
    }
}

/// The deepest valid expression does not fit the main thread's small stack in an instrumented build.
fn run_on_node_stack(bytes: &[u8]) {
    let stack = shoal_fuzz::decoder_stack(2 << 20);
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(stack).spawn_scoped(scope, || run(bytes)).expect("a thread starts");
    });
}

shoal_fuzz::target!(seeds: SEEDS, |bytes| run_on_node_stack(bytes));
