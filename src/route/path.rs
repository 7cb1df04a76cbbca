//! Request paths: decoding, normalization, and matching against the paths of rules.

use std::borrow::Cow;
use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::pattern::Pattern;

/// Characters that make the path of a rule a regular expression or a glob for other controllers.
const PATTERN_CHARACTERS: [char; 10] = ['*', '(', '[', '{', '|', '?', '+', '^', '$', '\\'];

/// The path of a request, validated and normalized.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestPath<'a> {
    normalized: Cow<'a, str>,
    alternatives: Vec<String>,
}

/// Why the path of a request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// A `%` is not followed by two hexadecimal digits, or encodes NUL.
    #[error("invalid percent-encoding")]
    Encoding,
    /// A backend could read a segment as `..`.
    #[error("the path contains a parent segment")]
    Parent,
}

/// The request paths that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    /// This path only.
    Exact(String),
    /// This path, stored without a trailing slash, and all paths below it.
    Prefix(String),
    /// All paths that start with this text, in any case.
    StartsWith(String),
    /// The paths that a regular expression matches.
    Regex(Pattern),
}

impl<'a> RequestPath<'a> {
    /// Decodes percent-encoding once, merges slashes and removes `.` segments.
    ///
    /// # Errors
    /// If the encoding is invalid, or the path could leave its prefix.
    pub fn parse(raw: &'a str) -> Result<Self, PathError> {
        // `OPTIONS *` is forwarded as `/`.
        let raw = if raw.starts_with('/') { raw } else { "/" };
        if is_plain(raw) {
            return Ok(Self { normalized: raw.into(), alternatives: Vec::new() });
        }
        let decoded = decode(raw)?;
        // Windows servers and WHATWG URL parsers read `\` as `/`. Servlet containers drop `;parameters` from each segment.
        let slashed = decoded.replace('\\', "/");
        if slashed.split('/').map(without_parameters).any(|segment| segment == "..") {
            return Err(PathError::Parent);
        }
        let normalized = join(decoded.split('/'));
        let undivided = raw.split('/').map(|segment| Ok(decode(segment)?.replace('/', "%2F")));
        let undivided = undivided.collect::<Result<Vec<_>, _>>()?;
        let servlet = decode(&join(raw.split('/').map(without_parameters)))?;
        let mut alternatives = vec![
            join(slashed.split('/')),
            join(slashed.split('/').map(without_parameters)),
            join(servlet.split('/')),
            // Many frameworks split the path before they decode it.
            join(undivided.iter().map(String::as_str)),
        ];
        alternatives.retain(|alternative| *alternative != normalized);
        alternatives.dedup();
        Ok(Self { normalized: normalized.into(), alternatives })
    }

    /// The path that selects the route.
    pub fn normalized(&self) -> &str {
        &self.normalized
    }

    /// Other paths that a backend could read from the same request.
    pub fn alternatives(&self) -> impl Iterator<Item = &str> {
        self.alternatives.iter().map(String::as_str)
    }
}

impl PathMatch {
    /// The match for the `path` and `pathType` of a rule. The path is normalized like that of a request.
    pub fn of_rule(path: &str, path_type: &str) -> Self {
        let parsed = RequestPath::parse(path);
        let path = parsed.as_ref().map_or(path, RequestPath::normalized);
        match path_type {
            "Exact" => Self::Exact(path.to_owned()),
            _ => Self::Prefix(path.trim_end_matches('/').to_owned()),
        }
    }

    /// If `path` looks like a regular expression or a glob, a match for at least all paths that it could match.
    pub fn covering_pattern(path: &str) -> Option<Self> {
        let (literal, rest) = path.split_at(path.find(PATTERN_CHARACTERS)?);
        if has_top_level_alternation(rest) {
            return Some(Self::StartsWith("/".to_owned()));
        }
        let mut literal = literal.to_owned();
        // A quantifier makes the character before it optional. `/*` is a glob, and `/{name}` a path variable.
        if rest.starts_with('?') || rest.starts_with(['*', '{']) && !literal.ends_with('/') {
            literal.pop();
        }
        literal.truncate(literal.find('.').unwrap_or(literal.len()));
        Some(Self::StartsWith(if literal.is_empty() { "/".to_owned() } else { literal }))
    }

    /// ingress-nginx and Traefik read an `ImplementationSpecific` path as the start of a text: `/admin` matches `/admin.php`.
    /// `None` if [`Self::of_rule`] already matches as much.
    pub fn covering_text(path: &str, path_type: &str) -> Option<Self> {
        let normalized = RequestPath::parse(path).ok()?.normalized.into_owned();
        (path_type == "ImplementationSpecific" && !normalized.ends_with('/')).then_some(Self::StartsWith(normalized))
    }

