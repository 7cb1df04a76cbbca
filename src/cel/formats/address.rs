//! IP addresses and prefixes with the error messages of Go's `net/netip`.
//!
//! The standard library accepts the same addresses. The rest of this file only finds the reason for a rejection.

use std::net::IpAddr;

use super::quoting::quote;

/// An error message, and the unparsed rest of the input that it points to.
type Reason<'t> = (&'static str, &'t str);

/// Parses an address, and returns it with whether it has an IPv6 zone.
pub fn parse_address(text: &str) -> Result<(IpAddr, bool), String> {
    let (address, zone) = text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
    match (address.parse::<IpAddr>(), zone) {
        (Ok(address), None) => return Ok((address, false)),
        (Ok(address @ IpAddr::V6(_)), Some(zone)) if !zone.is_empty() => return Ok((address, true)),
        _ => {}
    }
    let reason = match text.chars().find(|next| matches!(next, '.' | ':' | '%')) {
        Some('.') => ipv4_error(text),
        Some(':') if zone == Some("") => Some(("zone must be a non-empty string", "")),
        Some(':') => ipv6_error(address),
        Some(_) => Some(("missing IPv6 address", "")),
        None => None,
    };
    let (message, rest) = reason.unwrap_or(("unable to parse IP", ""));
    let position = if rest.is_empty() { String::new() } else { format!(" (at {})", quote(rest)) };
    Err(format!("ParseAddr({}): {message}{position}", quote(text)))
}

/// Parses `ADDRESS/BITS`. Bits of the address beyond the prefix may be set.
pub fn parse_prefix(text: &str) -> Result<(IpAddr, u8), String> {
    let fail = |message: &str| format!("netip.ParsePrefix({}): {message}", quote(text));
    let (address, length) = text.rsplit_once('/').ok_or_else(|| fail("no '/'"))?;
    let (address, has_zone) = parse_address(address).map_err(|error| fail(&error))?;
    if has_zone {
        return Err(fail("IPv6 zones cannot be present in a prefix"));
    }
    let is_canonical = length.len() == 1 || length.starts_with(|first| matches!(first, '1'..='9'));
    let bits = length.parse::<i64>().ok().filter(|_| is_canonical);
    let bits = bits.ok_or_else(|| fail(&format!("bad bits after slash: {}", quote(length))))?;
    if bits > if address.is_ipv4() { 32 } else { 128 } {
        return Err(fail("prefix length out of range"));
    }
    Ok((address, bits as u8))
}

fn ipv4_error(text: &str) -> Option<Reason<'_>> {
    let mut octet = None;
    let mut dots = 0;
    for (at, next) in text.char_indices() {
        let rest = text.get(at..)?;
        match next.to_digit(10) {
            Some(_) if octet == Some(0) => return Some(("IPv4 field has octet with leading zero", "")),
            Some(digit) => octet = Some(octet.unwrap_or(0) * 10 + digit),
            None if next != '.' => return Some(("unexpected character", rest)),
            None if octet.is_none() || rest == "." => return Some(("IPv4 field must have at least one digit", rest)),
            None if dots == 3 => return Some(("IPv4 address too long", "")),
            None => {
                dots += 1;
                octet = None;
            }
        }
        if octet > Some(255) {
            return Some(("IPv4 field has value >255", ""));
        }
    }
    (dots < 3).then_some(("IPv4 address too short", ""))
}

fn ipv6_error(text: &str) -> Option<Reason<'_>> {
    const GROUPS: usize = 8;
    let mut has_ellipsis = text.starts_with("::");
    let mut rest = text.strip_prefix("::").unwrap_or(text);
    let mut groups = 0;
    while groups < GROUPS && !rest.is_empty() {
        let after = rest.trim_start_matches(|next: char| next.is_ascii_hexdigit());
        match rest.len() - after.len() {
            0 => return Some(("each colon-separated field must have at least one digit", rest)),
            5.. => return Some(("each group must have 4 or less digits", rest)),
            _ => groups += 1,
        }
        if after.starts_with('.') {
            if !has_ellipsis && groups != GROUPS - 1 {
                return Some(("embedded IPv4 address must replace the final 2 fields of the address", rest));
            }
            if groups == GROUPS {
                return Some(("too many hex fields to fit an embedded IPv4 at the end of the address", rest));
            }
            return ipv4_error(rest).or(Some((EMPTY_ELLIPSIS, "")));
        }
        rest = match after.strip_prefix(':') {
            None if after.is_empty() => after,
            None => return Some(("unexpected character, want colon", after)),
            Some("") => return Some(("colon must be followed by more characters", after)),
            Some(next) if has_ellipsis && next.starts_with(':') => return Some(("multiple :: in address", next)),
            Some(next) => {
                has_ellipsis |= next.starts_with(':');
                next.strip_prefix(':').unwrap_or(next)
            }
        };
    }
    if !rest.is_empty() {
        return Some(("trailing garbage after address", rest));
    }
    Some((if has_ellipsis { EMPTY_ELLIPSIS } else { "address string too short" }, ""))
}

const EMPTY_ELLIPSIS: &str = "the :: must expand to at least one field of zeros";
