//! The part of kubectl's JSONPath templates that waits use: fields, `[N]`, `[*]` and `[?(@.FIELD=='TEXT')]`.
//!
//! It shares no code with `shoal get`, so a fault there cannot hide one here.

use serde_json::Value;

/// Pairs of literal text and the path that follows it, then the text after the last path.
pub struct Template {
    parts: Vec<(String, Vec<Step>)>,
    suffix: String,
}

enum Step {
    Field(String),
    Index(usize),
    All,
    Filter { field: String, text: String },
}

impl Template {
    /// Returns `None` for any other syntax.
    pub fn parse(mut text: &str) -> Option<Self> {
        let mut parts = Vec::new();
        while let Some((literal, rest)) = text.split_once('{') {
            let (path, rest) = rest.split_once('}')?;
            parts.push((literal.to_owned(), parse_path(path)?));
            text = rest;
        }
        Some(Self { parts, suffix: text.to_owned() })
    }

    /// As in kubectl, a missing field prints nothing, and an index beyond the end of a list is an error.
    pub fn render(&self, object: &Value) -> Result<String, String> {
        let mut output = String::new();
        for (literal, path) in &self.parts {
            let found = path.iter().try_fold(vec![object], |values, step| step.apply(&values))?;
            let print = |value: &&Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            output += literal;
            output += &found.iter().map(print).collect::<Vec<_>>().join(" ");
        }
        Ok(output + &self.suffix)
    }
}

impl Step {
    fn apply<'v>(&self, values: &[&'v Value]) -> Result<Vec<&'v Value>, String> {
        let lists = values.iter().filter_map(|value| value.as_array());
        match self {
            Self::Field(name) => Ok(values.iter().filter_map(|value| value.get(name)).collect()),
            Self::Index(index) => lists
                .map(|list| list.get(*index).ok_or_else(|| format!("array index out of bounds: {index}")))
                .collect(),
            Self::All => Ok(lists.flatten().collect()),
            Self::Filter { field, text } => Ok(lists.flatten().filter(|item| item[field] == *text).collect()),
        }
    }
}

fn parse_path(path: &str) -> Option<Vec<Step>> {
    // An escaped dot is part of a field's name.
    let path = path.replace("\\.", "\0");
    let mut rest = path.as_str();
    let mut steps = Vec::new();
    while !rest.is_empty() {
        if let Some(field) = rest.strip_prefix('.') {
            let (name, after) = field.split_at(field.find(['.', '[']).unwrap_or(field.len()));
            steps.push(Step::Field(field_name(name)?));
            rest = after;
        } else {
            let (subscript, after) = rest.strip_prefix('[')?.split_once(']')?;
            steps.push(parse_subscript(subscript)?);
            rest = after;
        }
    }
    Some(steps)
}

fn parse_subscript(subscript: &str) -> Option<Step> {
    if subscript == "*" {
        return Some(Step::All);
    }
    let Some(filter) = subscript.strip_prefix("?(@.") else { return subscript.parse().ok().map(Step::Index) };
    let (field, quoted) = filter.strip_suffix(')')?.split_once("==")?;
    let text = quoted.strip_prefix(['\'', '"'])?.strip_suffix(['\'', '"'])?;
    Some(Step::Filter { field: field_name(field)?, text: text.to_owned() })
}

fn field_name(name: &str) -> Option<String> {
    let is_plain = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_/\0".contains(c));
    is_plain.then(|| name.replace('\0', "."))
}