    /// The sort key: exact paths first, then the longest.
    pub fn rank(&self) -> (bool, Reverse<usize>) {
        match self {
            Self::Exact(path) => (false, Reverse(path.len())),
            Self::Prefix(path) | Self::StartsWith(path) => (true, Reverse(path.len())),
            Self::Regex(pattern) => (true, Reverse(pattern.source().len())),
        }
    }

    /// Whether it matches a normalized path.
    pub fn covers(&self, path: &str) -> bool {
        match self {
            Self::Exact(own) => own == path,
            // Whole segments: `/a` matches `/a/b`, but not `/ab`.
            Self::Prefix(own) => {
                path.strip_prefix(own.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::StartsWith(own) => path.get(..own.len()).is_some_and(|start| start.eq_ignore_ascii_case(own)),
            Self::Regex(pattern) => pattern.is_match(path.as_bytes()),
        }
    }
}

/// Whether all backends read the path as it is. Such a path needs no allocation.
fn is_plain(path: &str) -> bool {
    let mut previous = 0;
    path.bytes().all(|byte| {
        let starts_segment = std::mem::replace(&mut previous, byte) == b'/';
        match byte {
            b'%' | b'\\' | b';' => false,
            b'/' | b'.' => !starts_segment,
            _ => true,
        }
    })
}

fn decode(text: &str) -> Result<String, PathError> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        let value = digit().zip(digit()).and_then(|(high, low)| u8::try_from(high * 16 + low).ok());
        decoded.push(value.filter(|value| *value != 0).ok_or(PathError::Encoding)?);
    }
    Ok(String::from_utf8_lossy(&decoded).into_owned())
}

/// Joins segments without the empty ones and `.`. A trailing slash is retained.
fn join<'s>(segments: impl Iterator<Item = &'s str>) -> String {
    let mut path = String::new();
    for segment in segments {
        if !path.ends_with('/') {
            path.push('/');
        }
        if segment != "." {
            path.push_str(segment);
        }
    }
    path
}

fn without_parameters(segment: &str) -> &str {
    segment.split_once(';').map_or(segment, |(name, _)| name)
}

fn has_top_level_alternation(pattern: &str) -> bool {
    let mut depth = 0_usize;
    pattern.chars().any(|character| {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        character == '|' && depth == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_decoded_once_and_normalized() {
        for (raw, expect) in [
            ("/", "/"),
            ("*", "/"),
            ("/a/b.c/", "/a/b.c/"),
            ("/%70ublic/", "/public/"),
            ("//a///b", "/a/b"),
            ("/a/./b/%2e", "/a/b/"),
            ("/a%2Fb", "/a/b"),
            ("/a/%252e%252e/b", "/a/%2e%2e/b"),
            ("/.well-known/..a/a../...", "/.well-known/..a/a../..."),
            ("/caf%C3%A9/%ff", "/café/\u{fffd}"),
            ("/a;v=1/b", "/a;v=1/b"),
        ] {
            assert_eq!(RequestPath::parse(raw).unwrap().normalized(), expect, "{raw}");
        }
    }

    #[test]
    fn parent_segments_in_any_spelling_and_invalid_encodings_are_rejected() {
        for parent in ["..", "%2e%2E", ".%2e", "..;", "..;a=b", "..%3b"] {
            for before in ["/", "%2f", "\\", "%5C"] {
                for after in ["", "/b", "%2Fb", "\\b", "%5cb"] {
                    let raw = format!("/a{before}{parent}{after}");
                    assert_eq!(RequestPath::parse(&raw), Err(PathError::Parent), "{raw}");
                }
            }
        }
        for raw in ["/%", "/%2", "/%zz", "/%+1", "/%u002e", "/a%00"] {
            assert_eq!(RequestPath::parse(raw), Err(PathError::Encoding), "{raw}");
        }
    }

    #[test]
    fn a_pattern_is_covered_by_its_literal_start() {
        for (pattern, expect) in [
            ("/admin(/|$)(.*)", Some("/admin")),
            ("/admin/.*", Some("/admin/")),
            ("/admin/*", Some("/admin/")),
            ("/admins?/x", Some("/admin")),
            ("/users/{id}", Some("/users/")),
            ("/?(.*)", Some("/")),
            ("/a|/b", Some("/")),
            ("/robots.txt", None),
        ] {
            let expect = expect.map(|start| PathMatch::StartsWith(start.to_owned()));
            assert_eq!(PathMatch::covering_pattern(pattern), expect, "{pattern}");
        }
    }
}
