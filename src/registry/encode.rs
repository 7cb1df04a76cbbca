//! Objects to bytes with a known place for their revision, and what is done to such bytes without reading them. Every
//! byte that the API stores is made here, and only of objects that whoever follows the store can read back.

use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value};

use crate::detached::Detached;
use shoal_kube::decode::Limits;
use shoal_kube::json::{TooDeep, close, write_key, write_value};
use shoal_kube::managed::{MAX_ENCODED_DEPTH, Managers};
use shoal_kube::object::{CheckedHead, managed_span};
use shoal_model::Revision;
use shoal_store::{OpAction, Record};
use shoal_view::CheckedVersion;

/// Bound on one object's JSON, in bytes (Kubernetes' own bound on a stored object: 1.5 MiB).
pub const MAX_OBJECT_BYTES: usize = 3 << 19;

/// Room that is made for an object before it is written, in bytes. Most pods fit.
const USUAL_BYTES: usize = 8 << 10;

/// An object's JSON with `"resourceVersion":""` in its metadata, and the offset between those quotes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The JSON.
    pub value: Bytes,
    /// Where the revision's digits go.
    pub splice: u32,
}

/// Why an object has no encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is not a JSON object with `metadata`.
    #[error("the object has no metadata")]
    Shape,
    /// It is larger than [`MAX_OBJECT_BYTES`].
    #[error("object of {0} bytes is too large: limit is {MAX_OBJECT_BYTES}")]
    TooLarge(usize),
    /// It is nested too deeply or has too many values; the text says which.
    #[error("{0}")]
    Unbounded(String),
    /// It cannot be decoded as the type that is stored there; the text says what, with its path.
    #[error("{0}")]
    Unreadable(String),
}

/// Encodes an object for a key of `resource` (as keys spell it); whatever `metadata.resourceVersion` it has is left out.
pub fn encode(resource: &str, object: &Value) -> Result<Encoded, Error> {
    encode_with(resource, object, &Detached::default()).map(|(encoded, _)| encoded)
}

/// Like [`encode`], for an object with detached parts. Also returns the result of its check.
pub(crate) fn encode_with(
    resource: &str,
    object: &Value,
    detached: &Detached,
) -> Result<(Encoded, Box<CheckedVersion>), Error> {
    // An object that is shallow, and has fewer bytes than it may have values, needs no walk to check its limits.
    let (encoded, status_tail) = match write(object, detached, MAX_ENCODED_DEPTH) {
        Ok(written) if written.0.value.len() <= Limits::REQUEST.max_nodes => written,
        first => {
            check_limits(object, detached).map_err(Error::Unbounded)?;
            match first {
                Err(Error::Unbounded(_)) => write(object, detached, Limits::REQUEST.max_depth)?,
                first => first?,
            }
        }
    };
    let head = CheckedHead::of(resource, object, status_tail).map_err(Error::Unreadable)?;
    let checked = CheckedVersion { json: encoded.value.clone(), splice: encoded.splice, head };
    Ok((encoded, Box::new(checked)))
}

fn check_limits(object: &Value, detached: &Detached) -> Result<(), String> {
    Limits::REQUEST.check(object)?;
    if detached.managers.is_empty() && detached.spec.is_none() {
        return Ok(());
    }
    let mut whole = object.clone();
    detached.clone().attach(&mut whole).map_err(|status| status.message)?;
    Limits::REQUEST.check(&whole)
}

/// Fails if a field of the object or of its metadata has more than `levels` nested objects and lists.
/// Also returns the number of bytes from the key `status` to the end.
fn write(object: &Value, detached: &Detached, levels: usize) -> Result<(Encoded, Option<u32>), Error> {
    let Detached { managers, spec } = detached;
    let fields = object.as_object().ok_or(Error::Shape)?;
    let metadata = fields.get("metadata").and_then(Value::as_object).ok_or(Error::Shape)?;
    let mut out = Vec::with_capacity(USUAL_BYTES + managers.encoded_bytes());
    let mut splice = 0;
    let mut status_start = None;
    out.push(b'{');
    for (name, value) in fields {
        if name == "status" {
            status_start = Some(out.len());
        }
        write_key(&mut out, name);
        match (name.as_str(), spec) {
            ("metadata", _) => splice = write_metadata(&mut out, metadata, managers, levels)?,
            ("spec", Some(text)) => out.extend_from_slice(text),
            _ => write_value(&mut out, value, levels)?,
        }
        out.push(b',');
    }
    close(&mut out, b'}');
    if out.len() > MAX_OBJECT_BYTES {
        return Err(Error::TooLarge(out.len()));
    }
    let status_tail = status_start.and_then(|start| u32::try_from(out.len() - start).ok());
    // The log's cache retains the value, so it gets no spare capacity.
    let value = Bytes::copy_from_slice(&out);
    Ok((Encoded { value, splice: u32::try_from(splice).map_err(|_| Error::Shape)? }, status_tail))
}

