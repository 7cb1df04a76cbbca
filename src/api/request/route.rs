//! Looks up the target of a resource request in the catalog.

use std::sync::Arc;

use super::request_info::RequestInfo;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, Subresource};
use shoal_registry::ResourceRef;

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

impl RequestTarget {
    /// Returns `None` if the path is malformed, is not a resource path, or names nothing that `catalog` serves.
    pub fn resolve(catalog: &Catalog, request: &RequestInfo) -> Option<Self> {
        let info = request.resource.as_ref().filter(|_| request.is_well_formed)?;
        let resource = catalog.find(&info.group, &info.version, &info.plural)?;
        let scope_matches =
            if info.namespace.is_empty() { !resource.namespaced || info.name.is_empty() } else { resource.namespaced };
        let subresource = match &*info.subresource {
            "" => None,
            name => Some(resource.subresource(name)?),
        };
        let below = match (&*info.subresource, &*info.rest) {
            (_, "") => None,
            ("proxy", rest) => Some(rest.to_owned()),
            (_, "/") => None,
            _ => return None,
        };
        let target = Self {
            resource: Arc::clone(resource),
            namespace: info.namespace.clone(),
            name: (!info.name.is_empty()).then(|| info.name.clone()),
            subresource,
            watch: info.watch_prefix,
            trailing_slash: below.is_none() && request.path.ends_with('/'),
            below,
        };
        // Such a request was authorized as a watch, which must not open a log or a connection.
        let watches_stream = target.watch && target.is_stream();
        (scope_matches && !watches_stream).then_some(target)
    }

    /// The name of the subresource; empty for the object itself.
    pub fn subresource_name(&self) -> &'static str {
        self.subresource.map_or("", |sub| sub.name)
    }

    /// Whether the target is a log or a connection rather than an API object.
    pub fn is_stream(&self) -> bool {
        self.subresource.is_some_and(|sub| sub.connects() || sub.name == "log")
    }

    /// The target as the registry names it. The name is empty for a collection.
    pub fn object(&self) -> ResourceRef<'_> {
        ResourceRef {
            resource: &self.resource,
            subresource: self.subresource.map(|sub| sub.name),
            namespace: &self.namespace,
            name: self.name.as_deref().unwrap_or_default(),
        }
    }
}

/// Gives a request the header `Host`, which HTTP/2 and HTTP/3 carry in the URI.
pub fn restore_host<B>(request: &mut http::Request<B>) {
    if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
        request.headers_mut().insert(http::header::HOST, host);
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use shoal_registry::query::Query;

    fn parse(path: &str) -> RequestInfo {
        RequestInfo::parse(&Method::GET, path, &Query::default())
    }

    fn check(path: &str, expect: &str) {
        let info = parse(path);
        let found = match RequestTarget::resolve(Catalog::built_in(), &info) {
            None if info.resource.is_none() && info.is_well_formed => "other".to_owned(),
            None => "unknown".to_owned(),
            Some(t) => format!(
                "{}{}|{}|{}|{}",
                if t.watch { "watch " } else { "" },
                t.resource.id,
                t.namespace,
                t.name.as_deref().unwrap_or_default(),
                t.subresource_name()
            ),
        };
        assert_eq!(found, expect, "{path}");
    }

    /// Checks an object of `row`, its collection and its subresources, with and without the watch prefix.
    fn check_row(row: &Resource, namespace: &str, name: &str) {
        let (id, plural) = (row.id, row.id.plural);
        let base = format!("/{}/{}", if id.group.is_empty() { "api" } else { "apis" }, row.api_version());
        let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        for (prefix, watch) in [("", ""), ("/watch", "watch ")] {
            check(&format!("{base}{prefix}{scope}/{plural}"), &format!("{watch}{id}|{namespace}||"));
            check(&format!("{base}{prefix}{scope}/{plural}/{name}"), &format!("{watch}{id}|{namespace}|{name}|"));
        }
        for sub in row.subresources.iter().map(|sub| sub.name) {
            let path = format!("{base}{scope}/{plural}/{name}/{sub}");
            check(&path, &format!("{id}|{namespace}|{name}|{sub}"));
            let below = RequestTarget::resolve(Catalog::built_in(), &parse(&format!("{path}/proxy/x")));
            assert_eq!(below.map(|target| target.below), (sub == "proxy").then(|| Some("/proxy/x".into())), "{path}");
        }
    }

    #[test]
    fn objects_and_namespaces_can_be_named_like_path_keywords() {
        let names = ["proxy", "watch", "status", "finalize", "namespaces"];
        for row in Catalog::built_in().resources() {
            let namespaces: &[&str] = if row.namespaced { &names } else { &[""] };
            for namespace in namespaces {
                for name in names {
                    check_row(row, namespace, name);
                }
            }
        }
    }

    #[test]
    fn a_path_does_not_reach_beyond_the_attributes_that_were_authorized() {
        for path in [
            "/api/v1/namespaces/a/namespaces",
            "/api/v1/namespaces/a/namespaces/b",
            "/api/v1/namespaces/a/nodes/n/proxy/logs",
            "/api/v1/watch/namespaces/a/pods/b/exec",
            "/api/v1/watch/namespaces/a/pods/b/log",
            "/api/v1/watch/nodes/n/proxy/logs",
        ] {
            check(path, "unknown");
        }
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
