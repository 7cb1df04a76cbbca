//! Changes the path of a request, for a backend or for a redirect.
//!
//! Rules match the normalized path. The parts of it that a rewrite copies keep the client's percent-encoding, so an
//! encoded `?`, `/` or line feed stays data.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::path::{PathError, RequestPath};
use crate::pattern::Pattern;
use crate::template::{Template, Variable, append_escaped};

/// The reserved characters that a path may contain (RFC 3986, section 3.3), and those that browsers leave unencoded.
const PATH_CHARACTERS: &[u8] = b"/:@!$&'()*+,;=[]|";

/// A new path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathRewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the prefix that the rule matched.
    Prefix {
        /// The normalized prefix, without a trailing slash.
        matched: String,
        /// Its replacement; may be empty.
        replacement: String,
    },
    /// The `rewrite` directive of nginx. If `pattern` matches, `target` replaces the whole path. A query in `target` comes
    /// before the client's, and a trailing `?` drops the client's.
    Regex {
        /// Supplies the groups.
        pattern: Pattern,
        /// The new path.
        target: Template,
    },
}

/// A normalized path as bytes. Each has a flag that is set if the client sent it percent-encoded.
pub struct DecodedPath {
    bytes: Vec<u8>,
    is_encoded: Vec<bool>,
}

impl PathRewrite {
    /// Returns the new path and query. `variable` appends the values that are not groups.
    ///
    /// # Errors
    /// If the result has a parent segment, which a target such as `/static/$1` can get from the path `/app../x`.
    pub fn apply(
        &self,
        path: &str,
        query: Option<&str>,
        mut variable: impl FnMut(Variable, &mut String),
    ) -> Result<String, PathError> {
        let decoded = DecodedPath::new(path);
        let mut target = String::new();
        match self {
            Self::Full(full) => append_configured(&mut target, full),
            Self::Prefix { matched, replacement } => {
                append_configured(&mut target, replacement.trim_end_matches('/'));
                decoded.append(matched.len()..decoded.bytes.len(), &mut target);
            }
            Self::Regex { pattern, target: template } => match decoded.groups(pattern) {
                Some(groups) => {
                    target = template.expand(|name, text| match name {
                        Variable::Group(group) => decoded.append_group(&groups, group, text),
                        other => variable(other, text),
                    });
                }
                None => target.push_str(path),
            },
        }
        // In a redirect, browsers would read `//` as the start of a host name.
        let mut target = format!("/{}", target.trim_start_matches('/'));
        RequestPath::parse(target.split_once('?').map_or(&target, |(path, _)| path))?;
        if target.ends_with('?') {
            target.pop();
        } else if let Some(query) = query {
            target.push(if target.contains('?') { '&' } else { '?' });
            target.push_str(query);
        }
        Ok(target)
    }
}

impl DecodedPath {
    /// Normalizes a path that [`RequestPath::parse`] accepts, in the same way.
    pub fn new(raw: &str) -> Self {
        let mut path = Self { bytes: Vec::with_capacity(raw.len()), is_encoded: Vec::with_capacity(raw.len()) };
        let mut rest = if raw.starts_with('/') { raw.as_bytes() } else { b"/" };
        while let Some((first, after)) = rest.split_first() {
            let digits = after.get(..2).filter(|_| *first == b'%').and_then(|digits| str::from_utf8(digits).ok());
            let encoded = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
            rest = after.get(if encoded.is_some() { 2 } else { 0 }..).unwrap_or_default();
            let byte = encoded.unwrap_or(*first);
            if byte == b'/' {
                path.drop_dot_segment();
            }
            if byte != b'/' || !path.bytes.ends_with(b"/") {
                path.bytes.push(byte);
                path.is_encoded.push(encoded.is_some());
            }
        }
        path.drop_dot_segment();
        path
    }

    /// The positions of the groups of `pattern`; `None` if it does not match.
    pub fn groups(&self, pattern: &Pattern) -> Option<Vec<Range<usize>>> {
        pattern.groups(&self.bytes)
    }

    /// Appends a group to a URL. In its query, the characters that separate parameters are encoded.
    pub fn append_group(&self, groups: &[Range<usize>], group: u8, text: &mut String) {
        let range = groups.get(usize::from(group)).cloned().unwrap_or_default();
        if text.contains('?') {
            append_escaped(text, self.bytes.get(range).unwrap_or_default().iter().copied(), b"/");
        } else {
            self.append(range, text);
        }
    }

    fn append(&self, range: Range<usize>, text: &mut String) {
        for (byte, is_encoded) in self.bytes.iter().zip(&self.is_encoded).take(range.end).skip(range.start) {
            append_escaped(text, [*byte], if *is_encoded { b"" } else { PATH_CHARACTERS });
        }
    }

    fn drop_dot_segment(&mut self) {
        if self.bytes.ends_with(b"/.") {
            self.bytes.pop();
            self.is_encoded.pop();
        }
    }
}

/// Appends a path from an object, which may already be percent-encoded.
fn append_configured(text: &mut String, path: &str) {
    for byte in path.bytes() {
        append_escaped(text, [byte], if byte == b'%' { b"%" } else { PATH_CHARACTERS });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::PatternKind;

    fn apply(rewrite: &PathRewrite, target: &str) -> Result<String, PathError> {
        let (path, query) = target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
        rewrite.apply(path, query, |_, text| text.push_str("value"))
    }

    fn regex(pattern: &str, target: &str) -> PathRewrite {
        let pattern = Pattern::new(pattern, PatternKind::StartIgnoringCase).unwrap();
        PathRewrite::Regex { pattern, target: Template::parse(target).unwrap() }
    }

    #[test]
    fn prefix_rewrite_follows_the_table_of_gateway_api() {
        for (request, matched, replacement, expected) in [
            ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
            ("/foo", "/foo", "/xyz", "/xyz"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/foo/bar", "/foo", "", "/bar"),
            ("/foo", "/foo", "/", "/"),
            ("/foo/bar?a=1", "", "/v2", "/v2/foo/bar?a=1"),
            ("//%66oo/./a%2Fb%3F", "/foo", "/x y", "/x%20y/a%2Fb%3F"),
        ] {
            let rewrite = PathRewrite::Prefix { matched: matched.into(), replacement: replacement.into() };
            assert_eq!(apply(&rewrite, request).unwrap(), expected, "{request}");
        }
    }

    #[test]
    fn regex_rewrite_substitutes_groups_and_keeps_their_encoding() {
        for (pattern, target, request, expected) in [
            ("/app(/|$)(.*)", "/$2", "/APP/a/b?x=1", "/a/b?x=1"),
            ("/app(/|$)(.*)", "/$2", "/app", "/"),
            ("/app(.*)", "/$1", "/app/evil.test", "/evil.test"),
            ("/app/(.*)", "/$1", "/app/a%0d%0aX:%20y%3F%23%25%ff", "/a%0D%0AX:%20y%3F%23%25%FF"),
            ("/u/(.*)", "/user?name=$1", "/u/a&admin=1?x=1", "/user?name=a%26admin%3D1&x=1"),
            ("/u", "/$host/$7?", "/u?x=1", "/value/"),
            ("/other", "/x", "/u?x=1", "/u?x=1"),
        ] {
            assert_eq!(apply(&regex(pattern, target), request).unwrap(), expected, "{request}");
        }
    }

    #[test]
    fn rewrite_cannot_create_a_parent_segment() {
        assert_eq!(apply(&regex("/app(.*)", "/static/$1"), "/app../secret"), Err(PathError::Parent));
    }
}
