//! Names of resources as keys spell them: `pods`, `deployments.apps`. Every key holds one, so those of resources that are served
//! are interned: a copy allocates nothing, and two of them mostly compare by their address.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock};

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::intern::{intern, interned};
use super::key::ResourceId;

/// `plural` for the core group, `plural.group` for others. Ordered as text.
#[derive(Clone)]
pub struct ResourceName(Text);

#[derive(Clone)]
enum Text {
    Interned(&'static str),
    /// Of resources that nobody here serves, and of those for which there is no room.
    Owned(Arc<str>),
}

/// The names of resources of other groups than the core one. There are as many as resources in the code and in definitions.
/// Sorted. One allocation, because each permanent allocation keeps a page of the allocator resident.
static JOINED: RwLock<Vec<(ResourceId, &'static str)>> = RwLock::new(Vec::new());

impl From<ResourceId> for ResourceName {
    fn from(id: ResourceId) -> Self {
        if id.group.is_empty() {
            return Self(Text::Interned(id.plural));
        }
        let find = |all: &[(ResourceId, &'static str)]| all.binary_search_by(|(known, _)| known.cmp(&id));
        let all = JOINED.read().unwrap_or_else(PoisonError::into_inner);
        if let Ok(index) = find(&all) {
            return Self(Text::Interned(all[index].1));
        }
        drop(all);
        let text = id.to_string();
        let Some(joined) = intern(&text) else { return Self(Text::Owned(text.into())) };
        let mut all = JOINED.write().unwrap_or_else(PoisonError::into_inner);
        if let Err(index) = find(&all) {
            all.insert(index, (id, joined));
        }
        Self(Text::Interned(joined))
    }
}

/// What comes from outside takes no room among the interned names.
impl From<&str> for ResourceName {
    fn from(text: &str) -> Self {
        Self(interned(text).map_or_else(|| Text::Owned(text.into()), Text::Interned))
    }
}

impl Deref for ResourceName {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        match &self.0 {
            Text::Interned(text) => text,
            Text::Owned(text) => text,
        }
    }
}

impl Borrow<str> for ResourceName {
    fn borrow(&self) -> &str {
        self
    }
}

impl PartialEq for ResourceName {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<str>(&raw const **self, &raw const **other) || **self == **other
    }
}

impl Eq for ResourceName {}

impl Ord for ResourceName {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq::<str>(&raw const **self, &raw const **other) {
            Ordering::Equal
        } else {
            // Most differ in their first letter, which needs no call.
            self.as_bytes().first().cmp(&other.as_bytes().first()).then_with(|| (**self).cmp(&**other))
        }
    }
}

impl PartialOrd for ResourceName {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// As the text alone, which a map may be asked by.
impl Hash for ResourceName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl Serialize for ResourceName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for ResourceName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader;

        impl Visitor<'_> for Reader {
            type Value = ResourceName;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a resource name")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<ResourceName, E> {
                Ok(text.into())
            }
        }

        deserializer.deserialize_str(Reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_served_resources_are_held_once_and_others_are_the_same_to_whoever_compares() {
        let id = ResourceId::new("names.example.com", "widgets");
        let before = ResourceName::from("widgets.names.example.com");
        assert!(matches!(before.0, Text::Owned(_)));
        let (served, read) = (ResourceName::from(id), ResourceName::from("widgets.names.example.com"));
        assert!(std::ptr::eq::<str>(&raw const *served, &raw const *read));
        assert_eq!((&before, before.cmp(&served)), (&served, Ordering::Equal));
        assert!(ResourceName::from(ResourceId::new("", "pods")) < served);
    }
}
