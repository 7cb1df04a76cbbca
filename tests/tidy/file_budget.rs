//! The line budget of a file. A file may be longer if that keeps one type together.

use super::{type_name, word};

/// Lines of a file, not counting its tests.
const FILE_LINES: usize = 400;
/// Lines of a file in which one type's declaration and `impl` blocks make up more than half.
const SINGLE_TYPE_FILE_LINES: usize = 800;

/// The maximum number of lines for a file with this code.
pub fn line_budget(code: &str) -> usize {
    let total = code.lines().count();
    let mut declared = code.lines().filter_map(type_name);
    if declared.any(|(name, _)| 2 * lines_of_type(code, &name) > total) { SINGLE_TYPE_FILE_LINES } else { FILE_LINES }
}

/// Counts the lines of a type's declaration and `impl` blocks. In formatted code, they start and end at the margin.
fn lines_of_type(code: &str, name: &str) -> usize {
    let mut is_inside = false;
    let mut count = 0;
    for line in code.lines() {
        let subject = type_name(line).map(|(declared, _)| declared).or_else(|| implemented_type(line));
        is_inside |= subject.is_some_and(|subject| subject == name);
        count += usize::from(is_inside);
        is_inside &= line.starts_with(' ') || !line.ends_with(['}', ';']);
    }
    count
}

/// The type that an `impl` header names.
fn implemented_type(line: &str) -> Option<String> {
    let header = line.strip_prefix("impl").filter(|rest| rest.starts_with([' ', '<']))?.replace("->", "");
    let mut depth = 0;
    let outside_generics = |character: &char| {
        depth += i32::from(*character == '<') - i32::from(*character == '>');
        depth == 0 && *character != '>'
    };
    let header: String = header.chars().filter(outside_generics).collect();
    Some(word(header.rsplit(" for ").next()?.trim_start()))
}

#[test]
fn only_a_file_of_mostly_one_type_may_be_longer() {
    let block = |header: &str, lines: usize| format!("{header} {{\n{}}}\n", "    line;\n\n".repeat(lines / 2));
    for (blocks, expected) in [
        ([("pub struct A", 10), ("impl A", 400), ("fn free()", 100)], 800),
        ([("enum A<T>", 10), ("impl<T: Fn() -> u8> A<T>", 200), ("impl<T> From<B> for A<T>", 200)], 800),
        ([("struct A", 10), ("impl A", 200), ("fn free()", 300)], 400),
        ([("struct A;\nfn free()", 200), ("impl A", 100), ("impl From<A> for B", 200)], 400),
        ([("struct A;\nstruct B;\nfn free()", 100), ("impl A", 200), ("impl B", 200)], 400),
        ([("struct A", 10), ("impl DeclaredElsewhere", 400), ("impl A", 10)], 400),
    ] {
        let code: String = blocks.iter().map(|(header, lines)| block(header, *lines)).collect();
        assert_eq!(line_budget(&code), expected, "{blocks:?}");
    }
}
