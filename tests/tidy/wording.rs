//! Checks of the text that users read: messages, CLI help and the manual use standard terms, and the pages that quote the
//! source agree with it.

#[cfg(test)]
#[path = "advice.rs"]
mod advice;

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use super::{Source, none, root, sources};

/// Words and phrases that user-visible text must not contain, and the standard term for each.
const DIALECT: &[(&str, &str)] = &[
    ("whoever", "the name of the subject"),
    ("somebody", "the name of the subject"),
    ("nobody", "the name of the subject"),
    ("everybody", "the name of the subject"),
    ("anybody", "the name of the subject"),
    ("anew", "again, rejoin or rebuild"),
    ("mend", "repair or fix"),
    ("mends", "repairs or fixes"),
    ("mended", "repaired or fixed"),
    ("put right", "repair or fix"),
    ("of late", "recently"),
    ("for ever", "forever"),
    ("believe", "trust"),
    ("believes", "trusts"),
    ("believed", "trusted"),
    ("processor time", "CPU time"),
    ("control group", "cgroup"),
    ("control groups", "cgroups"),
    ("pretended", "simulated"),
    ("must not run twice", "fenced or at-most-one"),
    ("node that votes", "voter"),
    ("nodes that vote", "voters"),
    ("node that leads", "leader"),
];
/// Text that uses one of these words in its standard meaning: the Linux user `nobody`.
const STANDARD_USES: &[&str] = &["`nobody`", "nobody:x:"];
/// Tools that only developers of Shoal run, and the descriptions of planted faults.
const DEVELOPER_SOURCES: &[&str] = &["src/sim/", "src/chaos/", "src/fault/", "/mutant.rs"];
/// The page whose tables list the dialect next to the standard terms.
const GLOSSARY: &str = "CONTRIBUTING.md";
const TROUBLESHOOTING: &str = "docs/operate/troubleshooting.md";
const ANNOTATIONS: &str = "docs/reference/events-and-annotations.md";
const METRICS: &str = "docs/reference/metrics.md";
/// The crates that register metrics.
const METRIC_SOURCES: &[&str] = &["src/api/", "src/registry/", "src/actors/", "src/view/"];

#[test]
fn messages_use_standard_terms() {
    let mut faults = Vec::new();
    for literal in LITERALS.iter() {
        faults.extend(dialect(&literal.text).map(|advice| format!("{}:{}: {advice}", literal.file, literal.line)));
    }
    none(&faults);
}

#[test]
fn cli_help_uses_standard_terms() {
    let mut faults = Vec::new();
    for file in sources().iter().filter(|file| matches!(file.layer().as_deref(), Some("cli" | "client"))) {
        for (number, help) in clap_comments(&file.text) {
            faults.extend(dialect(help).map(|advice| format!("{}:{number}: {advice}", file.name)));
        }
    }
    none(&faults);
}

#[test]
fn manual_uses_standard_terms() {
    let mut pages = Vec::from(["README.md", "SECURITY.md", "CHANGELOG.md", GLOSSARY].map(String::from));
    collect_pages(Path::new("docs"), &mut pages);
    let mut faults = Vec::new();
    for name in &pages {
        let text = read(name);
        for (index, line) in text.lines().enumerate().filter(|(_, line)| name != GLOSSARY || !line.starts_with('|')) {
            faults.extend(dialect(line).map(|advice| format!("{name}:{}: {advice}", index + 1)));
        }
    }
    none(&faults);
}

#[test]
fn troubleshooting_quotes_existing_messages() {
    let page = read(TROUBLESHOOTING);
    let quotes = first_cells(&page, "Message");
    assert!(quotes.len() >= 40, "{TROUBLESHOOTING} has only {} messages", quotes.len());
    let missing = quotes.iter().filter(|quote| !LITERALS.iter().any(|literal| is_quote_of(quote, &literal.text)));
    none(&missing.map(|quote| format!("{TROUBLESHOOTING}: no message matches `{quote}`")).collect::<Vec<_>>());
}

#[test]
fn event_reference_lists_existing_reasons() {
    let page = read(ANNOTATIONS);
    let reasons = first_cells(&page, "Reason");
    assert!(!reasons.is_empty(), "{ANNOTATIONS} has no table of reasons");
    let missing = reasons.iter().filter(|reason| !LITERALS.iter().any(|literal| literal.text == **reason));
    none(&missing.map(|reason| format!("{ANNOTATIONS}: no event has the reason {reason}")).collect::<Vec<_>>());
}

