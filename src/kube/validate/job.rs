//! Jobs: how many pods must succeed, and what their failures mean.

pub(crate) mod status;

use std::collections::BTreeSet;

use serde_json::Value;

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{amounts, names, pod, selector, syntax};

const INDEXED: &str = "Indexed";
const MODES: &[&str] = &["NonIndexed", INDEXED];
/// Most pods of an indexed job at once, and most of its indexes that may fail.
const INDEXES_MAX: i64 = 100_000;
/// The same where there are more completions than that.
const LARGE_MAX: i64 = 10_000;
const RULES_MAX: usize = 20;
const VALUES_MAX: usize = 255;
const MANAGER_MAX: usize = 63;
const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
const COUNTS: FieldLimits = &[
    ("parallelism", Limit::NotNegative),
    ("completions", Limit::NotNegative),
    ("activeDeadlineSeconds", Limit::NotNegative),
    ("backoffLimit", Limit::NotNegative),
    ("ttlSecondsAfterFinished", Limit::NotNegative),
    ("backoffLimitPerIndex", Limit::NotNegative),
    ("maxFailedIndexes", Limit::NotNegative),
];
/// Labels by which a job finds its pods, each with the field that it says.
pub const LABELS: [(&str, &str); 4] = [
    ("batch.kubernetes.io/controller-uid", "uid"),
    ("batch.kubernetes.io/job-name", "name"),
    ("controller-uid", "uid"),
    ("job-name", "name"),
];

/// A job.
pub fn job(job: &Field, found: &mut Causes) {
    let (metadata, spec) = (job.get("metadata"), job.get("spec"));
    own_selector(&metadata, &spec, found);
    self::spec(&spec, found);
    let chosen = spec.get("selector");
    if chosen.is_set() {
        selector::selector(&chosen, found);
    } else {
        found.required(&chosen, "");
    }
    let template = spec.get("template");
    let about = template.get("metadata");
    let labels = about.get("labels");
    if !super::workload::matches(&chosen, &labels) && selector::is_valid(&chosen) {
        super::workload::mismatch(&labels, found);
    }
    let (name, completions) = (metadata.get("name"), spec.get("completions").int().unwrap_or(0));
    let last = format!("{}-{}", name.text(), completions - 1);
    if is_indexed(&spec) && completions > 0 && !syntax::label_name(&last).is_empty() {
        found.invalid(&name, &format!("will not able to create pod with invalid DNS label: {last}"));
    }
}

/// The selector that the server made says whose pods they are.
fn own_selector(metadata: &Field, spec: &Field, found: &mut Causes) {
    if spec.get("manualSelector").is_true() || !spec.get("selector").is_set() {
        return;
    }
    let template = spec.get("template");
    let about = template.get("metadata");
    let labels = about.get("labels");
    for (label, field) in LABELS {
        let (have, want) = (labels.entry(label), metadata.get(field).text());
        let why = format!("must be '{want}'");
        if !have.is_set() {
            found.required(&have, &why);
        } else if have.text() != want {
            found.invalid_as(&have, labels.value().clone(), &why);
        }
    }
    let chosen = spec.get("selector");
    let made: Value = LABELS.iter().map(|(label, field)| (*label, metadata.get(field).text())).collect();
    if !super::workload::matches(&chosen, &Field::root(&made)) && selector::is_valid(&chosen) {
        found.invalid(&chosen, "`selector` not auto-generated");
    }
}

fn is_indexed(spec: &Field) -> bool {
    spec.get("completionMode").text() == INDEXED
}

