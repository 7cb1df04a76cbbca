//! Encodes spans in OTLP's protobuf messages.
//!
//! The field numbers are those of `trace.proto`, `common.proto`, `resource.proto` and `trace_service.proto` in
//! <https://github.com/open-telemetry/opentelemetry-proto>, which are stable.

use shoal_model::Timestamp;

const STATUS_CODE_ERROR: u64 = 2;

/// A span that has begun.
pub struct SpanRecord {
    pub trace: u128,
    pub id: u64,
    /// 0 for the root of a trace.
    pub parent: u64,
    pub name: String,
    pub kind: SpanKind,
    pub started: Timestamp,
    pub attributes: Vec<(&'static str, AttributeValue)>,
    pub has_failed: bool,
}

#[derive(Clone, Copy)]
pub enum SpanKind {
    Internal = 1,
    Server = 2,
}

pub enum AttributeValue {
    Text(String),
    Integer(u64),
}

#[derive(Default)]
struct MessageWriter(Vec<u8>);

/// Builds an `ExportTraceServiceRequest` from the attributes of the process and encoded spans.
pub fn export_request(resource: &[(&str, &str)], spans: &[Vec<u8>]) -> Vec<u8> {
    let attributes = resource.iter().fold(MessageWriter::default(), |message, (key, value)| {
        message.bytes(1, &key_value(key, &AttributeValue::Text((*value).to_owned())))
    });
    let scope = MessageWriter::default().bytes(1, &MessageWriter::default().bytes(1, b"shoal").0);
    let scope_spans = spans.iter().fold(scope, |message, span| message.bytes(2, span));
    let resource_spans = MessageWriter::default().bytes(1, &attributes.0).bytes(2, &scope_spans.0);
    MessageWriter::default().bytes(1, &resource_spans.0).0
}

impl SpanRecord {
    /// Builds the `Span` message.
    pub fn encode(&self, ended: Timestamp) -> Vec<u8> {
        let mut span = MessageWriter::default().bytes(1, &self.trace.to_be_bytes()).bytes(2, &self.id.to_be_bytes());
        if self.parent != 0 {
            span = span.bytes(4, &self.parent.to_be_bytes());
        }
        span = span.bytes(5, self.name.as_bytes()).integer(6, self.kind as u64);
        // The wall clock may have been set back during the span.
        span = span.time(7, self.started).time(8, ended.max(self.started));
        for (key, value) in &self.attributes {
            span = span.bytes(9, &key_value(key, value));
        }
        if self.has_failed {
            span = span.bytes(15, &MessageWriter::default().integer(3, STATUS_CODE_ERROR).0);
        }
        span.0
    }
}

impl MessageWriter {
    fn integer(self, field: u64, value: u64) -> Self {
        self.varint(field << 3).varint(value)
    }

    /// Writes a `fixed64` of nanoseconds since the Unix epoch.
    fn time(self, field: u64, time: Timestamp) -> Self {
        let mut message = self.varint((field << 3) | 1);
        message.0.extend(u64::try_from(time.0).unwrap_or(0).saturating_mul(1_000).to_le_bytes());
        message
    }

    fn bytes(self, field: u64, value: &[u8]) -> Self {
        let mut message = self.varint((field << 3) | 2).varint(value.len() as u64);
        message.0.extend_from_slice(value);
        message
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

fn key_value(key: &str, value: &AttributeValue) -> Vec<u8> {
    let any_value = match value {
        AttributeValue::Text(text) => MessageWriter::default().bytes(1, text.as_bytes()),
        AttributeValue::Integer(number) => MessageWriter::default().integer(3, *number),
    };
    MessageWriter::default().bytes(1, key.as_bytes()).bytes(2, &any_value.0).0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes come from the `opentelemetry-proto` package for Python.
    #[test]
    fn trace_encoding_matches_the_reference_implementation() {
        let span = SpanRecord {
            trace: 1,
            id: 2,
            parent: 3,
            name: "GET".to_owned(),
            kind: SpanKind::Server,
            started: Timestamp(4),
            attributes: vec![("a", AttributeValue::Text("b".to_owned())), ("c", AttributeValue::Integer(503))],
            has_failed: true,
        };
        let request = export_request(&[("k", "v")], &[span.encode(Timestamp(5))]);
        let hex: String = request.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = concat!(
            "0a700a0a0a080a016b12030a017612620a070a0573686f616c12570a1000000000000000000000000000000001",
            "12080000000000000002220800000000000000032a03474554300239a00f000000000000418813000000000000",
            "4a080a016112030a01624a080a0163120318f7037a021802",
        );
        assert_eq!(hex, expected);
    }
}
