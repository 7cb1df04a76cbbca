//! Steps of a path from its text.

use serde_json::Value;

use super::{Comparison, Error, Filter, Slice, Step};

/// What ends a name, unless a backslash is before it.
const TERMINATORS: &[char] = &[' ', '\t', '\r', '\n', '.', ',', '[', ']', '$', '@', '{', '}'];

/// The steps of a text without braces. Recursion ends: what is inside of brackets or of a filter has no such parts again.
pub fn steps(text: &str) -> Result<Vec<Step>, Error> {
    let mut steps = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let after = rest.strip_prefix(first).unwrap_or_default();
        rest = match first {
            ' ' | '@' | '$' => after,
            '\r' | '\n' => return Err(Error::UnclosedAction),
            '[' => brackets(after, &mut steps)?,
            '.' => dot(after, &mut steps)?,
            '"' | '\'' => quote(after, first, &mut steps)?,
            '+' | '-' | '0'..='9' => number(rest, &mut steps)?,
            first if first == '_' || first.is_alphanumeric() => word(rest, &mut steps)?,
            other => return Err(Error::Character(other)),
        };
    }
    Ok(steps)
}

/// The steps of a text in the syntax of [`super::JsonPath::parse_lenient`].
pub fn lenient_steps(text: &str) -> Result<Vec<Step>, Error> {
    let mut steps = Vec::new();
    let mut rest = text.strip_prefix('$').unwrap_or(text);
    while !rest.is_empty() {
        rest = match rest.strip_prefix('[') {
            Some(after) => lenient_brackets(after, &mut steps)?,
            None => lenient_field(rest.strip_prefix('.').unwrap_or(rest), &mut steps)?,
        };
    }
    Ok(steps)
}

fn lenient_field<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let mut name = String::new();
    let mut chars = rest.chars();
    while !chars.as_str().starts_with(['.', '[']) {
        match chars.next() {
            Some('\\') => name.extend(chars.next()),
            Some(other @ (' ' | '?' | '(' | '@')) => return Err(Error::Character(other)),
            Some(next) => name.push(next),
            None => break,
        }
    }
    if !name.is_empty() {
        steps.push(if name == "*" { Step::Wildcard } else { Step::Field(name) });
    }
    Ok(chars.as_str())
}

fn lenient_brackets<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let (inner, after) = rest.split_once(']').ok_or(Error::UnclosedArray)?;
    let name = inner.trim_matches(['\'', '"']);
    steps.push(match inner.parse::<i64>() {
        Ok(index) => Step::Slice(slice(&index.to_string())?),
        Err(_) if inner == "*" => Step::Wildcard,
        Err(_) if name.len() + 2 == inner.len() => Step::Field(name.to_owned()),
        Err(_) => return brackets(rest, steps),
    });
    Ok(after)
}

fn dot<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let Some(below) = rest.strip_prefix('.') else { return Ok(field(rest, steps)) };
    if steps.last() == Some(&Step::Descend) {
        return Err(Error::Descent);
    }
    steps.push(Step::Descend);
    let names_field = below.starts_with(|first: char| first == '_' || first.is_alphanumeric());
    Ok(if names_field { field(below, steps) } else { below })
}

fn field<'t>(rest: &'t str, steps: &mut Vec<Step>) -> &'t str {
    let mut escaped = false;
    let end = rest.find(|next: char| {
        let ends = !escaped && TERMINATORS.contains(&next);
        escaped = !escaped && next == '\\';
        ends
    });
    let (name, rest) = rest.split_at_checked(end.unwrap_or(rest.len())).unwrap_or((rest, ""));
    steps.push(if name == "*" { Step::Wildcard } else { Step::Field(name.replace('\\', "")) });
    rest
}

fn quote<'t>(rest: &'t str, mark: char, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let mut text = String::new();
    let mut chars = rest.chars();
    while let Some(next) = chars.next() {
        match next {
            '\n' => break,
            '\\' => text.push(match chars.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some('r') => '\r',
                Some(other) => other,
                None => break,
            }),
            next if next == mark => {
                steps.push(Step::Literal(text.into()));
                return Ok(chars.as_str());
            }
            next => text.push(next),
        }
    }
    Err(Error::UnclosedQuote)
}

