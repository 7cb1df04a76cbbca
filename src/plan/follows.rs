//! What a consumer of the read model follows: resources, each narrowed by namespace, name and label where it needs no more.

use crate::select;
use shoal_kube::object::Object;
use shoal_model::{ResourceId, Scope};

/// What of the cluster's objects somebody looks at: what is not in it need not be there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follows {
    /// Objects of every resource.
    Everything,
    /// All of these resources.
    Resources(&'static [ResourceId]),
    /// All of these resources, and what the selections have of others.
    Selected(&'static [ResourceId], &'static [Selection]),
}

impl Follows {
    /// Whether an object is part of it.
    pub fn covers(self, object: &Object) -> bool {
        self.selections().is_none_or(|mut all| all.any(|one| one.covers(object)))
    }

    /// What it consists of; `None` for everything.
    pub fn selections(self) -> Option<impl Iterator<Item = Selection>> {
        let (whole, narrow): (_, &[Selection]) = match self {
            Self::Everything => return None,
            Self::Resources(whole) => (whole, &[]),
            Self::Selected(whole, narrow) => (whole, narrow),
        };
        Some(whole.iter().copied().map(Selection::of).chain(narrow.iter().copied()))
    }
}

/// Some objects of one resource. One that loses the label is told as it was before, and is gone from the selection then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selection {
    /// The resource.
    pub resource: ResourceId,
    namespace: Option<&'static str>,
    name: Option<&'static str>,
    label: Option<(&'static str, &'static str)>,
}

impl Selection {
    /// All objects of a resource.
    pub const fn of(resource: ResourceId) -> Self {
        Self { resource, namespace: None, name: None, label: None }
    }

    /// Those in a namespace.
    #[must_use]
    pub const fn within(self, namespace: &'static str) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// Those of a name.
    #[must_use]
    pub const fn named(self, name: &'static str) -> Self {
        Self { name: Some(name), ..self }
    }

    /// Those with a label of this value.
    #[must_use]
    pub const fn labelled(self, key: &'static str, value: &'static str) -> Self {
        Self { label: Some((key, value)), ..self }
    }

    /// Whether an object is one of them.
    pub fn covers(&self, object: &Object) -> bool {
        object.key.is(self.resource)
            && self.namespace.is_none_or(|namespace| *namespace == *object.key.namespace)
            && self.name.is_none_or(|name| *name == *object.key.name)
            && self.label.is_none_or(|(key, value)| select::label(object, key) == Some(value))
    }

    /// Whether every object of `other` is one of these.
    pub fn includes(&self, other: &Self) -> bool {
        self.resource == other.resource
            && (self.namespace.is_none() || self.namespace == other.namespace)
            && (self.name.is_none() || self.name == other.name)
            && (self.label.is_none() || self.label == other.label)
    }

    /// Where the store has them, among others.
    pub fn scope(&self) -> Scope {
        Scope::resource(self.resource, self.namespace)
    }
}
