//! Compares this crate with Kubernetes. Reads the output of `tests/clients/oracle/cel`; `scripts/soak cel` runs both.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;

use serde_json::Value as Json;
use shoal_cel::library::authz;
use shoal_cel::pattern::Patterns;
use shoal_cel::types::{DeclType, Type};
use shoal_cel::{
    AccessCheck, AccessDecision, Activation, Authorizer, Budget, Env, EvalError, RUNTIME_BUDGET, Value, estimate,
    schema,
};

/// The shortest examples that are printed for each kind of difference.
const SHOWN_MAX: usize = 40;

/// The parts of a verdict. Only the first one that differs is reported.
const FIELDS: [&str; 6] = ["compile", "type", "result", "error", "cost", "estimate"];

/// Error messages that need to agree only in this part.
const REWORDED: [&str; 6] = [
    "Syntax error",
    "error parsing regexp: ",
    "no such overload",
    "expected iterable type",
    "unsupported comprehension range type",
    "invalid qualifier type",
];

/// Go accepts a repeated flag and rejects a repeated repetition. Rust's parser does the opposite.
const REDUNDANT_REGEX: [&str; 9] = ["?ii", "**", "++", "*+", "+*", "?*", "?+", "???", "+??"];

/// An estimate above this derives from an unknown size. Any limit is far below it.
const UNBOUNDED: u64 = 1 << 56;

type Verdict = BTreeMap<String, String>;

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let mut lines = std::io::stdin().lines();
    let schema: Json = serde_json::from_str(&lines.next().ok_or("the input is empty")??)?;
    let root = schema::declare(&schema, "selfType", false).ok_or("the schema has no CEL type")?;
    let mut differences = BTreeMap::<_, Vec<String>>::new();
    let mut tolerated = BTreeMap::<_, usize>::new();
    let mut count = 0;
    for line in lines {
        let case: Json = serde_json::from_str(&line?)?;
        let part = |name: &str| case.get(name).ok_or_else(|| format!("a case has no `{name}`"));
        let expression = part("expression")?.as_str().unwrap_or_default();
        let is_typed = part("typed")? == true;
        let theirs: Verdict = serde_json::from_value(part("fields")?.clone())?;
        let ours = judge(expression, part("input")?, is_typed.then_some(&root))?;
        count += 1;
        let Some(field) = FIELDS.into_iter().find(|field| theirs.get(*field) != ours.get(*field)) else { continue };
        if let Some(reason) = deliberate_difference(field, expression, &theirs, &ours) {
            *tolerated.entry(reason).or_default() += 1;
            continue;
        }
        let input = if expression.contains("self") { used_input(expression, part("input")?) } else { String::new() };
        let mode = if is_typed { "typed" } else { "dyn" };
        let report = format!("{expression}\n  {mode} {input}\n  Kubernetes: {theirs:?}\n  Shoal:      {ours:?}");
        differences.entry(field).or_default().push(report);
    }
    for (field, reports) in &mut differences {
        reports.sort_by_key(|report| report.find('\n'));
        println!("== {} differences in `{field}`", reports.len());
        reports.iter().take(SHOWN_MAX).for_each(|report| println!("{report}"));
    }
    tolerated.iter().for_each(|(reason, count)| println!("deliberate: {count} times, {reason}"));
    println!("{count} expressions, {} different", differences.values().map(Vec::len).sum::<usize>());
    Ok(if differences.is_empty() && count > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Names the reason if a difference is intended. The header of `scripts/soak.d/cel` lists them.
fn deliberate_difference(field: &str, expression: &str, theirs: &Verdict, ours: &Verdict) -> Option<&'static str> {
    let has = |verdict: &Verdict, field: &str, part: &str| verdict.get(field).is_some_and(|text| text.contains(part));
    let both = |field: &str, part: &str| has(theirs, field, part) && has(ours, field, part);
    let number = |verdict: &Verdict| verdict.get(field).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let first_line = |verdict: &Verdict| Some(verdict.get(field)?.lines().next()?.to_owned());
    let mentions = |parts: &[&str]| parts.iter().any(|part| expression.contains(part));
    Some(match field {
        _ if theirs.is_empty() || has(theirs, "error", "internal error: ") => "cel-go panics",
        "result" if has(theirs, field, "some(error)") => "cel-go loses a library value in an optional",
        _ if REWORDED.iter().any(|part| both(field, part)) => "the details of an error message",
        _ if mentions(&REDUNDANT_REGEX) => "redundant regex syntax",
        _ if has(theirs, "compile", "invalid qualifier type") || has(ours, "error", "unsupported key type") => {
            "a key or an index of an invalid type"
        }
        "result" | "error"
            if theirs.get("error").is_some_and(|error| error == "no such overload")
                && mentions(&["dyn(", "self."])
                && mentions(&[" == "])
                && mentions(&["ip(", "cidr(", "url(", "quantity(", "semver(", "authorizer."]) =>
        {
            "equality of a library value and another type"
        }
        "result" | "error" if has(ours, field, "\u{fffd}") && mentions(&["url(", "uri()"]) => "invalid UTF-8 in a URL",
        "compile" if first_line(theirs) == first_line(ours) => "compile errors after the first",
        "compile"
            if has(theirs, field, "failed resolution of") && has(ours, field, "does not support field selection") =>
        {
            "the details of an error message"
        }
        "cost" if both("error", "") || theirs.contains_key("absorbed") => "the cost of a failed evaluation",
        "estimate" if number(ours).min(number(theirs)) > UNBOUNDED => "an estimate without a bound",
        "estimate" if mentions(&[".slice(", ".split("]) && number(theirs) > UNBOUNDED => {
            "an estimate that wraps around"
        }
        _ => return None,
    })
}