#[test]
fn annotation_reference_lists_every_key() {
    let page = read(ANNOTATIONS);
    let is_key = |text: &str| {
        let name = text.split_once("shoal.dev/").map(|(_, name)| name);
        name.is_some_and(|name| !name.is_empty()) && text.chars().all(|c| c.is_alphanumeric() || "./-".contains(c))
    };
    let keys = LITERALS.iter().filter(|literal| is_key(&literal.text));
    let missing = keys.filter(|key| !page.contains(&format!("`{}`", key.text)));
    none(
        &missing.map(|key| format!("{}:{}: add {} to {ANNOTATIONS}", key.file, key.line, key.text)).collect::<Vec<_>>(),
    );
}

/// The page is generated from a running node. This finds a metric that the node in that test does not export.
#[test]
fn metrics_reference_lists_every_metric() {
    let page = read(METRICS);
    let is_metric = |literal: &&Literal| {
        METRIC_SOURCES.iter().any(|prefix| literal.file.starts_with(prefix))
            && literal.text.starts_with("shoal_")
            && literal.text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let metrics = LITERALS.iter().filter(is_metric);
    let missing = metrics.filter(|metric| !page.contains(&format!("`{}", metric.text)));
    none(
        &missing.map(|one| format!("{}:{}: {} is not in {METRICS}", one.file, one.line, one.text)).collect::<Vec<_>>(),
    );
}

#[test]
fn wording_checks_catch_a_breach() {
    assert_eq!(dialect("Whoever leads begins anew.").count(), 2);
    assert_eq!(dialect("a recommended command runs as `nobody`").count(), 0);

    let code = "// \"comment\"\nf('\"', r#\"a \"raw\" one\"#, \"two \\\n    lines \\\"x\\\"\");\n#[cfg(test)]\nmod tests;\n\
                #[cfg(test)]\nfn t() { g('}', \"test\") }\nconst A: &'static str = \"last\";";
    let found = literals(&Source { name: "src/a.rs".into(), text: code.into() });
    let found: Vec<_> = found.iter().map(|literal| (literal.line, literal.text.as_str())).collect();
    assert_eq!(found, [(2, "a \"raw\" one"), (2, "two lines \"x\""), (8, "last")]);

    let flags =
        "/// Not help.\nfn a() {}\n#[derive(Debug, Args)]\nstruct B {\n    /// Help.\n    c: u8,\n}\n/// Not help.\n";
    assert_eq!(clap_comments(flags), [(5, " Help.")]);

    assert!(is_quote_of("node ... is full", "the queue to node {0} is full"));
    assert!(!is_quote_of("is full ... node", "the queue to node {0} is full"));
}

/// One piece of advice for each dialect word in `text`.
fn dialect(text: &str) -> impl Iterator<Item = String> {
    let text = STANDARD_USES.iter().fold(text.to_lowercase(), |text, standard| text.replace(standard, ""));
    let words: Vec<&str> = text.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    let words = format!(" {} ", words.join(" "));
    let found = DIALECT.iter().filter(move |(phrase, _)| words.contains(&format!(" {phrase} ")));
    found.map(|(phrase, term)| format!("write {term} instead of {phrase:?}"))
}

/// Whether `message` contains the parts of `quote` in order. In a quote, `...` stands for variable text.
fn is_quote_of(quote: &str, message: &str) -> bool {
    quote.split("...").try_fold(message, |rest, part| Some(rest.split_once(part.trim())?.1)).is_some()
}

/// The code spans in the first column of every table whose first heading is `heading`.
fn first_cells<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let mut cells = Vec::new();
    let mut in_table = false;
    for line in page.lines() {
        match line.split('|').nth(1).filter(|_| line.starts_with('|')) {
            None => in_table = false,
            Some(cell) if in_table => cells.extend(cell.split('`').skip(1).step_by(2)),
            Some(cell) => in_table = cell.trim() == heading,
        }
    }
    cells
}

