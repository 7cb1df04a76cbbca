//! The rules of the house, kept by a machine: layers, import cycles, forbidden names, a `//!` on every file, budgets as a ratchet.
//!
//! What is over a budget stands in `tests/tidy/ratchet.txt` and may shrink, never grow; what got under it must leave
//! the list. `TIDY_BLESS=1 cargo test --test tidy` rewrites the list with what is true now, and the diff shows it.

#[path = "tidy/cycles.rs"]
mod cycles;
#[path = "tidy/decoders.rs"]
mod decoders;
#[path = "tidy/features.rs"]
mod features;
#[path = "tidy/file_budget.rs"]
mod file_budget;
#[path = "tidy/imports.rs"]
mod imports;
#[cfg(test)]
#[path = "tidy/soak.rs"]
mod soak;
#[path = "tidy/thread_safe.rs"]
mod thread_safe;
#[path = "tidy/tokens.rs"]
mod tokens;
#[path = "tidy/wording.rs"]
mod wording;

#[cfg(test)]
mod tidy {
    mod docs;
}

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Lines of a function.
const FUNCTION_LINES: usize = 60;
const RATCHET: &str = "tests/tidy/ratchet.txt";

/// The layers, each a crate, and the ones that its manifest may name. The compiler keeps the rest.
const EDGES: &[(&str, &[&str])] = &[
    ("derive", &[]),
    ("fault", &[]),
    ("model", &["derive"]),
    ("world", &["fault", "model"]),
    ("typed", &[]),
    ("document", &["model"]),
    ("cel", &[]),
    ("tls", &[]),
    ("spdy", &[]),
    ("route", &["model"]),
    ("node", &["model"]),
    ("procedure", &["model"]),
    ("transfer", &["world", "model"]),
    ("archive", &["tls", "fault", "procedure", "transfer", "world", "model"]),
    ("kube", &["cel", "typed", "document", "model"]),
    ("policy", &["kube", "cel", "model"]),
    ("plan", &["kube", "node", "route", "model"]),
    ("diagnosis", &["plan", "kube", "route", "model"]),
    ("controllers", &["procedure", "plan", "policy", "kube", "route", "model"]),
    ("store", &["fault", "world", "model"]),
    ("mesh", &["fault", "world", "model"]),
    ("runtime", &["document", "tls", "fault", "procedure", "transfer", "node", "world", "model"]),
    ("view", &["store", "plan", "kube", "world", "model"]),
    ("edge", &["tls", "plan", "kube", "node", "route", "world", "model"]),
    ("registry", &["fault", "procedure", "view", "store", "plan", "policy", "kube", "cel", "world", "model"]),
    (
        "api",
        &[
            "spdy",
            "tls",
            "diagnosis",
            "route",
            "fault",
            "procedure",
            "registry",
            "view",
            "runtime",
            "mesh",
            "store",
            "plan",
            "policy",
            "kube",
            "node",
            "cel",
            "world",
            "model",
        ],
    ),
    (
        "actors",
        &[
            "diagnosis",
            "fault",
            "controllers",
            "edge",
            "api",
            "registry",
            "view",
            "runtime",
            "mesh",
            "store",
            "plan",
            "route",
            "procedure",
            "transfer",
            "archive",
            "policy",
            "kube",
            "world",
            "model",
        ],
    ),
    (
        "sim",
        &[
            "actors",
            "procedure",
            "api",
            "registry",
            "view",
            "runtime",
            "mesh",
            "store",
            "plan",
            "kube",
            "world",
            "model",
        ],
    ),
    ("toolbox", &["world", "model"]),
    ("compose", &["document", "model"]),
    ("import", &["plan", "kube", "node", "route", "document", "model"]),
    ("client", &["compose", "spdy", "tls", "procedure", "route", "document", "model"]),
    (
        "cli",
        &[
            "import",
            "client",
            "document",
            "tls",
            "diagnosis",
            "toolbox",
            "controllers",
            "sim",
            "actors",
            "api",
            "registry",
            "view",
            "runtime",
            "mesh",
            "store",
            "plan",
            "route",
            "procedure",
            "transfer",
            "archive",
            "policy",
            "kube",
            "world",
            "model",
        ],
    ),
    ("chaos", &["cli", "sim", "actors", "mesh", "store", "kube", "world", "model"]),
];

/// The only layers that an edit of a controller may recompile.
const ABOVE_CONTROLLERS: &[&str] = &["actors", "sim", "cli", "chaos"];

