//! Evaluates the rules for an object, with the messages of Kubernetes' `apiserver/schema/cel/validation.go`.

use serde_json::Value;
use shoal_cel::types::DeclType;
use shoal_cel::{Activation, Budget, EvalError, Value as CelValue};

use super::tree::{CompiledRule, RuleNode};
use crate::structural::pair::Pair;
use crate::structural::place::Place;
use crate::structural::violation::{Violation, ViolationKind, Violations};

/// The longest result of a `messageExpression`, in bytes.
const MAX_MESSAGE_BYTES: usize = 5 << 10;

/// A write of a custom resource.
#[derive(Debug, Clone, Copy)]
pub struct RuleWrite<'a> {
    /// `None` for a create.
    pub old: Option<&'a Value>,
    pub new: &'a Value,
    /// Whether the write is to `status` or `scale`. It then gets no warnings about the rest of the object.
    pub is_subresource: bool,
}

/// What the rules found in an object.
#[derive(Debug, Default)]
pub struct RuleOutcome {
    pub violations: Vec<Violation>,
    /// Failures on values that an update does not change. They do not reject the update.
    pub ratcheted: Vec<Violation>,
    /// Whether evaluation stopped because the budget was used up. `violations` then reports that too.
    pub is_out_of_budget: bool,
}

/// A value and its place in the object.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub value: &'a Value,
    pub place: &'a Place<'a>,
    pub previous: Option<&'a Pair<'a>>,
    /// Whether the value equals its previous value or, if it has none, is part of a value that does.
    pub is_unchanged: bool,
}

/// One run of the rules.
pub struct Evaluation {
    budget: Budget,
    /// A constant or skipped rule has no cost, so the number of rules that are visited has a limit of its own.
    visits_left: u64,
    /// Whether failures on unchanged values are ratcheted.
    ratchets: bool,
    /// Whether unchanged values are visited only for the sake of transition rules.
    skips_unchanged: bool,
    violations: Violations,
    ratcheted: Violations,
    is_stopped: bool,
    is_out_of_budget: bool,
}

impl Evaluation {
    pub fn new(budget: u64) -> Self {
        Self {
            budget: Budget::new(budget),
            visits_left: budget,
            ratchets: false,
            skips_unchanged: false,
            violations: Violations::default(),
            ratcheted: Violations::default(),
            is_stopped: false,
            is_out_of_budget: false,
        }
    }

    /// Evaluates the rules of a whole object. `previous` pairs it with the old object of an update.
    pub fn run(root: &RuleNode, write: RuleWrite, previous: Option<&Pair>, budget: u64) -> RuleOutcome {
        let mut evaluation = Self { ratchets: true, skips_unchanged: write.is_subresource, ..Self::new(budget) };
        let is_unchanged = previous.is_some_and(|pair| pair.unchanged);
        evaluation.walk(root, Subject { value: write.new, place: &Place::Root(""), previous, is_unchanged });
        evaluation.finish()
    }

    pub fn finish(self) -> RuleOutcome {
        let is_out_of_budget = self.is_out_of_budget;
        RuleOutcome { violations: self.violations.into_vec(), ratcheted: self.ratcheted.into_vec(), is_out_of_budget }
    }

    /// Evaluates the rules of `node` and of all nodes below it. A null passes every rule.
    pub fn walk(&mut self, node: &RuleNode, subject: Subject) {
        let is_skipped = self.skips_unchanged && subject.is_unchanged && !node.has_transition_rules;
        if subject.value.is_null() || is_skipped || self.is_done() {
            return;
        }
        if let Some(decl) = node.decl.as_deref().filter(|_| !node.rules.is_empty()) {
            self.evaluate_rules(node, decl, subject);
        }
        match (subject.value, &node.items) {
            (Value::Array(items), Some(child)) => {
                for (index, value) in items.iter().enumerate() {
                    self.walk_child(child, subject, index, value, &Place::Item(subject.place, index));
                }
            }
            (Value::Object(fields), _) if node.values.is_some() || !node.properties.is_empty() => {
                for (index, (name, value)) in fields.iter().enumerate() {
                    if let Some(child) = node.properties.get(name) {
                        self.walk_child(child, subject, index, value, &Place::Field(subject.place, name));
                    } else if let Some(child) = &node.values {
                        self.walk_child(child, subject, index, value, &Place::Key(subject.place, name));
                    }
                }
            }
            _ => {}
        }
    }

    fn walk_child(&mut self, node: &RuleNode, parent: Subject, index: usize, value: &Value, place: &Place) {
        let previous = parent.previous.and_then(|pair| pair.child(index));
        // The previous object was converted to the requested version, so these two always look unchanged.
        let is_type_meta = matches!(place, Place::Field(Place::Root(_), "apiVersion" | "kind"));
        let is_unchanged =
            self.ratchets && !is_type_meta && previous.map_or(parent.is_unchanged, |pair| pair.unchanged);
        self.walk(node, Subject { value, place, previous, is_unchanged });
    }

    fn is_done(&self) -> bool {
        self.is_stopped || self.violations.is_full()
    }

