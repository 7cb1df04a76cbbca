//! Flows of requests: which ones share a level of priority, and how many of a level are served at once.

use super::causes::{Causes, Limit};
use super::field::Field;
use super::syntax;

const VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
const PRECEDENCE_MAX: i64 = 10_000;
const QUEUES_MAX: i64 = 10_000_000;
/// The level, and the flows, that are never held back.
const EXEMPT: &str = "exempt";
/// Who a rule may be for, each with the field that names it.
const SUBJECTS: [(&str, &str); 3] = [("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];

/// A flow schema.
pub fn schema(schema: &Field, found: &mut Causes) {
    let (metadata, spec) = (schema.get("metadata"), schema.get("spec"));
    let (precedence, told) = (spec.get("matchingPrecedence"), metadata.get("name").text());
    match precedence.int().unwrap_or(0) {
        ..=0 => found.invalid(&precedence, "must be a positive value"),
        1 if told != EXEMPT => {
            found.invalid(&precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        number if number > PRECEDENCE_MAX => {
            found.invalid(&precedence, &format!("must not be greater than {PRECEDENCE_MAX}"));
        }
        _ => {}
    }
    let method = spec.get("distinguisherMethod");
    if method.is_set() {
        let (kind, known) = (method.get("type"), ["ByNamespace", "ByUser"]);
        if !known.contains(&kind.text()) {
            found.not_supported_as(&kind, method.value(), &known);
        }
    }
    let level = spec.get("priorityLevelConfiguration");
    let name = level.get("name");
    if name.is_empty() {
        found.required(&name, "must reference a priority level");
    } else {
        found.syntax(&name, syntax::subdomain_name);
    }
    spec.get("rules").items().for_each(|rule| self::rule(&rule, found));
}

fn rule(rule: &Field, found: &mut Causes) {
    let (subjects, resources, urls) = (rule.get("subjects"), rule.get("resourceRules"), rule.get("nonResourceRules"));
    if subjects.is_empty() {
        found.required(&subjects, "subjects must contain at least one value");
    }
    subjects.items().for_each(|subject| self::subject(&subject, found));
    if resources.is_empty() && urls.is_empty() {
        found.required(rule, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for rule in resources.items() {
        verbs(&rule.get("verbs"), found);
        for (name, missing, others) in [
            ("apiGroups", "resource rules must supply at least one api group", "api groups"),
            ("resources", "resource rules must supply at least one resource", "resources"),
        ] {
            listed(&rule.get(name), missing, others, found);
        }
        let namespaces = rule.get("namespaces");
        if !rule.get("clusterScope").is_true() || !namespaces.is_empty() {
            let missing = "resource rules that are not cluster scoped must supply at least one namespace";
            listed(&namespaces, missing, "namespaces", found);
        }
        namespaces.items().filter(|name| name.text() != "*").for_each(|name| found.syntax(&name, namespace));
    }
    for rule in urls.items() {
        verbs(&rule.get("verbs"), found);
        let urls = rule.get("nonResourceURLs");
        listed(&urls, "nonResourceURLs must contain at least one value", "non-resource URLs", found);
        urls.items().filter(|url| url.text() != "*").for_each(|url| path(&url, found));
    }
}

fn subject(subject: &Field, found: &mut Causes) {
    let kind = subject.get("kind");
    let Some((_, own)) = SUBJECTS.iter().find(|(known, _)| *known == kind.text()) else {
        return found.not_supported(&kind, &SUBJECTS.map(|(known, _)| known));
    };
    for (of, field) in SUBJECTS {
        let given = subject.get(field);
        match (field == *own, given.is_set()) {
            (true, false) => found.required(&given, &format!("{field} is required when subject kind is '{of}'")),
            (true, true) => found.limit(&given.get("name"), Limit::Required),
            (false, true) => found.forbidden(&given, &format!("{field} is forbidden when subject kind is not '{of}'")),
            (false, false) => {}
        }
    }
    let account = subject.get("serviceAccount");
    if kind.text() != "ServiceAccount" {
        return;
    }
    if account.get("name").text() != "*" {
        found.limit(&account.get("name"), Limit::Text(syntax::subdomain_name));
    }
    found.limit(&account.get("namespace"), Limit::Text(syntax::label_name));
    if account.is_set() && account.get("namespace").is_empty() {
        found.required(&account.get("namespace"), "must specify namespace for service account");
    }
}

fn verbs(verbs: &Field, found: &mut Causes) {
    listed(verbs, "verbs must contain at least one value", "verbs", found);
    if verbs.items().any(|verb| verb.text() != "*" && !VERBS.contains(&verb.text())) {
        found.not_supported(verbs, VERBS);
    }
}

/// A list that is not empty, in which `*` stands alone.
fn listed(list: &Field, missing: &str, others: &str, found: &mut Causes) {
    if list.is_empty() {
        found.required(list, missing);
    }
    if list.len() > 1 && list.items().any(|item| item.text() == "*") {
        found.invalid(list, &format!("if '*' is present, must not specify other {others}"));
    }
}

fn path(url: &Field, found: &mut Causes) {
    let text = url.text();
    let why = match text {
        "" => "must not be empty",
        "/" => return,
        _ if !text.starts_with('/') => "must start with slash",
        _ if text.contains(' ') => "must not contain white-space",
        _ if text.contains("//") => "must not contain double slash",
        _ if text.contains('*') && text.find('*') != Some(text.len() - 1)
            || text.ends_with('*') && !text.ends_with("/*") =>
        {
            "wildcard can only do suffix matching"
        }
        _ => return,
    };
    found.invalid(url, why);
}

/// A level of priority.
pub fn level(level: &Field, found: &mut Causes) {
    let (metadata, spec) = (level.get("metadata"), level.get("spec"));
    let (kind, exempt, limited) = (spec.get("type"), spec.get("exempt"), spec.get("limited"));
    if (metadata.get("name").text() == EXEMPT) != (kind.text() == "Exempt") {
        found.invalid(&kind, "must be 'Exempt' if and only if `name` is 'exempt'");
    }
    match kind.text() {
        "Exempt" if limited.is_set() => found.forbidden(&limited, "must be nil if the type is not Limited"),
        "Exempt" => shares(&exempt, found),
        "Limited" => {
            if exempt.is_set() {
                found.forbidden(&exempt, "must be nil if the type is Limited");
            }
            if limited.is_set() {
                self::limited(&limited, found);
            } else {
                found.required(&limited, "must not be empty when type is Limited");
            }
        }
        _ => found.not_supported(&kind, &["Exempt", "Limited"]),
    }
}

fn shares(level: &Field, found: &mut Causes) {
    let (shares, lent) = (level.get("nominalConcurrencyShares"), level.get("lendablePercent"));
    if shares.int().is_some_and(|shares| shares < 0) {
        found.invalid(&shares, "must be a non-negative integer");
    }
    found.limit(&lent, Limit::Between(0, 100));
}

fn limited(level: &Field, found: &mut Causes) {
    shares(level, found);
    let (response, borrowed) = (level.get("limitResponse"), level.get("borrowingLimitPercent"));
    let (kind, queuing) = (response.get("type"), response.get("queuing"));
    match (kind.text(), queuing.is_set()) {
        ("Reject", true) => {
            found.forbidden(&queuing, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Queue", false) => {
            found.required(&queuing, "must not be empty if limited.limitResponse.type is Limited");
        }
        ("Queue", true) => queues(&queuing, found),
        ("Reject", false) => {}
        _ => found.not_supported(&kind, &["Queue", "Reject"]),
    }
    if borrowed.int().is_some_and(|percent| percent < 0) {
        found.invalid(&borrowed, "if specified, must be a non-negative integer");
    }
}

fn queues(queuing: &Field, found: &mut Causes) {
    let number = |name: &str| queuing.get(name).int().unwrap_or(0);
    let (queues, hand) = (number("queues"), number("handSize"));
    for name in ["queueLengthLimit", "queues", "handSize"].into_iter().filter(|name| number(name) <= 0) {
        found.invalid(&queuing.get(name), "must be positive");
    }
    if queues > QUEUES_MAX {
        found.invalid(&queuing.get("queues"), &format!("must not be greater than {QUEUES_MAX}"));
    }
    if queues > 0 && hand > queues {
        found.invalid(&queuing.get("handSize"), &format!("should not be greater than queues ({queues})"));
    }
}

fn namespace(text: &str) -> Vec<String> {
    let why = |complaint| format!("each member of this list must be '*' or a DNS-1123 label; {complaint}");
    syntax::label_name(text).into_iter().map(why).collect()
}

/// The status of a schema or a level.
pub fn status(_old: &Field, new: &Field, found: &mut Causes) {
    let status = new.get("status");
    let conditions = status.get("conditions");
    super::amounts::unique_by(&conditions, "type", found);
    conditions.items().for_each(|condition| found.limit(&condition.get("type"), Limit::Required));
}
