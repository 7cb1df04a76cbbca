//! Where an object lives: resource, namespace, name. The only module that joins or splits key strings.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::resource_name::ResourceName;

/// A resource without its version: API group (empty for core) and plural name, e.g. `apps` / `deployments`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ResourceId {
    /// API group; empty for the core group.
    pub group: &'static str,
    /// Plural, lower-case name as in URLs.
    pub plural: &'static str,
}

impl ResourceId {
    /// Names a resource.
    pub const fn new(group: &'static str, plural: &'static str) -> Self {
        Self { group, plural }
    }
}

/// The place of one object. Ordered by resource, then namespace, then name: a list is a range.
///
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ObjectKey {
    /// Any, whether it is served or not.
    pub resource: ResourceName,
    /// Empty for cluster-scoped objects.
    pub namespace: Arc<str>,
    /// The object's name.
    pub name: Arc<str>,
}

/// Keys of the store share their namespaces, which then compare by their address.
impl Ord for ObjectKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let order =
            |one: &Arc<str>, other: &Arc<str>| if Arc::ptr_eq(one, other) { Ordering::Equal } else { one.cmp(other) };
        let resource = self.resource.cmp(&other.resource);
        resource.then_with(|| order(&self.namespace, &other.namespace)).then_with(|| order(&self.name, &other.name))
    }
}

impl PartialOrd for ObjectKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl ObjectKey {
    /// Builds a key; `namespace` is empty for cluster-scoped objects.
    pub fn new(resource: ResourceId, namespace: &str, name: &str) -> Self {
        Self { resource: resource.into(), namespace: namespace.into(), name: name.into() }
    }

    /// Whether the key belongs to `resource`.
    #[inline]
    pub fn is(&self, resource: ResourceId) -> bool {
        match self.resource.strip_prefix(resource.plural) {
            Some("") => resource.group.is_empty(),
            Some(rest) => rest.strip_prefix('.') == Some(resource.group),
            None => false,
        }
    }

    /// `group` and `plural` of the key's resource.
    pub fn group_plural(&self) -> (&str, &str) {
        match self.resource.split_once('.') {
            None => ("", &self.resource),
            Some((plural, group)) => (group, plural),
        }
    }

    /// The key as ordered bytes: the three parts separated by NUL, which no part may contain.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.resource.len() + self.namespace.len() + self.name.len() + 2);
        out.extend_from_slice(self.resource.as_bytes());
        out.push(0);
        out.extend_from_slice(self.namespace.as_bytes());
        out.push(0);
        out.extend_from_slice(self.name.as_bytes());
        out
    }

    /// Reads what [`ObjectKey::encode`] wrote; `None` where the bytes are not a key. Shares with `other` the resource and the
    /// namespace, where they are the same.
    pub fn decode(bytes: &[u8], other: Option<&Self>) -> Option<Self> {
        let mut parts = std::str::from_utf8(bytes).ok()?.splitn(3, '\0');
        let (resource, namespace, name) = (parts.next()?, parts.next()?, parts.next()?.into());
        Some(match other.filter(|other| *other.resource == *resource && *other.namespace == *namespace) {
            Some(other) => Self { resource: other.resource.clone(), namespace: other.namespace.clone(), name },
            None => Self { resource: resource.into(), namespace: namespace.into(), name },
        })
    }
}

/// What a list or a watch covers: one resource, in one namespace or in all, or one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// `None` covers every resource (the hub of a node).
    pub resource: Option<ResourceName>,
    /// `None` covers every namespace.
    pub namespace: Option<Arc<str>>,
    /// `None` covers every name.
    pub name: Option<Arc<str>>,
}

impl Scope {
    /// Everything in the store.
    pub const ALL: Self = Self { resource: None, namespace: None, name: None };

    /// All objects of a resource, in one namespace where it is given.
    pub fn resource(resource: ResourceId, namespace: Option<&str>) -> Self {
        Self { resource: Some(resource.into()), namespace: namespace.map(Arc::from), name: None }
    }

    /// Whether `key` is covered.
    pub fn covers(&self, key: &ObjectKey) -> bool {
        let agrees = |want: &Option<Arc<str>>, have: &Arc<str>| want.as_ref().is_none_or(|want| want == have);
        self.resource.as_ref().is_none_or(|want| *want == key.resource)
            && agrees(&self.namespace, &key.namespace)
            && agrees(&self.name, &key.name)
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.group.is_empty() { f.write_str(self.plural) } else { write!(f, "{}.{}", self.plural, self.group) }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.resource)?;
        if !self.namespace.is_empty() {
            write!(f, "{}/", self.namespace)?;
        }
        f.write_str(&self.name)
    }
}