/// The numbered doc comments inside items that derive a clap trait. clap shows them as help.
fn clap_comments(code: &str) -> Vec<(usize, &str)> {
    let mut comments = Vec::new();
    let mut in_item = false;
    for (index, line) in code.lines().enumerate() {
        if line.starts_with("#[derive(") {
            in_item = ["Parser", "Args", "Subcommand", "ValueEnum"].iter().any(|name| line.contains(name));
        } else if line == "}" {
            in_item = false;
        } else if let Some(help) = line.trim_start().strip_prefix("///").filter(|_| in_item) {
            comments.push((index + 1, help));
        }
    }
    comments
}

/// A string literal outside test code.
struct Literal {
    file: String,
    line: usize,
    /// Without line continuations and without the backslashes of escaped quotes.
    text: String,
}

static LITERALS: LazyLock<Vec<Literal>> = LazyLock::new(product_literals);

fn product_literals() -> Vec<Literal> {
    let excluded = || DEVELOPER_SOURCES.iter().chain(&["/tests.rs", "/tests/", "_tests.rs"]);
    sources().iter().filter(|file| !excluded().any(|part| file.name.contains(part))).flat_map(literals).collect()
}

fn literals(file: &Source) -> Vec<Literal> {
    let mut found = Vec::new();
    let mut rest = file.text.as_str();
    let mut line = 1;
    // The depth of braces within an item that has `#[cfg(test)]`.
    let mut test_depth: Option<usize> = None;
    while !rest.is_empty() {
        let (token, text) = next_token(rest);
        test_depth = match (token, test_depth) {
            ("#", None) if rest.starts_with("#[cfg(test)]") => Some(0),
            ("{", Some(depth)) => Some(depth + 1),
            (";", Some(0)) | ("}", Some(0 | 1)) => None,
            ("}", Some(depth)) => Some(depth - 1),
            _ => test_depth,
        };
        if let (Some(text), None) = (text, test_depth) {
            found.push(Literal { file: file.name.clone(), line, text });
        }
        line += token.matches('\n').count();
        rest = rest.split_at(token.len()).1;
    }
    found
}

/// The comment, literal or single character that `code` starts with, and its text if it is a string literal.
fn next_token(code: &str) -> (&str, Option<String>) {
    let take = |length: usize| code.get(..length).unwrap_or(code);
    let mut chars = code.chars();
    match (chars.next(), chars.next(), chars.next()) {
        (Some('/'), Some('/'), _) => (code.lines().next().unwrap_or(code), None),
        (Some('\''), Some('\\'), _) => (take(4), None),
        (Some('\''), Some(one), Some('\'')) => (take(2 + one.len_utf8()), None),
        (Some('r'), Some('"'), _) | (Some('r'), Some('#'), Some('"' | '#')) => {
            let (open, rest) = code.split_once('"').unwrap_or_default();
            let close = open.replacen('r', "\"", 1);
            let text = rest.split_once(&close).map_or(rest, |(text, _)| text);
            (take(open.len() + 1 + text.len() + close.len()), Some(text.to_owned()))
        }
        (Some('"'), ..) => {
            let (length, text) = quoted(code);
            (take(length), Some(text))
        }
        (first, ..) => (take(first.map_or(0, char::len_utf8)), None),
    }
}

/// The length in bytes and the text of the ordinary string literal that `code` starts with.
fn quoted(code: &str) -> (usize, String) {
    let mut text = String::new();
    let mut chars = code.char_indices().skip(1).peekable();
    while let Some((offset, next)) = chars.next() {
        match next {
            '"' => return (offset + 1, text),
            '\\' => match chars.next() {
                Some((_, '\n')) => while chars.next_if(|(_, c)| c.is_whitespace()).is_some() {},
                Some((_, 'n' | 't')) => text.push(' '),
                escaped => text.extend(escaped.map(|(_, c)| c)),
            },
            other => text.push(other),
        }
    }
    (code.len(), text)
}

/// Adds the Markdown files below `dir`, which is relative to the repository.
fn collect_pages(dir: &Path, pages: &mut Vec<String>) {
    for entry in fs::read_dir(root().join(dir)).into_iter().flatten().flatten() {
        let path = dir.join(entry.file_name());
        if entry.path().is_dir() {
            collect_pages(&path, pages);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path.display().to_string());
        }
    }
}

#[allow(clippy::panic)] // a missing page fails the test
fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("cannot read {name}: {error}"))
}
