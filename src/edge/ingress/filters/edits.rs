//! Applies header edits, and rewrites the redirects, cookies and bodies of backends.

use std::sync::Arc;

use http::header::{
    ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HOST, LAST_MODIFIED, LOCATION, REFRESH,
    SET_COOKIE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::ingress::exchange::Exchange;
use crate::ingress::headers;
use crate::ingress::response::Reply;
use shoal_route::header_edit::{BackendHeaders, EditMode, HeaderEdit, PROTECTED_HEADERS, TextMatch, TextRewrite};
use shoal_route::substitution::{Substituter, Substitutions};
use shoal_route::template::Variable;

/// The most steps that the rewrites of one response may take. Later values stay as they are.
const MAX_REWRITE_COST: usize = 10_000_000;
/// The variable of a longer edited header is empty. Otherwise each edit could multiply the result of the previous one.
const MAX_VARIABLE_BYTES: usize = 32 << 10;

/// Rewrites the values of one response.
struct Rewriter<'a> {
    exchange: &'a Exchange,
    budget: usize,
}

/// Applies edits to a response with `status`, or to a request if that is `None`.
pub(super) fn apply(edits: &[HeaderEdit], exchange: &Exchange, status: Option<StatusCode>, headers: &mut HeaderMap) {
    for edit in edits {
        if !is_applicable(edit, status, headers) {
            continue;
        }
        if let Some(prefix) = edit.name.strip_suffix('*') {
            remove_matching(headers, |name| name.starts_with(prefix));
            continue;
        }
        let Ok(name) = HeaderName::try_from(&edit.name) else { continue };
        let value = HeaderValue::from_bytes(exchange.expand_header(&edit.value).trim_ascii());
        let value = value.ok().filter(|value| !value.is_empty());
        if name == HOST {
            // A request has exactly one valid host.
            if let Some(host) = value.filter(|host| headers::host_name(host).is_some()) {
                headers.insert(HOST, host);
            }
            continue;
        }
        if edit.mode != EditMode::Append {
            // A backend could read the client's `X_User` as the `X-User` that the route sets.
            remove_matching(headers, |other| {
                other == edit.name || status.is_none() && is_other_spelling(other, &edit.name)
            });
        }
        if let Some(value) = value {
            headers.append(name, value);
        }
    }
}

/// Applies edits to the request for the backend.
pub(super) fn apply_to_request(edits: &[HeaderEdit], updates_variables: bool, exchange: &mut Exchange) {
    let mut headers = exchange.head.headers.clone();
    for edit in edits {
        apply(std::slice::from_ref(edit), exchange, None, &mut headers);
        let Some(scope) = exchange.scope.as_mut().filter(|_| updates_variables) else { continue };
        remove_matching(&mut scope.request, |name| name == edit.name || !headers.contains_key(name));
        for (name, value) in &headers {
            if name.as_str() == edit.name && value.len() <= MAX_VARIABLE_BYTES {
                scope.request.append(name, value.clone());
            }
        }
    }
    exchange.head.headers = headers;
}

/// Hides and rewrites the headers of a backend's response.
pub(super) fn apply_to_backend(changes: &BackendHeaders, exchange: &Exchange, headers: &mut HeaderMap) {
    remove_matching(headers, |name| changes.hidden.iter().any(|hidden| hidden == name));
    let mut rewriter = Rewriter { exchange, budget: MAX_REWRITE_COST };
    for (name, value) in headers {
        let rewritten = if *name == LOCATION {
            rewriter.location(&changes.redirects, value.as_bytes())
        } else if *name == REFRESH {
            rewriter.refresh(&changes.redirects, value.as_bytes())
        } else {
            (*name == SET_COOKIE).then(|| rewriter.cookie(changes, value.as_bytes()))
        };
        if let Some(rewritten) = rewritten.and_then(|bytes| HeaderValue::from_bytes(&bytes).ok()) {
            *value = rewritten;
        }
    }
}

/// Replaces texts in a response of a listed type. A change would corrupt a compressed body or a range.
pub(super) fn substitute(rules: &Arc<Substitutions>, answer: &mut Reply) {
    let is_whole = ![StatusCode::PARTIAL_CONTENT, StatusCode::SWITCHING_PROTOCOLS].contains(&answer.status());
    let headers = answer.headers_mut();
    let mut types = rules.content_types.iter().map(String::as_str).chain(["text/html"]);
    let is_listed = types.any(|wanted| wanted == "*" || has_type(headers, wanted));
    if is_whole && is_listed && headers.get(CONTENT_ENCODING).is_none_or(|encoding| encoding == "identity") {
        let date = (!rules.keeps_last_modified).then_some(LAST_MODIFIED);
        for name in [ACCEPT_RANGES, CONTENT_LENGTH, ETAG].into_iter().chain(date) {
            headers.remove(name);
        }
        answer.body_mut().substitute(Substituter::new(Arc::clone(rules)));
    }
}

