//! Arranges the routes of each host so that the proxy selects the same route as Traefik.
//!
//! Traefik has a table for each entry point, ordered by priority across all hosts. The proxy has one table for each
//! host, and tries exact paths and then the longest expression. Routes for many hosts are therefore copied to each
//! host, and an expression is padded with `.*` until it is longer than those that it must precede.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use shoal_model::{ObjectKey, SharedSort as _};

use super::config::TraefikConfig;
use super::middleware::{self, MiddlewareEffect};
use super::routes::{RouteSchemes, TraefikRoute};
use super::rule::{PathSet, is_single_host};

/// The public routes that apply to each host, from the highest priority.
pub(super) type RoutesByHost<'r> = BTreeMap<&'r str, Vec<&'r TraefikRoute<'r>>>;

/// A set of paths of one route on one host.
#[derive(Clone)]
pub(super) struct RoutePart<'r> {
    pub route: &'r TraefikRoute<'r>,
    pub set: PathSet,
    /// The error is the reason to close the paths.
    pub effect: Result<MiddlewareEffect, String>,
    pub requires_https: bool,
    /// Whether it takes the requests of a different route for plain HTTP.
    pub replaces_http: bool,
    /// Whether the original Ingress serves it.
    pub is_original: bool,
    /// The path of the generated Ingress.
    pub path: String,
}

pub(super) fn group_by_host<'r>(routes: &'r [TraefikRoute<'r>]) -> RoutesByHost<'r> {
    let mut hosts = RoutesByHost::new();
    let mut general = Vec::new();
    for route in routes.iter().filter(|route| route.is_public()) {
        hosts.entry(&route.term.host).or_default().push(route);
        general.extend((!is_single_host(&route.term.host)).then_some(route));
    }
    for (host, routes) in &mut hosts {
        routes.extend(general.iter().copied().filter(|route| route.term.host != *host && route.term.applies_to(host)));
        // Traefik's order of equal priorities is undefined, so the better protected route comes first.
        routes.shared_sort_by_key(|route| Reverse((route.priority, protection(route))));
    }
    hosts
}

/// The objects whose routes need generated Ingresses. All other Ingresses are served as they are.
pub(super) fn replaced_objects<'r>(
    routes: &'r [TraefikRoute<'r>],
    hosts: &RoutesByHost<'r>,
) -> BTreeSet<&'r ObjectKey> {
    let mut replaced: BTreeSet<_> = routes.iter().filter(|route| !route.is_plain()).map(|route| route.key).collect();
    loop {
        let count = replaced.len();
        for (host, routes) in hosts {
            for route in routes.iter().filter(|route| route.term.host == *host) {
                if routes.iter().any(|other| interferes(route, other, replaced.contains(other.key))) {
                    replaced.insert(route.key);
                }
            }
        }
        if replaced.len() == count {
            return replaced;
        }
    }
}

/// The reachable parts of the routes of `host`, from the highest priority.
pub(super) fn arrange<'r>(
    config: &TraefikConfig<'_>,
    host: &str,
    routes: &[&'r TraefikRoute<'r>],
    replaced: &BTreeSet<&ObjectKey>,
) -> Vec<RoutePart<'r>> {
    let mut all = Vec::new();
    for route in routes.iter().copied() {
        let part = |set: PathSet, effect: Result<MiddlewareEffect, String>| RoutePart {
            route,
            set,
            requires_https: route.schemes == RouteSchemes::Https || redirects_to_https(&effect),
            effect,
            replaces_http: false,
            is_original: route.term.host == host && !replaced.contains(route.key),
            path: String::new(),
        };
        match middleware::evaluate(config, route, host) {
            Ok(parts) => all.extend(parts.into_iter().map(|(set, effect)| part(set, Ok(effect)))),
            Err(why) => all.push(part(route.term.path.clone(), Err(why))),
        }
    }
    let mut parts: Vec<RoutePart<'r>> = Vec::new();
    for part in merge_schemes(&all) {
        if part.is_original || !parts.iter().any(|higher| higher.set.covers(&part.set)) {
            parts.push(part);
        }
    }
    let mut rest = parts.as_mut_slice();
    let mut ranks: Vec<(PathSet, usize)> = Vec::new();
    while let Some((part, higher)) = rest.split_last_mut() {
        part.path = part.set.ingress_path(part.effect.as_ref().is_ok_and(|effect| effect.captures_rest));
        if !part.set.is_exact() && !part.is_original {
            // An original that names a middleware answers 503, and must stay behind the generated routes.
            let originals = routes.iter().filter(|route| {
                route.term.host == host
                    && route.term.path.overlaps(&part.set)
                    && (route.key == part.route.key && route.term.path.covers(&part.set)
                        || !higher.iter().any(|other| other.set.covers(&route.term.path)))
            });
            let lower = ranks.iter().filter(|(set, _)| set.overlaps(&part.set)).map(|(_, rank)| *rank);
            let floor = lower.chain(originals.map(|route| route.original_rank)).max().unwrap_or(0);
            let missing = (floor + 1).saturating_sub(part.path.len());
            part.path.push_str(&".*".repeat(missing.div_ceil(2)));
            ranks.push((part.set.clone(), part.path.len()));
        }
        rest = higher;
    }
    parts
}