/// Crates that a layer must not depend on, directly or indirectly, because that would lengthen builds. Its tests may.
const CUT_EDGES: &[(&str, &[&str])] = &[
    ("store", &["k8s-openapi"]),
    ("mesh", &["k8s-openapi"]),
    ("runtime", &["shoal-plan", "shoal-kube", "k8s-openapi"]),
    ("edge", &["shoal-plan", "shoal-kube", "k8s-openapi"]),
    ("api", &["shoal-runtime", "shoal-edge"]),
    ("toolbox", &["shoal-runtime"]),
    ("client", &["shoal-world", "shoal-node", "shoal-kube", "shoal-cel"]),
];

/// Names that a layer must not contain, because it is pure.
const PURE: &[&str] = &[
    "model",
    "typed",
    "document",
    "cel",
    "route",
    "node",
    "procedure",
    "kube",
    "policy",
    "plan",
    "diagnosis",
    "controllers",
    "import",
];
const IMPURE_NAMES: &[&str] = &[
    "tokio",
    "ractor",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "SystemTime",
    "Instant::now",
    "rand::rng",
    "SysRng",
];
/// Names that only the named file may contain.
const OWNED_NAMES: &[(&str, &str)] = &[
    ("SystemTime::now", "src/world/clock.rs"),
    ("make_rng", "src/world/entropy.rs"),
    ("mutant(\"", "src/fault/lib.rs"),
];
/// The clock and the tasks of the client, which cannot depend on `world`.
const CLIENT_SYSTEM: &str = "src/client/system.rs";
/// Ways to spawn a task that no supervisor observes.
const BARE_SPAWNS: &[&str] = &["tokio::spawn", "task::spawn(", "use tokio::task::spawn;"];
/// The task primitive itself, and the tools that are no part of a running node.
const UNSUPERVISED: &[&str] =
    &["src/world/task.rs", "src/sim/", "src/chaos/", "src/toolbox/", "src/cli/bench", CLIENT_SYSTEM];
/// Words of our own that stood where the field has a term, and the term. They do not come back as names of types or modules.
const OWN_WORDS: &[(&str, &str)] = &[
    ("office", "authority"),
    ("desk", "client"),
    ("door", "endpoint"),
    ("keeper", "controller"),
    ("seat", "lease"),
    ("tenure", "leader state"),
    ("ledger", "configuration"),
    ("standing", "role"),
    ("canvass", "pre-vote"),
    ("pulse", "election timer"),
    ("trail", "match index"),
    ("mirror", "cache"),
    ("ground", "platform"),
    ("lane", "stream"),
    ("trustees", "key holders"),
    ("resident", "scheduled pod"),
    ("told", "response"),
];
/// Layers that may speak in pictures, as tests do.
const PICTURES: &[&str] = &["sim"];
/// Most public types of one name; a reader cannot tell more apart.
const NAMESAKES: usize = 2;
/// Names that are said with their module everywhere.
const QUALIFIED: &[&str] = &["Error"];
/// Words that say nothing as a module's name.
const EMPTY_NAMES: &[&str] = &["util", "utils", "common", "helper", "helpers", "manager", "misc", "data", "info"];

#[test]
fn layers_depend_only_on_those_below() {
    let mut faults = Vec::new();
    for entry in fs::read_dir(root().join("src")).expect("the sources are there").flatten() {
        let layer = entry.file_name().to_string_lossy().into_owned();
        let Ok(manifest) = fs::read_to_string(entry.path().join("Cargo.toml")) else { continue };
        let Some((_, allowed)) = EDGES.iter().find(|(name, _)| *name == layer) else {
            faults.push(format!("src/{layer}: the layer is not in the plan"));
            continue;
        };
        let named = layers_named(&manifest);
        faults.extend(
            named
                .iter()
                .filter(|name| !allowed.contains(&name.as_str()))
                .map(|name| format!("{layer} must not use {name}")),
        );
    }
    none(&faults);
}

#[test]
fn only_the_top_layers_may_depend_on_controllers() {
    let is_affected = |layer: &&str| *layer == "controllers" || ABOVE_CONTROLLERS.contains(layer);
    let dependents = EDGES.iter().filter(|(_, allowed)| allowed.iter().any(is_affected));
    let forbidden = dependents.filter(|(layer, _)| !is_affected(layer));
    none(&forbidden.map(|(layer, _)| format!("an edit of a controller would recompile {layer}")).collect::<Vec<_>>());
}

#[test]
fn only_tests_may_depend_on_a_cut_edge() {
    let mut faults = Vec::new();
    for (layer, forbidden) in CUT_EDGES {
        let mut reached = BTreeSet::new();
        let mut pending = vec![format!("shoal-{layer}")];
        while let Some(name) = pending.pop() {
            let Some(directory) = name.strip_prefix("shoal-") else { continue };
            let manifest = root().join("src").join(directory).join("Cargo.toml");
            let manifest = fs::read_to_string(manifest).expect("a layer has a manifest");
            pending.extend(normal_dependencies(&manifest).into_iter().filter(|name| reached.insert(name.clone())));
        }
        let found = forbidden.iter().filter(|name| reached.contains(**name));
        faults.extend(found.map(|name| format!("{layer} must not depend on {name}, except in its tests")));
    }
    none(&faults);
}

