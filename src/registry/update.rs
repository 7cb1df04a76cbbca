//! Update and patch.

use serde_json::Value;

use crate::Registry;
use crate::body_type::check_object;
use crate::caller::Caller;
use crate::options::{PatchKind, WriteOptions};
use crate::outcome::Written;
use crate::target::ResourceRef;
use crate::write::change::Change;
use shoal_kube::status::Status;

impl Registry {
    /// Replaces an object. Some kinds allow a body without a `resourceVersion`, and some create a missing object.
    pub async fn update(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let mut warnings = check_object(place.resource, &body, options.field_validation, &options.duplicates)?;
        place.check_name(&body)?;
        let body = place.to_rules_form(body);
        let mut written = self.pipeline(caller, *place).put(Change::Replace(&body), options).await?;
        written.warnings.append(&mut warnings);
        Ok(written)
    }

    /// Patches the newest version of an object, unless the patch names a `resourceVersion`.
    pub async fn patch(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        kind: PatchKind,
        patch: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        self.pipeline(caller, *place).put(Change::Patch(kind, patch), options).await
    }
}