/// Merges the tables of both entry points. If they differ, the route for HTTPS wins, and HTTP redirects to it.
fn merge_schemes<'r>(all: &[RoutePart<'r>]) -> Vec<RoutePart<'r>> {
    let is_upgrade =
        |part: &RoutePart<'_>| part.route.schemes == RouteSchemes::Http && redirects_to_https(&part.effect);
    let mut merged = Vec::new();
    for (index, original) in all.iter().enumerate().filter(|(_, part)| !is_upgrade(part)) {
        let mut part = original.clone();
        let overlapping = |schemes: RouteSchemes| {
            all.iter().filter(move |other| other.route.schemes == schemes && other.set.overlaps(&original.set))
        };
        let twin = |schemes: RouteSchemes| overlapping(schemes).find(|other| other.set == original.set);
        if part.route.schemes == RouteSchemes::Http {
            if twin(RouteSchemes::Https).is_some() {
                continue;
            }
            let mut lower = all.iter().skip(index).filter(|other| other.route.schemes != RouteSchemes::Http);
            if lower.any(|other| {
                other.set.overlaps(&part.set) && protection(other.route) > 1 && other.effect != part.effect
            }) {
                part.effect =
                    Err("it is only for HTTP, and would bypass the access rules of a route for HTTPS".to_owned());
            }
        } else if let Some(http) = twin(RouteSchemes::Http).filter(|_| part.route.schemes == RouteSchemes::Https) {
            let is_same = http.effect == part.effect && http.route.backends == part.route.backends;
            part.requires_https = !is_same || redirects_to_https(&part.effect);
            part.replaces_http = !is_same && !is_upgrade(http);
        }
        part.requires_https |=
            all.iter().take(index).any(|higher| is_upgrade(higher) && higher.set.overlaps(&original.set));
        merged.push(part);
    }
    merged
}

/// Whether `other` could win or lose wrongly against the original of `route`, whose rank cannot be changed.
fn interferes(route: &TraefikRoute<'_>, other: &TraefikRoute<'_>, is_other_replaced: bool) -> bool {
    let path = &route.term.path;
    let is_copy = other.term.host != route.term.host;
    let is_lower = other.priority <= route.priority;
    // A copy is dropped behind a route for all paths, and the copy of a plain route for all paths ranks last.
    let is_harmless = is_copy
        && other.priority < route.priority
        && (path.is_everything() && route.schemes != RouteSchemes::Http
            || !is_other_replaced && other.term.path.is_everything());
    (is_other_replaced || is_copy)
        && !is_harmless
        && path.overlaps(&other.term.path)
        && (is_lower || !path.is_everything() || route.schemes == RouteSchemes::Http)
}

/// 0 without middlewares, 1 with middlewares that admit every client, and otherwise 2.
fn protection(route: &TraefikRoute<'_>) -> u8 {
    const OPEN: [&str; 6] = ["headers", "redirectScheme", "redirectRegex", "stripPrefix", "addPrefix", "replacePath"];
    match &route.middlewares {
        Ok(chain) if chain.iter().all(|(_, spec)| OPEN.iter().any(|kind| spec.get(kind).is_some())) => {
            u8::from(route.is_guarded())
        }
        _ => 2,
    }
}

fn redirects_to_https(effect: &Result<MiddlewareEffect, String>) -> bool {
    effect.as_ref().is_ok_and(|effect| effect.redirects_to_https)
}
