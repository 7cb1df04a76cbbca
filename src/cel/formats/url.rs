//! URLs as Go's `net/url` reads them, which differs from the WHATWG standard: nothing is normalized but the scheme.

use std::collections::BTreeMap;

use super::address::parse_address;
use super::quoting::quote_bytes;

/// Go ignores a query with more parameters.
const QUERY_PARAMETERS_MAX: usize = 10_000;

/// Bytes that need no escaping, apart from letters, digits and `-_.~`.
const HOST_BYTES: &[u8] = b"!$&'()*+,;=:[]<>\"";
const PATH_BYTES: &[u8] = b"$&+,/:;=@";
const FRAGMENT_BYTES: &[u8] = b"$&+,/:;=@?!()*";
const USER_BYTES: &[u8] = b"$&+,;=";

/// A parsed URL. Two URLs are equal if Go prints them alike.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestUrl {
    /// In lower case; empty for a bare path.
    pub scheme: String,
    /// The host with its port, unescaped.
    pub host: String,
    pub escaped_path: String,
    /// The text after the scheme if no `/` follows it, as in `mailto:a@b`.
    opaque: String,
    /// Whether `//` follows the scheme and precedes anything.
    has_authority: bool,
    user: Option<String>,
    query: Option<String>,
    fragment: String,
}

/// Checks that a text is an absolute URL or an absolute path, as Go's `url.ParseRequestURI` does.
pub fn check_request_uri(text: &str) -> Result<(), String> {
    parse(text, true).map(drop).map_err(|error| parse_error(text, &error))
}

impl RequestUrl {
    /// Parses an absolute URL or an absolute path, with an optional fragment.
    pub fn parse(text: &str) -> Result<Self, String> {
        check_request_uri(text)?;
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = parse(rest, false).map_err(|error| parse_error(rest, &error))?;
        url.fragment = reescape(fragment, FRAGMENT_BYTES).map_err(|error| parse_error(text, &error))?;
        Ok(url)
    }

    /// Splits the host into its name, without the brackets of an IPv6 address, and its port.
    pub fn hostname_and_port(&self) -> (&str, &str) {
        let split = self.host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        let (name, port) = split.unwrap_or((&self.host, ""));
        (name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name), port)
    }

    /// Decodes the query. Malformed parameters are skipped.
    pub fn query(&self) -> BTreeMap<String, Vec<String>> {
        let query = self.query.as_deref().unwrap_or_default();
        let mut parameters = BTreeMap::<_, Vec<_>>::new();
        if query.split('&').count() > QUERY_PARAMETERS_MAX {
            return parameters;
        }
        let decode = |text: &str| unescape(&text.replace('+', " "), Part::Other).map(|bytes| lossy(&bytes));
        for pair in query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if let (Ok(key), Ok(value)) = (decode(key), decode(value)) {
                parameters.entry(key).or_default().push(value);
            }
        }
        parameters
    }

    /// The approximate length of the URL's text, in bytes.
    pub fn length(&self) -> usize {
        let required = [&self.scheme, &self.host, &self.escaped_path, &self.opaque, &self.fragment];
        required.into_iter().chain(&self.user).chain(&self.query).map(String::len).sum()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Host,
    Zone,
    Other,
}

fn parse_error(text: &str, error: &str) -> String {
    format!("parse {}: {error}", quote_bytes(text.as_bytes()))
}

