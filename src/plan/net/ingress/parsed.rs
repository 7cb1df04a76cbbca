//! An Ingress in the form that the translation needs. Each version of an object is decoded and parsed once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::networking::v1::{Ingress, IngressSpec};

use super::annotations::reader::{INVALID_REASON, PREFIX};
use super::annotations::routing::SERVER_ALIAS;
use super::annotations::{RouteOptions, values};
use super::backend::BackendRef;
use super::claim_times::{self, ADDED_HOSTS};
use super::class::CLASS_ANNOTATION;
use super::dashboard;
use super::finding::IngressFinding;
use super::paths::RulePath;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};

/// The namespaces, or `*`, that may use the hosts of this Ingress.
pub const SHARE_HOST: &str = "shoal.dev/share-host";
/// The annotation that limits the default redirect to HTTPS to GET and HEAD.
pub const ALLOW_HTTP_WRITES: &str = "shoal.dev/allow-http-writes";
/// The value of that annotation on an Ingress that is older than the redirect. It survives updates that omit it.
pub const INHERITED: &str = "inherited";
/// Maximum product of the size of the annotations and the number of routes. The table repeats them in each rule.
const MAX_EXPANDED_BYTES: usize = 4 << 20;

/// An Ingress. It does not depend on other objects or on settings.
#[derive(Debug)]
pub struct ParsedIngress {
    pub key: ObjectKey,
    /// Unix seconds.
    pub created: i64,
    /// `None`: the default class.
    pub class: Option<String>,
    pub options: Arc<RouteOptions>,
    /// The size of the annotations that the table repeats in each rule.
    pub option_bytes: usize,
    /// The hosts of its rules and `tls` entries, sorted by name.
    pub hosts: Vec<ParsedHost>,
    /// Whether it has a `tls` entry.
    pub has_tls: bool,
    /// The items of [`SHARE_HOST`].
    pub shared_with: BTreeSet<String>,
    /// Whether it has the annotation that lets it publish the dashboard.
    pub may_publish_dashboard: bool,
    /// Whether [`ALLOW_HTTP_WRITES`] is turned on.
    pub allows_http_writes: bool,
}

/// The part of an Ingress that concerns one host.
#[derive(Debug)]
pub struct ParsedHost {
    /// In lower case; empty for rules without a host.
    pub name: Arc<str>,
    /// When the Ingress first named it, in Unix seconds.
    pub claimed: i64,
    /// False if only a `tls` entry names it.
    pub has_rules: bool,
    pub paths: Vec<(RulePath, BackendRef)>,
    pub default_backend: Option<BackendRef>,
    /// `None` if no `tls` entry covers it.
    pub tls: Option<HostTls>,
}

/// The certificate that a `tls` entry requests.
#[derive(Debug, Clone)]
pub enum HostTls {
    /// The entry has neither hosts nor a Secret.
    Default,
    /// The entry lists the host without a Secret. With ACME, the name of the Secret derives from that of the Ingress.
    Automatic,
    Secret(ObjectKey),
}

impl ParsedIngress {
    /// The parsed form of a stored Ingress; `None` if it cannot be decoded.
    pub fn of(object: &Object) -> Option<Arc<Self>> {
        object.derive(|object| Ok(Self::new(&object.key, object.typed()?).0)).ok()
    }

    /// Parses an Ingress, and returns the findings about its annotations.
    pub fn new(key: &ObjectKey, ingress: Ingress) -> (Self, Vec<IngressFinding>) {
        static NO_OPTIONS: LazyLock<Arc<RouteOptions>> = LazyLock::new(Arc::default);
        let annotations = ingress.metadata.annotations.unwrap_or_default();
        let annotation = |name: &str| annotations.get(name).map(String::as_str);
        let spec = ingress.spec.unwrap_or_default();
        let created = ingress.metadata.creation_timestamp.map_or(0, |time| time.0.as_second());
        let mut hosts = parse_hosts(key, &spec, created);
        let added = claim_times::parse(annotation(ADDED_HOSTS).unwrap_or_default());
        for host in &mut hosts {
            // An Ingress that was created in the second of the edit comes first.
            host.claimed = added.get(&*host.name).map_or(created, |added| added.saturating_add(1).max(created));
        }
        let (mut options, mut findings) = RouteOptions::parse(key, &annotations);
        let repeated = annotations.iter().filter(|(key, _)| key.starts_with(PREFIX) && !key.ends_with(SERVER_ALIAS));
        let option_bytes: usize = repeated.map(|(_, text)| text.len()).sum();
        if let Some(finding) = check_size(option_bytes, &hosts) {
            options.is_blocked = true;
            findings.push(finding);
        }
        let parsed = Self {
            key: key.clone(),
            created,
            class: spec.ingress_class_name.or_else(|| annotation(CLASS_ANNOTATION).map(str::to_owned)),
            options: if findings.is_empty() { Arc::clone(&NO_OPTIONS) } else { Arc::new(options) },
            option_bytes,
            has_tls: hosts.iter().any(|host| host.tls.is_some()),
            hosts,
            shared_with: values::items(annotation(SHARE_HOST).unwrap_or_default()).map(str::to_owned).collect_tree(),
            may_publish_dashboard: annotation(dashboard::ANNOTATION) == Some("true"),
            allows_http_writes: matches!(annotation(ALLOW_HTTP_WRITES), Some("true" | INHERITED)),
        };
        (parsed, findings)
    }

