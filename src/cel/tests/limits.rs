//! Expressions at the limits of size, depth, cost and memory.

use super::*;
use crate::EvalError;
use crate::pattern::{Patterns, TOO_MUCH_WORK};

const COST_LIMIT: &str = "operation cancelled: actual cost limit exceeded";

/// Runs on an eighth of a node thread's stack, or on a whole one in a debug build, whose frames are much larger.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    let size = if cfg!(debug_assertions) { 2 << 20 } else { 256 << 10 };
    std::thread::Builder::new().stack_size(size).spawn(test).unwrap().join().unwrap();
}

/// The text before, inside and after each level.
const NESTINGS: [(&str, &str, &str); 12] = [
    ("(", "1", ")"),
    ("", "1", " + 1"),
    ("-(", "1", ")"),
    ("dyn([", "object", "][0])"),
    ("{1: ", "object", "}[1]"),
    ("false ? 1 : ", "1", ""),
    ("true && (false || (", "true", "))"),
    ("[1].all(x, ", "true", ")"),
    ("[1].map(x, true, ", "1", ")[0]"),
    ("{1: 1}.transformMap(k, v, ", "1", ")[1]"),
    ("", "'a'", ".replace('a', 'a')"),
    ("[0][", "0", "]"),
];

#[test]
fn deepest_accepted_expressions_fit_the_stack() {
    on_small_stack(|| {
        for (before, inside, after) in NESTINGS {
            let nest = |levels: usize| run(&format!("{}{inside}{}", before.repeat(levels), after.repeat(levels))).0;
            let is_refused = |levels: usize| nest(levels).is_err_and(|error| error.contains("recursion"));
            let first_refused = (0..=260).collect::<Vec<_>>().partition_point(|levels| !is_refused(*levels));
            assert!((50..=251).contains(&first_refused), "{before}{inside}{after}: {first_refused}");
            assert_eq!(nest(first_refused - 1).err(), None, "{before}{inside}{after}");
            assert!(is_refused(99_000 / (before.len() + after.len())), "{before}{inside}{after}");
        }
    });
}

#[test]
fn wide_expressions_are_accepted_up_to_the_size_limit() {
    on_small_stack(|| {
        assert_eq!(run(&format!("{}true", "false||".repeat(14_000))).0, Ok(json!(true)));
        assert_eq!(run(&format!("{}true", "!".repeat(99_996))).0, Ok(json!(true)));
        let too_long = "ERROR: <input>:-1:0: expression code point size exceeds limit: size: 100001, limit 100000";
        assert_errors(&[(&"é".repeat(100_001), too_long)]);
    });
}

#[test]
fn macro_expansion_is_limited() {
    let chain = |start: &str, calls: usize| format!("optional.of({start}){}", ".optMap(x, x)".repeat(calls));
    assert_eq!(run(&chain("1", 4)).0, Ok(json!(1)));
    let refused = "ERROR: <input>:-1:0: macro expansion exceeds limit: too many chained optMap or optFlatMap calls";
    let long = format!("'{}'", "a".repeat(10_000));
    assert_errors(&[(&chain("1", 40), refused), (&chain("1", 10), refused), (&chain(&long, 10), refused)]);
}

/// Evaluates with a typed `self` that has the given properties, and a hundredth of the budget of one evaluation.
fn run_on(properties: &Json, object: &Json, source: &str) -> Result<Option<bool>, EvalError> {
    let decl = schema::declare(&json!({"type": "object", "properties": properties}), "selfType", false).unwrap();
    let program = Env::new().variable("self", decl.cel_type.clone()).compile(source).unwrap();
    let mut activation = Activation::new();
    activation.bind("self", Value::typed(object, &decl).unwrap());
    program.evaluate(&activation, &mut Budget::new(10_000)).map(|value| value.as_bool())
}

#[test]
fn decoding_of_bytes_is_charged() {
    let bytes = json!({"type": "string", "format": "byte"});
    let properties =
        json!({"l": {"type": "array", "items": bytes}, "m": {"type": "object", "additionalProperties": bytes}});
    let text = "AAAA".repeat(20_000);
    let object = json!({"l": [text], "m": {"a": text}});
    for test in [
        "'a' in self.m",
        "!(b'' in self.l)",
        "self.l.first().hasValue()",
        "self.l.last().hasValue()",
        "self.l.slice(0, 1).size() == 1",
        "[self.l].flatten().size() == 1",
    ] {
        let repeat = |count: usize| run_on(&properties, &object, &format!("lists.range({count}).all(i, {test})"));
        assert_eq!([repeat(2), repeat(100)], [Ok(Some(true)), Err(EvalError::OutOfBudget)], "{test}");
    }
}

#[test]
fn long_durations_are_not_parsed() {
    let properties = json!({"d": {"type": "string", "format": "duration"}});
    let read = |parts: usize| run_on(&properties, &json!({"d": "1s".repeat(parts)}), "self.d > duration('1s')");
    assert_eq!(read(128), Ok(Some(true)));
    assert!(read(129).unwrap_err().to_string().starts_with("Invalid duration"));
}

