//! Webhooks and policies of admission: what they are asked about, and how they are reached.

use std::collections::BTreeSet;

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{amounts, names, selector, syntax};
use crate::admission_cel::{ExpressionCompiler, ExpressionKind};

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const CHANGING: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];
const SCOPES: &[&str] = &["*", "Cluster", "Namespaced"];
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const CONDITIONS_MAX: usize = 64;
const ANNOTATIONS_MAX: usize = 20;
const VALUE_EXPRESSION_BYTES_MAX: usize = 5 << 10;
const FORM: &str = "; desired format: https://host[/path]";
const HOOK: FieldLimits =
    &[("failurePolicy", Limit::OneOf(&["Fail", "Ignore"])), ("matchPolicy", Limit::OneOf(&["Equivalent", "Exact"]))];
const REINVOCATION: &[&str] = &["IfNeeded", "Never"];
#[rustfmt::skip]
const RESERVED_WORDS: &[&str] = &[
    "true", "false", "null", "in", "as", "break", "const", "continue", "else", "for", "function", "if", "import", "let",
    "loop", "package", "namespace", "return", "var", "void", "while",
];

pub fn webhooks(configuration: &Field, found: &mut Causes) {
    let (hooks, mut seen) = (configuration.get("webhooks"), BTreeSet::new());
    let compiler = &mut ExpressionCompiler::new(false);
    for hook in hooks.items() {
        webhook(&hook, found);
        conditions(&hook.get("matchConditions"), compiler, found);
        review_versions(&hook.get("admissionReviewVersions"), found);
        let name = hook.get("name");
        if !name.is_empty() && !seen.insert(name.text()) {
            found.duplicate(&name);
        }
    }
}

fn webhook(hook: &Field, found: &mut Causes) {
    names::full_name(&hook.get("name"), found);
    hook.get("rules").items().for_each(|rule| self::rule(&rule, found));
    found.limits(hook, HOOK);
    let (effects, timeout) = (hook.get("sideEffects"), hook.get("timeoutSeconds"));
    if effects.is_set() {
        found.limit(&effects, Limit::OneOf(&["None", "NoneOnDryRun"]));
    } else {
        found.required(&effects, "must specify one of None, NoneOnDryRun");
    }
    if timeout.int().is_some_and(|seconds| !(1..=30).contains(&seconds)) {
        found.invalid(&timeout, "the timeout value must be between 1 and 30 seconds");
    }
    selector::selector(&hook.get("namespaceSelector"), found);
    selector::selector(&hook.get("objectSelector"), found);
    found.limit(&hook.get("reinvocationPolicy"), Limit::OneOf(REINVOCATION));
    client(&hook.get("clientConfig"), found);
}

/// How something is asked: at a URL, or at a service.
pub(super) fn client(client: &Field, found: &mut Causes) {
    let (url, service) = (client.get("url"), client.get("service"));
    match (url.is_set(), service.is_set()) {
        (true, false) => self::url(&url, found),
        (false, true) => self::service(&service, found),
        _ => found.required(client, "exactly one of url or service is required"),
    }
}

fn url(url: &Field, found: &mut Causes) {
    let (scheme, rest) = url.text().split_once("://").unwrap_or(("", url.text()));
    if scheme != "https" {
        found.invalid_as(url, scheme, &format!("'https' is the only allowed URL scheme{FORM}"));
    }
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if host.is_empty() || scheme.is_empty() {
        found.invalid_as(url, "", &format!("host must be specified{FORM}"));
    }
    if let Some((user, _)) = host.rsplit_once('@') {
        found.invalid_as(url, user, "user information is not permitted in the URL");
    }
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let query = rest.split_once('?').map_or("", |(_, query)| query);
    for (part, what) in [(fragment, "fragments are"), (query, "query parameters are")] {
        if !part.is_empty() {
            found.invalid_as(url, part, &format!("{what} not permitted in the URL"));
        }
    }
}

