//! Rejects new import cycles between the files of a crate.
//!
//! A cycle is a set of files that all reach each other by imports: a strongly connected component. `cycles.txt` lists
//! the existing ones. The list may only shrink: `TIDY_BLESS=1` removes files and splits cycles, and never adds a file.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;

use super::imports::{Graph, Import, graph};
use super::{EDGES, none, root, sources};

const RATCHET: &str = "tests/tidy/cycles.txt";
const HEADER: &str = "# Import cycles, one paragraph each. Remove files with TIDY_BLESS=1. Never add one.\n";
/// Crates for which the list allows nothing.
const ACYCLIC: &[&str] = &["src/api/"];
/// Modules that list their children in a table and define the children's interface. A new child cannot avoid the
/// cycle of its parent, so it may join it.
const TABLES: &[&str] = &[
    "src/kube/kinds",
    "src/controllers/scheduler/plugins",
    "src/cli/settings/table",
    "src/sim/invariants",
    "src/sim/cluster/invariants",
    "src/sim/gossip/invariants",
    "src/sim/mesh/invariants",
];

/// An importing and an imported file.
type Edge = (String, String);
type Cycles = BTreeSet<BTreeSet<String>>;

#[test]
fn files_have_no_new_import_cycles() {
    let files = sources().into_iter().map(|source| (source.name, source.text)).collect();
    let graph: Graph = EDGES.iter().flat_map(|(layer, _)| graph(&format!("src/{layer}"), &files)).collect();
    let mut known = parse_ratchet(&fs::read_to_string(root().join(RATCHET)).unwrap());
    if std::env::var_os("TIDY_BLESS").is_some() {
        known = shrink(&known, &cycles(&graph));
        fs::write(root().join(RATCHET), format_ratchet(&known)).unwrap();
    }
    none(&faults(&graph, &known));
}

fn faults(graph: &Graph, known: &Cycles) -> Vec<String> {
    let current = cycles(graph);
    let is_in_cycle = |(from, to): &Edge| current.iter().any(|cycle| cycle.contains(from) && cycle.contains(to));
    let mut faults = Vec::new();
    let mut reported = BTreeSet::new();
    for edge in graph.keys().filter(|edge| is_in_cycle(edge) && !is_allowed(known, edge)) {
        if reported.contains(edge) {
            continue;
        }
        let mut message = "new import cycle; move the shared items to a file that imports none of these:".to_owned();
        for (step, Import { line, path }) in shortest_cycle(graph, edge).into_iter().flatten() {
            let mark = if is_allowed(known, step) { " (within a listed cycle)" } else { "" };
            message.push_str(&format!("\n    {}:{line} imports `{path}` from {}{mark}", step.0, step.1));
            reported.insert(step);
        }
        faults.push(message);
    }
    for file in known.difference(&shrink(known, &current)).filter_map(BTreeSet::first) {
        faults.push(format!("the cycle of {file} has shrunk; update {RATCHET} with TIDY_BLESS=1"));
    }
    faults
}

/// Whether both files belong to one listed cycle.
fn is_allowed(known: &Cycles, (from, to): &Edge) -> bool {
    let is_member = |cycle: &BTreeSet<String>, file: &String| {
        let table = TABLES.iter().find(|table| file.starts_with(&format!("{table}/")));
        cycle.contains(file) || table.is_some_and(|table| cycle.contains(&format!("{table}.rs")))
    };
    !ACYCLIC.iter().any(|prefix| from.starts_with(prefix))
        && known.iter().any(|cycle| is_member(cycle, from) && is_member(cycle, to))
}

/// The parts of the listed cycles that still exist.
fn shrink(known: &Cycles, current: &Cycles) -> Cycles {
    let parts = known.iter().flat_map(|listed| current.iter().map(move |cycle| listed & cycle));
    parts.filter(|files| files.len() > 1).collect()
}

/// Two files are in one cycle if each reaches itself and both reach the same files.
fn cycles(graph: &Graph) -> Cycles {
    let mut by_reach: BTreeMap<BTreeSet<&String>, BTreeSet<String>> = BTreeMap::new();
    for file in graph.keys().map(|(from, _)| from).collect::<BTreeSet<_>>() {
        let mut reached = BTreeSet::new();
        let mut pending = vec![file];
        while let Some(next) = pending.pop() {
            pending.extend(imports_of(graph, next).map(|((_, to), _)| to).filter(|to| reached.insert(*to)));
        }
        if reached.contains(file) {
            by_reach.entry(reached).or_default().insert(file.clone());
        }
    }
    by_reach.into_values().collect()
}

