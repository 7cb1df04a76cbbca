//! Conventions that hold for the whole command tree, and compatibility with the last release.

use std::time::Duration;

use clap::error::ErrorKind;

use super::*;
use crate::arguments::Command as Parsed;
use shoal_client::command::ClientCommand;
use shoal_client::help::{GROUPS, help_template, move_leading_flags};

const RELEASED_FLAGS: &str = include_str!("released_flags.txt");

fn parse_line(line: &str) -> Result<Parsed, clap::Error> {
    parse(line.split_whitespace().map(Into::into).collect()).map(|arguments| arguments.command)
}

/// Every command with its path, such as `shoal token list`. Global flags are propagated.
fn all_commands() -> Vec<(String, Command)> {
    let mut root = command().disable_help_subcommand(true);
    root.build();
    let mut pending = vec![("shoal".to_owned(), root)];
    let mut all = Vec::new();
    while let Some((path, command)) = pending.pop() {
        pending.extend(command.get_subcommands().map(|child| (format!("{path} {}", child.get_name()), child.clone())));
        all.push((path, command));
    }
    all
}

#[test]
fn connection_flags_may_precede_the_command() {
    for (typed, expected) in [
        ("shoal --context prod get pods", "shoal get pods --context prod"),
        ("shoal -n shop --context=prod net trace web db:80", "shoal net trace web db:80 -n shop --context=prod"),
        ("shoal -n shop exec web -- ls -n", "shoal exec web -n shop -- ls -n"),
        ("shoal -n shop compose exec web ls -n", "shoal compose -n shop exec web ls -n"),
        ("shoal get pods -n shop", "shoal get pods -n shop"),
    ] {
        let moved = move_leading_flags(typed.split(' ').map(Into::into).collect());
        assert_eq!(moved, expected.split(' ').collect::<Vec<_>>());
        assert!(parse_line(typed).is_ok(), "{typed}");
    }
    for typed in ["shoal", "shoal --context", "shoal --context prod", "shoal --context -- get"] {
        assert!(parse_line(typed).is_err(), "{typed}");
    }
}

fn find_flag<'a>(command: &'a Command, long: &str) -> Option<&'a clap::Arg> {
    command.get_arguments().find(|flag| flag.get_long() == Some(long))
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    let root = command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut defined: Vec<_> = visible.map(Command::get_name).collect();
    listed.sort_unstable();
    defined.sort_unstable();
    assert_eq!(listed, defined, "GROUPS in help.rs must list each command once");
}

#[test]
fn help_shows_development_commands_apart_and_ungrouped_commands_under_other() {
    let root = Arguments::command().subcommand(Command::new("brand-new").about("Not in a group yet"));
    let help = root.clone().help_template(help_template(&root)).render_help().to_string();
    let section = |title: &str| -> Vec<&str> {
        let lines = help.lines().skip_while(|line| *line != title).skip(1);
        lines.map_while(|line| line.split_whitespace().next()).collect()
    };
    assert_eq!(section("Development:"), ["sim", "chaos", "bench", "toolbox"], "{help}");
    assert_eq!(section("Other:"), ["completion", "version", "brand-new"], "{help}");
}

#[test]
fn released_commands_and_flags_still_parse() {
    let mut root = command();
    root.build();
    for line in RELEASED_FLAGS.lines().filter(|line| !line.starts_with('#')) {
        let (flags, path): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with('-'));
        let found = path.iter().skip(1).try_fold(&root, |parent, name| parent.find_subcommand(name));
        let command = found.unwrap_or_else(|| panic!("{path:?} was removed"));
        for word in flags {
            let name = word.trim_matches(['-', '=']);
            let is_named = |flag: &&clap::Arg| {
                flag.get_long() == Some(name) || flag.get_short().is_some_and(|short| short.to_string() == name)
            };
            let flag = command.get_arguments().find(is_named).unwrap_or_else(|| panic!("{path:?} lost {word}"));
            let requires_value = flag.get_num_args().unwrap().min_values() > 0;
            assert_eq!(requires_value, word.ends_with('='), "{path:?} {word}");
            // The value or other arguments may be rejected, but never the flag.
            let outcome = parse_line(&format!("{} {}", path.join(" "), word.replace('=', " 1")));
            assert_ne!(outcome.err().map(|error| error.kind()), Some(ErrorKind::UnknownArgument), "{path:?} {word}");
        }
    }
}

