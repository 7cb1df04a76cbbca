//! Text and lists that need no allocation up to a given size.
//!
//! Use them in records that are created under load and kept long after it. A small allocation of such a record would be
//! the last one on its page of the allocator, and keep the whole page resident.

/// A string that allocates only above `BYTES`.
pub type InlineText<const BYTES: usize> = smallstr::SmallString<[u8; BYTES]>;

/// A list that allocates only above `ITEMS`.
pub type InlineList<T, const ITEMS: usize> = smallvec::SmallVec<[T; ITEMS]>;