impl Rewriter<'_> {
    /// As in nginx, a rewritten path becomes an absolute URL.
    fn location(&mut self, rewrites: &[TextRewrite], value: &[u8]) -> Option<Vec<u8>> {
        let url = self.rewrite(rewrites, value)?;
        let host = self.exchange.host.as_bytes();
        if !url.starts_with(b"/") || host.is_empty() {
            return Some(url);
        }
        Some([self.exchange.client.scheme().as_bytes(), b"://".as_slice(), host, url.as_slice()].concat())
    }

    fn refresh(&mut self, rewrites: &[TextRewrite], value: &[u8]) -> Option<Vec<u8>> {
        let start = value.windows(4).position(|word| word.eq_ignore_ascii_case(b"url="))?;
        let (delay, url) = value.split_at(start + 4);
        Some([delay, self.rewrite(rewrites, url)?.as_slice()].concat())
    }

    fn cookie(&mut self, changes: &BackendHeaders, value: &[u8]) -> Vec<u8> {
        let mut parts = value.split(|byte| *byte == b';');
        let mut cookie = parts.next().unwrap_or_default().to_vec();
        for attribute in parts {
            let (key, text) =
                attribute.split_at(attribute.iter().position(|byte| *byte == b'=').map_or(0, |at| at + 1));
            let rewritten = match key.trim_ascii().to_ascii_lowercase().as_slice() {
                b"domain=" => self.rewrite(&changes.cookie_domains, text.trim_ascii()),
                b"path=" => self.rewrite(&changes.cookie_paths, text.trim_ascii()),
                _ => None,
            };
            cookie.push(b';');
            cookie.extend_from_slice(key);
            cookie.extend_from_slice(rewritten.as_deref().unwrap_or(text));
        }
        cookie
    }

    /// The result of the first rewrite that matches.
    fn rewrite(&mut self, rewrites: &[TextRewrite], text: &[u8]) -> Option<Vec<u8>> {
        let exchange = self.exchange;
        rewrites.iter().find_map(|rewrite| {
            self.spend(0)?;
            let (replaced, groups) = match &rewrite.from {
                TextMatch::Prefix(prefix) => {
                    let prefix = exchange.expand_header(prefix);
                    self.spend(prefix.len())?;
                    (text.starts_with(&prefix).then_some(0..prefix.len())?, Vec::new())
                }
                TextMatch::Domain(name) => {
                    let name = exchange.expand_header(name);
                    self.spend(name.len())?;
                    let start = usize::from(text.starts_with(b"."));
                    (text.get(start..)?.eq_ignore_ascii_case(&name).then_some(start..text.len())?, Vec::new())
                }
                TextMatch::Regex(pattern) => {
                    self.spend(pattern.cost(text))?;
                    (0..text.len(), pattern.groups(text)?)
                }
            };
            let replacement = rewrite.to.expand_bytes(|variable, bytes| match variable {
                Variable::Group(group) => {
                    let range = groups.get(usize::from(*group)).cloned().unwrap_or_default();
                    bytes.extend_from_slice(text.get(range).unwrap_or_default());
                }
                other => bytes.extend_from_slice(&exchange.variable(other)),
            });
            self.spend(replacement.len())?;
            Some([text.get(..replaced.start)?, replacement.as_slice(), text.get(replaced.end..)?].concat())
        })
    }

    /// `None` once the budget is used up.
    fn spend(&mut self, cost: usize) -> Option<()> {
        self.budget = self.budget.saturating_sub(cost);
        (self.budget > 0).then_some(())
    }
}

fn is_applicable(edit: &HeaderEdit, status: Option<StatusCode>, headers: &HeaderMap) -> bool {
    !PROTECTED_HEADERS.contains(&edit.name.as_str())
        && (edit.statuses.is_empty() || status.is_some_and(|status| edit.statuses.contains(&status.as_u16())))
        && (edit.content_types.is_empty() || edit.content_types.iter().any(|wanted| has_type(headers, wanted)))
        && (edit.mode != EditMode::SetIfPresent || headers.contains_key(&edit.name))
}

fn has_type(headers: &HeaderMap, wanted: &str) -> bool {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(wanted))
}

fn remove_matching(headers: &mut HeaderMap, is_match: impl Fn(&str) -> bool) {
    let is_removed = |name: &str| is_match(name) && name != "host" && !PROTECTED_HEADERS.contains(&name);
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Whether two names differ only in their punctuation.
fn is_other_spelling(left: &str, right: &str) -> bool {
    let is_punctuation = |one: char| !one.is_ascii_alphanumeric();
    left.len() == right.len() && left.split(is_punctuation).eq(right.split(is_punctuation))
}