/// In a request, a relative path is an error and `//` starts an authority only after a scheme.
fn parse(text: &str, is_request: bool) -> Result<RequestUrl, String> {
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".into());
    }
    match text {
        "" => return Err("empty url".into()),
        "*" => return Ok(RequestUrl { escaped_path: text.into(), ..RequestUrl::default() }),
        _ if text.starts_with(':') => return Err("missing protocol scheme".into()),
        _ => {}
    }
    let (scheme, rest) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", text));
    let (mut path, query) = rest.split_once('?').map_or((rest, None), |(path, query)| (path, Some(query.to_owned())));
    let mut url = RequestUrl { scheme: scheme.to_ascii_lowercase(), query, ..RequestUrl::default() };
    if !path.starts_with('/') {
        if scheme.is_empty() {
            return Err("invalid URI for request".into());
        }
        url.opaque = path.into();
        return Ok(url);
    }
    let may_have_authority = !scheme.is_empty() || !(is_request || path.starts_with("///"));
    if let Some(after) = path.strip_prefix("//").filter(|_| may_have_authority) {
        let (authority, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
        let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        url.host = parse_host(&url.scheme, host)?;
        url.user = user.map(parse_user).transpose()?;
        url.has_authority = !after.is_empty();
        path = rest;
    }
    url.escaped_path = reescape(path, PATH_BYTES)?;
    Ok(url)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

fn parse_user(text: &str) -> Result<String, String> {
    if !text.bytes().all(|byte| is_plain(byte, b":!$&'()*+,;=%@")) {
        return Err("net/url: invalid userinfo".into());
    }
    let parts = text.splitn(2, ':').map(|part| Ok(escape(&unescape(part, Part::Other)?, USER_BYTES)));
    Ok(parts.collect::<Result<Vec<_>, String>>()?.join(":"))
}

fn parse_host(scheme: &str, host: &str) -> Result<String, String> {
    match host.rfind('[') {
        Some(0) => {}
        Some(_) => return Err("invalid IP-literal".into()),
        None => {
            // Other schemes may list several hosts, each with a port.
            let colon = if matches!(scheme, "http" | "https") { host.find(':') } else { host.rfind(':') };
            check_port(host.split_at(colon.unwrap_or(host.len())).1)?;
            return Ok(lossy(&unescape(host, Part::Host)?));
        }
    }
    let (literal, port) = host.trim_start_matches('[').rsplit_once(']').ok_or("missing ']' in host")?;
    check_port(port)?;
    let (address, zone) = literal.split_at(literal.find("%25").unwrap_or(literal.len()));
    let literal = lossy(&[unescape(address, Part::Host)?, unescape(zone, Part::Zone)?].concat());
    match parse_address(&literal) {
        Ok((address, _)) if address.is_ipv4() => Err("invalid IP-literal".into()),
        Ok(_) => Ok(format!("[{literal}]{port}")),
        Err(error) => Err(format!("invalid host: {error}")),
    }
}

/// Checks the text after a host name: nothing, or a colon and any number of digits.
fn check_port(text: &str) -> Result<(), String> {
    if text.is_empty() || text.strip_prefix(':').is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit())) {
        return Ok(());
    }
    Err(format!("invalid port {} after host", quote_bytes(text.as_bytes())))
}

/// Returns the text as it is if it is validly escaped, and otherwise escapes its decoded bytes.
fn reescape(text: &str, plain: &[u8]) -> Result<String, String> {
    let decoded = unescape(text, Part::Other)?;
    let is_valid = text.bytes().all(|byte| is_plain(byte, plain) || b"!'()*[]%".contains(&byte));
    Ok(if is_valid { text.into() } else { escape(&decoded, plain) })
}

fn unescape(text: &str, part: Part) -> Result<Vec<u8>, String> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        if byte != b'%' {
            if part != Part::Other && byte.is_ascii() && !is_plain(byte, HOST_BYTES) {
                return Err(format!("invalid character {} in host name", quote_bytes(&[byte])));
            }
            decoded.push(byte);
            rest = after;
            continue;
        }
        let (sequence, after) = rest.split_at(rest.len().min(3));
        let digit = |at: usize| char::from(*sequence.get(at)?).to_digit(16);
        let is_allowed = |byte: &u8| match part {
            Part::Host => *byte == b'%' || !byte.is_ascii(),
            Part::Zone => b"% ".contains(byte) || is_plain(*byte, HOST_BYTES),
            Part::Other => true,
        };
        let byte = digit(1).zip(digit(2)).map(|(high, low)| (high * 16 + low) as u8).filter(is_allowed);
        decoded.push(byte.ok_or_else(|| format!("invalid URL escape {}", quote_bytes(sequence)))?);
        rest = after;
    }
    Ok(decoded)
}

fn escape(bytes: &[u8], plain: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for &byte in bytes {
        if is_plain(byte, plain) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

fn is_plain(byte: u8, plain: &[u8]) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || plain.contains(&byte)
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