fn service(service: &Field, found: &mut Causes) {
    found.limits(service, &[("name", Limit::Required), ("namespace", Limit::Required)]);
    let (port, path) = (service.get("port"), service.get("path"));
    let complaints = syntax::port_number(port.int().unwrap_or(443));
    if !complaints.is_empty() {
        found.invalid(&port, &format!("port is not valid: {}", complaints.join(", ")));
    }
    let text = path.text();
    if matches!(text, "" | "/") {
        return;
    }
    if !text.starts_with('/') {
        found.invalid(&path, "must start with a '/'");
    }
    let inner = text.get(1..).unwrap_or_default();
    for (at, step) in inner.strip_suffix('/').unwrap_or(inner).split('/').enumerate() {
        if step.is_empty() {
            found.invalid(&path, &format!("segment[{at}] may not be empty"));
            continue;
        }
        for complaint in syntax::subdomain_name(step) {
            found.invalid(&path, &format!("segment[{at}]: {complaint}"));
        }
    }
}

pub(super) fn review_versions(versions: &Field, found: &mut Causes) {
    if versions.is_empty() {
        return found.required(versions, &format!("must specify one of {}", VERSIONS.join(", ")));
    }
    let mut seen = BTreeSet::new();
    for version in versions.items() {
        if !seen.insert(version.text()) {
            found.invalid(&version, "duplicate version");
            continue;
        }
        found.syntax(&version, names::letter_label);
    }
    if !VERSIONS.iter().any(|known| seen.contains(known)) {
        found.invalid(versions, &format!("must include at least one of {}", VERSIONS.join(", ")));
    }
}

/// Which requests a webhook or policy is asked about.
fn rule(rule: &Field, found: &mut Causes) {
    let operations = rule.get("operations");
    found.limit(&operations, Limit::Required);
    alone(&operations, "operations", found);
    operations.items().for_each(|operation| found.limit(&operation, Limit::OneOf(OPERATIONS)));
    for (name, what) in [("apiGroups", "API groups"), ("apiVersions", "API versions")] {
        let list = rule.get(name);
        found.limit(&list, Limit::Required);
        alone(&list, what, found);
        for item in list.items().filter(|item| name == "apiVersions" && item.is_empty()) {
            found.required(&item, "");
        }
    }
    resources(&rule.get("resources"), found);
    found.limit(&rule.get("scope"), Limit::OneOf(SCOPES));
}

/// Where `*` stands, it stands alone.
fn alone(list: &Field, what: &str, found: &mut Causes) {
    if list.len() > 1 && list.items().any(|item| item.text() == "*") {
        found.invalid(list, &format!("if '*' is present, must not specify other {what}"));
    }
}

fn resources(resources: &Field, found: &mut Causes) {
    found.limit(resources, Limit::Required);
    let (mut whole, mut parts) = (BTreeSet::new(), BTreeSet::new());
    for resource in resources.items() {
        if resource.is_empty() {
            found.required(&resource, "");
            continue;
        }
        let Some((name, part)) = resource.text().split_once('/') else { continue };
        if whole.contains(name) {
            let why = format!("if '{name}/*' is present, must not specify {}", resource.text());
            found.invalid(&resource, &why);
        }
        if parts.contains(part) {
            let why = format!("if '*/{part}' is present, must not specify {}", resource.text());
            found.invalid(&resource, &why);
        }
        if part == "*" {
            whole.insert(name);
        }
        if name == "*" {
            parts.insert(part);
        }
    }
    let has = |wanted: fn(&str) -> bool| resources.items().any(|resource| wanted(resource.text()));
    if resources.len() > 1 && has(|name| name == "*/*") {
        found.invalid(resources, "if '*/*' is present, must not specify other resources");
    }
    if has(|name| name == "*") && has(|name| name != "*" && !name.contains('/')) {
        found.invalid(resources, "if '*' is present, must not specify other resources without subresources");
    }
}

fn conditions(conditions: &Field, compiler: &mut ExpressionCompiler, found: &mut Causes) {
    found.limit(conditions, Limit::Items(CONDITIONS_MAX));
    amounts::unique_by(conditions, "name", found);
    for condition in conditions.items() {
        expression(&condition.get("expression"), ExpressionKind::Condition, "", compiler, found);
        names::required(&condition.get("name"), syntax::qualified_name, found);
    }
}

