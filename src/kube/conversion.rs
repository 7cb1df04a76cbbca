//! Between the form of an object that a client knows and the one that is stored.

use serde_json::Value;

use crate::json;
use crate::resource::Resource;

impl Resource {
    /// The row that stores its objects: what strategies and rules of the stored form go by.
    pub fn stored_row(&self) -> &Self {
        self.stored_as.as_deref().unwrap_or(self)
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

    fn with_version(&self, mut object: Value) -> Value {
        json::set(&mut object, "apiVersion", self.api_version());
        object
    }
}
