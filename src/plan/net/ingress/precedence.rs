//! Orders the routes of one host, and resolves conflicts between them.
//!
//! Exact paths come first, then the longest, then default backends. Of two equal paths the older Ingress wins, except
//! that a better protected route of the same namespace comes first.

use std::cmp::Reverse;

use super::backend::BackendRef;
use super::class::ClassDefaults;
use super::paths::{PathSyntax, RulePath};
use super::rules::RuleBuilder;
use shoal_model::SharedSort as _;
use shoal_route::path::PathMatch;

/// A route before its rule is built.
pub struct RouteCandidate<'a> {
    pub source: RuleBuilder<'a>,
    pub matcher: PathMatch,
    pub action: RouteAction<'a>,
    pub backend: &'a BackendRef,
    tier: Tier,
    /// The text whose length decides the order, if it is not that of `matcher`.
    ranked_as: Option<&'a str>,
}

/// The response of a route.
#[derive(Clone, Copy)]
pub enum RouteAction<'a> {
    /// The backend of a path, or the default backend.
    Forward(Option<&'a RulePath>),
    /// The redirect of `app-root`.
    AppRoot,
    /// 503.
    Close,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Exact,
    Prefix,
    /// An invalid regular expression of an open Ingress that could match any path. It must not close other routes.
    Unmatched,
    DefaultBackend,
}

impl<'a> RouteCandidate<'a> {
    fn new(source: RuleBuilder<'a>, matcher: PathMatch, action: RouteAction<'a>, backend: &'a BackendRef) -> Self {
        let tier = if matches!(matcher, PathMatch::Exact(_)) { Tier::Exact } else { Tier::Prefix };
        let action = if source.is_blocked { RouteAction::Close } else { action };
        Self { source, matcher, action, backend, tier, ranked_as: None }
    }

    /// The longer text comes first. Like ingress-nginx, it orders texts of the same length in reverse.
    fn rank(&self) -> (Tier, Reverse<(usize, &str)>) {
        let text = self.ranked_as.unwrap_or(match &self.matcher {
            PathMatch::Exact(text) | PathMatch::Prefix(text) | PathMatch::StartsWith(text) => text,
            PathMatch::Regex(pattern) => pattern.source(),
        });
        (self.tier, Reverse((text.len(), text)))
    }

    /// Only a route of the same namespace yields, so that one namespace cannot take over the route of another.
    fn yields_to(&self, newer: &Self) -> bool {
        let protection = |route: &Self| (route.source.is_blocked, route.source.is_restricted());
        self.tier != Tier::DefaultBackend
            && self.source.claim.namespace() == newer.source.claim.namespace()
            && protection(self) < protection(newer)
    }
}

/// Appends the routes of one Ingress on one host.
pub fn push_routes<'a>(routes: &mut Vec<RouteCandidate<'a>>, source: RuleBuilder<'a>, is_regex_host: bool) {
    let host = source.claim.host;
    let has_app_root = source.claim.options().routing.app_root.is_some() && !source.is_blocked;
    if let Some(backend) = host.backends().next().filter(|_| has_app_root) {
        routes.push(RouteCandidate::new(source, PathMatch::Exact("/".to_owned()), RouteAction::AppRoot, backend));
    }
    for (path, backend) in &host.paths {
        push_path(routes, source, path, backend, is_regex_host);
    }
    if let Some(backend) = &host.default_backend {
        let route = RouteCandidate::new(source, PathMatch::Prefix(String::new()), RouteAction::Forward(None), backend);
        routes.push(RouteCandidate { tier: Tier::DefaultBackend, ..route });
    }
}

/// Appends the routes of one path.
pub fn push_path<'a>(
    routes: &mut Vec<RouteCandidate<'a>>,
    source: RuleBuilder<'a>,
    path: &'a RulePath,
    backend: &'a BackendRef,
    is_regex_host: bool,
) {
    let route = |matcher, action| RouteCandidate::new(source, matcher, action, backend);
    let forward = RouteAction::Forward(Some(path));
    let syntax = path.syntax(&source.claim.options().routing, source.claim.defaults, is_regex_host);
    let Ok(matcher) = path.matcher(syntax) else {
        // The paths that the expression might have matched must not reach a route that it would have preceded.
        let mut cover = route(path.pattern_cover().unwrap_or_else(|| path.starts_with()), RouteAction::Close);
        if source.is_restricted() {
            cover.ranked_as = Some(&path.text);
        } else if cover.matcher.covers("/") {
            cover.tier = Tier::Unmatched;
        }
        routes.push(cover);
        return;
    };
    let ranked_as = matches!(matcher, PathMatch::Regex(_)).then_some(path.text.as_str());
    routes.push(RouteCandidate { ranked_as, ..route(matcher, forward) });
    if syntax == PathSyntax::TextPrefix && path.text.len() > 1 && path.text.ends_with('/') {
        // nginx redirects `/a` to `/a/`. It must not reach a shorter route.
        routes.push(route(path.plain.clone(), forward));
    }
    // The manifest may have been written for a controller that reads more into the path. Those paths stay protected.
    let needs_cover = source.is_blocked || source.is_restricted() && source.claim.defaults == ClassDefaults::Shoal;
    if needs_cover && matches!(syntax, PathSyntax::Plain | PathSyntax::TextPrefix) && !path.is_challenge() {
        let closed = path.pattern_cover().map(|cover| route(cover, RouteAction::Close));
        routes.extend(closed.or_else(|| Some(route(path.text_cover()?, forward))));
    }
}

/// Sorts routes that are listed from the oldest Ingress to the newest, and drops those that can never match.
pub fn order(mut routes: Vec<RouteCandidate<'_>>) -> Vec<RouteCandidate<'_>> {
    if routes.len() < 2 {
        return routes;
    }
    routes.shared_sort_by(|left, right| left.rank().cmp(&right.rank()));
    let mut ordered: Vec<RouteCandidate<'_>> = Vec::with_capacity(routes.len());
    for route in routes {
        // At most one route of each kind of match has this rank.
        let start = ordered.len() - ordered.iter().rev().take_while(|known| known.rank() == route.rank()).count();
        let peers = || ordered.iter().enumerate().skip(start);
        let position = peers().find(|(_, known)| known.yields_to(&route)).map_or(ordered.len(), |(index, _)| index);
        match peers().find(|(_, known)| known.matcher == route.matcher) {
            Some((index, known)) if known.yields_to(&route) => drop(ordered.remove(index)),
            Some(_) => continue,
            None => {}
        }
        ordered.insert(position, route);
    }
    ordered
}
