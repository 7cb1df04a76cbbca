//! Finds the bytes that end or interrupt a JSON string, eight at a time: quotes, backslashes and control characters.

/// The length of the prefix without such a byte.
#[inline]
pub(super) fn plain_length(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let Some((word, after)) = rest.split_first_chunk() {
        let found = find_special(u64::from_le_bytes(*word));
        if found != 0 {
            return bytes.len() - rest.len() + found.trailing_zeros() as usize / 8;
        }
        rest = after;
    }
    bytes.len() - rest.len() + rest.iter().take_while(|byte| !is_special(**byte)).count()
}

/// Whether there is no such byte. The last word overlaps the others, so that no byte needs a step of its own.
#[inline]
pub fn is_plain(bytes: &[u8]) -> bool {
    if let Some(last) = bytes.last_chunk() {
        let is_plain_word = |word: &[u8; 8]| find_special(u64::from_le_bytes(*word)) == 0;
        return is_plain_word(last) && bytes.as_chunks().0.iter().all(is_plain_word);
    }
    match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), Some(last)) => {
            find_special(u64::from(u32::from_le_bytes(*first)) << 32 | u64::from(u32::from_le_bytes(*last))) == 0
        }
        _ => !bytes.iter().copied().any(is_special),
    }
}

/// Sets the top bit of the first such byte. The borrow of a subtraction can also set those of later bytes.
#[inline]
fn find_special(word: u64) -> u64 {
    const ONES: u64 = u64::MAX / 0xff;
    // Flipping this bit maps the quote to 0x20 and the control characters to each other.
    let low = (word ^ (ONES * 0x02)).wrapping_sub(ONES * 0x21);
    let backslash = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
    (low | backslash) & !word & (ONES << 7)
}

fn is_special(byte: u8) -> bool {
    matches!(byte, ..b' ' | b'"' | b'\\')
}
