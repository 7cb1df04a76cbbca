//! The type of a request's body: what a body must be, and what is said of one that is not.
//!
//! Every body passes [`BodyType::check`] before a field of it is read: a value of the wrong type would read as absent, and
//! absent means "do it" in a `DeleteOptions` and "none" in a `Scale`.

use serde_json::Value;

use super::options::FieldValidation;
use shoal_kube::decode::{Decoded, Format, Limits, decode, duplicate_yaml_key};
use shoal_kube::resource::{Resource, Subresource};
use shoal_kube::schema::{self, Fault, Finding};
use shoal_kube::status::{Reason, Status};

/// Decodes the body of an apply.
///
/// # Errors
/// 400 where it is no YAML, or has a key twice under strict validation.
pub fn decode_configuration(bytes: &[u8], validation: FieldValidation) -> Result<Decoded, Status> {
    // Most clients send JSON, which is read many times faster as such than as YAML.
    let json = bytes.starts_with(b"{").then(|| decode(bytes, Format::Json, Limits::REQUEST).ok());
    let decoded = json.flatten().map_or_else(|| decode(bytes, Format::Yaml, Limits::REQUEST), Ok)?;
    if validation == FieldValidation::Strict
        && !decoded.duplicates.is_empty()
        && let Some(twice) = duplicate_yaml_key(bytes, Limits::REQUEST)
    {
        let stages = "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors";
        return Err(Status::bad_request(format!("{stages}:\n  {twice}")));
    }
    Ok(decoded)
}

/// What a body must be.
#[derive(Clone, Copy)]
pub struct BodyType<'a> {
    /// What does not fit the type.
    pub misfits: &'a dyn Fn(&Value) -> Vec<Finding>,
    /// `Pod`, ...; a body may leave it out.
    pub kind: &'static str,
    /// `v1`, `apps/v1`, ..., best first; a body may leave it out. Empty for any.
    pub api_versions: &'a [String],
}

impl BodyType<'_> {
    /// Refuses a body of another type. What its type does not know, and what it says twice (`duplicates`), is told or
    /// refused as `validation` has it.
    ///
    /// # Errors
    /// 400 with the first value of a wrong type, or with all that is refused.
    pub fn check(
        &self,
        body: &Value,
        validation: FieldValidation,
        duplicates: &[String],
    ) -> Result<Vec<String>, Status> {
        let (unknown, dropped) = self.fields(body)?;
        self.says_so(body)?;
        if validation == FieldValidation::Ignore {
            return Ok(Vec::new());
        }
        let duplicates = duplicates.iter().map(|path| format!("duplicate field {path:?}"));
        let found: Vec<String> = unknown.into_iter().chain(duplicates).collect();
        if validation == FieldValidation::Warn || found.is_empty() {
            return Ok([found, dropped].concat());
        }
        Err(self.unfit(&format!("strict decoding error: {}", found.join(", "))))
    }

    /// Unknown fields, and known ones that are dropped; an error where a value has the wrong type.
    fn fields(&self, body: &Value) -> Result<(Vec<String>, Vec<String>), Status> {
        if !body.is_object() {
            return Err(Status::bad_request(format!("the body of a {} must be an object", self.kind)));
        }
        let (mut unknown, mut dropped) = (Vec::new(), Vec::new());
        for finding in (self.misfits)(body) {
            match finding.fault {
                Fault::Unknown => unknown.push(format!("unknown field {:?}", finding.path)),
                Fault::SwitchedOff => {
                    dropped.push(format!(
                        "{}: dropped, because its feature gate is disabled in Kubernetes 1.37",
                        finding.path
                    ));
                }
                Fault::WrongType(text) => return Err(self.unfit(&text)),
            }
        }
        Ok((unknown, dropped))
    }

    /// Whether the body is what the path says, where it says what it is.
    fn says_so(&self, body: &Value) -> Result<(), Status> {
        let said = |name: &str| body.get(name).and_then(Value::as_str).unwrap_or_default();
        let (kind, version) = (said("kind"), said("apiVersion"));
        let versions = self.api_versions;
        let agrees = (kind.is_empty() || kind == self.kind)
            && (version.is_empty() || versions.is_empty() || versions.iter().any(|one| one == version));
        if agrees {
            return Ok(());
        }
        if !kind.is_empty() && kind != self.kind {
            let (version, own) = (version.rsplit('/').next().unwrap_or_default(), self.kind);
            return Err(Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {own}")));
        }
        let expected = versions.first().map_or("", String::as_str);
        Err(Status::bad_request(format!(
            "the API version in the data ({version}) does not match the expected API version ({expected})"
        )))
    }

    fn unfit(&self, why: &str) -> Status {
        let version = self.api_versions.first().map_or("v1", String::as_str);
        let version = version.rsplit('/').next().unwrap_or_default();
        let kind = self.kind;
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
    }
}

/// Checks an object of a resource.
///
/// # Errors
/// As [`BodyType::check`].
pub fn check_object(
    resource: &Resource,
    body: &Value,
    validation: FieldValidation,
    duplicates: &[String],
) -> Result<Vec<String>, Status> {
    let api_versions = [resource.api_version()];
    let expected = BodyType {
        misfits: &|body| resource.rules.check(resource, body),
        kind: resource.kind,
        api_versions: &api_versions,
    };
    expected.check(body, validation, duplicates)
}

/// Checks the body of a subresource, where that has a type of its own.
///
/// # Errors
/// As [`BodyType::check`].
pub fn check_subresource(
    resource: &Resource,
    subresource: Subresource,
    body: &Value,
    validation: FieldValidation,
    duplicates: &[String],
) -> Result<Vec<String>, Status> {
    let own = resource.api_version();
    let current = match subresource.group_version {
        Some((group, version)) => format!("{group}/{version}"),
        None => own,
    };
    // `drain` of older clients evicts by the beta version, which is the same.
    let mut api_versions = vec![current];
    if subresource.name == "eviction" {
        api_versions.push("policy/v1beta1".to_owned());
    }
    let misfits = |body: &Value| match subresource.type_name {
        Some(type_name) => schema::check(type_name, body),
        None => resource.rules.check(resource, body),
    };
    let expected = BodyType { misfits: &misfits, kind: subresource.kind, api_versions: &api_versions };
    expected.check(body, validation, duplicates)
}

/// 415: types that only their definition describes have no strategic merge.
pub fn not_strategic() -> Status {
    not_among("application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml")
}

/// 415, with the accepted media types.
pub fn not_among(kinds: &str) -> Status {
    let why = format!("the body of the request was in an unknown format - accepted media types include: {kinds}");
    Status::new(Reason::UnsupportedMediaType, why)
}