    /// Its part for one host.
    pub fn host(&self, name: &str) -> Option<&ParsedHost> {
        self.hosts.get(self.hosts.binary_search_by(|host| (*host.name).cmp(name)).ok()?)
    }

    /// The TLS Secret for one of its hosts.
    pub fn certificate(&self, host: &ParsedHost, has_acme: bool) -> Option<ObjectKey> {
        match host.tls.as_ref()? {
            HostTls::Secret(secret) => Some(secret.clone()),
            HostTls::Automatic if has_acme => Some(automatic_secret(&self.key)),
            HostTls::Automatic | HostTls::Default => None,
        }
    }
}

impl ParsedHost {
    /// The backends of its paths, and the default backend.
    pub fn backends(&self) -> impl Iterator<Item = &BackendRef> {
        self.paths.iter().map(|(_, backend)| backend).chain(&self.default_backend)
    }

    /// The backend for `ssl-passthrough`. Without one, the proxy terminates TLS.
    pub fn passthrough_backend(&self) -> Option<&BackendRef> {
        let root = self.paths.iter().find(|(path, _)| matches!(path.text.as_str(), "" | "/"));
        root.map(|(_, backend)| backend).or(self.default_backend.as_ref()).filter(|_| !self.name.is_empty())
    }

    /// Whether it has no routes other than those of HTTP-01 challenges.
    pub fn has_only_challenges(&self) -> bool {
        self.default_backend.is_none() && self.paths.iter().all(|(path, _)| path.is_challenge())
    }

    /// Whether it is one name, without a wildcard.
    pub fn is_exact(&self) -> bool {
        !self.name.is_empty() && !self.name.starts_with('*')
    }
}

/// The Secret for the `tls` entries of the Ingress `key` that name none.
pub fn automatic_secret(key: &ObjectKey) -> ObjectKey {
    ObjectKey::new(id::SECRETS, &key.namespace, &format!("{}-tls", key.name))
}

fn parse_hosts(key: &ObjectKey, spec: &IngressSpec, claimed: i64) -> Vec<ParsedHost> {
    let mut hosts = BTreeMap::new();
    let rules = spec.rules.as_deref().unwrap_or_default();
    // The default backend of an Ingress without rules serves unknown hosts.
    let named = rules.iter().map(|rule| (rule.host.as_deref().unwrap_or_default(), rule.http.as_ref()));
    for (name, http) in named.chain(rules.is_empty().then_some(("", None))) {
        let host = host_entry(&mut hosts, name, claimed);
        host.has_rules = true;
        host.default_backend = spec.default_backend.as_ref().map(|backend| BackendRef::new(backend, key, &host.name));
        host.paths.extend(http.iter().flat_map(|http| &http.paths).map(|path| {
            let text = path.path.clone().unwrap_or_default();
            (RulePath::new(text, &path.path_type), BackendRef::new(&path.backend, key, &host.name))
        }));
    }
    // An entry without hosts covers all rules. Repeating that for each such entry would take quadratic time.
    let mut has_applied = [false; 2];
    for tls in spec.tls.iter().flatten() {
        let mut names: Vec<&str> = tls.hosts.iter().flatten().map(String::as_str).collect();
        let source = match tls.secret_name.as_deref().filter(|name| !name.is_empty()) {
            Some(name) => HostTls::Secret(ObjectKey::new(id::SECRETS, &key.namespace, name)),
            None if names.is_empty() => HostTls::Default,
            None => HostTls::Automatic,
        };
        let [default_applied, secret_applied] = &mut has_applied;
        let applied = if matches!(source, HostTls::Default) { default_applied } else { secret_applied };
        if names.is_empty() && !std::mem::replace(applied, true) {
            names.extend(rules.iter().filter_map(|rule| rule.host.as_deref()));
            names.extend(names.is_empty().then_some(""));
        }
        for name in names {
            let host = host_entry(&mut hosts, name, claimed);
            if matches!(
                (&host.tls, &source),
                (None | Some(HostTls::Default), _) | (Some(HostTls::Automatic), HostTls::Secret(_))
            ) {
                host.tls = Some(source.clone());
            }
        }
    }
    let mut hosts: Vec<ParsedHost> = hosts.into_values().collect();
    hosts.shrink_to_fit();
    hosts.iter_mut().for_each(|host| host.paths.shrink_to_fit());
    hosts
}

fn host_entry<'a>(hosts: &'a mut BTreeMap<Arc<str>, ParsedHost>, name: &str, claimed: i64) -> &'a mut ParsedHost {
    hosts.entry(name.to_ascii_lowercase().into()).or_insert_with_key(|name| ParsedHost {
        name: Arc::clone(name),
        claimed,
        has_rules: false,
        paths: Vec::new(),
        default_backend: None,
        tls: None,
    })
}

fn check_size(bytes: usize, hosts: &[ParsedHost]) -> Option<IngressFinding> {
    let routes = hosts.iter().flat_map(ParsedHost::backends).count();
    (bytes.saturating_mul(routes) > MAX_EXPANDED_BYTES).then(|| {
        let message = format!(
            "{bytes} bytes of annotations on {routes} routes exceed the limit of {MAX_EXPANDED_BYTES} bytes, so the \
             routes of this Ingress answer 503; split it, or shorten the annotations"
        );
        IngressFinding::refused("metadata.annotations".to_owned(), INVALID_REASON, message)
    })
}
