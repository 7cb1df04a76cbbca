//! Compiles the rules of a structural schema, with the checks and cost limits of Kubernetes'
//! `apiextensions/validation/validation.go`.

use std::cmp::Reverse;
use std::sync::Arc;

use serde_json::Value;
use shoal_cel::RUNTIME_BUDGET;
use shoal_cel::pattern::Patterns;
use shoal_cel::schema::{MAX_REQUEST_BYTES, declare};
use shoal_cel::types::{DeclKind, DeclType};
use shoal_model::SharedSort as _;

use super::evaluate::{Evaluation, Subject};
use super::fault::RuleFaults;
use super::rule::RuleSource;
use super::tree::{CompiledRule, RuleNode};
use crate::structural::pair::Pair;
use crate::structural::place::Place;
use crate::structural::subschema::{ListType, Others, Subschema};
use crate::structural::violation::{Violation, ViolationKind};

const KEYWORD: &str = "x-kubernetes-validations";

/// The highest estimated cost of one rule, for all values of an object together.
const RULE_COST_LIMIT: u64 = 10_000_000;

/// The highest estimated cost of all rules of a schema.
const SCHEMA_COST_LIMIT: u64 = 100_000_000;

/// How many of the most expensive rules the error about a schema's total cost names.
const NAMED_CONTRIBUTORS: usize = 4;

/// The rules of a schema.
#[derive(Debug)]
pub struct RuleSet {
    /// `None` if no rule compiles.
    pub root: Option<RuleNode>,
    pub faults: RuleFaults,
    /// Upper bound on the memory of the rules' regular expressions, in bytes.
    pub pattern_bytes: usize,
    /// The work of compiling them.
    pub pattern_work: usize,
}

impl RuleSet {
    /// `compiled` is the compiled form of `schema`, which is therefore structural and of limited depth.
    pub fn compile(schema: &Value, compiled: &Subschema) -> Self {
        let mut compiler = RuleCompiler {
            faults: RuleFaults::default(),
            patterns: Patterns::default(),
            total_cost: 0,
            contributors: Vec::new(),
            defaults: Evaluation::new(RUNTIME_BUDGET),
        };
        let scope = Scope { decl: None, cardinality: Some(1), uncorrelatable: None, checks_defaults: true };
        let root = compiler.node(schema, compiled, &Place::Root(""), scope);
        compiler.check_total_cost();
        let RuleCompiler { mut faults, patterns, defaults, .. } = compiler;
        defaults.finish().violations.into_iter().for_each(|violation| faults.add(violation));
        Self { root, faults, pattern_bytes: patterns.bytes(), pattern_work: patterns.work() }
    }
}

struct RuleCompiler {
    faults: RuleFaults,
    patterns: Patterns,
    total_cost: u64,
    /// The costs and paths of the most expensive expressions, highest first.
    contributors: Vec<(u64, String)>,
    /// Default values must pass the rules too, and share one budget.
    defaults: Evaluation,
}

/// What a schema inherits from those above it.
#[derive(Clone, Copy)]
struct Scope<'a> {
    /// The schema's type, if a rule above has already needed it.
    decl: Option<&'a Arc<DeclType>>,
    /// How many values of the schema an object can have. `None` if only the size of a request limits that.
    cardinality: Option<u64>,
    /// The path of the outermost list whose items have no previous values.
    uncorrelatable: Option<&'a str>,
    /// Kubernetes does not validate defaults below `additionalProperties`.
    checks_defaults: bool,
}

impl RuleCompiler {
    /// Returns `None` if there is no rule to evaluate in or below the schema.
    fn node(&mut self, schema: &Value, compiled: &Subschema, place: &Place, scope: Scope) -> Option<RuleNode> {
        let sources = schema.get(KEYWORD).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let is_resource =
            matches!(place, Place::Root(_)) || schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
        let own = || if sources.is_empty() { None } else { declare(schema, "selfType", is_resource) };
        let decl = scope.decl.cloned().or_else(own);
        let scope = Scope { decl: decl.as_ref(), ..scope };
        let mut node = self.children(schema, compiled, place, scope);
        if !sources.is_empty() {
            node.rules = self.rules(schema, sources, &Place::Field(place, KEYWORD), scope);
        }
        if node.rules.is_empty() && node.children().next().is_none() {
            return None;
        }
        compiled.kind.map_or("", |kind| kind.name()).clone_into(&mut node.type_name);
        node.decl.clone_from(&decl);
        node.has_transition_rules =
            node.rules.iter().any(|rule| rule.uses_old_self) || node.children().any(|child| child.has_transition_rules);
        if let Some(default) = compiled.default.as_ref().filter(|_| scope.checks_defaults) {
            self.check_default(&node, compiled, default, &Place::Field(place, "default"));
        }
        Some(node)
    }

