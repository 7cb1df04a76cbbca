//! The import graph of a crate: which file names an item that another file defines.
//!
//! `use` trees and inline paths count. A path through a re-export leads to the file that defines the item. A `mod`
//! declaration, a `use` of a module and a re-export that its own file does not use are not imports. Test code is exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::tokens::{Token, product_tokens};

/// The first import of each pair of importing and imported file.
pub type Graph = BTreeMap<(String, String), Import>;

#[derive(Debug, Clone)]
pub struct Import {
    pub line: usize,
    pub path: String,
}

/// The path of a module below the crate root.
type ModulePath<'a> = Vec<&'a str>;

#[derive(Default)]
struct Module<'a> {
    file: String,
    items: BTreeSet<&'a str>,
    references: Vec<Reference<'a>>,
    /// The identifiers outside `use` declarations.
    words: BTreeSet<&'a str>,
}

/// An inline path, or one leaf of a `use` tree.
struct Reference<'a> {
    segments: Vec<&'a str>,
    /// The name that a `use` introduces; `*` for a glob.
    binds: Option<&'a str>,
    is_reexport: bool,
    line: usize,
}

/// The meaning of a path: a module, or an item that this module defines.
enum Target<'a> {
    Module(ModulePath<'a>),
    ItemOf(ModulePath<'a>),
}

struct Crate<'a> {
    directory: &'a str,
    files: &'a BTreeMap<String, String>,
    modules: BTreeMap<ModulePath<'a>, Module<'a>>,
}

const DEFINITIONS: [&str; 8] = ["struct", "enum", "union", "trait", "type", "fn", "const", "static"];

/// The graph of the crate whose root is `lib.rs` in `directory`. `files` maps paths to contents.
pub fn graph(directory: &str, files: &BTreeMap<String, String>) -> Graph {
    let mut parsed = Crate { directory, files, modules: BTreeMap::new() };
    parsed.parse_file(&[]);
    let mut graph = Graph::new();
    for (path, module) in &parsed.modules {
        let is_used = |one: &&Reference| !one.is_reexport || one.binds.is_some_and(|name| module.words.contains(name));
        for reference in module.references.iter().filter(is_used) {
            let target = match parsed.resolve(path, &reference.segments, &mut Vec::new()) {
                Some(Target::ItemOf(target)) => target,
                Some(Target::Module(target)) if reference.binds == Some("*") => target,
                _ => continue,
            };
            if let Some(target) = parsed.modules.get(&target).filter(|target| target.file != module.file) {
                let import = Import { line: reference.line, path: reference.segments.join("::") };
                graph.entry((module.file.clone(), target.file.clone())).or_insert(import);
            }
        }
    }
    graph
}

/// The paths that the product code of one file names, with its `use` declarations applied. A `use` counts too, and a
/// glob ends with `*`.
pub fn expanded_paths<'a>(mut tokens: &[Token<'a>]) -> Vec<Vec<&'a str>> {
    let (mut imports, mut paths) = (Vec::new(), Vec::new());
    while let Some(token) = tokens.split_off_first() {
        if token.text == "use" {
            take(&mut tokens, "::");
            parse_use_tree(&mut tokens, Vec::new(), false, &mut imports);
        } else if token.is_word() {
            paths.push(parse_inline_path(token, &mut tokens).map_or_else(|| vec![token.text], |path| path.segments));
        }
    }
    for path in &mut paths {
        if let Some(import) = imports.iter().find(|import| import.binds == path.first().copied()) {
            path.splice(..1, import.segments.iter().copied());
        }
    }
    for Reference { mut segments, binds, .. } in imports {
        segments.extend(binds.filter(|name| *name == "*"));
        paths.push(segments);
    }
    paths
}

