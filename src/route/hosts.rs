//! Lookup by host name, with wildcards.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shoal_model::CollectTree as _;

/// Values by host pattern, in lower case. From the most to the least specific, a pattern is:
///
/// | Pattern | Matches |
/// | --- | --- |
/// | `shop.example.com` | That name |
/// | `*.example.com` | Exactly one more label, as in an Ingress |
/// | `**.example.com` | One or more labels, like a wildcard of Gateway API |
/// | empty | Every name |
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HostMap<T>(pub BTreeMap<String, T>);

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> FromIterator<(String, T)> for HostMap<T> {
    fn from_iter<I: IntoIterator<Item = (String, T)>>(entries: I) -> Self {
        Self(entries.into_iter().collect_tree())
    }
}

impl<T> HostMap<T> {
    /// The value of the most specific pattern that matches `host`.
    pub fn get(&self, host: &str) -> Option<&T> {
        self.find_map(host, Some)
    }

    /// Calls `select` with the values of the matching patterns, the most specific first, until it returns a result.
    pub fn find_map<'a, R>(&'a self, host: &str, mut select: impl FnMut(&'a T) -> Option<R>) -> Option<R> {
        let host = canonical(host);
        let mut lookup = |pattern: &str| self.0.get(pattern).and_then(&mut select);
        if !host.is_empty()
            && !host.starts_with('*')
            && let Some(result) = lookup(&host)
        {
            return Some(result);
        }
        if self.has_wildcards() {
            let mut suffixes = host.match_indices('.').filter_map(|(at, _)| host.get(at..)).peekable();
            let one_label = suffixes.peek().and_then(|suffix| lookup(&format!("*{suffix}")));
            if let Some(result) = one_label.or_else(|| suffixes.find_map(|suffix| lookup(&format!("**{suffix}")))) {
                return Some(result);
            }
        }
        lookup("")
    }

    /// `*` sorts before every character of a host name, and only the empty pattern sorts before it.
    fn has_wildcards(&self) -> bool {
        self.0.keys().take(2).any(|pattern| pattern.starts_with('*'))
    }
}

/// A host name in lower case and without a trailing dot.
pub fn canonical(host: &str) -> Cow<'_, str> {
    let host = host.trim_end_matches('.');
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) { host.to_ascii_lowercase().into() } else { host.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_patterns_match_from_the_most_specific() {
        let patterns = ["", "**.test", "**.a.test", "*.a.test", "b.a.test"];
        let map: HostMap<_> = patterns.into_iter().map(|pattern| (pattern.to_owned(), pattern)).collect();
        for (host, expected) in [
            ("B.a.test.", &["b.a.test", "*.a.test", "**.a.test", "**.test", ""][..]),
            ("c.b.a.test", &["**.a.test", "**.test", ""]),
            ("a.test", &["**.test", ""]),
            ("test", &[""]),
            ("", &[""]),
        ] {
            let mut seen = Vec::new();
            map.find_map(host, |pattern| {
                seen.push(*pattern);
                None::<()>
            });
            assert_eq!(seen, expected, "{host}");
        }
    }
}
