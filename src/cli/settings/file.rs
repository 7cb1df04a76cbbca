//! Reads a settings file: TOML to keys and values, each with the line that it stands in.

use toml::de::{DeTable, DeValue};

use super::row::Value;

/// A key with its value and line (from 1), or what is wrong with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSetting {
    /// Tables joined by dots.
    pub key: String,
    /// The parts of `key`, each of which may contain dots.
    pub path: Vec<String>,
    /// What it is set to.
    pub value: Value,
    /// Where the key stands.
    pub line: usize,
}

/// What is wrong with a file's text, and in which line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MalformedLine {
    /// Line, from 1.
    pub line: usize,
    /// What is wrong.
    pub reason: String,
}

/// All entries of a file, in its order of tables.
pub fn read(text: &str) -> Result<Vec<FileSetting>, MalformedLine> {
    let table = DeTable::parse(text).map_err(|error| {
        let line = line(text, error.span().map_or(0, |span| span.start));
        let reason = match text.lines().nth(line.saturating_sub(1)).unwrap_or_default() {
            pasted if pasted.starts_with("```") => "remove the Markdown code fence".to_owned(),
            pasted if pasted.contains('\u{A0}') => {
                format!("{}; the line has a no-break space (U+00A0)", error.message())
            }
            _ => error.message().to_owned(),
        };
        MalformedLine { line, reason }
    })?;
    let mut entries = Vec::new();
    let newlines: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    collect(&newlines, &[], table.get_ref(), &mut entries)?;
    Ok(entries)
}

fn collect(
    newlines: &[usize],
    prefix: &[String],
    table: &DeTable<'_>,
    entries: &mut Vec<FileSetting>,
) -> Result<(), MalformedLine> {
    for (name, value) in table {
        let path = [prefix, &[name.get_ref().to_string()]].concat();
        let key = path.join(".");
        let line = newlines.partition_point(|offset| *offset < name.span().start) + 1;
        if let DeValue::Table(inner) = value.get_ref() {
            collect(newlines, &path, inner, entries)?;
            continue;
        }
        let value = convert(value.get_ref()).ok_or_else(|| MalformedLine {
            line,
            reason: format!("{key}: the value must be a string, an integer, a boolean or an array of strings"),
        })?;
        entries.push(FileSetting { key, path, value, line });
    }
    Ok(())
}

fn convert(value: &DeValue<'_>) -> Option<Value> {
    if let DeValue::Array(items) = value {
        return items.iter().map(|item| scalar(item.get_ref())).collect::<Option<_>>().map(Value::Many);
    }
    scalar(value).map(Value::One)
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(truth) => Some(truth.to_string()),
        _ => None,
    }
}

fn line(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}
