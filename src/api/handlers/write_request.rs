//! A write request whose body has been received, and the decoding of its body and options.

use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_TYPE, USER_AGENT};
use serde_json::Value;

use crate::codec::negotiate::{self, BodyKind};
use crate::request::body;
use crate::request::headers::header;
use crate::request::incoming::Incoming;
use shoal_kube::decode::{self, Decoded, Format, Limits};
use shoal_kube::status::Status;
use shoal_registry::Caller;
use shoal_registry::audit::AuditRecord;
use shoal_registry::body_type::decode_configuration;
use shoal_registry::options::{DeleteOptions, PatchKind, WriteOptions};
use shoal_registry::query::Query;

/// Maximum length of the default field manager name, in characters.
const MAX_CLIENT_NAME: usize = 64;

/// The decoded body of a PATCH request.
pub enum PatchBody {
    /// A JSON, merge or strategic merge patch.
    Patch(PatchKind, Value),
    /// The configuration of a server-side apply.
    Apply(Value),
}

/// What `Content-Type` announces.
#[derive(Clone, Copy)]
enum Content {
    /// A delete without a body, whose `Content-Type` is ignored.
    Empty,
    Apply,
    Typed(BodyKind),
}

/// A create, update, patch or delete request.
pub struct WriteRequest {
    /// The acting user and the causal ID.
    pub caller: Caller,
    /// The decoded query.
    pub query: Query,
    headers: HeaderMap,
    content: Content,
    bytes: Bytes,
    audit: AuditRecord,
}

impl WriteRequest {
    /// Checks the content type and receives the body. Nothing is decoded yet.
    ///
    /// # Errors
    /// 415 for an unsupported content type, and the errors of [`body::read`].
    pub async fn receive(verb: &str, incoming: Incoming) -> Result<Self, Status> {
        let Incoming { caller, query, headers, body, audit, .. } = incoming;
        let content_type = header(&headers, &CONTENT_TYPE);
        let content = match verb {
            "delete" | "deletecollection" if http_body::Body::size_hint(&body).exact() == Some(0) => Content::Empty,
            "patch" if negotiate::is_apply(content_type) => Content::Apply,
            _ => Content::Typed(negotiate::content(content_type, verb == "patch")?),
        };
        let bytes = body::read(body).await?;
        Ok(Self { caller, query, headers, content, bytes, audit })
    }

    /// The size by which the request is assigned to the CPU pool. YAML aliases and the copies of a JSON patch can
    /// expand a small body to the limit.
    pub fn decoded_size(&self) -> usize {
        let is_yaml = matches!(self.content, Content::Apply | Content::Typed(BodyKind::Object(Format::Yaml)));
        let may_have_aliases = is_yaml && self.bytes.contains(&b'&') && self.bytes.contains(&b'*');
        // The operation's name may be written with escapes.
        let may_copy = matches!(self.content, Content::Typed(BodyKind::Patch(PatchKind::Json, _)))
            && self.bytes.windows(4).any(|text| matches!(text, b"copy" | b"\\u00"));
        if may_have_aliases || may_copy { Limits::REQUEST.max_bytes } else { self.bytes.len() }
    }

    /// Decodes the object of a create or update. `options_kind` names the options in errors.
    pub fn object(&self, options_kind: &'static str) -> Result<(Value, WriteOptions), Status> {
        let Decoded { value, duplicates } = self.decode()?;
        self.audit.set_request_object(&value);
        Ok((value, self.complete(WriteOptions::from_query(options_kind, &self.query)?, duplicates)))
    }

    /// The body with its format, if it is an object in JSON or protobuf.
    pub fn source(&self) -> Option<(Bytes, Format)> {
        match self.content {
            Content::Typed(BodyKind::Object(format)) if format != Format::Yaml => Some((self.bytes.clone(), format)),
            _ => None,
        }
    }

    /// Decodes a patch or an apply configuration.
    pub fn patch(&self) -> Result<(PatchBody, WriteOptions), Status> {
        if let Content::Typed(BodyKind::Patch(kind, _)) = self.content {
            let Decoded { value, duplicates } = self.decode()?;
            self.audit.set_request_body(&value);
            let options = WriteOptions::of_patch(&self.query)?;
            return Ok((PatchBody::Patch(kind, value), self.complete(options, duplicates)));
        }
        let options = WriteOptions::of_apply(&self.query)?;
        let Decoded { value, duplicates } = decode_configuration(&self.bytes, options.field_validation)?;
        self.audit.set_request_body(&value);
        Ok((PatchBody::Apply(value), self.complete(options, duplicates)))
    }

    /// Decodes the options of a delete from the query and the optional body.
    pub fn delete_options(&self) -> Result<DeleteOptions, Status> {
        if self.bytes.is_empty() {
            return DeleteOptions::read(&self.query, &Value::Null, &[]);
        }
        let Decoded { value, duplicates } = self.decode()?;
        self.audit.set_request_body(&value);
        DeleteOptions::read(&self.query, &value, &duplicates)
    }

    fn decode(&self) -> Result<Decoded, Status> {
        match self.content {
            Content::Typed(BodyKind::Object(format) | BodyKind::Patch(_, format)) => {
                decode::decode(&self.bytes, format, Limits::REQUEST)
            }
            Content::Empty | Content::Apply => Err(negotiate::not_acceptable()),
        }
    }

    fn complete(&self, options: WriteOptions, duplicates: Vec<String>) -> WriteOptions {
        let client = header(&self.headers, &USER_AGENT).split('/').next().unwrap_or_default();
        WriteOptions { duplicates, client: client.chars().take(MAX_CLIENT_NAME).collect(), ..options }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_registry::identity::Identity;
    use shoal_world::pool::INLINE_BYTES;

    #[test]
    fn a_small_json_patch_is_pooled_only_if_it_may_copy() {
        for (kind, body, is_pooled) in [
            (PatchKind::Json, r#"[{"op":"copy","from":"/a","path":"/a/-"}]"#, true),
            (PatchKind::Json, r#"[{"op":"c\u006fpy","from":"/a","path":"/a/-"}]"#, true),
            (PatchKind::Json, r#"[{"op":"remove","path":"/a"}]"#, false),
            (PatchKind::Merge, r#"{"data":{"copy":""}}"#, false),
        ] {
            let request = WriteRequest {
                caller: Caller::new(Identity::admin(), 0),
                query: Query::default(),
                headers: HeaderMap::new(),
                content: Content::Typed(BodyKind::Patch(kind, Format::Json)),
                bytes: body.into(),
                audit: AuditRecord::default(),
            };
            assert_eq!(request.decoded_size() > INLINE_BYTES, is_pooled, "{body}");
        }
    }
}
