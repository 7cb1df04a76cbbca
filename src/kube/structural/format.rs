//! The values of `format` that Kubernetes checks. It ignores the others, and so it is done here.

mod network;

use shoal_cel::formats::{text, time};

use super::subschema::JsonType;

/// A format that is known for the type of its schema.
#[derive(Debug, Clone)]
pub struct Format {
    /// As it was written, e.g. `date-time`.
    pub name: String,
    pub rule: Rule,
}

/// Whether a text has a format.
pub type Test = fn(&str) -> bool;

/// What a format asks for.
#[derive(Debug, Clone, Copy)]
pub enum Rule {
    Text(Test),
    Int32,
    Int64,
    Float,
    Double,
}

/// Formats of texts. A dash within a name does not count.
const TEXTS: &[(&str, Test)] = &[
    ("bsonobjectid", text::is_object_id),
    ("byte", text::is_base64),
    ("cidr", network::is_cidr),
    ("creditcard", text::is_credit_card),
    ("date", time::is_date),
    ("datetime", time::is_date_time),
    ("duration", time::is_duration),
    ("email", network::is_email),
    ("hexcolor", text::is_hex_color),
    ("hostname", network::is_hostname),
    ("ipv4", network::is_ipv4),
    ("ipv6", network::is_ipv6),
    ("isbn", text::is_isbn),
    ("isbn10", text::is_isbn10),
    ("isbn13", text::is_isbn13),
    ("k8slongname", text::is_long_name),
    ("k8sshortname", text::is_short_name),
    ("mac", network::is_mac),
    ("password", |_| true),
    ("rgbcolor", text::is_rgb_color),
    ("ssn", text::is_social_security_number),
    ("uri", network::is_uri),
    ("uuid", |text| text::is_uuid(text, None)),
    ("uuid3", |text| text::is_uuid(text, Some('3'))),
    ("uuid4", |text| text::is_uuid(text, Some('4'))),
    ("uuid5", |text| text::is_uuid(text, Some('5'))),
];

impl Format {
    /// `None` where Kubernetes does not check such a format on such a type.
    pub fn of(name: &str, kind: Option<JsonType>) -> Option<Self> {
        let rule = match (kind, name) {
            (None | Some(JsonType::String), name) => {
                let plain = name.replace('-', "");
                TEXTS.iter().find(|(known, _)| *known == plain).map(|(_, test)| Rule::Text(*test))?
            }
            (Some(JsonType::Integer), "int32") => Rule::Int32,
            (Some(JsonType::Integer), "int64") => Rule::Int64,
            (Some(JsonType::Number), "float") => Rule::Float,
            (Some(JsonType::Number), "double") => Rule::Double,
            _ => return None,
        };
        Some(Self { name: name.into(), rule })
    }
}