/// An update may keep a stored expression that does not compile, because `validate::update` drops the old causes.
fn expression(
    expression: &Field,
    kind: ExpressionKind,
    missing: &str,
    compiler: &mut ExpressionCompiler,
    found: &mut Causes,
) {
    if expression.text().trim().is_empty() {
        found.required(expression, missing);
    } else if let Err(message) = compiler.validate(kind, expression.text()) {
        found.invalid(expression, &message);
    }
}

fn variables(variables: &Field, compiler: &mut ExpressionCompiler, found: &mut Causes) {
    for variable in variables.items() {
        let name = variable.get("name");
        if name.text().trim().is_empty() {
            found.required(&name, "name is not specified");
        } else if !names::identifier(name.text()).is_empty() || RESERVED_WORDS.contains(&name.text()) {
            found.invalid(&name, "must be a valid CEL identifier");
        }
        let source = variable.get("expression");
        if source.text().trim().is_empty() {
            found.required(&source, "expression is not specified");
        } else if let Err(message) = compiler.validate_variable(name.text(), source.text()) {
            found.invalid(&source, &message);
        }
    }
}

/// A policy that judges objects, or changes them.
pub fn policy(policy: &Field, changes: bool, found: &mut Causes) {
    let spec = policy.get("spec");
    let (parameters, constraints) = (spec.get("paramKind"), spec.get("matchConstraints"));
    found.limit(&spec.get("failurePolicy"), Limit::OneOf(&["Fail", "Ignore"]));
    if parameters.is_set() {
        parameter_kind(&parameters, found);
    }
    if constraints.is_set() {
        matched(&constraints, changes, found);
        found.limit(&constraints.get("resourceRules"), Limit::Required);
    } else {
        found.required(&constraints, "");
    }
    let compiler = &mut ExpressionCompiler::new(parameters.is_set());
    conditions(&spec.get("matchConditions"), compiler, found);
    variables(&spec.get("variables"), compiler, found);
    if changes {
        return mutations(&spec, compiler, found);
    }
    validations(&spec, &policy.get("metadata"), compiler, found);
}

fn parameter_kind(kind: &Field, found: &mut Causes) {
    let (version, name) = (kind.get("apiVersion"), kind.get("kind"));
    let (group, number) = version.text().rsplit_once('/').unwrap_or(("", version.text()));
    if version.is_empty() {
        found.required(&version, "");
    } else if group.contains('/') {
        found.syntax(&version, names::group_version);
    } else {
        if !group.is_empty() {
            found.syntax_of(&version, group, syntax::subdomain_name);
        }
        found.syntax_of(&version, number, names::letter_label);
    }
    names::required(&name, names::kind, found);
}

