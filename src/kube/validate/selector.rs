//! Selectors: of labels, as workloads and affinities have them, and of nodes.

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{meta, syntax};

const LISTED: &str = "must be specified when `operator` is 'In' or 'NotIn'";
const BARE: &str = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
const UNKNOWN: &str = "not a valid selector operator";

/// A selector of labels, where there is one.
pub fn selector(selector: &Field, found: &mut Causes) {
    meta::labels(&selector.get("matchLabels"), found);
    for expression in selector.get("matchExpressions").items() {
        let (operator, values) = (expression.get("operator"), expression.get("values"));
        match operator.text() {
            "In" | "NotIn" if values.is_empty() => found.required(&values, LISTED),
            "Exists" | "DoesNotExist" if !values.is_empty() => found.forbidden(&values, BARE),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => found.invalid(&operator, UNKNOWN),
        }
        found.syntax(&expression.get("key"), syntax::qualified_name);
        values.items().for_each(|value| found.syntax(&value, syntax::label_value));
    }
}

/// One term of a selector of nodes. What is only preferred may have values that no label can have.
pub fn node_term(term: &Field, required: bool, found: &mut Causes) {
    for expression in term.get("matchExpressions").items() {
        let (operator, values) = (expression.get("operator"), expression.get("values"));
        match operator.text() {
            "In" | "NotIn" if values.is_empty() => found.required(&values, LISTED),
            "Exists" | "DoesNotExist" if !values.is_empty() => found.forbidden(&values, BARE),
            "Gt" | "Lt" if values.len() != 1 => {
                found.required(&values, "must be specified single value when `operator` is 'Lt' or 'Gt'");
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
            _ => found.invalid(&operator, UNKNOWN),
        }
        found.syntax(&expression.get("key"), syntax::qualified_name);
        if required {
            values.items().for_each(|value| found.syntax(&value, syntax::label_value));
        }
    }
    term.get("matchFields").items().for_each(|expression| node_field(&expression, found));
}

/// A field of a node that can be selected on: its name.
fn node_field(expression: &Field, found: &mut Causes) {
    let (operator, key, values) = (expression.get("operator"), expression.get("key"), expression.get("values"));
    match operator.text() {
        "In" | "NotIn" if values.len() != 1 => {
            let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            found.required(&values, why);
        }
        "In" | "NotIn" => {}
        _ => found.invalid(&operator, UNKNOWN),
    }
    if key.text() == "metadata.name" {
        values.items().for_each(|value| found.limit(&value, Limit::Name(syntax::subdomain_name)));
    } else {
        found.invalid(&key, "not a valid field selector key");
    }
}

/// A selector of nodes, where there is one.
pub fn nodes(selector: &Field, found: &mut Causes) {
    let terms = selector.get("nodeSelectorTerms");
    if selector.is_set() && terms.is_empty() {
        found.required(&terms, "must have at least one node selector term");
    }
    terms.items().for_each(|term| node_term(&term, true, found));
}

/// Whether a label selector has no fault.
pub fn is_valid(field: &Field) -> bool {
    let mut found = Causes::default();
    selector(field, &mut found);
    found.is_empty()
}
