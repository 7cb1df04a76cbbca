//! Between the form of an object that a client knows and the one that is stored.

use serde_json::Value;

use crate::json;
use crate::resource::Resource;
use shoal_model::Revision;

impl Resource {
    /// The row that stores its objects: what strategies and rules of the stored form go by.
    pub fn stored_row(&self) -> &Self {
        self.stored_as.as_deref().unwrap_or(self)
    }

    /// Whether a webhook converts its objects between versions.
    pub fn has_conversion_webhook(&self) -> bool {
        self.custom().is_some_and(|custom| custom.versioning.webhook().is_some())
    }

    /// From the form that a client wrote to the one that is stored.
    pub fn to_storage(&self, object: Value) -> Value {
        match (&self.stored_as, self.conversion) {
            (_, Some(conversion)) => (conversion.to_storage)(object),
            (Some(stored), None) => stored.with_version(object),
            (None, None) => object,
        }
    }

    /// From what is stored to the form that a client asked for. Custom resources differ by the name of their version only.
    pub fn to_shown(&self, object: Value) -> Value {
        match self.conversion {
            Some(conversion) => (conversion.from_storage)(object),
            None if self.custom().is_some() => self.with_version(object),
            None => object,
        }
    }

    /// Whether the JSON of an object, stored at `revision`, must be converted, pruned or defaulted before a client of
    /// this resource gets it. Reads only the first bytes.
    pub fn needs_conversion(&self, stored: &[u8], revision: Revision) -> bool {
        let Some(custom) = self.custom() else { return self.stored_as.is_some() };
        custom.spec.changed > Some(revision) || !self.is_version_of(stored)
    }

    /// Whether the JSON of a stored object has this resource's `apiVersion`.
    pub fn is_version_of(&self, stored: &[u8]) -> bool {
        #[derive(serde::Deserialize)]
        struct TypeMeta {
            #[serde(rename = "apiVersion")]
            api_version: String,
        }
        // Keys are stored in order, so this one is first unless a custom resource has a field such as `Spec`.
        let Some(rest) = stored.strip_prefix(br#"{"apiVersion":""#) else {
            return serde_json::from_slice(stored).is_ok_and(|head: TypeMeta| self.is_version(&head.api_version));
        };
        let version = rest.split(|byte| *byte == b'"').next().and_then(|text| str::from_utf8(text).ok());
        version.is_some_and(|version| self.is_version(version))
    }

    /// Prunes and defaults a custom object by the current schema of its own version, if that schema may have changed
    /// since the object was stored at `revision`.
    pub fn normalize_stored(&self, object: &mut Value, revision: Revision) {
        if let Some(custom) = self.custom().filter(|custom| custom.spec.changed > Some(revision)) {
            custom.normalize_stored(object);
        }
    }

    fn with_version(&self, mut object: Value) -> Value {
        json::set(&mut object, "apiVersion", self.api_version());
        object
    }
}
