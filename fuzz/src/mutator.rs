//! A mutation that repeats slices of an input. Deep recursion adds no coverage, so libFuzzer alone does not reach it.

/// One mutation in this many is a repetition. Long inputs are slow.
const FREQUENCY: usize = 32;
/// A slice has at most 2^6 bytes.
const MAX_SLICE_LOG: usize = 6;
/// A slice gets at most 2^20 copies.
const MAX_COPIES_LOG: usize = 20;

/// Repeats a slice of `data[..size]` and returns the new size. Half of the repetitions also repeat a later slice, which
/// can close nested brackets. Returns `None` if `seed` selects another mutation, or if no copy fits.
pub fn repeat(data: &mut [u8], size: usize, max_size: usize, seed: u32) -> Option<usize> {
    let mut state = u64::from(seed);
    // The linear congruential generator of Knuth's MMIX.
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    if size == 0 || below(FREQUENCY) != 0 {
        return None;
    }
    let longest = 1 << below(MAX_SLICE_LOG + 1);
    let (head, rest) = data[..size].split_at(below(size));
    let opening = &rest[..=below(rest.len().min(longest))];
    let (middle, tail) = rest.split_at((opening.len() + below(2 * longest)).min(rest.len()));
    let closing = &tail[..(below(2) * (1 + below(2))).min(tail.len())];
    let capacity = max_size.checked_sub(size)? / (opening.len() + closing.len());
    let copies = capacity.min(1 << below(MAX_COPIES_LOG + 1));
    let result = [head, &opening.repeat(copies), middle, &closing.repeat(copies), tail].concat();
    data[..result.len()].copy_from_slice(&result);
    (copies > 0).then_some(result.len())
}
