//! From a URL's path to a resource of the catalog, pure.

use std::sync::Arc;

use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, Subresource};
use shoal_registry::query::percent_decode;

/// Bound on the length of a path, in bytes.
pub const MAX_PATH_BYTES: usize = 4096;

/// What a path names.
#[derive(Debug, Clone)]
pub enum Route {
    /// Objects of a resource.
    Resource(RequestTarget),
    /// Anything else: health, version, discovery, documents.
    Other,
    /// A path below a group that names no resource.
    Unknown,
}

/// A collection, an object or a subresource of one.
#[derive(Debug, Clone)]
pub struct RequestTarget {
    /// Of which resource.
    pub resource: Arc<Resource>,
    /// Empty for cluster-scoped objects and for all namespaces.
    pub namespace: String,
    /// `None` for a collection.
    pub name: Option<String>,
    /// `None` for the object itself.
    pub subresource: Option<Subresource>,
    /// The deprecated `/watch/` form.
    pub watch: bool,
    /// What of the path is for the other side of a `proxy`, as the client wrote it; `None` where it ends before.
    pub below: Option<String>,
    /// Whether the path ends in `/`, as it does where the name of an object came out empty.
    pub trailing_slash: bool,
}

/// Reads a path.
pub fn parse(catalog: &Catalog, path: &str) -> Route {
    match proxied(path) {
        Some((own, below)) => match parse(catalog, own) {
            Route::Resource(target) => Route::Resource(RequestTarget { below: Some(below.to_owned()), ..target }),
            route => route,
        },
        None => named(catalog, path),
    }
}

/// Splits the path of an object's `proxy` from what lies below it: `/api/v1/nodes/N/proxy`, `/api/v1/namespaces/N/pods/P/proxy`.
fn proxied(path: &str) -> Option<(&str, &str)> {
    const PROXY: &str = "/proxy";
    let starts = [4, 6].into_iter().filter_map(|nth| path.match_indices('/').nth(nth).map(|(at, _)| at));
    let ends = starts.filter(|at| path.get(*at..).is_some_and(|rest| rest.starts_with("/proxy/")));
    ends.map(|at| path.split_at(at + PROXY.len())).next()
}

fn named(catalog: &Catalog, path: &str) -> Route {
    let Some(segments) = segments(path) else { return Route::Unknown };
    let parts: Vec<&str> = segments.iter().map(String::as_str).collect();
    match parts.as_slice() {
        ["api", version, rest @ ..] if !rest.is_empty() => below(catalog, "", version, rest, path.ends_with('/')),
        ["apis", group, version, rest @ ..] if !rest.is_empty() => {
            below(catalog, group, version, rest, path.ends_with('/'))
        }
        _ => Route::Other,
    }
}

/// The decoded parts of a path; `None` where one of them can be no name. An empty one stands where a variable was empty:
/// without it the path would name something else.
fn segments(path: &str) -> Option<Vec<String>> {
    let inner = path.strip_prefix('/').filter(|_| path.len() <= MAX_PATH_BYTES)?;
    let inner = inner.strip_suffix('/').unwrap_or(inner);
    if inner.is_empty() {
        return (path == "/").then(Vec::new);
    }
    let segments: Vec<String> = inner.split('/').map(|part| percent_decode(part, false)).collect();
    let names = |part: &String| !matches!(part.as_str(), "" | "." | "..") && !part.contains(['/', '%', '\0']);
    segments.iter().all(names).then_some(segments)
}

fn below(catalog: &Catalog, group: &str, version: &str, rest: &[&str], trailing_slash: bool) -> Route {
    let (watch, rest) = match rest {
        ["watch", rest @ ..] if !rest.is_empty() => (true, rest),
        rest => (false, rest),
    };
    let target = match rest {
        ["namespaces", namespace, plural, rest @ ..] if !is_namespace_subresource(catalog, plural) => {
            target(catalog, group, version, plural, Some(namespace), rest)
        }
        [plural, rest @ ..] => target(catalog, group, version, plural, None, rest),
        [] => None,
    };
    target.map_or(Route::Unknown, |target| Route::Resource(RequestTarget { watch, trailing_slash, ..target }))
}

fn is_namespace_subresource(catalog: &Catalog, part: &str) -> bool {
    catalog.find("", "v1", "namespaces").is_some_and(|row| row.subresource(part).is_some())
}