fn validations(spec: &Field, metadata: &Field, compiler: &mut ExpressionCompiler, found: &mut Causes) {
    let (validations, annotations) = (spec.get("validations"), spec.get("auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        let why = "validations or auditAnnotations must contain at least one item";
        [&validations, &annotations].into_iter().for_each(|list| found.required(list, why));
    }
    for validation in validations.items() {
        let source = validation.get("expression");
        expression(&source, ExpressionKind::Condition, "expression is not specified", compiler, found);
        for name in ["messageExpression", "message"] {
            let text = validation.get(name);
            if !text.is_empty() && text.text().trim().is_empty() {
                found.invalid(&text, "must be non-empty if specified");
            } else if name == "message" && text.text().trim().contains(['\n', '\r']) {
                found.invalid(&text, "must not contain line breaks");
            } else if name == "messageExpression" && !text.is_empty() {
                expression(&text, ExpressionKind::Message, "", compiler, found);
            }
        }
        found.limit(&validation.get("reason"), Limit::OneOf(&["Forbidden", "Invalid", "RequestEntityTooLarge"]));
    }
    if annotations.len() > ANNOTATIONS_MAX {
        found.invalid(&annotations, &format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations"));
    }
    let mut seen = BTreeSet::new();
    for annotation in annotations.items() {
        let key = annotation.get("key");
        let whole = format!("{}/{}", metadata.get("name").text(), key.text());
        found.syntax_of(&key, &whole, syntax::qualified_name);
        let source = annotation.get("valueExpression");
        if source.text().trim().len() > VALUE_EXPRESSION_BYTES_MAX {
            found.required(&source, &format!("must not exceed {VALUE_EXPRESSION_BYTES_MAX} bytes in length"));
        } else {
            expression(&source, ExpressionKind::AuditAnnotation, "valueExpression is not specified", compiler, found);
        }
        if !seen.insert(key.text()) {
            found.duplicate(&key);
        }
    }
}

fn mutations(spec: &Field, compiler: &mut ExpressionCompiler, found: &mut Causes) {
    let (mutations, again) = (spec.get("mutations"), spec.get("reinvocationPolicy"));
    if mutations.is_empty() {
        found.required(&mutations, "mutations must contain at least one item");
    }
    for mutation in mutations.items() {
        let kind = mutation.get("patchType");
        let (own, other, result) = match kind.text() {
            "" => return found.required(&kind, ""),
            "JSONPatch" => ("jsonPatch", "applyConfiguration", ExpressionKind::JsonPatch),
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", ExpressionKind::ApplyConfiguration),
            _ => return found.not_supported(&kind, &["ApplyConfiguration", "JSONPatch"]),
        };
        let (own, other, kind) = (mutation.get(own), mutation.get(other), kind.text());
        if own.is_set() {
            expression(&own.get("expression"), result, "", compiler, found);
        } else {
            found.required(&own, &format!("must be specified when patchType is {kind}"));
        }
        if other.is_set() {
            found.invalid(&other, &format!("must not be specified when patchType is {kind}"));
        }
    }
    found.limit(&again, if again.is_empty() { Limit::Required } else { Limit::OneOf(REINVOCATION) });
}

/// Which objects a policy is about.
fn matched(resources: &Field, changes: bool, found: &mut Causes) {
    found.limit(&resources.get("matchPolicy"), Limit::OneOf(&["Equivalent", "Exact"]));
    selector::selector(&resources.get("namespaceSelector"), found);
    selector::selector(&resources.get("objectSelector"), found);
    for list in ["resourceRules", "excludeResourceRules"] {
        for rule in resources.get(list).items() {
            let named = rule.get("resourceNames");
            named.items().for_each(|name| found.syntax(&name, names::path_segment));
            amounts::distinct(&named, usize::MAX, amounts::itself, found);
            self::rule(&rule, found);
            let operations = rule.get("operations");
            let wrong = |operation: &Field| !CHANGING.contains(&operation.text());
            for operation in operations.items().filter(|one| changes && list == "resourceRules" && wrong(one)) {
                found.not_supported(&operation, CHANGING);
            }
        }
    }
}

/// What binds a policy to objects and parameters.
pub fn binding(binding: &Field, changes: bool, found: &mut Causes) {
    let spec = binding.get("spec");
    names::required(&spec.get("policyName"), syntax::subdomain_name, found);
    let (parameters, resources) = (spec.get("paramRef"), spec.get("matchResources"));
    if parameters.is_set() {
        self::parameters(&parameters, found);
    }
    if resources.is_set() {
        matched(&resources, changes, found);
    }
    if changes {
        return;
    }
    let actions = spec.get("validationActions");
    actions.items().for_each(|action| found.limit(&action, Limit::OneOf(&["Audit", "Deny", "Warn"])));
    amounts::distinct(&actions, usize::MAX, amounts::itself, found);
    let has = |wanted: &str| actions.items().any(|action| action.text() == wanted);
    if has("Deny") && has("Warn") {
        found.invalid(&actions, "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)");
    }
    if actions.is_empty() {
        found.required(&actions, "at least one validation action is required");
    }
}

fn parameters(reference: &Field, found: &mut Causes) {
    let (name, chosen, missing) =
        (reference.get("name"), reference.get("selector"), reference.get("parameterNotFoundAction"));
    found.limit(&name, Limit::Text(names::path_segment));
    selector::selector(&chosen, found);
    match (name.is_empty(), chosen.is_set()) {
        (false, true) => {
            [&name, &chosen]
                .into_iter()
                .for_each(|one| found.forbidden(one, "name and selector are mutually exclusive"));
        }
        (true, false) => found.required(reference, "one of name or selector must be specified"),
        _ => {}
    }
    found.limit(&missing, if missing.is_empty() { Limit::Required } else { Limit::OneOf(&["Deny", "Allow"]) });
}
