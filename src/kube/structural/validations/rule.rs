//! One entry of `x-kubernetes-validations`: the checks of its fields, and the compilation of its expressions.

use serde_json::Value;
use shoal_cel::pattern::Patterns;
use shoal_cel::types::{DeclType, Type};
use shoal_cel::{Env, Program};

use super::fault::RuleFaults;
use super::field_path;
use super::tree::CompiledRule;
use crate::structural::place::Place;
use crate::structural::violation::{Violation, ViolationKind, shown};

const REASONS: [ViolationKind; 4] =
    [ViolationKind::Duplicate, ViolationKind::Forbidden, ViolationKind::Invalid, ViolationKind::Required];

/// A rule as it is written.
#[derive(Clone, Copy)]
pub struct RuleSource<'a> {
    pub fields: &'a Value,
    /// The schema that has the rule.
    pub schema: &'a Value,
    pub place: &'a Place<'a>,
}

/// The estimated costs of one evaluation of a rule.
pub struct RuleCosts {
    pub rule: u64,
    pub message_expression: u64,
}

impl<'a> RuleSource<'a> {
    /// Checks the fields without compiling anything.
    pub fn check_fields(self, faults: &mut RuleFaults) {
        let has_line_break = |text: &str| text.contains(['\n', '\r']);
        let is_blank = |name: &str| !self.text(name).is_empty() && self.text(name).trim().is_empty();
        let required = |name, detail| Violation::new(self.place.child(name), ViolationKind::Required, None, detail);
        let rule = self.text("rule").trim();
        let message = self.text("message").trim();
        if rule.is_empty() {
            faults.add(required("rule", "rule is not specified"));
        } else if is_blank("message") {
            faults.add(self.invalid("message", "must be non-empty if specified"));
        } else if has_line_break(message) {
            faults.add(self.invalid("message", "must not contain line breaks"));
        } else if has_line_break(rule) && message.is_empty() {
            faults.add(required("message", "message must be specified if rule contains line breaks"));
        }
        if is_blank("messageExpression") {
            faults.add(required("messageExpression", "messageExpression must be non-empty if specified"));
        }
        if let Some(reason) = self.get("reason").filter(|_| self.reason().is_none()) {
            let supported = REASONS.map(|kind| format!("{:?}", kind.reason())).join(", ");
            let detail = format!("supported values: {supported}");
            faults.add(Violation::new(self.place.child("reason"), ViolationKind::NotSupported, Some(reason), &detail));
        }
        let path = self.text("fieldPath");
        let path_faults = [
            (is_blank("fieldPath"), "must be non-empty if specified"),
            (has_line_break(path), "must not contain line breaks"),
            (field_path::resolve(path, self.schema).is_none(), "must be a valid path"),
        ];
        for (_, detail) in path_faults.into_iter().filter(|(is_found, _)| *is_found) {
            faults.add(self.invalid("fieldPath", detail));
        }
    }

