//! Reads an audit policy file.
//!
//! Kubernetes only warns of unknown and duplicate fields. They are errors here, because a misspelled `users` in a rule of
//! level `None` would turn off the whole log.

use serde_json::Value;

use super::rules::{AuditLevel, AuditPolicy, AuditRule, AuditSelection, AuditStage, GroupResources};
use shoal_kube::decode::{Ambiguity, Limits, SyntaxError, read_stream};

/// The policy of a node without a policy file.
pub const DEFAULT_POLICY: &str = include_str!("default.yaml");

const POLICY_FIELDS: &[&str] = &["apiVersion", "kind", "metadata", "rules", "omitStages", "omitManagedFields"];
const RULE_FIELDS: &[&str] = &[
    "level",
    "users",
    "userGroups",
    "verbs",
    "resources",
    "namespaces",
    "nonResourceURLs",
    "omitStages",
    "omitManagedFields",
];
const RESOURCE_FIELDS: &[&str] = &["group", "resources", "resourceNames"];

/// Why a text is not a valid policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditPolicyError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("expected one YAML document with a Policy, but found {0}")]
    Documents(usize),
    #[error("line {line}: duplicate field {path}")]
    Duplicate { line: usize, path: String },
    #[error("{path}: {problem}")]
    Field { path: String, problem: String },
}

/// A value and its path in the document.
struct Field<'a> {
    value: &'a Value,
    path: String,
}

/// Parses and validates a policy in YAML or JSON.
pub fn read_policy(text: &str) -> Result<AuditPolicy, AuditPolicyError> {
    let documents = read_stream(text, Limits::REQUEST)?;
    let [document] = documents.as_slice() else { return Err(AuditPolicyError::Documents(documents.len())) };
    if let Some(key) = document.ambiguous_keys.iter().find(|key| key.ambiguity == Ambiguity::Duplicate) {
        return Err(AuditPolicyError::Duplicate { line: key.line, path: key.path.clone() });
    }
    let root = Field { value: &document.value, path: String::new() };
    root.get("apiVersion").choice(&["audit.k8s.io/v1"], |name| name)?;
    root.get("kind").choice(&["Policy"], |name| name)?;
    root.check_fields(POLICY_FIELDS)?;
    let defaults = read_omissions(&root, AuditSelection::default())?;
    let rules = root.get("rules").each(|rule| read_rule(rule, defaults))?;
    if rules.is_empty() {
        return Err(root.get("rules").error("at least one rule is required"));
    }
    Ok(AuditPolicy { rules })
}

/// Adds the `omitStages` of a policy or rule to `inherited`, and overrides its `omitManagedFields`.
fn read_omissions(field: &Field<'_>, mut inherited: AuditSelection) -> Result<AuditSelection, AuditPolicyError> {
    for stage in field.get("omitStages").each(|stage| stage.choice(&AuditStage::ALL, AuditStage::name))? {
        inherited.omitted_stages |= stage.bit();
    }
    let omit = field.get("omitManagedFields");
    match omit.value {
        Value::Null => {}
        Value::Bool(value) => inherited.omit_managed_fields = *value,
        _ => return Err(omit.error("must be true or false")),
    }
    Ok(inherited)
}

fn read_rule(field: &Field<'_>, defaults: AuditSelection) -> Result<AuditRule, AuditPolicyError> {
    field.check_fields(RULE_FIELDS)?;
    let level = field.get("level").choice(&AuditLevel::ALL, AuditLevel::name)?;
    let urls = field.get("nonResourceURLs");
    let rule = AuditRule {
        selection: AuditSelection { level, ..read_omissions(field, defaults)? },
        users: field.get("users").each(Field::text)?,
        user_groups: field.get("userGroups").each(Field::text)?,
        verbs: field.get("verbs").each(Field::text)?,
        namespaces: field.get("namespaces").each(Field::text)?,
        resources: field.get("resources").each(read_resources)?,
        non_resource_urls: urls.each(read_url)?,
    };
    let is_for_resources = !rule.resources.is_empty() || !rule.namespaces.is_empty();
    if is_for_resources && !rule.non_resource_urls.is_empty() {
        return Err(urls.error("cannot be combined with resources or namespaces in one rule"));
    }
    Ok(rule)
}

fn read_resources(field: &Field<'_>) -> Result<GroupResources, AuditPolicyError> {
    field.check_fields(RESOURCE_FIELDS)?;
    let group = field.get("group");
    let names = field.get("resourceNames");
    let read = GroupResources {
        group: group.text()?,
        resources: field.get("resources").each(Field::text)?,
        resource_names: names.each(Field::text)?,
    };
    if !matches!(&*read.group, "" | "*") && !read.group.split('.').all(is_dns_label) {
        return Err(group.error(format!("{:?} is not an API group such as \"apps\"; omit the version", read.group)));
    }
    if read.resources.is_empty() && !read.resource_names.is_empty() {
        return Err(names.error("requires at least one item in resources"));
    }
    Ok(read)
}

fn read_url(field: &Field<'_>) -> Result<String, AuditPolicyError> {
    let url = field.text()?;
    if url != "*" && !url.starts_with('/') {
        return Err(field.error(format!("{url:?} must begin with '/'")));
    }
    if url.strip_suffix('*').unwrap_or(&url).contains('*') {
        return Err(field.error(format!("{url:?} may have '*' only as its last character")));
    }
    Ok(url)
}

fn is_dns_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !label.is_empty() && label.bytes().all(is_allowed) && !label.starts_with('-') && !label.ends_with('-')
}

impl<'a> Field<'a> {
    /// A missing field is null.
    fn get(&self, name: &str) -> Self {
        let path = if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Self { value: self.value.get(name).unwrap_or(&Value::Null), path }
    }

    fn check_fields(&self, known: &[&str]) -> Result<(), AuditPolicyError> {
        let fields = self.value.as_object().ok_or_else(|| self.error("must be a mapping"))?;
        match fields.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(self.get(name).error(format!("unknown field; expected one of {}", known.join(", ")))),
            None => Ok(()),
        }
    }

    fn each<T>(&self, read: impl Fn(&Field<'a>) -> Result<T, AuditPolicyError>) -> Result<Vec<T>, AuditPolicyError> {
        let items = match self.value {
            Value::Null => return Ok(Vec::new()),
            Value::Array(items) => items.iter().enumerate(),
            _ => return Err(self.error("must be a list")),
        };
        items.map(|(index, value)| read(&Field { value, path: format!("{}[{index}]", self.path) })).collect()
    }

    /// As in Kubernetes, null is the empty string.
    fn text(&self) -> Result<String, AuditPolicyError> {
        match self.value {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            Value::Bool(_) | Value::Number(_) => Err(self.error("must be a string; put the value in quotes")),
            _ => Err(self.error("must be a string")),
        }
    }

    fn choice<T: Copy>(&self, choices: &[T], name: fn(T) -> &'static str) -> Result<T, AuditPolicyError> {
        let text = self.text()?;
        choices.iter().copied().find(|choice| name(*choice) == text).ok_or_else(|| {
            let expected = choices.iter().copied().map(name).collect::<Vec<_>>().join(", ");
            let found = if text.is_empty() { "required".to_owned() } else { format!("unsupported value {text:?}") };
            self.error(format!("{found}; supported values: {expected}"))
        })
    }

    fn error(&self, problem: impl Into<String>) -> AuditPolicyError {
        AuditPolicyError::Field { path: self.path.clone(), problem: problem.into() }
    }
}
