//! The attributes of a request, derived from its method and URL alone.
//!
//! The rules are those of `RequestInfoFactory` in `k8s.io/apiserver`. The catalog is not consulted, so a request is
//! classified and authorized in the same way whether or not its resource is served. The differences from Kubernetes:
//!
//! - Exec, attach and port-forward have the verb `create` with every method.
//! - `proxy` after the version is a resource name. Kubernetes reads it as a verb that no route serves.

use http::Method;

use shoal_model::selector::FieldSelector;
use shoal_registry::authz::{Named, RequestAttributes, is_health_path};
use shoal_registry::identity::Identity;
use shoal_registry::query::{Query, percent_decode};

/// Maximum length of a path in bytes, without the part after a subresource.
pub const MAX_PATH_BYTES: usize = 4096;
/// After `namespaces/NAME`, these segments are subresources. Every other segment is a namespaced resource.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

/// The verb and the target of a request.
#[derive(Debug, Clone)]
pub struct RequestInfo {
    /// The Kubernetes verb of a resource request, or the lowercase method of another request. `other` for an unknown method.
    pub verb: &'static str,
    /// The one path that routing, authorization and the audit policy see. That of a well-formed non-resource request is
    /// decoded. That of a resource request is as sent, for proxies: decisions use the decoded `resource` instead.
    pub path: String,
    /// `None` for a non-resource request.
    pub resource: Option<ResourceInfo>,
    /// False if the path is too long or has a segment that cannot be a name. Such a request is authorized, then gets 404.
    pub is_well_formed: bool,
}

/// The decoded segments of a resource path. A segment that the path lacks is empty.
#[derive(Debug, Clone, Default)]
pub struct ResourceInfo {
    /// Empty for the core group.
    pub group: String,
    /// The requested API version.
    pub version: String,
    /// The namespace before the resource. See [`ResourceInfo::effective_namespace`].
    pub namespace: String,
    /// The plural name of the resource.
    pub plural: String,
    /// The object's name.
    pub name: String,
    /// The subresource.
    pub subresource: String,
    /// The path after the subresource, not decoded. It is empty or begins with `/`.
    pub rest: String,
    /// Whether the path has the deprecated `/watch/` prefix.
    pub watch_prefix: bool,
    /// The field selector of a list or watch. An invalid selector is empty here, and the handler rejects it.
    pub fields: FieldSelector,
}

impl RequestInfo {
    /// Parses a request line.
    pub fn parse(method: &Method, path: &str, query: &Query) -> Self {
        let mut segments = Segments::new(path);
        let Some(mut resource) = ResourceInfo::parse(&mut segments) else {
            while segments.is_well_formed && segments.take().is_some() {}
            let is_well_formed = segments.is_well_formed && path.len() <= MAX_PATH_BYTES;
            // No decoded segment has a slash or a percent sign, so the result has no second reading.
            let path = if is_well_formed { percent_decode(path, false) } else { path.to_owned() };
            return Self { verb: method_verb(method), path, resource: None, is_well_formed };
        };
        let verb = resource.verb(method, query);
        if let ("list" | "watch", Some(selector)) = (verb, query.get("fieldSelector")) {
            resource.fields = FieldSelector::parse(selector).unwrap_or_default();
        }
        let is_well_formed = segments.is_well_formed && path.len() - resource.rest.len() <= MAX_PATH_BYTES;
        Self { verb, path: path.to_owned(), resource: Some(resource), is_well_formed }
    }

    /// Returns the attributes that authorization and priority and fairness match.
    pub fn attributes<'a>(&'a self, identity: &'a Identity) -> RequestAttributes<'a> {
        let object = self.resource.as_ref().map(|resource| Named {
            group: &resource.group,
            plural: &resource.plural,
            subresource: &resource.subresource,
            namespace: resource.effective_namespace(),
            name: resource.effective_name(),
            fields: &resource.fields,
        });
        RequestAttributes { identity, verb: self.verb, path: &self.path, object }
    }

    /// Whether the request reads `/healthz`, `/livez`, `/readyz` or one of their checks.
    pub fn is_health_check(&self) -> bool {
        self.resource.is_none() && matches!(self.verb, "get" | "head") && is_health_path(&self.path)
    }

    /// Whether the request is a watch, a log or a connection to a pod, service or node.
    pub fn is_long_running(&self) -> bool {
        let is_stream = |resource: &ResourceInfo| {
            matches!(&*resource.subresource, "log" | "exec" | "attach" | "portforward" | "proxy")
        };
        self.verb == "watch" || self.resource.as_ref().is_some_and(is_stream)
    }
}

impl ResourceInfo {
    /// Returns `None` for a non-resource path.
    fn parse(segments: &mut Segments<'_>) -> Option<Self> {
        let group = match &*segments.take()? {
            "api" => String::new(),
            "apis" => segments.take()?,
            _ => return None,
        };
        let mut info = Self { group, version: segments.take()?, plural: segments.take()?, ..Self::default() };
        if info.plural == "watch"
            && let Some(plural) = segments.take()
        {
            info.watch_prefix = true;
            info.plural = plural;
        }
        info.name = segments.take().unwrap_or_default();
        match segments.take() {
            Some(plural) if info.plural == "namespaces" && !NAMESPACE_SUBRESOURCES.contains(&&*plural) => {
                info.plural = plural;
                info.namespace = std::mem::replace(&mut info.name, segments.take().unwrap_or_default());
                info.subresource = segments.take().unwrap_or_default();
            }
            subresource => info.subresource = subresource.unwrap_or_default(),
        }
        if !info.subresource.is_empty() {
            segments.rest.clone_into(&mut info.rest);
        }
        Some(info)
    }