/// What a job asks for, by itself or in a template.
pub fn spec(spec: &Field, found: &mut Causes) {
    found.limits(spec, COUNTS);
    let per_index = spec.get("backoffLimitPerIndex");
    if spec.get("maxFailedIndexes").is_set() && !per_index.is_set() {
        found.required(&per_index, "when maxFailedIndexes is specified");
    }
    let manager = spec.get("managedBy");
    if manager.is_set() {
        names::domain_path(&manager, found);
        if manager.text().len() > MANAGER_MAX {
            found.too_long(&manager, MANAGER_MAX);
        }
    }
    found.limit(&spec.get("completionMode"), Limit::OneOf(MODES));
    if is_indexed(spec) {
        indexed(spec, found);
    } else {
        plain(spec, found);
    }
    failure_policy(spec, found);
    success_policy(spec, found);
    let replacement = spec.get("podReplacementPolicy");
    let allowed: &[&str] =
        if spec.get("podFailurePolicy").is_set() { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    found.limit(&replacement, Limit::OneOf(allowed));
    let template = spec.get("template");
    pod::template(&template, found);
    restart_policy(spec, &template.get("spec").get("restartPolicy"), found);
}

fn restart_policy(spec: &Field, policy: &Field, found: &mut Causes) {
    match policy.text() {
        "" | "Always" => found.required(policy, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.get("podFailurePolicy").is_set() => {
            found.invalid(policy, "only \"Never\" is supported when podFailurePolicy is specified");
        }
        "OnFailure" | "Never" => {}
        _ => found.not_supported(policy, &["OnFailure", "Never"]),
    }
}

fn indexed(spec: &Field, found: &mut Causes) {
    let (completions, parallelism, failed) =
        (spec.get("completions"), spec.get("parallelism"), spec.get("maxFailedIndexes"));
    if !completions.is_set() {
        found.required(&completions, "when completion mode is Indexed");
    }
    let over = |field: &Field, most: i64| field.int().is_some_and(|number| number > most);
    if over(&parallelism, INDEXES_MAX) {
        let why = format!("must be less than or equal to {INDEXES_MAX} when completion mode is Indexed");
        found.invalid(&parallelism, &why);
    }
    if completions.int().is_some_and(|all| over(&failed, all)) {
        found.invalid(&failed, "must be less than or equal to completions");
    }
    if over(&failed, INDEXES_MAX) {
        found.invalid(&failed, &format!("must be less than or equal to {INDEXES_MAX}"));
    }
    if !over(&completions, INDEXES_MAX) || !spec.get("backoffLimitPerIndex").is_set() {
        return;
    }
    if !failed.is_set() {
        found.required(&failed, &format!("must be specified when completions is above {INDEXES_MAX}"));
    }
    for field in [parallelism, failed].iter().filter(|field| over(field, LARGE_MAX)) {
        let why = format!(
            "must be less than or equal to {LARGE_MAX} when completions are above {INDEXES_MAX} and used with backoff limit per index"
        );
        found.invalid(field, &why);
    }
}

fn plain(spec: &Field, found: &mut Causes) {
    for name in ["backoffLimitPerIndex", "maxFailedIndexes"] {
        let field = spec.get(name);
        if field.is_set() {
            found.invalid(&field, "requires indexed completion mode");
        }
    }
}

fn failure_policy(spec: &Field, found: &mut Causes) {
    let policy = spec.get("podFailurePolicy");
    let rules = policy.get("rules");
    if rules.len() > RULES_MAX {
        found.too_many(&rules, RULES_MAX);
    }
    let template = spec.get("template");
    let pod = template.get("spec");
    let mut containers = BTreeSet::new();
    for list in ["containers", "initContainers"] {
        containers.extend(pod.get(list).items().map(|container| container.get("name").text()));
    }
    for rule in rules.items() {
        let (action, codes, conditions) = (rule.get("action"), rule.get("onExitCodes"), rule.get("onPodConditions"));
        match action.text() {
            "" => found.required(&action, &format!("valid values: {ACTIONS:?}").replace(", ", " ")),
            "FailIndex" if !spec.get("backoffLimitPerIndex").is_set() => {
                found.invalid(&action, "requires the backoffLimitPerIndex to be set");
            }
            _ => found.limit(&action, Limit::OneOf(ACTIONS)),
        }
        if codes.is_set() {
            exit_codes(&codes, &containers, found);
        }
        pod_conditions(&conditions, found);
        let both = match (codes.is_set(), conditions.is_empty()) {
            (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
            (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
            _ => continue,
        };
        found.invalid_unshown(&rule, both);
    }
}

fn exit_codes(rule: &Field, containers: &BTreeSet<&str>, found: &mut Causes) {
    let (operator, container, values) = (rule.get("operator"), rule.get("containerName"), rule.get("values"));
    if operator.is_empty() {
        found.required(&operator, "valid values: [\"In\" \"NotIn\"]");
    } else {
        found.limit(&operator, Limit::OneOf(&["In", "NotIn"]));
    }
    if container.is_set() && !containers.contains(container.text()) {
        found.invalid(&container, "must be one of the container or initContainer names in the pod template");
    }
    if values.is_empty() {
        found.invalid_whole(&values, "at least one value is required");
    } else if values.len() > VALUES_MAX {
        found.too_many(&values, VALUES_MAX);
    }
    let mut seen = BTreeSet::new();
    for value in values.items() {
        if operator.text() == "In" && value.int() == Some(0) {
            found.invalid(&value, "must not be 0 for the In operator");
        }
        if !seen.insert(value.int()) {
            found.duplicate(&value);
        }
    }
    let numbers: Vec<Option<i64>> = values.items().map(|value| value.int()).collect();
    if !numbers.is_sorted() {
        found.invalid(&values, "must be ordered");
    }
}

fn pod_conditions(patterns: &Field, found: &mut Causes) {
    if patterns.len() > RULES_MAX {
        found.too_many(patterns, RULES_MAX);
    }
    for pattern in patterns.items() {
        found.syntax(&pattern.get("type"), syntax::qualified_name);
        found.limit(&pattern.get("status"), Limit::MustBe(&["False", "True", "Unknown"]));
    }
}

fn success_policy(spec: &Field, found: &mut Causes) {
    let policy = spec.get("successPolicy");
    if !policy.is_set() {
        return;
    }
    if !is_indexed(spec) {
        return found.invalid(&policy, "requires indexed completion mode");
    }
    let (rules, completions) = (policy.get("rules"), spec.get("completions").int().unwrap_or(0));
    if rules.is_empty() {
        found.required(&rules, "at least one rules must be specified when the successPolicy is specified");
    }
    if rules.len() > RULES_MAX {
        found.too_many(&rules, RULES_MAX);
    }
    for rule in rules.items() {
        let (count, indexes) = (rule.get("succeededCount"), rule.get("succeededIndexes"));
        if !count.is_set() && !indexes.is_set() {
            found.required(&rule, "at least one of succeededCount or succeededIndexes must be specified");
        }
        let named = self::indexes(indexes.text(), completions);
        if let Err(why) = &named {
            found.invalid(&indexes, &format!("error parsing succeededIndexes: {why}"));
        }
        found.limit(&count, Limit::NotNegative);
        for (most, what) in [
            (Some(completions), "the number of specified completions"),
            (named.ok().filter(|_| indexes.is_set()), "the number of indexes in the specified succeededIndexes field"),
        ] {
            if let Some(most) = most.filter(|most| count.int().is_some_and(|count| count > *most)) {
                found.invalid(&count, &format!("must be less than or equal to {most} ({what})"));
            }
        }
    }
}

/// How many indexes a text like `1,3-5` names.
///
/// # Errors
/// What is wrong with it, in Kubernetes' words.
pub fn indexes(text: &str, completions: i64) -> Result<i64, String> {
    let (mut last, mut total) = (-1, 0);
    for part in text.split(',').filter(|_| !text.is_empty()) {
        let (first, end) = part.split_once('-').unwrap_or((part, part));
        if end.contains('-') {
            return Err(format!(
                "the fragment {part:?} violates the requirement that an index interval can have at most two parts separated by '-'"
            ));
        }
        let number = |text: &str| {
            let index: i64 =
                text.parse().map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
            if index < completions { Ok(index) } else { Err(format!("too large index: {text:?}")) }
        };
        let (from, to) = (number(first)?, number(end)?);
        if part.contains('-') && from >= to {
            return Err(format!("non-increasing order, previous: {from}, current: {to}"));
        }
        if last >= from {
            return Err(format!("non-increasing order, previous: {last}, current: {from}"));
        }
        (last, total) = (to, total + to - from + 1);
    }
    Ok(total)
}

/// What may change of a job: a suspended one may be sent elsewhere, or be given other resources.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after, status) = (old.get("spec"), new.get("spec"), old.get("status"));
    let completions = after.get("completions");
    if !is_indexed(&after) {
        amounts::immutable(&before.get("completions"), &completions, found);
    } else if before.get("completions").value() != completions.value()
        && completions.is_set()
        && completions.value() != after.get("parallelism").value()
    {
        found.invalid(&completions, "can only be modified in tandem with parallelism");
    }
    amounts::immutable(&before.get("selector"), &after.get("selector"), found);
    let suspended = before.get("suspend").is_true();
    let is_idle = status.get("active").int().unwrap_or(0) == 0;
    let may_move = suspended && is_idle;
    let (was, is) = (fixed(&before.get("template"), may_move), fixed(&after.get("template"), may_move));
    if was != is {
        found.invalid(&after.get("template"), "field is immutable");
    }
    let names = ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"];
    amounts::immutable_fields(&before, &after, &names, found);
}

/// What of a template cannot change.
fn fixed(template: &Field, may_move: bool) -> Value {
    let mut fixed = template.value().clone();
    if !may_move {
        return fixed;
    }
    if let Some(metadata) = fixed.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("labels");
        metadata.remove("annotations");
    }
    let Some(spec) = fixed.get_mut("spec").and_then(Value::as_object_mut) else { return fixed };
    ["nodeSelector", "tolerations", "schedulingGates"].iter().for_each(|name| drop(spec.remove(*name)));
    if let Some(affinity) = spec.get_mut("affinity").and_then(Value::as_object_mut) {
        affinity.remove("nodeAffinity");
        if affinity.is_empty() {
            spec.remove("affinity");
        }
    }
    for list in ["containers", "initContainers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers.filter_map(Value::as_object_mut) {
            container.remove("resources");
        }
    }
    fixed
}