    /// Compiles the rule for values of the type `decl`. Returns `None` if it is empty or does not compile.
    pub fn compile(
        self,
        decl: &DeclType,
        patterns: &mut Patterns,
        faults: &mut RuleFaults,
    ) -> Option<(CompiledRule, RuleCosts)> {
        let expression = Some(self.text("rule").trim()).filter(|text| !text.is_empty())?;
        let is_old_self_optional = self.get("optionalOldSelf") == Some(&Value::Bool(true));
        let old_type = decl.cel_type.clone();
        let old_type = if is_old_self_optional { Type::optional(old_type) } else { old_type };
        let env = Env::new().variable("self", decl.cel_type.clone()).variable("oldSelf", old_type);
        let mut compile = |name: &str| {
            let compiled = compile_expression(&env, name, self.text(name), decl, patterns);
            if let Ok((program, _)) = &compiled
                && let Err(detail) = program.check_regex_flags()
            {
                faults.add(self.invalid(name, &detail));
            }
            compiled.map_err(|detail| faults.add_uncompiled(self.invalid_rule(name, &detail), &detail)).ok()
        };
        let (program, cost) = compile("rule")?;
        let message_source = self.text("messageExpression");
        let message_expression = if message_source.trim().is_empty() { None } else { compile("messageExpression") };
        let costs =
            RuleCosts { rule: cost, message_expression: message_expression.as_ref().map_or(0, |(_, cost)| *cost) };
        let message = Some(self.text("message").trim()).filter(|text| !text.is_empty());
        let rule = CompiledRule {
            label: message.unwrap_or(expression).to_owned(),
            message: message.map_or_else(|| format!("failed rule: {expression}"), str::to_owned),
            message_expression: message_expression.map(|(program, _)| (program, message_source.to_owned())),
            reason: self.reason().unwrap_or(ViolationKind::Invalid),
            field_path: field_path::resolve(self.text("fieldPath"), self.schema).filter(|path| !path.is_empty()),
            uses_old_self: program.uses("oldSelf"),
            is_old_self_optional,
            program,
        };
        Some((rule, costs))
    }

    /// Checks the use of `oldSelf`. `uncorrelatable` is the path of the outermost list above the rule whose items have
    /// no previous values.
    pub fn check_old_self(self, rule: &CompiledRule, uncorrelatable: Option<&str>, faults: &mut RuleFaults) {
        if let Some(list) = uncorrelatable.filter(|_| rule.uses_old_self) {
            let detail = "oldSelf cannot be used on the uncorrelatable portion of the schema within ";
            faults.add_mentioning(self.invalid("rule", detail), list);
        }
        if !rule.uses_old_self && self.get("optionalOldSelf").is_some() {
            faults.add(self.invalid("optionalOldSelf", "may not be set if oldSelf is not used in rule"));
        }
    }

    fn reason(self) -> Option<ViolationKind> {
        REASONS.into_iter().find(|kind| kind.reason() == self.text("reason"))
    }

    fn invalid(self, name: &str, detail: &str) -> Violation {
        Violation::new(self.place.child(name), ViolationKind::Invalid, self.get(name), detail)
    }

    /// Kubernetes shows the whole rule as the invalid value, with the names of its Go fields.
    fn invalid_rule(self, name: &str, detail: &str) -> Violation {
        let [rule, message, expression, path] =
            ["rule", "message", "messageExpression", "fieldPath"].map(|name| shown(&self.text(name).into()));
        let [reason, optional] =
            ["reason", "optionalOldSelf"].map(|name| shown(self.get(name).unwrap_or(&Value::Null)));
        let detail = format!(
            "{{\"Rule\":{rule},\"Message\":{message},\"MessageExpression\":{expression},\"Reason\":{reason},\
             \"FieldPath\":{path},\"OptionalOldSelf\":{optional}}}: {detail}"
        );
        Violation::new(self.place.child(name), ViolationKind::Invalid, None, &detail)
    }

    fn get(self, name: &str) -> Option<&'a Value> {
        self.fields.get(name).filter(|value| !value.is_null())
    }

    fn text(self, name: &str) -> &'a str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }
}

/// Compiles the field `name` of a rule, and estimates its cost.
fn compile_expression(
    env: &Env,
    name: &str,
    source: &str,
    decl: &DeclType,
    patterns: &mut Patterns,
) -> Result<(Program, u64), String> {
    let (expected, compilation, subject, instantiation) = match name {
        "rule" => (Type::Bool, "compilation", "cel expression", "program"),
        _ => (Type::String, "messageExpression compilation", name, name),
    };
    let checked = env.check_with(source, patterns).map_err(|error| format!("{compilation} failed: {error}"))?;
    if *checked.result_type() != expected {
        return Err(format!("{subject} must evaluate to a {expected}"));
    }
    let program =
        env.plan(&checked, patterns).map_err(|error| format!("{instantiation} instantiation failed: {error}"))?;
    Ok((program, checked.estimated_cost(Some(decl))))
}
