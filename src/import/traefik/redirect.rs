//! Evaluates the expressions of `redirectRegex` for a known host and the known start of a path.
//!
//! Traefik matches the whole URL, and the proxy only the path. If the expression's path is a literal with an optional
//! catch-all at its end, the result does not depend on the rest of the request, so a placeholder can stand for that.

use shoal_route::pattern::{Pattern, PatternKind};

use super::rule::{PathSet, is_plain_path};

/// Stands for the rest of the path and the query.
pub(super) const REST: &str = "\u{1}";
const CATCH_ALLS: [&str; 3] = ["(.*)", ".*", "(/.*)?"];

/// The sets of paths that an expression distinguishes; `None` if it has another form.
pub(super) fn distinguished_paths(regex: &str) -> Option<Vec<PathSet>> {
    let regex = regex.replace(r"\/", "/").replace("[^/]", ".").replace(r"\.", ".");
    let open = regex.strip_suffix('$').unwrap_or(&regex);
    let stem = CATCH_ALLS.iter().find_map(|tail| open.strip_suffix(tail));
    let is_exact = stem.is_none() && regex.ends_with('$');
    let body = stem.unwrap_or(open);
    if body.trim_start_matches('^').is_empty() {
        return Some(Vec::new());
    }
    let (_, authority) = body.split_once("://")?;
    let Some((host, path)) = authority.split_once('/') else {
        // A wildcard before further text could match into the path.
        let host = authority.strip_suffix("(.+)").unwrap_or(authority);
        return (!host.contains(['*', '+'])).then(Vec::new);
    };
    if host.matches('(').count() != host.matches(')').count() || open.ends_with("(/.*)?") {
        return None;
    }
    let mut paths = vec![format!("/{path}")];
    if path == "?" {
        paths = vec!["/".to_owned()];
    } else if let Some(bare) = path.strip_suffix("/?") {
        paths = vec![format!("/{bare}"), format!("/{bare}/")];
    } else if let Some((before, rest)) = path.split_once('(') {
        let (choices, after) = rest.trim_start_matches("?:").split_once(')')?;
        paths = choices.split('|').map(|choice| format!("/{before}{choice}{after}")).collect();
    }
    let set = |path: String| if is_exact { PathSet::Exact(path) } else { PathSet::Prefix(path) };
    paths.into_iter().map(|path| is_plain_path(&path).then(|| set(path))).collect()
}

/// The target of the redirect for `url`; `None` if the request passes. `replacement` has Go's syntax.
pub(super) fn replace(regex: &str, replacement: &str, url: &str) -> Result<Option<String>, String> {
    let pattern = Pattern::new(regex, PatternKind::Anywhere).map_err(|error| error.to_string())?;
    let Some(groups) = pattern.groups(url.as_bytes()) else { return Ok(None) };
    let whole = groups.first().cloned().unwrap_or_default();
    let mut pieces = replacement.split('$');
    let mut location = url.get(..whole.start).unwrap_or_default().to_owned();
    location.extend(pieces.next());
    for piece in pieces {
        let braced = piece.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let end = piece.find(|one: char| !one.is_ascii_alphanumeric() && one != '_').unwrap_or(piece.len());
        let (name, rest) = braced.unwrap_or_else(|| piece.split_at(end));
        let index: usize = name.parse().map_err(|_| "only numbered groups are supported".to_owned())?;
        location.extend(groups.get(index).and_then(|range| url.get(range.clone())));
        location.push_str(rest);
    }
    location.extend(url.get(whole.end..));
    Ok((location != url).then_some(location))
}
