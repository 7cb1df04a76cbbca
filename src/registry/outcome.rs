//! The results of writes.

use bytes::Bytes;
use serde_json::json;

use crate::admission::Warnings;
use shoal_kube::resource::Resource;
use shoal_kube::status::{About, Status};
use shoal_model::Revision;

/// A write's result.
#[derive(Debug, Clone)]
pub struct Written {
    /// The object as it is now (as it would be, for a dry run).
    pub value: Bytes,
    /// The revision that it is at.
    pub revision: Revision,
    /// Whether the object did not exist before.
    pub created: bool,
    /// For `Warning` headers.
    pub warnings: Vec<String>,
}

/// What a deletion left behind.
#[derive(Debug, Clone)]
pub struct Deleted {
    /// The object: its last version, or the one that waits.
    pub value: Bytes,
    /// The revision of the deletion, or of the mark.
    pub revision: Revision,
    /// Whether the object is gone.
    pub gone: bool,
    /// Which one it was.
    pub about: About,
    /// For `Warning` headers.
    pub warnings: Vec<String>,
}

impl Deleted {
    /// What a client gets: the object where it waits or where the resource answers with it, else a `Status`.
    pub fn answer(&self, resource: &Resource) -> Bytes {
        if !self.gone || resource.strategy.shows_deleted {
            return self.value.clone();
        }
        let mut details = serde_json::Map::new();
        let about = &self.about;
        for (name, value) in
            [("name", &about.name), ("group", &about.group), ("kind", &about.kind), ("uid", &about.uid)]
        {
            if !value.is_empty() {
                details.insert(name.into(), value.as_str().into());
            }
        }
        let body = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
        });
        Bytes::from(body.to_string())
    }
}

/// Attaches the warnings of admission plugins to `result`. A rejection carries them too, one on each line.
pub(crate) fn with_warnings<T>(result: Result<T, Status>, warnings: Warnings) -> Result<(T, Vec<String>), Status> {
    let warnings = warnings.into_vec();
    match result {
        Ok(value) => Ok((value, warnings)),
        Err(status) if warnings.is_empty() => Err(status),
        Err(status) => Err(Status { warning: Some(warnings.join("\n")), ..status }),
    }
}
