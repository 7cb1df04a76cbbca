//! Identifiers, colors, numbers of cards and books, and names.

/// Digits of a UUID between its dashes, each of which may be missing.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// Bytes of a short name, as of a label in DNS.
const SHORT_NAME_MAX: usize = 63;

/// Bytes of a long name, as of a domain.
const LONG_NAME_MAX: usize = 253;

/// The identifier of an object in BSON.
pub fn is_object_id(text: &str) -> bool {
    text.len() == 24 && is_hex(text)
}

/// Standard alphabet, padded; an empty text is none.
pub fn is_base64(text: &str) -> bool {
    let content = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    !content.is_empty()
        && text.len().is_multiple_of(4)
        && content.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'))
}

/// A UUID, of a version where one is given.
pub fn is_uuid(text: &str, version: Option<char>) -> bool {
    let mut rest = text;
    let mut groups = Vec::with_capacity(UUID_GROUPS.len());
    for (at, length) in UUID_GROUPS.into_iter().enumerate() {
        rest = if at == 0 { rest } else { rest.strip_prefix('-').unwrap_or(rest) };
        let Some((group, after)) = rest.split_at_checked(length).filter(|(group, _)| is_hex(group)) else {
            return false;
        };
        groups.push(group);
        rest = after;
    }
    let starts = |at: usize, any: &[char]| groups.get(at).is_some_and(|group| group.starts_with(any));
    let has_variant = matches!(version, None | Some('3')) || starts(3, &['8', '9', 'a', 'b', 'A', 'B']);
    rest.is_empty() && version.is_none_or(|version| starts(2, &[version])) && has_variant
}

/// `#fff` or `#ffffff`; the sign may be missing.
pub fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && is_hex(digits)
}

/// `rgb(255, 255, 255)`.
pub fn is_rgb_color(text: &str) -> bool {
    let Some(parts) = text.strip_prefix("rgb(").and_then(|text| text.strip_suffix(')')) else { return false };
    let is_part = |part: &str| {
        let part = part.trim_matches([' ', '\t', '\n', '\r', '\x0c']);
        is_number(part) && (part == "0" || !part.starts_with('0')) && part.parse::<u8>().is_ok()
    };
    parts.split(',').count() == 3 && parts.split(',').all(is_part)
}

/// `078-05-1120`, also with spaces.
pub fn is_social_security_number(text: &str) -> bool {
    let parts: Vec<&str> = text.split(['-', ' ']).collect();
    let lengths = parts.iter().map(|part| part.len());
    lengths.eq([3, 2, 4]) && parts.iter().all(|part| is_number(part))
}

/// A number of one of the large issuers with the right check digit; what is no digit does not count.
pub fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let starts = |any: &[&str]| any.iter().any(|start| digits.starts_with(start));
    let is_issued = match digits.len() {
        13 => starts(&["4"]),
        14 => starts(&["300", "301", "302", "303", "304", "305", "36", "38"]),
        15 => starts(&["34", "37", "2131", "1800"]),
        16 => starts(&["4", "51", "52", "53", "54", "55", "6011", "65", "35"]),
        _ => false,
    };
    let doubled = |(at, digit): (usize, u32)| if at % 2 == 1 { digit * 2 / 10 + digit * 2 % 10 } else { digit };
    let sum: u32 = digits.chars().rev().filter_map(|digit| digit.to_digit(10)).enumerate().map(doubled).sum();
    is_issued && sum.is_multiple_of(10)
}

/// Either of the two.
pub fn is_isbn(text: &str) -> bool {
    is_isbn10(text) || is_isbn13(text)
}

/// Ten digits, where the last may be an `X`; spaces and dashes do not count.
pub fn is_isbn10(text: &str) -> bool {
    let text = without_separators(text);
    let digit = |(at, next): (usize, char)| match next {
        'X' if at == 9 => Some(10),
        next => next.to_digit(10),
    };
    let digits: Option<Vec<u32>> = text.chars().enumerate().map(digit).collect();
    digits.is_some_and(|digits| {
        digits.len() == 10 && digits.iter().zip(1..).map(|(digit, at)| digit * at).sum::<u32>() % 11 == 0
    })
}

/// Thirteen digits; spaces and dashes do not count.
pub fn is_isbn13(text: &str) -> bool {
    let digits: Option<Vec<u32>> = without_separators(text).chars().map(|next| next.to_digit(10)).collect();
    let weighted =
        |digits: Vec<u32>| digits.iter().zip([1, 3].into_iter().cycle()).map(|(digit, by)| digit * by).sum::<u32>();
    digits.is_some_and(|digits| digits.len() == 13 && weighted(digits).is_multiple_of(10))
}

/// At most 63 bytes of `a-z`, `0-9` and, inside, `-`.
pub fn is_short_name(text: &str) -> bool {
    text.len() <= SHORT_NAME_MAX && is_label(text)
}

/// At most 253 bytes of labels with dots between them.
pub fn is_long_name(text: &str) -> bool {
    text.len() <= LONG_NAME_MAX && text.split('.').all(is_label)
}

fn is_label(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && !text.starts_with('-') && !text.ends_with('-') && text.bytes().all(fits)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn without_separators(text: &str) -> String {
    text.chars().filter(|next| !next.is_ascii_whitespace() && *next != '-').collect()
}