#[test]
fn pure_layers_name_no_world() {
    let mut faults = Vec::new();
    for file in sources() {
        let pure = file.layer().is_some_and(|layer| PURE.contains(&layer.as_str()));
        for (number, line) in file.code() {
            for name in IMPURE_NAMES.iter().filter(|name| pure && line.contains(**name)) {
                faults.push(format!("{}:{number}: a pure layer names {name}", file.name));
            }
        }
    }
    none(&faults);
}

#[test]
fn clock_and_randomness_have_one_owner() {
    let mut faults = Vec::new();
    for file in sources() {
        for (number, line) in file.code() {
            for (name, owner) in OWNED_NAMES {
                if line.contains(name) && file.name != *owner && file.name != CLIENT_SYSTEM {
                    faults.push(format!("{}:{number}: only {owner} may name {name}", file.name));
                }
            }
        }
    }
    none(&faults);
}

#[test]
fn tasks_of_a_node_are_supervised() {
    let mut faults = Vec::new();
    let is_exempt = |file: &Source| UNSUPERVISED.iter().any(|prefix| file.name.starts_with(prefix));
    for file in sources().iter().filter(|file| !is_exempt(file)) {
        for (number, line) in file.code() {
            if BARE_SPAWNS.iter().any(|spawn| line.contains(spawn)) {
                faults.push(format!("{}:{number}: use `Tasks::spawn`, or `spawn_bounded` for a request", file.name));
            }
        }
    }
    none(&faults);
}

#[test]
fn every_file_opens_with_its_purpose_and_has_a_telling_name() {
    let mut faults = Vec::new();
    for file in sources() {
        if !file.text.starts_with("//! ") {
            faults.push(format!("{}: does not open with `//! ` and what lives there", file.name));
        }
        let stem = Path::new(&file.name).file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if EMPTY_NAMES.contains(&stem) || stem == "mod" {
            faults.push(format!("{}: the name says nothing", file.name));
        }
    }
    none(&faults);
}

#[test]
fn names_are_the_fields_own_and_few_share_one() {
    let mut faults = Vec::new();
    let mut public: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in sources() {
        let in_pictures = file.layer().is_some_and(|layer| PICTURES.contains(&layer.as_str()));
        let stem = Path::new(&file.name).file_stem().and_then(|stem| stem.to_str()).unwrap_or_default().to_owned();
        let types = file.code().filter_map(|(_, line)| type_name(line));
        for (name, is_public) in types {
            if is_public && !QUALIFIED.contains(&name.as_str()) {
                public.entry(name.clone()).or_default().push(file.name.clone());
            }
            faults.extend(own_word(&name).filter(|_| !in_pictures).map(|say| format!("{}: {name}: {say}", file.name)));
        }
        faults.extend(own_word(&stem).filter(|_| !in_pictures).map(|say| format!("{}: {say}", file.name)));
    }
    let crowded = public.iter().filter(|(_, files)| files.len() > NAMESAKES);
    faults.extend(
        crowded.map(|(name, files)| format!("{name} names {} public types: {}", files.len(), files.join(", "))),
    );
    none(&faults);
}

#[test]
fn files_and_functions_keep_their_budgets() {
    let over = over_budget();
    if std::env::var_os("TIDY_BLESS").is_some() {
        let text: String = over.iter().map(|(what, lines)| format!("{lines} {what}\n")).collect();
        fs::write(root().join(RATCHET), text).expect("the ratchet can be written");
    }
    let known = ratchet();
    let mut faults = Vec::new();
    for (what, lines) in &over {
        match known.get(what) {
            None => faults.push(format!("{what}: {lines} lines, over the budget")),
            Some(was) if lines > was => faults.push(format!("{what}: grew from {was} to {lines} lines")),
            Some(was) if lines < was => {
                faults.push(format!("{what}: is down to {lines} lines; lower it from {was} in {RATCHET}"))
            }
            Some(_) => {}
        }
    }
    for what in known.keys().filter(|what| !over.contains_key(*what)) {
        faults.push(format!("{what}: is within its budget now; take it out of {RATCHET}"));
    }
    none(&faults);
}

#[test]
fn the_rules_themselves_catch_a_breach() {
    let manifest = "[dependencies]\nshoal-store.workspace = true\nshoal-model = { path = \"x\" }\ntokio = \"1\"\n";
    assert_eq!(layers_named(manifest), ["store", "model"]);
    let manifest = format!("[package]\nname = \"a\"\n\n{manifest}\n[dev-dependencies]\nshoal-plan.workspace = true\n");
    assert_eq!(normal_dependencies(&manifest), ["shoal-store", "shoal-model", "tokio"]);
    let text = "fn short() {\n}\n\n    pub async fn long(\n        a: u8,\n    ) {\n        a;\n    }\n";
    assert_eq!(functions(text), [("short".to_owned(), 2), ("long".to_owned(), 5)]);
}

