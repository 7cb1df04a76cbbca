//! An upper bound on the work of case folding in a regular expression.
//!
//! The regex engine folds a class by visiting each of its code points, so ten bytes of source can take milliseconds.

use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags};

/// The code points of the widest class.
const ALL: usize = char::MAX as usize;

/// Returns how many code points the compilation of `translated` may fold. It is 0 if the syntax is invalid.
pub fn code_points(translated: &str) -> usize {
    let tree = ast::parse::Parser::new().parse(translated).ok();
    tree.and_then(|tree| ast::visit(&tree, Folding::default()).ok()).unwrap_or(0)
}

#[derive(Default)]
struct Folding {
    /// Whether the flag `i` has appeared. The end of its scope is ignored.
    is_active: bool,
    code_points: usize,
}

impl Folding {
    fn note_flags(&mut self, flags: Option<&Flags>) {
        self.is_active |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }

    fn add(&mut self, code_points: usize) {
        if self.is_active {
            self.code_points = self.code_points.saturating_add(code_points);
        }
    }
}

impl ast::Visitor for Folding {
    type Output = usize;
    type Err = ();

    fn finish(self) -> Result<usize, ()> {
        Ok(self.code_points)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), ()> {
        match node {
            Ast::Flags(set) => self.note_flags(Some(&set.flags)),
            Ast::Group(group) => self.note_flags(group.flags()),
            Ast::ClassUnicode(_) => self.add(ALL),
            _ => {}
        }
        Ok(())
    }

    // The outermost class is folded before it is negated, so only a negation inside of it makes it wide.
    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), ()> {
        self.add(match item {
            ClassSetItem::Range(range) => (range.end.c as usize).saturating_sub(range.start.c as usize),
            ClassSetItem::Ascii(class) if class.negated => ALL,
            ClassSetItem::Unicode(_) | ClassSetItem::Perl(_) | ClassSetItem::Bracketed(_) => ALL,
            _ => 0,
        });
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), ()> {
        self.add(2 * ALL);
        Ok(())
    }
}
