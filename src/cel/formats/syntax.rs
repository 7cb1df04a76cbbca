//! Names, labels, ports, addresses, paths: the syntax rules that fields share, with Kubernetes' explanations. Empty where
//! there is nothing to complain about.

use std::net::IpAddr;

use serde_json::Value;

const LABEL_MAX: usize = 63;
const SUBDOMAIN_MAX: usize = 253;

fn longer(max: usize) -> String {
    format!("must be no more than {max} characters")
}

/// The length of a label's key or value is told in bytes.
fn in_bytes(complaint: String) -> String {
    complaint.strip_suffix(" characters").map(|length| format!("{length} bytes")).unwrap_or(complaint)
}

fn is_label(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    bounded(text, |byte| byte.is_ascii_lowercase() || byte.is_ascii_digit(), inner)
}

/// Whether the text is not empty, begins and ends with `edge` bytes and has only `inner` bytes between.
fn bounded(text: &str, edge: impl Fn(u8) -> bool, inner: impl Fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    let ends = bytes.first().is_some_and(|byte| edge(*byte)) && bytes.last().is_some_and(|byte| edge(*byte));
    ends && bytes.iter().all(|byte| inner(*byte))
}

fn with_length(text: &str, max: usize, fits: bool, complaint: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    if text.len() > max {
        complaints.push(longer(max));
    }
    if !fits {
        complaints.push(complaint.to_owned());
    }
    complaints
}

/// RFC 1123 label: names of containers, volumes, namespaces.
pub fn label_name(text: &str) -> Vec<String> {
    if text.contains('.') && text.split('.').all(is_label) {
        let mut complaints = with_length(text, LABEL_MAX, true, "");
        complaints.push("must not contain dots".to_owned());
        return complaints;
    }
    with_length(
        text,
        LABEL_MAX,
        is_label(text),
        "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')",
    )
}

/// RFC 1035 label: versions of an API.
pub fn letter_label(text: &str) -> Vec<String> {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let fits =
        text.starts_with(|first: char| first.is_ascii_lowercase()) && text.bytes().all(inner) && !text.ends_with('-');
    let mut complaints = Vec::new();
    if text.len() > LABEL_MAX {
        complaints.push(format!("must be no more than {LABEL_MAX} characters"));
    }
    if !fits {
        complaints.push("a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')".to_owned());
    }
    complaints
}

/// RFC 1123 subdomain: most names.
pub fn subdomain_name(text: &str) -> Vec<String> {
    with_length(
        text,
        SUBDOMAIN_MAX,
        text.split('.').all(is_label),
        "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
    )
}

fn is_qualified_part(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    bounded(text, |byte| byte.is_ascii_alphanumeric(), inner)
}

const QUALIFIED: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";

/// RFC 1123 subdomain whose parts may also have underscores: search paths of DNS. A dot at the end is allowed, and so is
/// nothing but that.
pub fn search_path(text: &str) -> Vec<String> {
    if text == "." {
        return Vec::new();
    }
    let text = text.strip_suffix('.').unwrap_or(text);
    let edge = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let inner = |byte: u8| edge(byte) || matches!(byte, b'-' | b'_');
    let is_part = |part: &str| bounded(part.strip_prefix('_').unwrap_or(part), edge, inner);
    with_length(
        text,
        SUBDOMAIN_MAX,
        text.split('.').all(is_part),
        "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')",
    )
}

/// Keys of labels and annotations, finalizers: `name` or `prefix/name`.
pub fn qualified_name(text: &str) -> Vec<String> {
    let (prefix, name) = text.split_once('/').map_or((None, text), |(prefix, name)| (Some(prefix), name));
    if name.contains('/') {
        return vec![format!(
            "a valid label key {QUALIFIED} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
        )];
    }
    let mut complaints = Vec::new();
    match prefix {
        Some("") => complaints.push("prefix part must be non-empty".to_owned()),
        Some(prefix) => {
            complaints.extend(
                subdomain_name(prefix).into_iter().map(|complaint| format!("prefix part {}", in_bytes(complaint))),
            );
        }
        None => {}
    }
    if name.is_empty() {
        complaints.push("name part must be non-empty".to_owned());
    }
    for complaint in with_length(name, LABEL_MAX, is_qualified_part(name), QUALIFIED) {
        complaints.push(format!("name part {}", in_bytes(complaint)));
    }
    complaints
}

/// Values of labels.
pub fn label_value(text: &str) -> Vec<String> {
    with_length(
        text,
        LABEL_MAX,
        text.is_empty() || is_qualified_part(text),
        "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')",
    ).into_iter().map(in_bytes).collect()
}

/// Keys of config maps and secrets: names of files.
pub fn data_key(text: &str) -> Vec<String> {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let fits = !text.is_empty() && text.bytes().all(inner);
    let mut complaints = with_length(
        text,
        SUBDOMAIN_MAX,
        fits,
        "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')",
    );
    if text == "." || text == ".." {
        complaints.push(format!("must not be '{text}'"));
    } else if text.starts_with("..") {
        complaints.push("must not start with '..'".to_owned());
    }
    complaints
}

