//! Expands the short syntaxes: ports, mounts, devices and command lines.

use std::ops::RangeInclusive;

use serde_json::{Value, json};
use shoal_model::sort::SharedSort;

use super::paths;
use super::units::Parsed;

/// Returns one port for each container port of the range.
pub(super) fn ports(text: &str) -> Parsed {
    const SYNTAX: &str = "[[ADDRESS:]HOST_PORT:]PORT[/tcp|udp|sctp], with ports up to 65535";
    let mut parts = text.rsplitn(3, ':');
    let (target, published, address) = (parts.next().unwrap_or_default(), parts.next(), parts.next());
    let address = address.map(|address| address.trim_matches(['[', ']'])).filter(|address| !address.is_empty());
    let (target, protocol) = target.split_once('/').unwrap_or((target, ""));
    let protocol = if protocol.is_empty() { "tcp".into() } else { protocol.to_lowercase() };
    if !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
        return Err(SYNTAX);
    }
    address.map(super::units::address).transpose().or(Err(SYNTAX))?;
    let targets = port_range(target).ok_or(SYNTAX)?;
    let published = published.filter(|range| !range.is_empty()).map(|range| port_range(range).ok_or(SYNTAX));
    let published = published.transpose()?;
    let mut ports = Vec::new();
    for target in targets.clone() {
        let published = match &published {
            None => None,
            Some(range) if range.len() == targets.len() => Some((target - targets.start() + range.start()).to_string()),
            Some(range) if targets.len() == 1 => Some(format!("{}-{}", range.start(), range.end())),
            Some(_) => return Err("port ranges of equal length"),
        };
        ports.push(json!({"host_ip": address, "published": published, "target": target, "protocol": protocol}));
    }
    // Compose orders a range as text.
    ports.shared_sort_by_key(|port| port.get("target").map(Value::to_string));
    Ok(ports.into())
}

pub(super) fn mount(text: &str) -> Parsed {
    const SYNTAX: &str = "[SOURCE:]TARGET[:OPTIONS]";
    // `c:/data:/data` starts with a Windows drive, but `c:/data` mounts the volume `c`.
    let has_drive = paths::has_drive(text) && text.split(':').nth(2).is_some_and(|target| target.starts_with('/'));
    let (drive, rest) = text.split_at(if has_drive { 2 } else { 0 });
    let parts: Vec<&str> = rest.split(':').collect();
    let (source, target, options) = match *parts.as_slice() {
        _ if parts.contains(&"") => return Err(SYNTAX),
        [target] if target.len() <= 2 => return Ok(json!({"type": "volume", "target": target})),
        [target] => (String::new(), target, ""),
        [source, target] => (format!("{drive}{source}"), target, ""),
        [source, target, options] => (format!("{drive}{source}"), target, options),
        _ => return Err(SYNTAX),
    };
    let last_of = |names: &[&str]| options.rsplit(',').find(|option| names.contains(option));
    let is_bind = source.starts_with(['.', '~']) || paths::is_absolute(&source);
    let selinux = last_of(&["z", "Z"]);
    let propagation = last_of(&["private", "rprivate", "shared", "rshared", "slave", "rslave"]);
    let has_bind_options = is_bind || selinux.or(propagation).is_some();
    let bind = json!({"selinux": selinux, "propagation": propagation});
    let nocopy = last_of(&["nocopy"]).is_some();
    Ok(json!({
        "type": if is_bind { "bind" } else { "volume" },
        "source": source,
        "target": target,
        "read_only": last_of(&["ro", "rw"]) == Some("ro"),
        "bind": has_bind_options.then_some(bind),
        "volume": (!is_bind || nocopy).then(|| json!({"nocopy": nocopy})),
    }))
}

pub(super) fn device(text: &str) -> Parsed {
    let mut parts = text.split(':');
    let source = parts.next();
    let target = parts.next().filter(|target| !target.is_empty()).or(source);
    let device = json!({"source": source, "target": target, "permissions": parts.next().unwrap_or("rwm")});
    if parts.next().is_some() { Err("SOURCE[:TARGET[:PERMISSIONS]]") } else { Ok(device) }
}

/// Splits a command line into words. Like Compose, stops at an unquoted shell operator, which it also returns.
///
/// Returns `None` if a quote, a parenthesis or an escape is incomplete.
pub(super) fn split_words(text: &str) -> Option<(Vec<String>, Option<char>)> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut closing = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (character, closing) {
            ('\\', _) if closing != Some('\'') => word.get_or_insert_default().push(match characters.next()? {
                'n' => '\n',
                't' => '\t',
                escaped => escaped,
            }),
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The `2` of `2>file` belongs to the operator.
                words.extend(word.filter(|word| character != '>' || word.parse::<u8>().is_err()));
                return Some((words, Some(character)));
            }
            ('"' | '\'' | '`' | '(', None) => {
                closing = Some(if character == '(' { ')' } else { character });
                word.get_or_insert_default().extend(matches!(character, '`' | '(').then_some(character));
            }
            ('"' | '\'', _) if closing == Some(character) => closing = None,
            _ => {
                closing = closing.filter(|closing| *closing != character);
                word.get_or_insert_default().push(character);
            }
        }
    }
    words.extend(word);
    closing.is_none().then_some((words, None))
}

fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}
