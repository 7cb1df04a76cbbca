//! Interned text: names that are made at run time, and held as cheaply as those that are built in.

use std::sync::{PoisonError, RwLock};

/// Bound on all interned text of a process, in bytes. What is interned is never given back, so no more may come from
/// outside than this.
pub const MAX_BYTES: usize = 16 << 20;

/// The size of the blocks that hold the text.
const BLOCK_BYTES: usize = 4 << 10;

static NAMES: RwLock<Names> = RwLock::new(Names { known: Vec::new(), bytes: 0, spare: &mut [] });

/// Uses few allocations, because each one would keep a page of the allocator resident forever.
struct Names {
    /// Sorted.
    known: Vec<&'static str>,
    bytes: usize,
    /// The unused end of the newest block.
    spare: &'static mut [u8],
}

impl Names {
    fn get(&self, text: &str) -> Option<&'static str> {
        self.known.binary_search(&text).ok().map(|index| self.known[index])
    }

    fn copy(&mut self, text: &str) -> Option<&'static str> {
        if self.spare.len() < text.len() {
            self.spare = vec![0; text.len().max(BLOCK_BYTES)].leak();
        }
        let (copy, spare) = std::mem::take(&mut self.spare).split_at_mut(text.len());
        self.spare = spare;
        copy.copy_from_slice(text.as_bytes());
        str::from_utf8(copy).ok()
    }
}

/// The text, for as long as the process lives. The same text is held once; `None` where there is no room for another.
pub fn intern(text: &str) -> Option<&'static str> {
    if let Some(known) = interned(text) {
        return Some(known);
    }
    let mut names = NAMES.write().unwrap_or_else(PoisonError::into_inner);
    // Another may have come first.
    let index = match names.known.binary_search(&text) {
        Ok(index) => return Some(names.known[index]),
        Err(index) => index,
    };
    if names.bytes + text.len() > MAX_BYTES {
        return None;
    }
    let kept = names.copy(text)?;
    names.bytes += kept.len();
    names.known.insert(index, kept);
    Some(kept)
}

/// The text as [`intern`] holds it, where it does already.
pub fn interned(text: &str) -> Option<&'static str> {
    NAMES.read().unwrap_or_else(PoisonError::into_inner).get(text)
}

/// Whether [`intern`] would hold all of `texts`.
pub fn has_room<'t>(texts: impl IntoIterator<Item = &'t str>) -> bool {
    let names = NAMES.read().unwrap_or_else(PoisonError::into_inner);
    let new = texts.into_iter().filter(|text| names.get(text).is_none());
    new.fold(names.bytes, |sum, text| sum.saturating_add(text.len())) <= MAX_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_text_is_held_once_and_no_more_than_the_bound() {
        let first = intern(&["wid", "gets"].concat()).unwrap();
        assert!(std::ptr::eq(first, intern("widgets").unwrap()));
        let (half, more) = ("x".repeat(MAX_BYTES / 2), "x".repeat(MAX_BYTES / 2 + 1));
        assert_eq!(intern(&[&*half, &more].concat()), None);
        assert!(has_room([&*half, "widgets"]) && !has_room([&*half, &more]));
    }

    #[test]
    fn names_share_a_block_and_longer_ones_stay_whole() {
        let mut names = Names { known: Vec::new(), bytes: 0, spare: &mut [] };
        let long = "é".repeat(BLOCK_BYTES);
        let texts = ["", "notes", "näme", &long, "last"];
        let copies = texts.map(|text| names.copy(text).unwrap());
        assert_eq!(copies, texts);
        assert_eq!(copies[1].as_bytes().as_ptr_range().end, copies[2].as_ptr());
    }
}
