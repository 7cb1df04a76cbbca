//! Substitutes `$NAME`, `${NAME}` and `${NAME:-default}` with its relatives. `$$` is a literal dollar sign.

use std::collections::BTreeMap;

/// The limit of a value after substitution. Variables that repeat each other grow exponentially.
pub const MAX_VALUE_BYTES: usize = 4 << 20;
const MAX_NESTING: usize = 32;
const INVALID: &str = "invalid interpolation; write `${NAME}` or `${NAME:-default}`, or `$$` for a dollar sign";

pub type Variables = BTreeMap<String, String>;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Interpolated {
    pub text: String,
    /// The variables without a value or a default. They were replaced with nothing.
    pub unset: Vec<String>,
}

/// Substitutes each variable from the first layer that has it. Errors do not quote the template, which may be secret.
pub fn interpolate(template: &str, layers: &[&Variables]) -> Result<Interpolated, String> {
    let mut output = Interpolated::default();
    output.expand(template, layers, 0)?;
    Ok(output)
}

impl Interpolated {
    fn expand(&mut self, mut rest: &str, layers: &[&Variables], depth: usize) -> Result<(), String> {
        if depth > MAX_NESTING {
            return Err(format!("variables are nested more than {MAX_NESTING} levels deep"));
        }
        while let Some((literal, tail)) = rest.split_once('$') {
            self.push(literal)?;
            let expression;
            (expression, rest) = match tail.strip_prefix('{') {
                Some(braced) => split_braced(braced).ok_or(INVALID)?,
                None => split_name(tail),
            };
            if rest.len() == tail.len() {
                self.push("$")?;
                rest = tail.strip_prefix('$').unwrap_or(tail);
            } else {
                self.substitute(expression, layers, depth + 1)?;
            }
        }
        self.push(rest)
    }

    fn substitute(&mut self, expression: &str, layers: &[&Variables], depth: usize) -> Result<(), String> {
        let (name, modifier) = split_name(expression);
        if name.is_empty() {
            return Err(INVALID.into());
        }
        let value = layers.iter().find_map(|layer| layer.get(name)).map(String::as_str);
        if modifier.is_empty() {
            self.unset.extend(value.is_none().then(|| name.to_owned()));
            return self.push(value.unwrap_or_default());
        }
        let (modifier, value) = match modifier.strip_prefix(':') {
            Some(modifier) => (modifier, value.filter(|value| !value.is_empty())),
            None => (modifier, value),
        };
        let (operator, argument) = modifier.split_at_checked(1).ok_or(INVALID)?;
        match (operator, value) {
            ("-" | "?", Some(value)) => self.push(value),
            ("-", None) | ("+", Some(_)) => self.expand(argument, layers, depth),
            ("+", None) => Ok(()),
            ("?", None) => {
                let mut reason = Self::default();
                reason.expand(if argument.is_empty() { "set it in .env" } else { argument }, layers, depth)?;
                Err(format!("required variable {name} has no value: {}", reason.text))
            }
            _ => Err(INVALID.into()),
        }
    }

    fn push(&mut self, text: &str) -> Result<(), String> {
        if self.text.len() + text.len() > MAX_VALUE_BYTES {
            return Err(format!("the value is larger than {} MiB", MAX_VALUE_BYTES >> 20));
        }
        self.text.push_str(text);
        Ok(())
    }
}

/// Splits at the matching closing brace. If the braces are unbalanced, the last one of the line closes.
fn split_braced(text: &str) -> Option<(&str, &str)> {
    let (mut open, mut end) = (1, None);
    for (offset, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => open += 1,
            b'}' => (open, end) = (open - 1, Some(offset)),
            _ => {}
        }
        if open == 0 || byte == b'\n' {
            break;
        }
    }
    text.get(..end?).zip(text.get(end? + 1..))
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count())
}
