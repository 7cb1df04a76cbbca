//! The syntax of `.env`, `env_file` and `label_file`.

use crate::project::{Diagnostic, SourceLine};

#[derive(Debug)]
pub struct EnvAssignment {
    pub source: SourceLine,
    pub name: String,
    /// The value before interpolation. `None` inherits the variable from the environment.
    pub template: Option<String>,
}

/// Parses text with LF line ends. In the raw format, quotes and dollar signs have no meaning.
pub fn parse(text: &str, file: &SourceLine, is_raw: bool) -> Result<Vec<EnvAssignment>, Diagnostic> {
    let mut assignments = Vec::new();
    let (mut rest, mut line) = (text, 1);
    while !rest.is_empty() {
        let start = rest;
        if rest.starts_with('#') {
            rest = split_line(rest).1;
        } else if rest.starts_with(char::is_whitespace) {
            rest = rest.trim_start();
        } else {
            let source = file.with_line(line);
            let (name, template) = take_assignment(&mut rest, is_raw).map_err(|cause| source.diagnostic(cause))?;
            assignments.push(EnvAssignment { source, name: name.into(), template });
        }
        line += start.split_at(start.len() - rest.len()).0.matches('\n').count();
    }
    Ok(assignments)
}

fn take_assignment<'a>(rest: &mut &'a str, is_raw: bool) -> Result<(&'a str, Option<String>), String> {
    let text = rest.strip_prefix("export").filter(|tail| tail.starts_with(is_blank)).unwrap_or(rest);
    let (name, tail) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    if name.is_empty() || !name.chars().all(|character| character.is_alphanumeric() || "_.-[]".contains(character)) {
        return Err("expected NAME=VALUE, with letters, digits, `_`, `.` and `-` in the name".into());
    }
    let Some(value) = tail.strip_prefix(['=', ':']) else {
        *rest = tail;
        return Ok((name, None));
    };
    let trimmed = value.trim_start_matches(is_blank);
    let template;
    (template, *rest) = if is_raw {
        let (line, tail) = split_line(value);
        (line.replace('$', "$$"), tail)
    } else if trimmed.starts_with(['"', '\'']) {
        unquote(trimmed).ok_or_else(|| format!("the value of {name} has no closing quote"))?
    } else {
        let (line, tail) = split_line(trimmed);
        (line.split(" #").next().unwrap_or(line).trim_end().into(), tail)
    };
    Ok((name, Some(template)))
}

/// Returns the template of a quoted value, and the text after it.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut characters = text.chars();
    let quote = characters.next()?;
    let mut value = String::new();
    loop {
        match characters.next()? {
            '\\' => match (quote, characters.next()?) {
                (_, escaped) if escaped == quote => value.push(quote),
                ('"', '$') => value.push_str("$$"),
                ('"', escaped @ ('a' | 'b' | 'f' | 'n' | 'r' | 't' | 'v' | '\\')) => {
                    value.extend("\x07\x08\x0C\n\r\t\x0B\\".chars().nth("abfnrtv\\".find(escaped)?));
                }
                ('"', '0') => match characters.as_str().get(..3).map(|digits| u8::from_str_radix(digits, 8)) {
                    Some(Ok(code)) => {
                        value.push(code.into());
                        characters.nth(2);
                    }
                    _ => value.push_str("\\0"),
                },
                (_, escaped) => value.extend(['\\', escaped]),
            },
            character if character == quote => break,
            character => value.push(character),
        }
    }
    Some((if quote == '"' { value } else { value.replace('$', "$$") }, characters.as_str()))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn is_blank(character: char) -> bool {
    character != '\n' && character.is_whitespace()
}
