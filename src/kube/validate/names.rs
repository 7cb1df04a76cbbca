//! Names with a domain in them, and others that are no names of objects: signers, drivers, controllers, kinds that are referred to.

use super::causes::Causes;
use super::field::Field;
use super::syntax;
pub use super::syntax::letter_label;

const SUBDOMAIN_MAX: usize = 253;
const LABEL_MAX: usize = 63;

/// Names that stand in paths, whatever else they are.
pub fn path_segment(text: &str) -> Vec<String> {
    if matches!(text, "." | "..") {
        return vec![format!("may not be '{text}'")];
    }
    let found = ["/", "%"].into_iter().filter(|part| text.contains(part));
    found.map(|part| format!("may not contain '{part}'")).collect()
}

/// Names of hosts that a rule is for; the first part may be `*`.
pub fn host(text: &str) -> Vec<String> {
    if !text.contains('*') {
        return syntax::subdomain_name(text);
    }
    let mut complaints = Vec::new();
    if text.len() > SUBDOMAIN_MAX {
        complaints.push(format!("must be no more than {SUBDOMAIN_MAX} characters"));
    }
    if text.strip_prefix("*.").is_none_or(|rest| !syntax::subdomain_name(rest).is_empty()) {
        complaints.push("a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')".to_owned());
    }
    complaints
}

/// Names as C has them.
pub fn identifier(text: &str) -> Vec<String> {
    let inner = |char: char| char.is_ascii_alphanumeric() || char == '_';
    if !text.is_empty() && text.chars().all(inner) && !text.starts_with(|first: char| first.is_ascii_digit()) {
        return Vec::new();
    }
    vec!["a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is '[A-Za-z_][A-Za-z0-9_]*')".to_owned()]
}

/// A name that must be there, of a syntax that only matters where it is.
pub fn required(name: &Field, syntax: super::causes::Syntax, found: &mut Causes) {
    if name.is_empty() { found.required(name, "") } else { found.syntax(name, syntax) }
}

/// `example.com/path`, of what controls or manages something.
pub fn domain_path(field: &Field, found: &mut Causes) {
    let text = field.text();
    if text.is_empty() {
        return found.required(field, "");
    }
    let Some((host, path)) = text.split_once('/').filter(|(host, path)| !host.is_empty() && !path.is_empty()) else {
        return found.invalid(field, "must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    found.syntax_of(field, host, syntax::subdomain_name);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    if !path.bytes().all(allowed) {
        let why = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
        found.invalid_as(field, path, why);
    }
}

/// A name of at least three parts, as webhooks have them.
pub fn full_name(field: &Field, found: &mut Causes) {
    let complaints = syntax::subdomain_name(field.text());
    if field.is_empty() {
        found.required(field, "");
    } else if !complaints.is_empty() {
        found.invalid(field, &complaints.join(","));
    } else if field.text().split('.').count() < 3 {
        found.invalid(field, "should be a domain with at least three segments separated by dots");
    }
}

/// `example.com/signer-name`.
pub fn signer(field: &Field, found: &mut Causes) {
    if field.is_empty() {
        return found.required(field, "");
    }
    let Some((domain, path)) = field.text().split_once('/').filter(|(_, path)| !path.contains('/')) else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return found.invalid(field, why);
    };
    for (part, syntax) in [(domain, syntax::label_name as super::causes::Syntax), (path, syntax::subdomain_name)] {
        let wrong = part.split('.').map(|label| (label, syntax(label))).find(|(_, complaints)| !complaints.is_empty());
        for complaint in wrong.iter().flat_map(|(_, complaints)| complaints) {
            let label = wrong.as_ref().map_or("", |(label, _)| label);
            found.invalid_as(field, part, &format!("validating label {label:?}: {complaint}"));
        }
        if part == domain && !domain.contains('.') {
            found.invalid_as(field, domain, "should be a domain with at least two segments separated by dots");
        }
    }
}

/// A driver of volumes or devices.
pub fn driver(field: &Field, found: &mut Causes) {
    if field.is_empty() {
        return found.required(field, "");
    }
    if field.text().len() > LABEL_MAX {
        found.too_long(field, LABEL_MAX);
    }
    for complaint in syntax::subdomain_name(&field.text().to_lowercase()) {
        found.invalid(field, &complaint);
    }
}

/// An object of another kind that this one names: `kind` and `name`, and a group that may be missing.
pub fn reference(reference: &Field, found: &mut Causes) {
    let group = reference.get("apiGroup");
    if group.is_set() {
        found.syntax(&group, syntax::subdomain_name);
    }
    required(&reference.get("kind"), path_segment, found);
    required(&reference.get("name"), path_segment, found);
}

/// The name of a kind.
pub fn kind(text: &str) -> Vec<String> {
    let why = |complaint| format!("may have mixed case, but should otherwise match: {complaint}");
    joined(&letter_label(&text.to_lowercase())).into_iter().map(why).collect()
}

/// Several complaints as one.
pub fn joined(complaints: &[String]) -> Vec<String> {
    if complaints.is_empty() { Vec::new() } else { vec![complaints.join(",")] }
}

/// `version` or `group/version`.
pub fn group_version(text: &str) -> Vec<String> {
    if text.matches('/').count() > 1 { vec![format!("unexpected GroupVersion string: {text}")] } else { Vec::new() }
}
