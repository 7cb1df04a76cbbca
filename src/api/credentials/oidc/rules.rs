//! CEL rules for ID tokens: the expression fields of a `jwt` entry of Kubernetes' AuthenticationConfiguration.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value as Json, json};

use shoal_cel::formats::syntax::subdomain_name;
use shoal_cel::{Activation, Budget, Env, EvalError, PER_CALL_LIMIT, Program, Type, Value, schema};
use shoal_kube::decode::{Format, Limits, decode};
use shoal_registry::identity::Identity;
use shoal_world::pool;

/// The cost that rules may use on the request's own thread. It takes less than a millisecond.
const INLINE_BUDGET: u64 = 20_000;

/// The rules of one issuer, as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ClaimRules {
    /// `None`: every issuer that has no entry of its own.
    issuer: Option<IssuerUrl>,
    claim_validation_rules: Vec<Validation>,
    claim_mappings: Mappings,
    user_validation_rules: Vec<Validation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct IssuerUrl {
    url: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Validation {
    expression: String,
    #[serde(default)]
    message: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mappings {
    username: Option<Mapping>,
    groups: Option<Mapping>,
    uid: Option<Mapping>,
    extra: Vec<ExtraMapping>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mapping {
    expression: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ExtraMapping {
    key: String,
    value_expression: String,
}

impl ClaimRules {
    /// Reads a YAML or JSON list of entries, and checks that all expressions compile.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        if text.trim().is_empty() {
            return Ok(Vec::new());
        }
        let document = decode(text.as_bytes(), Format::Yaml, Limits::REQUEST).map_err(|status| status.message)?;
        if let Some(path) = document.duplicates.first() {
            return Err(format!("{path}: duplicate field"));
        }
        let entries = Vec::<Self>::deserialize(&document.value).map_err(|error| error.to_string())?;
        for (index, entry) in entries.iter().enumerate() {
            if entries.iter().take(index).any(|earlier| earlier.issuer == entry.issuer) {
                return Err(format!("[{index}].issuer: an earlier entry has the same issuer"));
            }
            CompiledRules::new(entry).map_err(|error| format!("[{index}].{error}"))?;
        }
        Ok(entries)
    }

    pub fn issuer(&self) -> Option<&str> {
        self.issuer.as_ref().map(|issuer| issuer.url.as_str())
    }
}

/// The rules of one issuer, compiled.
pub(super) struct CompiledRules {
    claim_rules: Vec<(Program, Validation)>,
    username: Option<Program>,
    groups: Option<Program>,
    uid: Option<Program>,
    extra: Vec<(String, Program)>,
    user_rules: Vec<(Program, Validation)>,
    is_empty: bool,
    /// Whether an expression may name a claim in Kubernetes' escaped form, such as `a__dot__b`.
    has_escapes: bool,
}

/// The result of the claim mappings. `None` means that no expression is set.
#[derive(Default)]
pub(super) struct MappedClaims {
    pub username: Option<String>,
    pub groups: Option<Vec<String>>,
    pub uid: String,
    pub extra: BTreeMap<String, Vec<String>>,
}

impl CompiledRules {
    pub fn new(rules: &ClaimRules) -> Result<Self, String> {
        let claims = Env::new().variable("claims", Type::map(Type::String, Type::Dyn));
        let strings = Type::list(Type::String);
        let extra = Type::map(Type::String, strings.clone());
        let user = [("username", Type::String), ("uid", Type::String), ("groups", strings), ("extra", extra)];
        let user = Env::new().variable("user", Type::object("kubernetes.UserInfo", user));
        let mappings = &rules.claim_mappings;
        let mapping = |mapping: &Option<Mapping>, name: &str| {
            let path = format!("claimMappings.{name}.expression");
            mapping.as_ref().map(|mapping| compile(&claims, &mapping.expression, &path)).transpose()
        };
        let compiled = Self {
            claim_rules: compile_validations(&claims, &rules.claim_validation_rules, "claimValidationRules")?,
            username: mapping(&mappings.username, "username")?,
            groups: mapping(&mappings.groups, "groups")?,
            uid: mapping(&mappings.uid, "uid")?,
            extra: compile_extra(&claims, &mappings.extra)?,
            user_rules: compile_validations(&user, &rules.user_validation_rules, "userValidationRules")?,
            is_empty: *rules == ClaimRules::default(),
            has_escapes: format!("{rules:?}").contains("__"),
        };
        compiled.check_email()?;
        Ok(compiled)
    }

    /// As in Kubernetes, a user name from `claims.email` requires that some expression reads `email_verified`.
    fn check_email(&self) -> Result<(), String> {
        let rules = self.claim_rules.iter().map(|(program, _)| program);
        let mut programs = rules.chain(&self.username).chain(self.extra.iter().map(|(_, program)| program));
        if self.username.as_ref().is_some_and(|program| program.selects("claims", "email"))
            && !programs.any(|program| program.selects("claims", "email_verified"))
        {
            return Err(
                "claimMappings.username.expression: claims.email_verified must be used in this expression, in \
                        claimMappings.extra or in claimValidationRules if claims.email is used"
                    .into(),
            );
        }
        Ok(())
    }

    /// Checks the claim validation rules and evaluates the mappings. Together they have the budget of one expression.
    pub async fn map_claims(&self, claims: &Json) -> Result<MappedClaims, String> {
        if self.is_empty {
            return Ok(MappedClaims::default());
        }
        let claims = self.prepare(claims.clone());
        let attempt = |budget: u64| {
            let mut evaluation = Evaluation::new("claims", &claims, budget);
            (self.evaluate_claims(&mut evaluation), evaluation.is_out_of_budget)
        };
        evaluate_inline_or_on_pool(attempt).await
    }

    fn evaluate_claims<'a>(&'a self, evaluation: &mut Evaluation<'a>) -> Result<MappedClaims, String> {
        evaluation.validate(&self.claim_rules)?;
        let mut mapped = MappedClaims {
            username: self.username.as_ref().map(|program| evaluation.string(program, "username")).transpose()?,
            groups: self.groups.as_ref().map(|program| evaluation.strings(program, "groups")).transpose()?,
            uid: self.uid.as_ref().map_or(Ok(String::new()), |program| evaluation.string(program, "uid"))?,
            extra: BTreeMap::new(),
        };
        if mapped.username.as_deref() == Some("") {
            return Err("the username expression returned an empty string".into());
        }
        for (key, program) in &self.extra {
            let values = evaluation.strings(program, key)?;
            mapped.extra.extend((!values.is_empty()).then(|| (key.clone(), values)));
        }
        Ok(mapped)
    }

    pub async fn validate_user(&self, user: &Identity) -> Result<(), String> {
        if self.user_rules.is_empty() {
            return Ok(());
        }
        let user = json!({ "username": user.user, "uid": user.uid, "groups": user.groups, "extra": user.extra });
        let user = self.prepare(user);
        let attempt = |budget: u64| {
            let mut evaluation = Evaluation::new("user", &user, budget);
            (evaluation.validate(&self.user_rules), evaluation.is_out_of_budget)
        };
        evaluate_inline_or_on_pool(attempt).await
    }

    /// Presents JSON as Kubernetes does: all numbers are doubles, and fields also have their escaped names.
    fn prepare(&self, json: Json) -> Json {
        match json {
            Json::Number(number) => number.as_f64().into(),
            Json::Array(items) => items.into_iter().map(|item| self.prepare(item)).collect(),
            Json::Object(fields) => {
                let mut prepared = serde_json::Map::new();
                for (name, value) in fields {
                    let escaped = schema::escape(&name).filter(|escaped| self.has_escapes && **escaped != name);
                    // The alias has no aliases inside, which would double the size at each level.
                    prepared.extend(escaped.map(|escaped| (escaped.into_owned(), value.clone())));
                    prepared.insert(name, self.prepare(value));
                }
                prepared.into()
            }
            other => other,
        }
    }
}

struct Evaluation<'a> {
    activation: Activation<'a>,
    budget: Budget,
    is_out_of_budget: bool,
}

