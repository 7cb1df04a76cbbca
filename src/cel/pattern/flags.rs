//! Finds flags such as `(?x)`, which Go refuses and the regex engine accepts.

use regex_syntax::ast::{self, Ast, Flag};

/// Returns the first such flag. `u` is not reported, because the translation itself writes it.
pub fn foreign_flag(translated: &str) -> Option<char> {
    if !translated.contains("(?") {
        return None;
    }
    ast::visit(&ast::parse::Parser::new().parse(translated).ok()?, FlagFinder).err()
}

struct FlagFinder;

impl ast::Visitor for FlagFinder {
    type Output = ();
    type Err = char;

    fn finish(self) -> Result<(), char> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), char> {
        let flags = match node {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        match flags {
            Some(flags) if flags.flag_state(Flag::IgnoreWhitespace).is_some() => Err('x'),
            Some(flags) if flags.flag_state(Flag::CRLF).is_some() => Err('R'),
            _ => Ok(()),
        }
    }
}