/// What to say in place of a word of our own.
fn own_word(name: &str) -> Option<String> {
    let name = name.to_lowercase();
    OWN_WORDS.iter().find(|(own, _)| *own == name).map(|(own, term)| format!("say {term} for {own}"))
}

/// The type that a line at the margin declares, and whether others see it.
fn type_name(line: &str) -> Option<(String, bool)> {
    let public = ["pub ", "pub(crate) ", "pub(super) "].into_iter().find_map(|prefix| line.strip_prefix(prefix));
    let rest = public.unwrap_or(line);
    let kinds = ["struct ", "enum ", "trait ", "type "];
    kinds.into_iter().find_map(|kind| rest.strip_prefix(kind)).map(|rest| (word(rest), public.is_some()))
}

struct Source {
    name: String,
    text: String,
}

impl Source {
    /// The first folder (or file) below `src`; `None` for the map itself.
    fn layer(&self) -> Option<String> {
        let inside = self.name.strip_prefix("src/")?;
        let first = inside.split('/').next()?.trim_end_matches(".rs");
        (!matches!(first, "lib" | "main" | "allocator")).then(|| first.to_owned())
    }

    /// Numbered lines that are neither comments nor tests.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_test_file = self.name.ends_with("/tests.rs") || self.name.contains("/tests/");
        self.text
            .lines()
            .enumerate()
            .take_while(move |(_, line)| !is_test_file && !line.starts_with("#[cfg(test)]"))
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
            .map(|(index, line)| (index + 1, line))
    }
}

/// The layers among the dependencies of a manifest, those of tests too.
fn layers_named(manifest: &str) -> Vec<String> {
    manifest.lines().filter_map(|line| line.strip_prefix("shoal-")).map(word).collect()
}

/// The crates in the `[dependencies]` table of a manifest.
fn normal_dependencies(manifest: &str) -> Vec<String> {
    let table = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let entries = table.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    entries.filter_map(|line| line.split_once(['.', ' ', '='])).map(|(name, _)| name.to_owned()).collect()
}

fn word(text: &str) -> String {
    text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// Name and length of each function, by its indentation.
fn functions(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let Some(name) = function_name(line.trim_start()) else { continue };
        let close = format!("{}}}", " ".repeat(indent));
        let outer = |line: &&&str| line.len() - line.trim_start().len() == indent;
        let head = lines.iter().skip(start).filter(outer).find(|line| line.ends_with([';', '{', '}']));
        let signature_only = head.is_some_and(|head| head.ends_with(';'));
        let end = lines.iter().skip(start).position(|line| *line == close);
        if let (Some(end), false) = (end, signature_only || line.trim_end().ends_with('}')) {
            found.push((name, end + 1));
        }
    }
    found
}

fn function_name(line: &str) -> Option<String> {
    let mut rest = line;
    for prefix in ["pub ", "pub(crate) ", "pub(super) ", "const ", "async ", "unsafe "] {
        rest = rest.strip_prefix(prefix).unwrap_or(rest);
    }
    rest.strip_prefix("fn ").map(word)
}

fn over_budget() -> BTreeMap<String, usize> {
    let mut over = BTreeMap::new();
    for file in sources() {
        let lines = file.code().last().map_or(0, |(number, _)| number);
        let code: String = file.text.lines().take(lines).flat_map(|line| [line, "\n"]).collect();
        if lines > file_budget::line_budget(&code) {
            over.insert(file.name.clone(), lines);
        }
        for (name, lines) in functions(&code).into_iter().filter(|(_, lines)| *lines > FUNCTION_LINES) {
            over.insert(format!("{}::{name}", file.name), lines);
        }
    }
    over
}

fn ratchet() -> BTreeMap<String, usize> {
    let text = fs::read_to_string(root().join(RATCHET)).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(lines, what)| (what.to_owned(), lines.parse().expect("a number opens each line of the ratchet")))
        .collect()
}

fn sources() -> Vec<Source> {
    let mut files = Vec::new();
    walk(&root().join("src"), &mut files);
    files.sort();
    files
        .into_iter()
        .map(|path| Source {
            name: path.strip_prefix(root()).expect("below the root").display().to_string(),
            text: fs::read_to_string(&path).expect("a source file is readable"),
        })
        .collect()
}

fn walk(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a source folder is readable") {
        let path = entry.expect("a source folder is readable").path();
        if path.is_dir() {
            walk(&path, files);
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            files.push(path);
        }
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("two folders up is the repository").into()
}

fn none(faults: &[String]) {
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}