#[test]
fn bare_numbers_keep_their_released_unit() {
    for (bare, with_unit) in [
        ("apply -f x --timeout 300", "apply -f x --timeout 5m"),
        ("apply -f x", "apply -f x --timeout 120"),
        ("delete pod x --timeout 90 --grace-period 60", "delete pod x --timeout 1m30s --grace-period 1m"),
        ("sim --minutes 120", "sim --duration 2h"),
        ("bench scale --settle 60", "bench scale --settle 1m"),
    ] {
        let parsed = |line| format!("{:?}", parse_line(&format!("shoal {line}")).unwrap());
        assert_eq!(parsed(bare), parsed(with_unit));
    }
    let Ok(Parsed::Client(ClientCommand::Apply(flags))) = parse_line("shoal apply -f x --timeout 7") else {
        panic!("not parsed")
    };
    assert_eq!(flags.timeout, Duration::from_secs(7));
}

#[test]
fn every_client_command_takes_a_context() {
    for (path, command) in all_commands() {
        assert!(find_flag(&command, "kubeconfig").is_none() || find_flag(&command, "context").is_some(), "{path}");
    }
}

#[test]
fn every_list_is_also_ls_and_prints_json() {
    let lists: Vec<_> =
        all_commands().into_iter().filter(|(_, one)| ["list", "ls"].contains(&one.get_name())).collect();
    assert!(lists.len() >= 3);
    let mut lines = ["get pods", "status", "members", "doctor", "recover --dry-run", "net table", "version"]
        .map(|words| format!("shoal {words}"))
        .to_vec();
    for (path, _) in lists {
        let (parent, _) = path.rsplit_once(' ').unwrap();
        lines.extend([format!("{parent} list"), format!("{parent} ls")]);
    }
    for line in lines {
        parse_line(&format!("{line} -o json")).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn namespace_is_accepted_but_not_offered_on_cluster_scoped_commands() {
    let offers_namespace =
        |line: &str| parse_line(&format!("{line} --help")).unwrap_err().to_string().contains("--namespace");
    for line in ["shoal token list", "shoal leave", "shoal status", "shoal net table"] {
        assert!(!offers_namespace(line), "{line}");
        assert!(parse_line(&format!("{line} -n x")).is_ok(), "{line}");
    }
    assert!(offers_namespace("shoal get") && offers_namespace("shoal net trace"));
}

#[test]
fn examples_in_the_help_parse() {
    for (path, command) in all_commands() {
        let examples = command.get_after_help().map_or_default(ToString::to_string);
        for line in examples.lines().filter_map(|line| line.strip_prefix("  ")) {
            let line = line.trim_start_matches("sudo ");
            // Cut the explanation, pipes and redirections.
            let end = ["  ", " |", " >", " #"].iter().filter_map(|mark| line.find(mark)).min().unwrap_or(line.len());
            let (example, _) = line.split_at(end);
            if example.starts_with("shoal ") && !example.contains(['\'', '"']) {
                parse_line(example).unwrap_or_else(|error| panic!("in the help of {path}: {example}: {error}"));
            }
        }
    }
}

#[test]
fn man_pages_are_written_for_every_visible_command() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man1");
    let _ = write_man_pages(&ManFlags { directory: pages.clone() }).unwrap();
    for (path, command) in all_commands() {
        assert_eq!(pages.join(format!("{}.1", path.replace(' ', "-"))).exists(), !command.is_hide_set(), "{path}");
    }
}
