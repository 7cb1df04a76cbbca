//! The `fieldPath` of a rule, such as `.spec.labels['app.kubernetes.io/name']`.

use serde_json::Value;

/// Returns the path as errors show it, or `None` if it is malformed or `schema` has no such field.
pub fn resolve(mut text: &str, mut schema: &Value) -> Option<String> {
    let mut shown = String::new();
    while !text.is_empty() {
        let name;
        (name, text) = next_name(text)?;
        if let Some(properties) = schema.get("properties").and_then(Value::as_object).filter(|all| !all.is_empty()) {
            schema = properties.get(&name)?;
            if !shown.is_empty() {
                shown.push('.');
            }
            shown.push_str(&name);
        } else {
            schema = schema.get("additionalProperties")?;
            shown.push_str(&format!("[{name}]"));
        }
    }
    Some(shown)
}

/// Splits `.name` or `['name']` off the text.
fn next_name(text: &str) -> Option<(String, &str)> {
    if let Some(rest) = text.strip_prefix('.') {
        let (name, rest) = rest.split_at(rest.find(['.', '[', ']']).unwrap_or(rest.len()));
        return (!name.is_empty()).then(|| (name.to_owned(), rest));
    }
    let mut chars = text.strip_prefix("['")?.chars();
    let mut name = String::new();
    loop {
        name.push(match chars.next()? {
            '\'' => return Some((name, chars.as_str().strip_prefix(']')?)),
            '\\' => unescape(chars.next()?)?,
            other => other,
        });
    }
}

fn unescape(letter: char) -> Option<char> {
    Some(match letter {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        '\'' | '\\' => letter,
        _ => return None,
    })
}