    fn evaluate_rules(&mut self, node: &RuleNode, decl: &DeclType, subject: Subject) {
        let old = subject.previous.map(|pair| pair.old).filter(|old| !old.is_null());
        let mut activation = Activation::new();
        let bound = CelValue::typed(subject.value, decl).map(|value| activation.bind("self", value));
        for rule in &node.rules {
            if self.is_done() {
                return;
            }
            if self.visits_left == 0 {
                return self.fail_evaluation(node, rule, subject, &EvalError::OutOfBudget);
            }
            self.visits_left -= 1;
            if rule.uses_old_self && old.is_none() && !rule.is_old_self_optional {
                continue;
            }
            let old_bound = bind_old_self(&mut activation, rule, old, decl);
            let result =
                bound.clone().and(old_bound).and_then(|()| rule.program.evaluate(&activation, &mut self.budget));
            match result {
                Ok(value) if value.as_bool() == Some(true) => {}
                Ok(_) => self.fail_rule(node, rule, subject, &activation),
                Err(error) => self.fail_evaluation(node, rule, subject, &error),
            }
        }
    }

    /// Reports a rule that returned false.
    fn fail_rule<'a>(
        &mut self,
        node: &RuleNode,
        rule: &'a CompiledRule,
        subject: Subject,
        activation: &Activation<'a>,
    ) {
        if is_ratcheted(rule, subject) && self.ratcheted.is_full() {
            return;
        }
        let path = rule.field_path.as_deref().map_or_else(|| path_of(subject), |field| subject.place.child(field));
        let mut message = None;
        if let Some((program, source)) = &rule.message_expression {
            match program.evaluate(activation, &mut self.budget) {
                Ok(value) => message = value.as_str().map(str::trim).filter(|text| is_message(text)).map(str::to_owned),
                Err(error) if error.is_fatal() => {
                    let detail = message_cost_error(&error, source);
                    self.stop(&error);
                    return self.violations.invalid(path, &node.type_name.as_str().into(), &detail);
                }
                Err(_) => {}
            }
        }
        let detail = message.as_deref().unwrap_or(&rule.message);
        let scalar = Some(subject.value).filter(|value| !value.is_object() && !value.is_array());
        let violation = match rule.reason {
            ViolationKind::Invalid => Violation::new(path, rule.reason, scalar, detail),
            ViolationKind::Duplicate => Violation::new(path, rule.reason, scalar, ""),
            _ => Violation::new(path, rule.reason, None, detail),
        };
        if is_ratcheted(rule, subject) { &mut self.ratcheted } else { &mut self.violations }.add(violation);
    }

    /// Reports a rule that returned an error.
    fn fail_evaluation(&mut self, node: &RuleNode, rule: &CompiledRule, subject: Subject, error: &EvalError) {
        // Unlike Kubernetes, this ratchets errors too: earlier releases stored objects without evaluating any rule.
        let is_ratcheted = !error.is_fatal() && is_ratcheted(rule, subject);
        if is_ratcheted && self.ratcheted.is_full() {
            return;
        }
        let label = &rule.label;
        let detail = match error {
            EvalError::OutOfBudget => error.to_string(),
            EvalError::CostLimit => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {label}"
            ),
            EvalError::Failed(text) if text.starts_with("no such overload") => format!(
                "'{text}': call arguments did not match a supported operator, function or macro signature for rule: \
                 {label}"
            ),
            EvalError::Failed(text) => format!("{text} evaluating rule: {label}"),
        };
        if error.is_fatal() {
            self.stop(error);
        }
        let found = if is_ratcheted { &mut self.ratcheted } else { &mut self.violations };
        found.invalid(path_of(subject), &node.type_name.as_str().into(), &detail);
    }

    fn stop(&mut self, cause: &EvalError) {
        self.is_stopped = true;
        self.is_out_of_budget = *cause == EvalError::OutOfBudget;
    }
}

/// Binds `oldSelf` in the form that `rule` expects. Only a transition rule fails if the old value is unreadable.
fn bind_old_self<'a>(
    activation: &mut Activation<'a>,
    rule: &CompiledRule,
    old: Option<&'a Value>,
    decl: &'a DeclType,
) -> Result<(), EvalError> {
    if !rule.uses_old_self && rule.message_expression.is_none() {
        return Ok(());
    }
    match old.map(|old| CelValue::typed(old, decl)).transpose() {
        Ok(old) if rule.is_old_self_optional => {
            activation.bind("oldSelf", old.map_or(CelValue::none(), CelValue::some));
        }
        Ok(old) => activation.bind("oldSelf", old.unwrap_or(CelValue::Null)),
        Err(error) if rule.uses_old_self => return Err(error),
        Err(_) => {}
    }
    Ok(())
}

/// Transition rules are never ratcheted.
fn is_ratcheted(rule: &CompiledRule, subject: Subject) -> bool {
    subject.is_unchanged && !rule.uses_old_self
}

fn is_message(text: &str) -> bool {
    !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n')
}

fn message_cost_error(error: &EvalError, source: &str) -> String {
    let stopped = "no further validation rules will be run";
    if *error == EvalError::OutOfBudget {
        format!("messageExpression evaluation failed due to running out of cost budget, {stopped}")
    } else {
        format!("{stopped} due to call cost exceeds limit for messageExpression: {source:?}")
    }
}

fn path_of(subject: Subject) -> String {
    Some(subject.place.path()).filter(|path| !path.is_empty()).unwrap_or_else(|| "<nil>".into())
}