#[test]
fn regular_expressions_from_objects_are_charged_before_compilation() {
    let properties = json!({"p": {"type": "string"}});
    let matches = |pattern: &str| run_on(&properties, &json!({"p": pattern}), "matches('b', self.p)");
    for cheap in [r"(?i)[A-Z]\S*[^a]?", r"[B-\x{10ffff}]", r"\pL"] {
        assert_eq!(matches(cheap), Ok(Some(true)), "{cheap}");
    }
    for costly in [r"(?i)[B-\x{10ffff}]", r"(?i:[a\W])", r"(?i)\p{Any}", "(?i)[a[:^alpha:]]", &r"\pL".repeat(100)] {
        assert_eq!(matches(costly), Err(EvalError::OutOfBudget), "{costly}");
    }
    assert_eq!(matches(&"a".repeat(200_000)), Err(EvalError::CostLimit));
}

#[test]
fn constant_regular_expressions_are_charged_before_compilation() {
    let characters = |count: u32| (0..count).filter_map(|at| char::from_u32(0x1_0000 + 2 * at)).collect::<String>();
    let folded = format!("(?i){}", r"[B-\x{10ffff}]".repeat(100));
    let wide_class = format!("[{}]", characters(20_000));
    let many_classes = format!("{}{}", characters(600), ".".repeat(10_000));
    for pattern in [folded, wide_class, many_classes] {
        for function in ["matches", "find", "findAll"] {
            let error = Env::new().compile(&format!("'a'.{function}(r'{pattern}')")).unwrap_err().to_string();
            assert!(error.ends_with(TOO_MUCH_WORK), "{function}: {error}");
        }
    }
}

#[test]
fn constant_regular_expressions_share_a_limit_that_failures_use_too() {
    let mut patterns = Patterns::with_work_limit(6 << 20);
    let mut compile = |pattern: &str| {
        let compiled = Env::new().compile_with(&format!("'a'.matches('{pattern}')"), &mut patterns);
        compiled.err().map_or_default(|error| error.to_string())
    };
    assert_eq!(compile("known"), "");
    assert!(compile("(").contains("invalid matches argument"));
    assert!(compile("((a{1000}){1000}){1000}").contains("invalid matches argument"));
    assert!(compile("((b{1000}){1000}){1000}").ends_with(TOO_MUCH_WORK));
    assert!(compile("new").ends_with(TOO_MUCH_WORK));
    assert_eq!(compile("known"), "");
}

#[test]
fn null_field_does_not_hide_another_field_from_equality() {
    let text = json!({"type": "string", "nullable": true});
    let part = json!({"type": "object", "properties": {"a": text, "b": text}});
    let properties = json!({"new": part, "old": part});
    for (old, expected) in [(json!({"b": "x"}), false), (json!({"b": null}), true), (json!({"a": null}), true)] {
        let object = json!({"new": {"a": null}, "old": old});
        for source in ["dyn(self.new) == self.old", "dyn(self.old) == self.new"] {
            assert_eq!(run_on(&properties, &object, source), Ok(Some(expected)), "{source}: {object}");
        }
    }
}

#[test]
fn cost_limit_is_not_absorbed() {
    let expensive = "[lists.range(2000)].all(l, l.all(x, x in l))";
    for wrapper in ["_ || true", "_ && false", "[0, 1].exists(y, y == 1 || _)", "_ != true"] {
        let (result, cost) = run(&wrapper.replace('_', expensive));
        assert_eq!(result, Err(COST_LIMIT.into()), "{wrapper}");
        assert!((1_000_001..=1_002_000).contains(&cost), "{cost}");
    }
}

#[test]
fn shared_budget_stops_an_evaluation() {
    let program = Env::new().compile("[1, 2, 3].all(x, x > 0) || true").unwrap();
    let mut budget = Budget::new(32);
    let mut evaluate = || program.evaluate(&Activation::new(), &mut budget).err();
    assert_eq!([evaluate(), evaluate(), evaluate()], [None, None, Some(EvalError::OutOfBudget)]);
}

#[test]
fn work_that_kubernetes_does_not_charge_is_limited() {
    let doubled = |start: &str, step: &str| format!("[{start}]{}", format!(".map(x, dyn({step}))").repeat(50));
    for source in [
        doubled("dyn('abcd')", "x + x"),
        doubled("dyn([1])", "x + x"),
        doubled("dyn(1)", "[x, x]") + ".all(x, x == x)",
        format!("[lists.range(2000)].all(l, l.all(x, l.filter(y, {}false) == []))", "false && ".repeat(500)),
    ] {
        let (result, cost) = run(&source);
        assert_eq!(result, Err(COST_LIMIT.into()), "{source}");
        assert!(cost < 10_000, "{cost}");
    }
}

#[test]
fn nesting_of_values_is_limited() {
    let step = format!(".map(x, dyn({}x{}))", "[".repeat(10), "]".repeat(10));
    assert_errors(&[(&format!("[dyn(1)]{}", step.repeat(20)), "value nesting exceeds limit: 100")]);
}

#[test]
fn chains_and_cycles_of_variables_fit_the_stack() {
    on_small_stack(|| {
        let chain = (0..300).map(|index| format!("[1].map(x, variables.v{})[0]", (index + 1) % 300));
        for sources in [chain.collect(), vec!["variables.v0".to_owned()], vec!["dyn(variables)".to_owned()]] {
            let (env, variables) = compile_variables(&sources);
            let program = env.compile("variables.v0").unwrap();
            let mut activation = Activation::new();
            activation.set_composited("variables", &variables);
            let error = program.evaluate(&activation, &mut Budget::new(RUNTIME_BUDGET)).unwrap_err().to_string();
            assert!(error.ends_with("max recursion depth exceeded"), "{error}");
        }
    });
}
