//! Addresses and names of networks.

use std::net::Ipv6Addr;

/// Bytes of a host name, and of a part of it.
const HOSTNAME_MAX: usize = 255;
const LABEL_MAX: usize = 63;

/// `10.0.0.1`; zeros before a number do not count.
pub fn is_ipv4(text: &str) -> bool {
    is_dotted(text) || (text.contains('.') && text.parse::<Ipv6Addr>().is_ok())
}

/// `2001:db8::1`.
pub fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

/// `10.0.0.0/8` or `2001:db8::/32`.
pub fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    let max = if is_dotted(address) { 32 } else { 128 };
    let is_number = !bits.is_empty() && bits.bytes().all(|byte| byte.is_ascii_digit());
    (max == 32 || is_ipv6(address)) && is_number && bits.parse::<u8>().is_ok_and(|bits| bits <= max)
}

fn is_dotted(text: &str) -> bool {
    let is_byte = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()) && part.parse::<u8>().is_ok();
    text.split('.').count() == 4 && text.split('.').all(is_byte)
}

/// 6, 8 or 20 bytes: `00:00:5e:00:53:01`, `00-00-5e-00-53-01` or `0000.5e00.5301`.
pub fn is_mac(text: &str) -> bool {
    let is_groups = |mark: char, digits: usize, counts: [usize; 3]| {
        let is_group = |group: &str| group.len() == digits && group.bytes().all(|byte| byte.is_ascii_hexdigit());
        counts.contains(&text.split(mark).count()) && text.split(mark).all(is_group)
    };
    is_groups(':', 2, [6, 8, 20]) || is_groups('-', 2, [6, 8, 20]) || is_groups('.', 4, [3, 4, 10])
}

/// One label without dashes but behind its first character, or a domain whose last part has letters only. Symbols and
/// letters of all languages are allowed.
pub fn is_hostname(text: &str) -> bool {
    let is_word = |next: char| next.is_ascii_alphanumeric() || !next.is_ascii() || "$+<=>^`|~".contains(next);
    let labels: Vec<&str> = text.split('.').collect();
    let is_label = |label: &&str| {
        label.starts_with(is_word) && label.ends_with(is_word) && label.chars().all(|next| next == '-' || is_word(next))
    };
    let ends_well = match labels.as_slice() {
        [only] => !only.chars().skip(2).any(|next| next == '-'),
        [.., last] => {
            last.chars().count() >= 2 && last.chars().all(|next| next.is_ascii_alphabetic() || !next.is_ascii())
        }
        [] => false,
    };
    text.len() <= HOSTNAME_MAX && labels.iter().all(|label| label.len() <= LABEL_MAX && is_label(label)) && ends_well
}

/// `a@example.com`, also with a name before it: `A <a@example.com>`.
pub fn is_email(text: &str) -> bool {
    let text = text.trim_matches([' ', '\t']);
    let address = match text.split_once('<') {
        Some((_, rest)) => match rest.strip_suffix('>') {
            Some(address) => address,
            None => return false,
        },
        None => text,
    };
    let is_atom = |text: &str| {
        let fits =
            |next: char| next.is_ascii_alphanumeric() || !next.is_ascii() || "!#$%&'*+-/=?^_`{|}~".contains(next);
        text.split('.').all(|part| !part.is_empty() && part.chars().all(fits))
    };
    let is_quoted = |text: &str| text.len() > 2 && text.starts_with('"') && text.ends_with('"');
    let is_literal = |text: &str| text.starts_with('[') && text.ends_with(']');
    address
        .rsplit_once('@')
        .is_some_and(|(local, domain)| (is_atom(local) || is_quoted(local)) && (is_atom(domain) || is_literal(domain)))
}

/// What a request may ask for: a path from the root, or a URI with a scheme.
pub fn is_uri(text: &str) -> bool {
    shoal_cel::formats::url::check_request_uri(text).is_ok()
}
