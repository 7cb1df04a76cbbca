//! The command line of the client-only binary. It is in the library so that every build of the workspace checks it.

use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory as _, Parser};

use crate::command::ClientCommand;
use crate::explain::ServerPlanners;
use crate::failure::Failure;
use crate::{help, image};

const EXAMPLES: &str = "Examples:
  shoal get pods      list the pods in the kubeconfig's namespace
  shoal compose up    build and run the project in this directory
  shoal dashboard     open the dashboard in a browser";

/// The client for Shoal clusters. The commands that run and manage nodes are in the full binary.
#[derive(Debug, Parser)]
#[command(name = "shoal", version, max_term_width = 120, after_help = EXAMPLES)]
enum Arguments {
    #[command(flatten)]
    Client(ClientCommand),
    /// Push images to the cluster, and manage them
    Image(image::ImageFlags),
}

/// Runs the command line of this process.
pub fn run(commit: Option<&'static str>) -> ExitCode {
    commit.into_iter().for_each(shoal_model::version::set_commit);
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    #[cfg(unix)]
    crate::reader::end_quietly_without();
    let result = match help::parse(command(), std::env::args_os().collect()) {
        Ok(Arguments::Client(shared)) => shared.run(&ServerPlanners, command),
        Ok(Arguments::Image(flags)) => image::run(&flags),
        Err(error) => Err(missing_command(&error).unwrap_or_else(|| error.exit())),
    };
    result.unwrap_or_else(|failure| failure.report())
}

fn command() -> clap::Command {
    help::adjust(Arguments::command())
}

/// Explains the error if the user typed a command of the full binary.
fn missing_command(error: &clap::Error) -> Option<Failure> {
    let name =
        error.get(ContextKind::InvalidSubcommand).filter(|_| error.kind() == ErrorKind::InvalidSubcommand)?.to_string();
    // The usage is "Usage: shoal PARENT ..." if the unknown word follows a known command.
    let usage = error.get(ContextKind::Usage)?.to_string();
    match usage.split_whitespace().nth(2)? {
        "image" if ["import", "pull"].contains(&name.as_str()) => {
            Some(Failure::needs_full_binary(&format!("image {name}")))
        }
        "<COMMAND>" if help::GROUPS.iter().any(|(_, names)| names.contains(&name.as_str())) => {
            Some(Failure::needs_full_binary(&name))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_names_the_commands_that_need_the_full_binary() {
        for (line, expected) in [
            ("shoal up --join a", Some("up")),
            ("shoal --context prod backup list", Some("backup")),
            ("shoal image import a.tar", Some("image import")),
            ("shoal token status", None),
            ("shoal token", None),
            ("shoal gett", None),
        ] {
            let error = help::parse::<Arguments>(command(), line.split(' ').map(Into::into).collect()).unwrap_err();
            assert_eq!(missing_command(&error), expected.map(Failure::needs_full_binary), "{line}");
        }
    }

    #[test]
    fn client_help_has_no_empty_section() {
        command().debug_assert();
        let titles: Vec<_> = help::grouped(&command()).into_iter().map(|(title, _)| title).collect();
        assert_eq!(titles, ["Images", "Workloads", "Undo", "Cluster", "Troubleshooting", "Other"]);
    }
}