/// `root` is `None` if `self` is dynamic.
fn judge(expression: &str, input: &Json, root: Option<&DeclType>) -> Result<Verdict, EvalError> {
    let env = Env::new()
        .variable("self", root.map_or(Type::Dyn, |root| root.cel_type.clone()))
        .variable("authorizer", Type::Opaque(authz::AUTHORIZER_TYPE));
    let compiled =
        env.check(expression).and_then(|checked| Ok((env.plan(&checked, &mut Patterns::default())?, checked)));
    let (program, checked) = match compiled {
        Ok(compiled) => compiled,
        Err(error) => return Ok([("compile".into(), error.to_string())].into()),
    };
    let mut verdict = Verdict::from([("type".into(), program.result_type().to_string())]);
    if root.is_some() {
        verdict.insert("estimate".into(), estimate::estimate(&checked.ast, &checked.checked, root).to_string());
    }
    let mut activation = Activation::new();
    activation.bind("self", root.map_or_else(|| Ok(Value::json(input)), |root| Value::typed(input, root))?);
    activation.bind("authorizer", authz::authorizer());
    activation.set_authorizer(&Echo);
    let mut budget = Budget::new(RUNTIME_BUDGET);
    match program.evaluate(&activation, &mut budget).and_then(|value| render(&value)) {
        Ok(result) => verdict.insert("result".into(), result),
        Err(error) => verdict.insert("error".into(), error.to_string()),
    };
    verdict.insert("cost".into(), budget.used().to_string());
    Ok(verdict)
}

/// Decides as the oracle's authorizer does.
struct Echo;

impl Authorizer for Echo {
    fn authorize(&self, check: &AccessCheck) -> AccessDecision {
        let AccessCheck { service_account, verb, path, group, resource, subresource, namespace, name, .. } = check;
        let user = match service_account {
            Some((namespace, name)) => format!("system:serviceaccount:{namespace}:{name}"),
            None => "user".into(),
        };
        let path = path.as_deref().unwrap_or_default();
        let reason = format!("{user}|{verb}|{path}|{group}|{resource}|{subresource}|{namespace}|{name}");
        AccessDecision { allowed: verb == "get", reason, error: (verb == "fail").then(|| "failed".into()) }
    }
}

/// Prints a value as the oracle does.
fn render(value: &Value<'_>) -> Result<String, EvalError> {
    Ok(match value {
        Value::Double(number) if number.is_nan() => "NaN".into(),
        Value::Double(number) => format!("double({:x})", number.to_bits()),
        Value::Bool(flag) => format!("bool({flag})"),
        Value::Int(number) => format!("int({number})"),
        Value::Uint(number) => format!("uint({number})"),
        Value::String(text) => format!("string({text})"),
        Value::Bytes(bytes) => format!("bytes({})", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
        Value::Duration(nanos) => format!("duration({nanos})"),
        Value::Timestamp(time) => format!("timestamp({}, {})", time.seconds, time.nanos),
        Value::Type(name) => format!("type({name})"),
        Value::Optional(None) => "none".into(),
        Value::Optional(Some(value)) => format!("some({})", render(value)?),
        Value::List(list) => {
            format!("[{}]", list.iter().map(|item| render(&item?)).collect::<Result<Vec<_>, _>>()?.join(", "))
        }
        Value::Map(map) => {
            let mut entries = Vec::new();
            for entry in map.iter() {
                let (key, value) = entry?;
                entries.push(format!("{}: {}", render(&key)?, render(&value)?));
            }
            entries.sort();
            format!("{{{}}}", entries.join(", "))
        }
        other => other.type_name().into(),
    })
}

/// Prints the fields of the input that the expression names.
fn used_input(expression: &str, input: &Json) -> String {
    let is_named = |name: &str| expression.split(|next: char| !next.is_alphanumeric()).any(|word| word == name);
    let fields = input.as_object().into_iter().flatten().filter(|(name, _)| is_named(name));
    fields.map(|(name, value)| format!("{name}={value} ")).collect()
}