    /// The namespace in which the request is authorized. A Namespace that the path names is in itself.
    pub fn effective_namespace(&self) -> &str {
        if self.namespace.is_empty() && self.plural == "namespaces" { &self.name } else { &self.namespace }
    }

    /// The name in the path, or else the only name that the field selector of a list or watch matches.
    pub fn effective_name(&self) -> &str {
        if self.name.is_empty() { self.fields.required("metadata.name").unwrap_or_default() } else { &self.name }
    }

    fn verb(&self, method: &Method, query: &Query) -> &'static str {
        if self.watch_prefix {
            return "watch";
        }
        // A WebSocket begins with GET, and read permissions must not grant a shell.
        let is_pod = self.group.is_empty() && self.plural == "pods";
        if is_pod && matches!(&*self.subresource, "exec" | "attach" | "portforward") {
            return "create";
        }
        let is_collection = self.name.is_empty();
        match *method {
            Method::GET | Method::HEAD if is_collection && query.flag("watch") => "watch",
            Method::GET | Method::HEAD if is_collection => "list",
            Method::GET | Method::HEAD => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if is_collection => "deletecollection",
            Method::DELETE => "delete",
            _ => "other",
        }
    }
}

fn method_verb(method: &Method) -> &'static str {
    match *method {
        Method::GET => "get",
        Method::HEAD => "head",
        Method::POST => "post",
        Method::PUT => "put",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        Method::OPTIONS => "options",
        _ => "other",
    }
}

/// A cursor over the segments of a path.
struct Segments<'a> {
    /// The unread part, from its leading slash.
    rest: &'a str,
    /// Whether every segment that was read can be a name.
    is_well_formed: bool,
}

impl<'a> Segments<'a> {
    fn new(path: &'a str) -> Self {
        Self { rest: path, is_well_formed: path.starts_with('/') }
    }

    /// Decodes the next segment. One trailing slash is ignored.
    ///
    /// An empty segment is not skipped: it is usually an unset variable, and the path without it has another target.
    fn take(&mut self) -> Option<String> {
        let unread = self.rest.strip_prefix('/').filter(|unread| !unread.is_empty())?;
        let (segment, rest) = unread.split_at(unread.bytes().position(|byte| byte == b'/').unwrap_or(unread.len()));
        self.rest = rest;
        let is_plain = |text: &str| !text.bytes().any(|byte| matches!(byte, b'/' | b'%' | 0));
        let was_plain = is_plain(segment);
        let segment = if was_plain { segment.to_owned() } else { percent_decode(segment, false) };
        self.is_well_formed &= !matches!(&*segment, "" | "." | "..") && (was_plain || is_plain(&segment));
        Some(segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `VERB GROUP|RESOURCE|SUBRESOURCE|NAMESPACE|NAME` for a resource request, and `VERB` for another.
    fn attributes(line: &str) -> String {
        let (method, url) = line.split_once(' ').unwrap();
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let info = RequestInfo::parse(&method.parse().unwrap(), path, &Query::parse(query));
        let identity = Identity::anonymous();
        let Some(named) = info.attributes(&identity).object else { return info.verb.to_owned() };
        format!(
            "{} {}",
            info.verb,
            [named.group, named.plural, named.subresource, named.namespace, named.name].join("|")
        )
    }

    #[test]
    fn attributes_come_from_the_method_and_the_url() {
        for (line, expected) in [
            ("GET /", "get"),
            ("HEAD /api/v1/", "head"),
            ("DELETE /apis/apps/v1", "delete"),
            ("POST /other/a/b/c", "post"),
            ("GET /apis/not.served/v9/things", "list not.served|things|||"),
            ("DELETE /apis/g/v1/namespaces/a/things", "deletecollection g|things||a|"),
            ("PUT /apis/g/v1/namespaces/a/things/b/sub/more", "update g|things|sub|a|b"),
            ("BREW /api/v1/pods", "other |pods|||"),
            ("GET /api/v1/pods?watch=1", "watch |pods|||"),
            ("GET /api/v1/pods?watch=false", "list |pods|||"),
            ("GET /api/v1/nodes/n?watch=1", "get |nodes|||n"),
            ("POST /api/v1/watch/namespaces/a/pods/b", "watch |pods||a|b"),
            ("GET /api/v1/nodes?fieldSelector=metadata.name%3Dn", "list |nodes|||n"),
            ("DELETE /api/v1/nodes?fieldSelector=metadata.name%3Dn", "deletecollection |nodes|||"),
            ("GET /api/v1/namespaces/a", "get |namespaces||a|a"),
            ("PUT /api/v1/namespaces/a/finalize", "update |namespaces|finalize|a|a"),
            ("GET /api/v1/namespaces?fieldSelector=metadata.name%3Da", "list |namespaces|||a"),
            ("GET /api/v1/namespaces/a/pods/b/exec", "create |pods|exec|a|b"),
            ("GET /%61pi/v1/namespaces/a/pods/b/%65xec", "create |pods|exec|a|b"),
        ] {
            assert_eq!(attributes(line), expected, "{line}");
        }
    }

    #[test]
    fn the_length_limit_excludes_the_proxied_path() {
        let long = "x".repeat(MAX_PATH_BYTES);
        let is_well_formed = |path: String| RequestInfo::parse(&Method::GET, &path, &Query::default()).is_well_formed;
        assert!(is_well_formed(format!("/api/v1/nodes/n/proxy/{long}")));
        assert!(!is_well_formed(format!("/api/v1/nodes/{long}")));
        assert!(!is_well_formed(format!("/{long}")));
    }
}