impl<'a> Crate<'a> {
    fn parse_file(&mut self, path: &[&'a str]) {
        let name = if path.is_empty() { "lib".to_owned() } else { path.join("/") };
        if let Some((file, text)) = self.files.get_key_value(&format!("{}/{name}.rs", self.directory)) {
            self.parse_module(path, file, &mut product_tokens(text).as_slice());
        }
    }

    /// Consumes the tokens of one module, including the closing brace of an inline module.
    fn parse_module(&mut self, path: &[&'a str], file: &str, tokens: &mut &[Token<'a>]) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        let mut depth = 0;
        let mut previous = "";
        while let Some(token) = tokens.split_off_first() {
            let next = tokens.first().filter(|next| next.is_word()).map(|next| next.text);
            match (token.text, next) {
                ("{", _) => depth += 1,
                ("}", _) if depth == 0 => break,
                ("}", _) => depth -= 1,
                ("mod", Some(name)) => {
                    let child = [path, &[name]].concat();
                    tokens.split_off_first();
                    if take(tokens, "{") {
                        self.parse_module(&child, file, tokens);
                    } else {
                        self.parse_file(&child);
                    }
                }
                ("use", _) => {
                    let is_reexport = matches!(previous, "pub" | ")");
                    parse_use_tree(tokens, Vec::new(), is_reexport, &mut module.references);
                }
                (keyword, Some(name)) if depth == 0 && DEFINITIONS.contains(&keyword) && previous != "'" => {
                    module.items.insert(name);
                }
                (word, _) if token.is_word() && previous != "::" => {
                    module.words.insert(word);
                    module.references.extend(parse_inline_path(token, tokens));
                }
                _ => {}
            }
            previous = token.text;
        }
        self.modules.insert(path.to_vec(), module);
    }

