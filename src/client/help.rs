//! The command tree as users see it: grouped `--help` and shell completions.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{Command, FromArgMatches};

use crate::arguments::tools::CompletionFlags;
use crate::failure::Failure;

/// The sections of `shoal --help` and their commands, in the order shown. The client lacks some of them.
pub const GROUPS: [(&str, &[&str]); 8] = [
    ("Node", &["up", "down", "install", "uninstall", "image", "sandbox"]),
    (
        "Workloads",
        &[
            "demo",
            "dashboard",
            "compose",
            "apply",
            "plan",
            "get",
            "describe",
            "logs",
            "exec",
            "port-forward",
            "top",
            "scale",
            "restart",
            "delete",
            "recommend",
        ],
    ),
    ("Undo", &["history", "undo"]),
    (
        "Cluster",
        &[
            "status", "members", "token", "drain", "leave", "volume", "upgrade", "config", "control", "backup",
            "restore", "import", "recover",
        ],
    ),
    ("Access", &["kubeconfig", "user", "authority"]),
    ("Troubleshooting", &["why", "doctor", "net", "ingress", "admission", "support-bundle"]),
    ("Other", &["completion", "version"]),
    ("Development", &["sim", "chaos", "bench", "toolbox"]),
];
/// The section that also shows the commands that `GROUPS` does not list.
const FALLBACK_GROUP: &str = "Other";

/// Commands on which `--namespace` has no effect. They accept the flag, but their help does not offer it.
const CLUSTER_SCOPED: [&str; 13] = [
    "upgrade",
    "admission",
    "status",
    "members",
    "token",
    "drain",
    "leave",
    "config",
    "control",
    "backup",
    "recover",
    "authority",
    "support-bundle",
];

/// Flags with a value that may precede the command, as in kubectl.
const LEADING_FLAGS: [&str; 6] = ["--context", "--kubeconfig", "--server", "--data", "--namespace", "-n"];

/// Parses a command line, including the program name.
pub fn parse<T: FromArgMatches>(mut root: Command, words: Vec<OsString>) -> Result<T, clap::Error> {
    let matches = root.try_get_matches_from_mut(move_leading_flags(words))?;
    T::from_arg_matches(&matches).map_err(|error| error.format(&mut root))
}

/// Rewrites `shoal --context prod get pods` as `shoal get pods --context prod`. Words after `--` stay last.
pub fn move_leading_flags(mut words: Vec<OsString>) -> Vec<OsString> {
    let mut command_at = 1;
    while let Some(word) = words.get(command_at).and_then(|word| word.to_str()) {
        command_at += match word.split_once('=') {
            Some((flag, _)) if LEADING_FLAGS.contains(&flag) => 1,
            None if LEADING_FLAGS.contains(&word) => 2,
            _ => break,
        };
    }
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    // `compose exec` takes the command of the container without `--`.
    let end = if words.get(command_at).is_some_and(|word| word == "compose") { end.min(command_at + 1) } else { end };
    if let Some(arguments) = words.get_mut(1..end).filter(|_| command_at < end) {
        arguments.rotate_left(command_at - 1);
    }
    words
}

/// Runs `shoal completion`.
pub fn print_completion(flags: &CompletionFlags, root: &Command) -> Result<ExitCode, Failure> {
    // The generator panics on a write error, so it writes to memory.
    let mut script = Vec::new();
    // It also offers hidden commands, so they are left out here.
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut offered = Command::new("shoal").version(shoal_model::version::VERSION).subcommands(visible);
    clap_complete::generate(flags.shell, &mut offered, "shoal", &mut script);
    std::io::stdout().write_all(&script)?;
    Ok(ExitCode::SUCCESS)
}

/// Makes the adjustments that clap's derive cannot express.
pub fn adjust(root: Command) -> Command {
    let root = root.mut_subcommands(|command| match command.get_name() {
        name if CLUSTER_SCOPED.contains(&name) => hide_namespace(command),
        "net" => command.mut_subcommand("table", hide_namespace),
        "user" => command.mut_arg("namespace", |flag| flag.help("Default namespace of a new kubeconfig")),
        _ => command,
    });
    let template = help_template(&root);
    root.help_template(template)
}

fn hide_namespace(command: Command) -> Command {
    let command = command.mut_args(|flag| if flag.get_id() == "namespace" { flag.hide(true) } else { flag });
    command.mut_subcommands(hide_namespace)
}

/// The visible subcommands of `root` by section.
pub fn grouped(root: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let is_listed = |command: &Command| GROUPS.iter().any(|(_, names)| names.contains(&command.get_name()));
    let section = |(title, names): (&'static str, &[&str])| {
        let mut commands: Vec<_> = names.iter().filter_map(|name| root.find_subcommand(name)).collect();
        if title == FALLBACK_GROUP {
            commands.extend(root.get_subcommands().filter(|command| !is_listed(command)));
        }
        commands.retain(|command| !command.is_hide_set());
        // Of the commands for nodes, the client has only `image`.
        (if title == "Node" && commands.len() == 1 { "Images" } else { title }, commands)
    };
    GROUPS.into_iter().map(section).filter(|(_, commands)| !commands.is_empty()).collect()
}

pub fn help_template(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (title, commands) in grouped(root) {
        let _ = writeln!(text, "\n{header}{title}:{header:#}");
        for command in commands {
            let about = command.get_about().map_or_else(Default::default, ToString::to_string);
            let _ = writeln!(text, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
    }
    let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}\n\n");
    text + "Run `shoal COMMAND --help` for the flags and examples of a command."
}
