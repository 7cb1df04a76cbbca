//! Generates docs/reference/cli.md from the clap definitions, and checks that the committed page is current.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command};

/// If this variable is set, the test writes the page instead of comparing it.
const UPDATE: &str = "UPDATE_CLI_REFERENCE";
/// The flags of `ClientFlags` that are described once, at the top of the page.
const CONNECTION_HEADING: &str = "Connection options";

const INTRODUCTION: &str = "\
# Command line reference

This page is generated from the definitions behind `shoal --help`. To change it, edit the flags in `src/cli` or `src/client` and run
`UPDATE_CLI_REFERENCE=1 cargo test -p shoal-cli cli_reference`.

## Conventions

| Topic | Rule |
| --- | --- |
| Durations | A number with a unit (`ms`, `s`, `m`, `h` or `d`), such as `90s`. Some flags also take a bare number and say so |
| Output | Results go to standard output; progress, warnings and errors go to standard error |
| `-o` | Selects the format of a command that lists, such as `-o json`. It names a file for commands that issue a credential |
| Lists | `list` and `ls` are the same subcommand |
| Exit code | 0 for success, 1 for a failure, 2 for a usage error. `shoal status --check` also uses 3 |
";

fn page() -> String {
    let mut root = super::command().disable_help_subcommand(true);
    root.build();
    let mut out = format!(
        "{INTRODUCTION}\n## {CONNECTION_HEADING}\n\nEvery command that calls the API takes these flags, before or after its name.\n"
    );
    let get = root.find_subcommand("get").unwrap();
    write_flags(&mut out, get.get_arguments().filter(|flag| is_connection_flag(flag)));
    out.push_str("\n## Commands\n\n| Group | Commands |\n| --- | --- |\n");
    let groups = shoal_client::help::grouped(&root);
    for (title, commands) in &groups {
        let links: Vec<_> = commands.iter().map(|command| format!("[{0}](#shoal-{0})", command.get_name())).collect();
        writeln!(out, "| {title} | {} |", links.join(", ")).unwrap();
    }
    for (title, commands) in &groups {
        writeln!(out, "\n## {title}").unwrap();
        for command in commands {
            write_command(&mut out, command, &format!("shoal {}", command.get_name()), &[]);
        }
    }
    out
}

/// `inherited` are the global flags that the parent's section has already described.
fn write_command(out: &mut String, command: &Command, path: &str, inherited: &[&Arg]) {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    writeln!(out, "\n### {path}\n\n{}.", about.trim_end_matches('.')).unwrap();
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    writeln!(out, "\n```text\n{}\n```", usage.join("\n")).unwrap();
    for alias in command.get_visible_aliases() {
        writeln!(out, "\nAlias: `{alias}`.").unwrap();
    }
    let is_own = |flag: &&Arg| !flag.is_hide_set() && flag.get_id() != "help" && !inherited.contains(flag);
    let own: Vec<_> = command.get_arguments().filter(is_own).collect();
    write_flags(out, own.iter().copied().filter(|flag| !is_connection_flag(flag)));
    if own.iter().any(|flag| is_connection_flag(flag)) {
        out.push_str("\nTakes the [connection options](#connection-options).\n");
    }
    if let Some(examples) = command.get_after_help() {
        writeln!(out, "\n```text\n{examples}\n```").unwrap();
    }
    let global: Vec<_> = command.get_arguments().filter(|flag| flag.is_global_set()).collect();
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_command(out, subcommand, &format!("{path} {}", subcommand.get_name()), &global);
    }
}

fn write_flags<'a>(out: &mut String, flags: impl Iterator<Item = &'a Arg>) {
    for (index, flag) in flags.enumerate() {
        if index == 0 {
            out.push_str("\n| Argument | Description |\n| --- | --- |\n");
        }
        let short = flag.get_short().map_or_default(|short| format!("-{short}, "));
        writeln!(out, "| `{short}{flag}` | {} |", describe(flag).replace('|', "\\|").replace('\n', " ")).unwrap();
    }
}

fn describe(flag: &Arg) -> String {
    let mut text = flag.get_long_help().or(flag.get_help()).map_or_default(ToString::to_string);
    if flag.get_action().takes_values() {
        let values: Vec<_> = flag.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            write!(text, " [values: {}]", values.join(", ")).unwrap();
        }
        for default in flag.get_default_values() {
            write!(text, " [default: {}]", default.to_string_lossy()).unwrap();
        }
    }
    for alias in flag.get_visible_aliases().unwrap_or_default() {
        write!(text, " [alias: `--{alias}`]").unwrap();
    }
    text
}

fn is_connection_flag(flag: &Arg) -> bool {
    flag.get_help_heading() == Some(CONNECTION_HEADING)
}

#[test]
fn cli_reference_is_current() {
    // The value at run time is the right one if the build directory is shared between checkouts.
    let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let path = Path::new(&manifest_dir).join("../../docs/reference/cli.md");
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == page(),
        "docs/reference/cli.md is out of date; run `{UPDATE}=1 cargo test -p shoal-cli cli_reference`"
    );
}