/// Names of environment variables: anything printable but `=`.
pub fn variable_name(text: &str) -> Vec<String> {
    if text.is_empty() {
        return vec!["environment variable name must be non-empty".to_owned()];
    }
    let fits = text.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'=');
    complaint(fits, "a valid environment variable name must consist only of printable ASCII characters other than '='")
}

fn complaint(fits: bool, complaint: &str) -> Vec<String> {
    if fits { Vec::new() } else { vec![complaint.to_owned()] }
}

/// Names of HTTP headers.
pub fn header_name(text: &str) -> Vec<String> {
    let fits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let why = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";
    complaint(fits, why)
}

/// Names of kernel parameters, with dots or slashes between their parts.
pub fn sysctl_name(text: &str) -> Vec<String> {
    let edge = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let inner = |byte: u8| edge(byte) || matches!(byte, b'-' | b'_');
    let fits = text.len() <= SUBDOMAIN_MAX && text.split(['.', '/']).all(|part| bounded(part, edge, inner));
    let why = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
    complaint(fits, why)
}

/// IPv4 and IPv6 addresses. An IPv4 address in the clothes of an IPv6 one means different things to different readers.
pub fn ip_address(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            vec!["must not be an IPv4-mapped IPv6 address".to_owned()]
        }
        Ok(_) => Vec::new(),
        Err(_) if has_leading_zeros(text) => vec!["must not have leading 0s".to_owned()],
        Err(_) => vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".to_owned()],
    }
}

/// Ranges of addresses: `10.9.8.0/24`.
pub fn address_range(text: &str) -> Vec<String> {
    let (address, length) = text.split_once('/').unwrap_or_default();
    let valid = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
    let bits = length.parse::<u32>().ok().filter(|_| length.bytes().all(|byte| byte.is_ascii_digit()));
    let why = match (address.parse::<IpAddr>(), bits) {
        (Err(_), Some(0..=32)) if has_leading_zeros(address) => "must not have leading 0s in IP or prefix length",
        (Ok(ip), Some(bits)) if bits <= if ip.is_ipv4() { 32 } else { 128 } => match ip {
            _ if length.len() > 1 && length.starts_with('0') => "must not have leading 0s in IP or prefix length",
            IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some() => "must not have an IPv4-mapped IPv6 address",
            IpAddr::V4(ip) if ip.to_bits().checked_shl(bits).unwrap_or(0) != 0 => BEYOND,
            IpAddr::V6(ip) if ip.to_bits().checked_shl(bits).unwrap_or(0) != 0 => BEYOND,
            _ => return Vec::new(),
        },
        _ => valid,
    };
    vec![why.to_owned()]
}

const BEYOND: &str = "must not have bits set beyond the prefix length";

fn has_leading_zeros(text: &str) -> bool {
    let stripped: Vec<&str> = text.split('.').map(|part| part.trim_start_matches('0')).collect();
    let plain: Vec<&str> = stripped.into_iter().map(|part| if part.is_empty() { "0" } else { part }).collect();
    text.split('.').all(|part| !part.is_empty()) && plain.join(".").parse::<std::net::Ipv4Addr>().is_ok()
}

/// Paths that do not lead upwards.
pub fn without_backsteps(text: &str) -> Vec<String> {
    complaint(text.split('/').all(|part| part != ".."), "must not contain '..'")
}

/// Paths that stay below where they begin.
pub fn descending_path(text: &str) -> Vec<String> {
    let mut complaints = complaint(!text.starts_with('/'), "must be a relative path");
    complaints.extend(without_backsteps(text));
    complaints
}

/// Paths of files in a volume: `..data` and its like are the volume's own.
pub fn volume_path(text: &str) -> Vec<String> {
    let mut complaints = descending_path(text);
    let reserved = text.starts_with("..") && !text.starts_with("../");
    complaints.extend(complaint(!reserved, "must not start with '..'"));
    complaints
}

/// Paths from the root.
pub fn absolute_path(text: &str) -> Vec<String> {
    complaint(text.starts_with('/'), "must be an absolute path")
}

/// Names of ports of containers: IANA service names.
pub fn port_name(text: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut complain = |fits: bool, complaint: &str| {
        if !fits {
            complaints.push(complaint.to_owned());
        }
    };
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    complain(text.len() <= 15, "must be no more than 15 characters");
    complain(
        !text.is_empty() && text.bytes().all(allowed),
        "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)",
    );
    complain(text.bytes().any(|byte| byte.is_ascii_lowercase()), "must contain at least one letter (a-z)");
    complain(!text.contains("--"), "must not contain consecutive hyphens");
    complain(!text.starts_with('-') && !text.ends_with('-'), "must not begin or end with a hyphen");
    complaints
}

/// Numbers of ports.
pub fn port_number(number: i64) -> Vec<String> {
    complaint((1..=65_535).contains(&number), "must be between 1 and 65535, inclusive")
}

/// A port of a container by number or name.
pub fn port_reference(port: &Value) -> Vec<String> {
    match port {
        Value::String(name) => port_name(name),
        other => port_number(other.as_i64().unwrap_or(0)),
    }
}