fn number<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let digits =
        rest.trim_start_matches(['+', '-']).trim_start_matches(|next: char| next == '.' || next.is_ascii_digit());
    let text = rest.strip_suffix(digits).unwrap_or_default();
    let number = text.parse::<i64>().map(Value::from).or_else(|_| text.parse::<f64>().map(Value::from));
    steps.push(Step::Literal(number.map_err(|_| Error::Number(text.into()))?));
    Ok(digits)
}

fn word<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let (word, after) = rest.split_at_checked(rest.find(TERMINATORS).unwrap_or(rest.len())).unwrap_or((rest, ""));
    let value = word.parse::<bool>().map_err(|_| Error::Identifier(word.into()))?;
    steps.push(Step::Literal(value.into()));
    Ok(after)
}

fn brackets<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    if let Some(condition) = rest.strip_prefix("?(") {
        return filter(condition, steps);
    }
    let (inner, after) = rest.split_once(']').ok_or(Error::UnclosedArray)?;
    if inner.contains('\n') {
        return Err(Error::UnclosedArray);
    }
    if inner.contains(',') {
        let part = |text: &str| self::steps(&format!("[{}]", text.trim_matches(' ')));
        steps.push(Step::Union(inner.split(',').map(part).collect::<Result<_, _>>()?));
    } else if let Some(name) = quoted_name(inner) {
        steps.push(key(name)?);
    } else {
        steps.push(Step::Slice(slice(inner)?));
    }
    Ok(after)
}

fn quoted_name(text: &str) -> Option<&str> {
    text.strip_prefix('\'')?.strip_suffix('\'').filter(|name| !name.contains('\''))
}

fn key(name: &str) -> Result<Step, Error> {
    let mut parts = steps(&format!(".{name}"))?;
    match parts.pop() {
        Some(only) if parts.is_empty() => Ok(only),
        last => {
            parts.extend(last);
            Ok(Step::Quoted { parts, whole: name.replace('\\', "") })
        }
    }
}

fn slice(text: &str) -> Result<Slice, Error> {
    let number = |part: Option<&str>| match part {
        None | Some("") => Ok(None),
        Some(part) if part.starts_with('+') => Err(Error::Index(text.into())),
        Some(part) => part.parse::<i64>().map(Some).map_err(|_| Error::Index(text.into())),
    };
    let mut parts = if text == "*" { ":" } else { text }.split(':');
    let from = number(parts.next())?.unwrap_or(0);
    let to = parts.next();
    let step = number(parts.next())?;
    if parts.next().is_some() {
        return Err(Error::Index(text.into()));
    }
    let single = to.is_none();
    Ok(Slice { from, to: if single { from.checked_add(1) } else { number(to)? }, single, step })
}

fn filter<'t>(rest: &'t str, steps: &mut Vec<Step>) -> Result<&'t str, Error> {
    let end = filter_end(rest).ok_or(Error::UnclosedFilter)?;
    let (condition, after) = rest.split_at_checked(end).ok_or(Error::UnclosedFilter)?;
    let after = after.strip_prefix(")]").ok_or(Error::UnclosedFilter)?;
    steps.push(Step::Filter(Box::new(condition_of(condition)?)));
    Ok(after)
}

/// Where the first `)` outside of quotes is.
fn filter_end(text: &str) -> Option<usize> {
    let (mut open, mut escaped) = (None, false);
    for (at, next) in text.char_indices() {
        match (next, open) {
            ('\n', _) => return None,
            (')', None) => return Some(at),
            ('"' | '\'', None) => open = Some(next),
            (next, Some(mark)) if next == mark && !escaped => open = None,
            _ => {}
        }
        escaped = next == '\\' && !escaped;
    }
    None
}

fn condition_of(text: &str) -> Result<Filter, Error> {
    const SIGNS: &[char] = &['!', '<', '>', '='];
    let Some((left, rest)) = text.find(SIGNS).and_then(|at| text.split_at_checked(at)) else {
        return Ok(Filter { left: steps(text)?, right: None });
    };
    let right = rest.trim_start_matches(SIGNS);
    let comparison = match rest.strip_suffix(right).unwrap_or_default() {
        "==" => Comparison::Equal,
        "!=" => Comparison::NotEqual,
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        ">=" => Comparison::GreaterOrEqual,
        other => return Err(Error::Operator(other.into())),
    };
    Ok(Filter { left: steps(left)?, right: Some((comparison, steps(right)?)) })
}
