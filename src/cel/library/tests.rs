//! Results, errors, costs and limits of the libraries.

use std::cell::RefCell;

use super::authz;
use crate::authorizer::{AccessCheck, AccessDecision, Authorizer};
use crate::types::Type;
use crate::{Activation, Budget, Env, EvalError, RUNTIME_BUDGET, Value};

/// Allows `get`, fails for `fail`, and returns the attributes as the reason.
#[derive(Default)]
struct Recorder(RefCell<Vec<AccessCheck>>);

impl Authorizer for Recorder {
    fn authorize(&self, check: &AccessCheck) -> AccessDecision {
        self.0.borrow_mut().push(check.clone());
        let AccessCheck { service_account, verb, group, resource, subresource, namespace, name, .. } = check;
        let user = match service_account {
            Some((namespace, name)) => format!("system:serviceaccount:{namespace}:{name}"),
            None => "user".into(),
        };
        let reason = format!("{user}|{verb}||{group}|{resource}|{subresource}|{namespace}|{name}");
        AccessDecision { allowed: verb == "get", reason, error: (verb == "fail").then(|| "failed".into()) }
    }
}

/// Returns `RESULT @ COST`. The variable `large` is a string of 100,000 bytes.
fn evaluate(expression: &str, authorizer: &Recorder) -> Result<String, EvalError> {
    let env = Env::new()
        .variable("large", Type::String)
        .variable("authorizer", Type::Opaque(authz::AUTHORIZER_TYPE))
        .variable("authorizer.requestResource", Type::Opaque(authz::RESOURCE_CHECK_TYPE))
        .mutation_types();
    let program = env.compile(expression).unwrap_or_else(|error| panic!("{error}"));
    let mut activation = Activation::new();
    activation.bind("large", Value::from("a".repeat(100_000)));
    activation.bind("authorizer", authz::authorizer());
    let request = AccessCheck { resource: "pods".into(), name: "web".into(), ..AccessCheck::default() };
    activation.bind("authorizer.requestResource", authz::request_resource(request));
    activation.set_authorizer(authorizer);
    let mut budget = Budget::new(RUNTIME_BUDGET);
    let value = program.evaluate(&activation, &mut budget)?;
    let result = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Ok(format!("{result} @ {}", budget.used()))
}

#[test]
fn libraries_match_kubernetes() {
    let mut failures = Vec::new();
    for line in include_str!("cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (expression, expected) = line.split_once(" => ").unwrap();
        let outcome = evaluate(expression, &Recorder::default()).unwrap_or_else(|error| format!("error: {error}"));
        if outcome != expected {
            failures.push(format!("{line}\n  got {outcome}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn huge_results_are_refused_before_allocation() {
    let doubled = format!("[[large]]{}", ".map(x, [x, x])".repeat(40));
    for expression in [
        "large.replace('a', large)".to_owned(),
        "lists.range(9223372036854775807)".to_owned(),
        "lists.range(2000).map(i, '').join(large)".to_owned(),
        "lists.range(2000).map(i, large.split('')).size()".to_owned(),
        format!("('{}' + '').format(lists.range(1000).map(i, large))", "%s".repeat(1000)),
        format!("{doubled}.flatten(50)"),
        format!("{doubled}.indexOf(dyn(1))"),
    ] {
        assert_eq!(evaluate(&expression, &Recorder::default()), Err(EvalError::CostLimit), "{expression}");
    }
}

#[test]
fn extensions_outside_kubernetes_do_not_compile() {
    for expression in ["math.abs(1)", "base64.encode(b'')", "cel.bind(x, 1, x)", "jsonpatch.escapeKey('a')"] {
        let error = Env::new().compile(expression).unwrap_err().to_string();
        assert!(error.contains("undeclared reference"), "{error}");
    }
}

#[test]
fn escape_key_escapes_a_json_pointer() {
    assert_eq!(evaluate("jsonpatch.escapeKey('a/b~1')", &Recorder::default()).unwrap(), "a~1b~01 @ 1");
}

#[test]
fn extreme_quantities_take_bounded_time() {
    for expression in [
        "quantity('1e2000000000').add(1).isGreaterThan(quantity('9e1999999999'))",
        "quantity('1e-2000000000') == quantity('1n')",
        "quantity(large.replace('a', '9')).add(quantity(large.replace('a', '9'))).isGreaterThan(quantity('1e100000'))",
    ] {
        assert!(evaluate(expression, &Recorder::default()).unwrap().starts_with("true"), "{expression}");
    }
}

#[test]
fn sort_puts_nan_last() {
    let sorted = "'%s'.format([[2.0, 0.0 / 0.0, 1.0].sort()])";
    assert!(evaluate(sorted, &Recorder::default()).unwrap().starts_with(r#"[1.000000, 2.000000, "NaN"]"#));
}

#[test]
fn authorizer_receives_the_request_resource_and_selectors() {
    let recorder = Recorder::default();
    evaluate("authorizer.requestResource.fieldSelector('a=b').labelSelector('c').check('get').allowed()", &recorder)
        .unwrap();
    let expected = AccessCheck {
        verb: "get".into(),
        resource: "pods".into(),
        name: "web".into(),
        field_selector: "a=b".into(),
        label_selector: "c".into(),
        ..AccessCheck::default()
    };
    assert_eq!(recorder.0.take(), [expected]);
}

#[test]
fn third_access_check_never_reaches_the_authorizer() {
    let recorder = Recorder::default();
    let outcome = evaluate("['/a', '/b', '/c'].all(path, authorizer.path(path).check('get').allowed())", &recorder);
    assert_eq!(outcome, Err(EvalError::CostLimit));
    assert_eq!(recorder.0.take().len(), 2);
}