    /// `None` for a path into another crate. `pending` holds the lookups under way, because globs can be circular.
    fn resolve(&self, from: &[&'a str], segments: &[&'a str], pending: &mut Vec<Vec<&'a str>>) -> Option<Target<'a>> {
        let mut module = from.to_vec();
        for (index, segment) in segments.iter().enumerate() {
            match *segment {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" => {}
                name => match self.look_up(&module, name, pending) {
                    Some(Target::Module(next)) => module = next,
                    Some(item) => return Some(item),
                    // A macro can define an item that the parser does not see.
                    None if index > 0 && !self.binds(&module, name) => return Some(Target::ItemOf(module)),
                    None => return None,
                },
            }
        }
        Some(Target::Module(module))
    }

    fn look_up(&self, path: &[&'a str], name: &'a str, pending: &mut Vec<Vec<&'a str>>) -> Option<Target<'a>> {
        let child = [path, &[name]].concat();
        if self.modules.contains_key(&child) {
            return Some(Target::Module(child));
        }
        let module = self.modules.get(path).filter(|_| !pending.contains(&child))?;
        pending.push(child);
        let bound = |name| module.references.iter().filter(move |reference| reference.binds == Some(name));
        let mut found = bound(name).find_map(|reference| self.resolve(path, &reference.segments, pending));
        if module.items.contains(name) && !matches!(found, Some(Target::Module(_))) {
            found = Some(Target::ItemOf(path.to_vec()));
        }
        if found.is_none() && !self.binds(path, name) {
            found = bound("*").find_map(|glob| match self.resolve(path, &glob.segments, pending)? {
                Target::Module(source) => self.look_up(&source, name, pending),
                Target::ItemOf(_) => None,
            });
        }
        pending.pop();
        found
    }

    fn binds(&self, path: &[&'a str], name: &str) -> bool {
        self.modules.get(path).is_some_and(|module| module.references.iter().any(|one| one.binds == Some(name)))
    }
}

fn parse_inline_path<'a>(first: &Token<'a>, tokens: &mut &[Token<'a>]) -> Option<Reference<'a>> {
    let mut segments = vec![first.text];
    while let [Token { text: "::", .. }, segment, rest @ ..] = *tokens
        && segment.is_word()
    {
        segments.push(segment.text);
        *tokens = rest;
    }
    (segments.len() > 1).then_some(Reference { segments, binds: None, is_reexport: false, line: first.line })
}

fn parse_use_tree<'a>(
    tokens: &mut &[Token<'a>],
    mut segments: Vec<&'a str>,
    is_reexport: bool,
    leaves: &mut Vec<Reference<'a>>,
) {
    while let Some(token) = tokens.first().filter(|token| token.is_word() || matches!(token.text, "{" | "*")) {
        tokens.split_off_first();
        if token.text == "{" {
            parse_use_tree(tokens, segments.clone(), is_reexport, leaves);
            while take(tokens, ",") {
                parse_use_tree(tokens, segments.clone(), is_reexport, leaves);
            }
            take(tokens, "}");
            return;
        }
        if !matches!(token.text, "self" | "*") || segments.is_empty() {
            segments.push(token.text);
        }
        if !take(tokens, "::") {
            let alias = if take(tokens, "as") { tokens.split_off_first() } else { None };
            let name = if token.text == "self" { segments.last().copied() } else { Some(token.text) };
            leaves.push(Reference {
                segments,
                binds: alias.map(|one| one.text).or(name),
                is_reexport,
                line: token.line,
            });
            return;
        }
    }
}

/// Consumes the next token if it is `text`.
fn take(tokens: &mut &[Token<'_>], text: &str) -> bool {
    tokens.first().is_some_and(|token| token.text == text) && tokens.split_off_first().is_some()
}

/// The edges of a crate that has the files `lib.rs`, `a.rs`, `a/child.rs` and `b.rs`, with the given text in `b.rs`.
fn edges_with(b: &str) -> Vec<String> {
    let files = [
        ("lib", "mod a; mod b; pub use a::A; pub use std::fmt::Debug; pub struct Root; #[cfg(test)] mod tests;"),
        ("a", "pub mod child; pub use child::{Child as Renamed}; pub use child::*; pub struct A; pub fn run() {}"),
        ("a/child", "pub struct Child; pub const LIMIT: u8 = 1;"),
        ("tests", "use crate::a::A;"),
        ("b", b),
    ];
    let files = files.into_iter().map(|(name, text)| (format!("x/{name}.rs"), text.to_owned())).collect();
    graph("x", &files)
        .into_keys()
        .map(|(from, to)| format!("{from}>{to}").replace("x/", "").replace(".rs", ""))
        .collect()
}

#[test]
fn imports_lead_to_the_defining_file() {
    for (source, expected) in [
        ("use crate::a::A;", "b>a"),
        ("use super::{a::{self, child::Child as _}, Root,};", "b>a/child b>lib"),
        ("use crate::A;", "b>a"),
        ("use crate::a::Renamed;", "b>a/child"),
        ("use crate::a::LIMIT;", "b>a/child"),
        ("use crate::a::*;", "b>a"),
        ("use crate::a::made_by_a_macro;", "b>a"),
        ("fn f() { crate::a::run() }", "b>a"),
        ("use crate::a::{self as other}; fn f() { other::child::Child::new::<u8>() }", "b>a/child"),
        ("fn f() { use super::a::run; }", "b>a"),
        ("mod inner { use super::super::Root; } fn f(_: self::super::A) {}", "b>a b>lib"),
        ("pub use crate::A; fn f(_: A) {}", "b>a"),
        ("fn f<'a>(_: &'a u8) -> impl Sized + use<'a> { ('\"', '\\'', crate::Root) }", "b>lib"),
        ("#[cfg(test)] fn f<T, U>() { crate::A; } use crate::Root;", "b>lib"),
        ("struct S { #[cfg(test)] a: crate::A, root: crate::Root }", "b>lib"),
    ] {
        assert_eq!(edges_with(source).join(" "), expected, "{source}");
    }
}

#[test]
fn declarations_reexports_literals_and_tests_are_not_imports() {
    for source in [
        "use crate::a;",
        "pub use crate::A; pub(crate) use crate::Root;",
        "use crate::Debug; use other_crate::a::A;",
        "pub(in crate::a) fn f() {}",
        "// crate::A\n/* /* nested */ crate::A */",
        r##"const S: [&str; 2] = ["\" crate::A", r#"" crate::A"#];"##,
        "#[cfg(test)] mod tests { use crate::A; }",
        "#[cfg(all(test, unix))] #[allow(unused)] use crate::{A, Root};",
        "mod p { pub use super::q::*; } mod q { pub use super::p::*; } use p::Missing;",
    ] {
        assert_eq!(edges_with(source), [""; 0], "{source}");
    }
}