/// The shortest cycle that starts with `edge`, found by breadth-first search.
fn shortest_cycle<'g>(graph: &'g Graph, edge: &Edge) -> Option<Vec<(&'g Edge, &'g Import)>> {
    let mut queue = VecDeque::from([vec![graph.get_key_value(edge)?]]);
    let mut visited = BTreeSet::new();
    while let Some(path) = queue.pop_front() {
        let ((_, file), _) = *path.last()?;
        if *file == edge.0 {
            return Some(path);
        }
        let unvisited = imports_of(graph, file).filter(|((_, to), _)| visited.insert(to));
        queue.extend(unvisited.map(|step| [path.as_slice(), &[step]].concat()));
    }
    None
}

fn imports_of<'g>(graph: &'g Graph, file: &'g str) -> impl Iterator<Item = (&'g Edge, &'g Import)> {
    graph.range((file.to_owned(), String::new())..).take_while(move |((from, _), _)| from == file)
}

fn parse_ratchet(text: &str) -> Cycles {
    let paragraphs = text.split("\n\n").filter(|paragraph| !paragraph.starts_with('#'));
    paragraphs.map(|paragraph| paragraph.split_whitespace().map(str::to_owned).collect()).collect()
}

fn format_ratchet(cycles: &Cycles) -> String {
    let mut text = HEADER.to_owned();
    for cycle in cycles {
        text.push('\n');
        text.extend(cycle.iter().flat_map(|file| [file, "\n"]));
    }
    text
}

/// The faults of imports written as `a>b b>c`, given the files of one listed cycle.
fn faults_of(imports: &str, listed: &str) -> Vec<String> {
    let import = Import { line: 3, path: "crate::Item".to_owned() };
    let edges = imports.split(' ').filter_map(|edge| edge.split_once('>'));
    let graph = edges.map(|(from, to)| ((from.to_owned(), to.to_owned()), import.clone())).collect();
    let known = Some(listed).filter(|files| !files.is_empty()).map_or_default(parse_ratchet);
    faults(&graph, &parse_ratchet(&format_ratchet(&known)))
}

#[test]
fn a_new_cycle_is_reported_once_with_its_imports() {
    assert_eq!(faults_of("a>b a>c b>c", ""), [""; 0]);
    let faults = faults_of("a>b b>c c>a c>d", "");
    assert_eq!(faults.len(), 1);
    let steps: Vec<&str> = faults[0].lines().skip(1).map(str::trim).collect();
    let step = |(from, to)| format!("{from}:3 imports `crate::Item` from {to}");
    assert_eq!(steps, [("a", "b"), ("b", "c"), ("c", "a")].map(step));
}

#[test]
fn a_listed_cycle_may_only_shrink() {
    for (imports, expected) in [
        ("a>b b>c c>d d>a d>leaf top>a", None),
        ("a>b b>c c>d d>a d>e e>a", Some("new import cycle")),
        ("a>b b>c c>a c>d", Some("has shrunk")),
        ("a>b b>a b>c c>d d>c", Some("has shrunk")),
        ("a>b", Some("has shrunk")),
    ] {
        let faults = faults_of(imports, "a b c d");
        assert_eq!(faults.len(), usize::from(expected.is_some()), "{imports}: {faults:?}");
        assert!(faults.iter().zip(expected).all(|(fault, text)| fault.contains(text)), "{imports}: {faults:?}");
    }
}

#[test]
fn the_list_allows_no_cycle_in_api() {
    assert_eq!(faults_of("src/api/a>src/api/b src/api/b>src/api/a", "src/api/a src/api/b").len(), 1);
}

#[test]
fn only_a_child_of_a_table_may_join_its_cycle() {
    let table = "src/kube/kinds.rs";
    for (new, expected) in [("src/kube/kinds/new.rs", 0), ("src/kube/new.rs", 1)] {
        let imports = format!("{table}>a a>{table} {table}>{new} {new}>a");
        assert_eq!(faults_of(&imports, &format!("{table} a")).len(), expected, "{new}");
    }
}