impl<'a> Evaluation<'a> {
    fn new(variable: &'a str, json: &'a Json, budget: u64) -> Self {
        let mut activation = Activation::new();
        activation.bind(variable, Value::json(json));
        Self { activation, budget: Budget::new(budget), is_out_of_budget: false }
    }

    fn evaluate(&mut self, program: &'a Program, name: &str) -> Result<Value<'a>, String> {
        let outcome = program.evaluate(&self.activation, &mut self.budget);
        self.is_out_of_budget |= matches!(outcome, Err(EvalError::OutOfBudget));
        outcome.map_err(|error| format!("failed to evaluate the {name} expression: {error}"))
    }

    fn validate(&mut self, rules: &'a [(Program, Validation)]) -> Result<(), String> {
        for (program, Validation { expression, message }) in rules {
            if self.evaluate(program, "validation")?.as_bool() != Some(true) {
                return Err(format!("validation expression '{expression}' failed: {message}"));
            }
        }
        Ok(())
    }

    fn string(&mut self, program: &'a Program, name: &str) -> Result<String, String> {
        let value = self.evaluate(program, name)?;
        value.as_str().map(str::to_owned).ok_or_else(|| format!("the {name} expression must return a string"))
    }

    /// Null and empty strings are left out.
    fn strings(&mut self, program: &'a Program, name: &str) -> Result<Vec<String>, String> {
        let wrong_type = || format!("the {name} expression must return a string or a list of strings");
        let items = match self.evaluate(program, name)?.to_json().map_err(|_| wrong_type())? {
            Json::Null => Vec::new(),
            Json::Array(items) => items,
            one => vec![one],
        };
        let strings = items.iter().filter(|item| *item != "").map(|item| item.as_str().map(str::to_owned));
        strings.collect::<Option<_>>().ok_or_else(wrong_type)
    }
}

/// `attempt` evaluates with a budget, and also returns whether that ran out.
async fn evaluate_inline_or_on_pool<T>(attempt: impl Fn(u64) -> (T, bool)) -> T {
    if let (result, false) = attempt(INLINE_BUDGET) {
        return result;
    }
    Box::pin(pool::offload(async { attempt(PER_CALL_LIMIT).0 })).await
}

fn compile(env: &Env, expression: &str, path: &str) -> Result<Program, String> {
    env.compile(expression).map_err(|error| format!("{path}: compilation failed: {error}"))
}

fn compile_validations(env: &Env, rules: &[Validation], path: &str) -> Result<Vec<(Program, Validation)>, String> {
    let compile = |(index, rule): (usize, &Validation)| {
        let path = format!("{path}[{index}].expression");
        let program = compile(env, &rule.expression, &path)?;
        if *program.result_type() != Type::Bool {
            return Err(format!("{path}: must evaluate to bool"));
        }
        Ok((program, rule.clone()))
    };
    rules.iter().enumerate().map(compile).collect()
}

fn compile_extra(env: &Env, mappings: &[ExtraMapping]) -> Result<Vec<(String, Program)>, String> {
    let mut compiled = Vec::new();
    for (index, ExtraMapping { key, value_expression }) in mappings.iter().enumerate() {
        let path = format!("claimMappings.extra[{index}]");
        if let Some(problem) = extra_key_problem(key) {
            return Err(format!("{path}.key: {problem}"));
        }
        if compiled.iter().any(|(earlier, _)| earlier == key) {
            return Err(format!("{path}.key: duplicate value {key:?}"));
        }
        compiled.push((key.clone(), compile(env, value_expression, &format!("{path}.valueExpression"))?));
    }
    Ok(compiled)
}

/// Whether `key` is a lowercase, domain-prefixed path.
pub(crate) fn is_extra_key(key: &str) -> bool {
    let is_path_byte =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    let (domain, path) = key.split_once('/').unwrap_or((key, ""));
    subdomain_name(domain).is_empty() && !path.is_empty() && path.bytes().all(is_path_byte)
}

fn extra_key_problem(key: &str) -> Option<&'static str> {
    if !is_extra_key(key) {
        return Some("must be a lowercase domain-prefixed path (such as \"acme.io/foo\")");
    }
    // The cluster's own extras bind a credential to a pod or node.
    let domain = format!(".{}", key.split('/').next().unwrap_or_default());
    let is_reserved = [".k8s.io", ".kubernetes.io"].iter().any(|reserved| domain.ends_with(reserved));
    is_reserved.then_some("k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use")
}
