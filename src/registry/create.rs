//! Create.

use bytes::Bytes;
use serde_json::Value;

use crate::Registry;
use crate::body_type::check_object;
use crate::caller::Caller;
use crate::options::WriteOptions;
use crate::outcome::Written;
use crate::target::ResourceRef;
use crate::write::change::{Change, NewObject};
use shoal_kube::decode::Format;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_kube::validate;

impl Registry {
    /// Creates an object. If a generated name is taken, another one is generated.
    pub async fn create(
        &self,
        caller: &Caller,
        resource: &Resource,
        namespace: &str,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        self.create_from(caller, ResourceRef::object(resource, namespace, ""), body, None, options).await
    }

    /// Like [`Self::create`]. `source` has the bytes that `body` was decoded from, which saves encoding it for a retry.
    pub async fn create_from(
        &self,
        caller: &Caller,
        target: ResourceRef<'_>,
        body: Value,
        source: Option<(Bytes, Format)>,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let resource = target.resource;
        let mut warnings = check_object(resource, &body, options.field_validation, &options.duplicates)?;
        if resource.conversion.is_some() {
            validate::as_written(resource, None, &body)?;
        }
        let body = match source.filter(|_| resource.conversion.is_none()) {
            Some((bytes, format)) => NewObject::with_source(body, bytes, format),
            None => NewObject::new(target.to_rules_form(body))?,
        };
        let mut written = self.pipeline(caller, target).put(Change::Create(&body), options).await?;
        warnings.append(&mut written.warnings);
        Ok(Written { warnings, ..written })
    }
}