    fn children(&mut self, schema: &Value, compiled: &Subschema, place: &Place, scope: Scope) -> RuleNode {
        let mut node = RuleNode::default();
        let (object, element) = match scope.decl.map(|decl| &decl.kind) {
            Some(DeclKind::Object(object)) => (Some(object), None),
            Some(DeclKind::List(element, _) | DeclKind::Map(element)) => (None, Some(element)),
            _ => (None, None),
        };
        let cardinality = scope.cardinality.zip(max_children(schema)).map(|(outer, inner)| outer.saturating_mul(inner));
        let scope = Scope { decl: element, cardinality, ..scope };
        if let Some((values, Others::Schema(compiled))) = schema.get("additionalProperties").zip(Some(&compiled.others))
        {
            let place = Place::Field(place, "additionalProperties");
            node.values = self.node(values, compiled, &place, Scope { checks_defaults: false, ..scope }).map(Box::new);
        }
        let properties = Place::Field(place, "properties");
        for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let Some(compiled) = compiled.fields.get(name) else { continue };
            let decl = object.and_then(|object| object.property(name)).map(|field| &field.decl);
            let child = self.node(property, compiled, &Place::Key(&properties, name), Scope { decl, ..scope });
            node.properties.extend(child.map(|child| (name.clone(), child)));
        }
        if let Some((items, compiled_items)) = schema.get("items").zip(compiled.items.as_deref()) {
            let is_first = scope.uncorrelatable.is_none() && !matches!(compiled.list, ListType::Map(_));
            let path = is_first.then(|| place.path());
            let scope = Scope { uncorrelatable: scope.uncorrelatable.or(path.as_deref()), ..scope };
            node.items = self.node(items, compiled_items, &Place::Field(place, "items"), scope).map(Box::new);
        }
        node
    }

    fn rules(&mut self, schema: &Value, sources: &[Value], place: &Place, scope: Scope) -> Vec<CompiledRule> {
        let Some(decl) = scope.decl else {
            let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: \
                          unable to convert structural schema to CEL declarations";
            self.faults.add_uncompiled(Violation::new(place.path(), ViolationKind::Internal, None, detail), detail);
            return Vec::new();
        };
        // Without a bound, as many values as fit into a request, with a comma after each.
        let cardinality = scope.cardinality.unwrap_or(MAX_REQUEST_BYTES / (decl.min_serialized_size + 1));
        let mut rules = Vec::new();
        for (index, fields) in sources.iter().enumerate() {
            if self.faults.is_hopeless() {
                break;
            }
            let place = Place::Item(place, index);
            let source = RuleSource { fields, schema, place: &place };
            source.check_fields(&mut self.faults);
            let Some((rule, costs)) = source.compile(decl, &mut self.patterns, &mut self.faults) else { continue };
            self.add_cost(&place, "rule", costs.rule.saturating_mul(cardinality));
            self.add_cost(&place, "messageExpression", costs.message_expression);
            source.check_old_self(&rule, scope.uncorrelatable, &mut self.faults);
            rules.push(rule);
        }
        rules
    }

    fn add_cost(&mut self, rule: &Place, field: &str, cost: u64) {
        self.total_cost = self.total_cost.saturating_add(cost);
        if cost > RULE_COST_LIMIT {
            let detail = over_budget(&format!("estimated {field} cost"), cost, RULE_COST_LIMIT);
            self.faults.forbid(rule.child(field), &detail);
        }
        if cost >= SCHEMA_COST_LIMIT / 100 {
            self.contributors.push((cost, rule.child(field)));
            self.contributors.shared_sort_by_key(|(cost, _)| Reverse(*cost));
            self.contributors.truncate(NAMED_CONTRIBUTORS);
        }
    }

    fn check_total_cost(&mut self) {
        if self.total_cost <= SCHEMA_COST_LIMIT {
            return;
        }
        for (_, path) in self.contributors.drain(..) {
            let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            self.faults.forbid(path, detail);
        }
        let subject = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        self.faults.forbid(String::new(), &over_budget(subject, self.total_cost, SCHEMA_COST_LIMIT));
    }

    /// A default must be valid both in a new object and in an update that keeps it.
    fn check_default(&mut self, node: &RuleNode, compiled: &Subschema, value: &Value, place: &Place) {
        self.defaults.walk(node, Subject { value, place, previous: None, is_unchanged: false });
        if node.has_transition_rules {
            let previous = Pair::of(Some(compiled), value, value);
            self.defaults.walk(node, Subject { value, place, previous: Some(&previous), is_unchanged: false });
        }
    }
}

/// How many values one value of the schema can hold for each schema below it. `None` if there is no bound.
fn max_children(schema: &Value) -> Option<u64> {
    let bound = |keyword: &str| Some(schema.get(keyword)?.as_i64()?.max(0).unsigned_abs());
    match schema.get("type").and_then(Value::as_str) {
        Some("array") => bound("maxItems"),
        Some("object") if schema.get("additionalProperties").is_some() => bound("maxProperties"),
        _ => Some(1),
    }
}

fn over_budget(subject: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{subject} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, \
         and maxLength where arrays, maps, and strings are declared)"
    )
}