fn target(
    catalog: &Catalog,
    group: &str,
    version: &str,
    plural: &str,
    namespace: Option<&str>,
    rest: &[&str],
) -> Option<RequestTarget> {
    let resource = catalog.find(group, version, plural)?;
    if namespace.is_some() && !resource.namespaced {
        return None;
    }
    let (name, subresource) = match rest {
        [] => (None, None),
        [name] => (Some(*name), None),
        [name, sub] => (Some(*name), Some(resource.subresource(sub)?)),
        _ => return None,
    };
    if name.is_some() && resource.namespaced && namespace.is_none() {
        return None;
    }
    Some(RequestTarget {
        resource: Arc::clone(resource),
        namespace: namespace.unwrap_or_default().to_owned(),
        name: name.map(str::to_owned),
        subresource,
        watch: false,
        below: None,
        trailing_slash: false,
    })
}

/// Gives a request the header `Host`, which HTTP/2 and HTTP/3 carry in the URI.
pub fn restore_host<B>(request: &mut http::Request<B>) {
    if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
        request.headers_mut().insert(http::header::HOST, host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, expect: &str) {
        let found = match parse(Catalog::built_in(), path) {
            Route::Other => "other".to_owned(),
            Route::Unknown => "unknown".to_owned(),
            Route::Resource(t) => format!(
                "{}{}|{}|{}|{}",
                if t.watch { "watch " } else { "" },
                t.resource.id,
                t.namespace,
                t.name.unwrap_or_default(),
                t.subresource.map_or("", |sub| sub.name)
            ),
        };
        assert_eq!(found, expect, "{path}");
    }

    #[test]
    fn paths_name_collections_objects_and_subresources() {
        for (path, expect) in [
            ("/api/v1/pods", "pods|||"),
            ("/api/v1/namespaces/a/pods", "pods|a||"),
            ("/api/v1/namespaces/a/pods/b", "pods|a|b|"),
            ("/api/v1/namespaces/a/pods/b/log", "pods|a|b|log"),
            ("/api/v1/namespaces/a/pods/b%3Ac", "pods|a|b:c|"),
            ("/api/v1/namespaces/a/pods/b:80/proxy/x//../%2e?", "pods|a|b:80|proxy"),
            ("/api/v1/nodes/n/proxy/pods", "nodes||n|proxy"),
            ("/api/v1/namespaces/a/proxy/x", "unknown"),
            ("/api/v1/namespaces/a", "namespaces||a|"),
            ("/api/v1/namespaces/a/status", "namespaces||a|status"),
            ("/api/v1/namespaces/a/finalize", "namespaces||a|finalize"),
            ("/api/v1/watch/namespaces/a/pods", "watch pods|a||"),
            ("/api/v1/watch/pods", "watch pods|||"),
            ("/apis/apps/v1/namespaces/a/deployments/d/scale", "deployments.apps|a|d|scale"),
            ("/api/v1/nodes/n/", "nodes||n|"),
            ("/api/v1/namespaces/a/bindings", "bindings|a||"),
        ] {
            check(path, expect);
        }
    }

    #[test]
    fn paths_that_name_nothing_are_told_apart_from_documents() {
        for (path, expect) in [
            ("/api", "other"),
            ("/apis/apps/v1", "other"),
            ("/healthz", "other"),
            ("/api/v1/pods/b", "unknown"),
            ("/api/v1/namespaces/a/nodes", "unknown"),
            ("/api/v1/namespaces/a/pods/b/nothing", "unknown"),
            ("/apis/apps/v1beta1/deployments", "unknown"),
            ("/api/v1/namespaces/a/pods/b/log/c", "unknown"),
        ] {
            check(path, expect);
        }
    }

    #[test]
    fn a_part_that_can_be_no_name_is_not_passed_over() {
        for (path, expect) in [
            ("/api/v1/namespaces//pods", "unknown"),
            ("/api/v1/namespaces//pods/b", "unknown"),
            ("/api/v1/namespaces/a/pods//", "unknown"),
            ("//api/v1/pods", "unknown"),
            ("/api/v1/namespaces/a/../b/pods", "unknown"),
            ("/api/v1/namespaces/%2E%2E/pods", "unknown"),
            ("/api/v1/namespaces/a%2Fpods%2Fb", "unknown"),
            ("/api/v1/namespaces/a/pods/b%00", "unknown"),
            ("/healthz//etcd", "unknown"),
            ("*", "unknown"),
            ("/", "other"),
        ] {
            check(path, expect);
        }
    }
}
