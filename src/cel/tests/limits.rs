//! Expressions at the limits of size, depth, cost and memory.

use super::*;
use crate::EvalError;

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
    let source = format!("optional.of(1){}", ".optMap(x, x)".repeat(40));
    assert_errors(&[(&source, "ERROR: <input>:-1:0: expression node count exceeds limit: 250000")]);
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