fn write_metadata(
    out: &mut Vec<u8>,
    metadata: &Map<String, Value>,
    managers: &Managers,
    levels: usize,
) -> Result<usize, Error> {
    out.push(b'{');
    let mut attached = None;
    for (name, value) in metadata {
        match name.as_str() {
            "resourceVersion" => {}
            "managedFields" => attached = Some(value).filter(|_| !managers.is_detached()),
            _ => {
                write_key(out, name);
                write_value(out, value, levels)?;
                out.push(b',');
            }
        }
    }
    if attached.is_some() || !managers.is_empty() {
        out.extend_from_slice(managed_span::BEGIN);
        match attached {
            Some(list) => write_value(out, list, levels)?,
            None => managers.write(out, levels)?,
        }
        out.extend_from_slice(managed_span::END);
    }
    out.extend_from_slice(b"\"resourceVersion\":\"");
    let splice = out.len();
    out.extend_from_slice(b"\"}");
    Ok(splice)
}

impl From<TooDeep> for Error {
    fn from(_: TooDeep) -> Self {
        Self::Unbounded("the object is nested too deeply".to_owned())
    }
}

impl Encoded {
    /// The operation that stores it.
    pub fn into_action(self) -> OpAction {
        OpAction::Put { value: self.value, splice: self.splice }
    }

    /// The JSON as it reads at `revision`.
    pub fn at(&self, revision: Revision) -> Bytes {
        with_digits(&self.value, self.splice as usize, 0, revision)
    }
}

/// A record's JSON with another revision in it.
pub fn at_revision(record: &Record, revision: Revision) -> Bytes {
    let length = record.modified.to_string().len();
    with_digits(&record.value, record.splice as usize, length, revision)
}

fn with_digits(value: &[u8], splice: usize, length: usize, revision: Revision) -> Bytes {
    let digits = revision.to_string();
    let mut out = BytesMut::with_capacity(value.len() + digits.len());
    out.extend_from_slice(value.get(..splice).unwrap_or_default());
    out.extend_from_slice(digits.as_bytes());
    out.extend_from_slice(value.get(splice + length..).unwrap_or_default());
    out.freeze()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::managed::{Writer, note_update};
    use shoal_model::Timestamp;

    #[test]
    fn the_splice_lies_between_the_quotes_of_the_revision() {
        for metadata in
            [json!({}), json!({ "name": "a", "resourceVersion": "7" }), json!({ "zone": "resourceVersion" })]
        {
            let object = json!({ "kind": "ConfigMap", "metadata": metadata, "data": { "resourceVersion": "x" } });
            let read: Value = serde_json::from_slice(&encode("configmaps", &object).unwrap().at(Revision(42))).unwrap();
            let mut expect = object;
            expect["metadata"]["resourceVersion"] = "42".into();
            assert_eq!(read, expect);
        }
    }

    #[test]
    fn managed_fields_are_cut_out_without_parsing_and_no_content_imitates_them() {
        let decoy = "\t\"managedFields\":[],\t";
        let bare = json!({ "data": { decoy: decoy, "managedFields": [] }, "metadata": { "resourceVersion": "7" } });
        let mut managed = bare.clone();
        managed["metadata"]["managedFields"] = json!([{ "manager": decoy, "fieldsV1": { decoy: {} } }]);
        let read = |json: &[u8]| serde_json::from_slice::<Value>(json).unwrap();
        for object in [&bare, &managed] {
            let stored = encode("widgets.example.com", object).unwrap().at(Revision(7));
            assert_eq!((&read(&stored), &read(&managed_span::strip(&stored))), (object, &bare));
        }
        let older = managed.to_string();
        assert_eq!(read(&managed_span::strip(older.as_bytes())), managed);
    }

    #[test]
    fn status_tail_counts_from_the_key() {
        let pod = json!({ "metadata": {}, "spec": { "status": 1 }, "status": {} });
        let (_, tail) = write(&pod, &Detached::default(), MAX_ENCODED_DEPTH).unwrap();
        assert_eq!(tail, Some(r#""status":{}}"#.len() as u32));
    }

    #[test]
    fn limits_count_detached_managers() {
        let row = crate::row(shoal_kube::resource::id::CONFIG_MAPS).unwrap();
        let by = Writer { manager: "m", is_named: true, api_version: "v1", subresource: None, now: Timestamp(0) };
        let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!({ "a": inner }));
        let wide: Value = (0..130_000).map(|at| (format!("{at:x}"), json!(0))).collect();
        let mut accepted = Vec::new();
        for value in [nested(88), nested(93), nested(94), nested(200), wide] {
            let mut detached = json!({ "metadata": { "unknown": value } });
            let (mut attached, mut managers) = (detached.clone(), Managers::detached());
            note_update(row, None, &mut attached, &by);
            managers.note_update(row, None, &mut detached, &by);
            let encoded = encode_with("x", &detached, &Detached { managers, spec: None }).map(|(text, _)| text);
            assert_eq!(encoded, encode("x", &attached));
            assert_eq!(Limits::REQUEST.check(&attached).err().map(Error::Unbounded), encoded.clone().err());
            accepted.push(encoded.is_ok());
        }
        assert_eq!(accepted, [true, true, false, false, false]);
    }

    #[test]
    fn what_is_no_object_or_too_large_is_refused() {
        assert_eq!(encode("pods", &json!([])), Err(Error::Shape));
        assert_eq!(encode("pods", &json!({ "metadata": null })), Err(Error::Shape));
        let large = json!({ "metadata": {}, "data": "x".repeat(MAX_OBJECT_BYTES) });
        assert!(matches!(encode("x", &large), Err(Error::TooLarge(_))));
    }
}
