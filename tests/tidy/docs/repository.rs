//! Checks the names that refer to the repository: paths, Rust modules, make targets and soak steps.

use std::fs;

use super::markdown::Code;
use super::{Unknown, read, tokens};
use crate::root;

const DIRECTORIES: [&str; 10] =
    ["src", "docs", "tests", "scripts", "config", "examples", "benches", "fuzz", "packaging", ".cargo"];

pub fn check(code: &Code) -> Vec<Unknown> {
    let mut unknown = Vec::new();
    let paths = tokens(&code.text, "/._-<*{:~$").filter_map(repository_path);
    unknown.extend(paths.filter(|path| !path_exists(path)).map(|path| ("path", path.to_owned())));
    let modules = tokens(&code.text, ":_").filter(|token| token.contains("::") && !module_exists(token));
    unknown.extend(modules.map(|module| ("module", module.to_owned())));
    for command in code.commands() {
        unknown.extend(check_command(&command));
    }
    unknown
}

fn repository_path(token: &str) -> Option<&str> {
    let path = token.trim_start_matches("./").split(':').next()?.trim_end_matches('.');
    DIRECTORIES.contains(&path.split_once('/')?.0).then_some(path)
}

/// Of a path with a placeholder (`<name>`, `NAME`, `*` or braces), only the directory before it must exist.
fn path_exists(path: &str) -> bool {
    let is_placeholder = |part: &str| {
        let stem = part.split('.').next().unwrap_or_default();
        part.contains(['<', '*', '{', '$']) || (stem.len() > 1 && is_upper_case(stem) && !part.contains(".md"))
    };
    let fixed: Vec<&str> = path.split('/').take_while(|part| !is_placeholder(part)).collect();
    root().join(fixed.join("/")).exists()
}

fn is_upper_case(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_uppercase() || c == '_')
}

/// Follows a path such as `plan::pod::Step` through the files of its crate. Paths of other crates are not checked.
fn module_exists(path: &str) -> bool {
    let mut segments = path.trim_start_matches("shoal::").split("::").filter(|segment| !segment.is_empty()).peekable();
    let layer = segments.next().unwrap_or_default().trim_start_matches("shoal_");
    let mut directory = format!("src/{layer}");
    let mut file = format!("{directory}/lib.rs");
    if !root().join(&file).exists() {
        return true;
    }
    while let Some(segment) = segments.next_if(|segment| root().join(format!("{directory}/{segment}.rs")).exists()) {
        directory = format!("{directory}/{segment}");
        file = format!("{directory}.rs");
    }
    let Some(item) = segments.next() else { return true };
    let source = read(&file);
    let mut code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.any(|line| tokens(line, "_").any(|word| word == item))
}

fn check_command(words: &[&str]) -> Vec<Unknown> {
    let is_name = |word: &&&str| word.starts_with(|c: char| c.is_ascii_lowercase()) && !word.contains('=');
    let missing = |kind: &'static str, names: &[&str], exists: &dyn Fn(&str) -> bool| -> Vec<Unknown> {
        names.iter().filter(is_name).filter(|name| !exists(name)).map(|name| (kind, (*name).to_owned())).collect()
    };
    match words {
        ["make", rest @ ..] => {
            let makefile = read("Makefile");
            let targets: Vec<&str> = rest.iter().copied().take_while(|word| !word.contains('=')).collect();
            missing("make target", &targets, &|target| makefile.contains(&format!("\n{target}:")))
        }
        ["scripts/soak", words @ ..] => {
            // The word after `conformance` is a focus. A prefix selects a group of steps.
            let names = words.split_inclusive(|word| *word == "conformance").next().unwrap_or_default();
            let steps = crate::soak::steps();
            let selects = |name: &str, step: &str| step == name || step.starts_with(&format!("{name}-"));
            missing("soak step", names, &|name| steps.iter().any(|step| selects(name, step)))
        }
        [script, rest @ ..] if script.ends_with("install.sh") => {
            let source = fs::read_to_string(root().join("packaging/install.sh")).unwrap_or_default();
            let flags = rest.iter().take_while(|word| **word != "--").filter(|word| word.starts_with("--"));
            let unknown = flags.filter(|flag| !tokens(&source, "-").any(|known| known == **flag));
            unknown.map(|flag| ("flag", format!("install.sh {flag}"))).collect()
        }
        _ => Vec::new(),
    }
}
