//! `shoal image push`, and the commands that manage pushed images.
//!
//! `source` obtains an archive, `archive` finds the images in it, and `upload` sends their layers.

mod archive;
pub mod arguments;
pub mod manage;
mod name;
pub mod progress;
mod push;
mod source;
mod upload;

use std::process::ExitCode;

pub use self::arguments::ImageFlags;
use self::arguments::PushedCommand;
pub use self::push::{Pushed, push, run_push};
pub use self::source::{Engine, PushSource};
use crate::client;
use crate::failure::Failure;

/// Runs the command in the client. The full binary has further subcommands, for the images of its node.
pub fn run(flags: &ImageFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        match &flags.command {
            PushedCommand::Push(push) => run_push(push, None).await,
            PushedCommand::Share(share) => manage::share(share, None).await,
            PushedCommand::List(list) if list.pushed => manage::list(list, None).await,
            PushedCommand::Rm(remove) if remove.pushed => manage::remove(remove, None).await,
            PushedCommand::List(_) | PushedCommand::Rm(_) => {
                Err(Failure::usage("this client has no node of its own; add --pushed for the images of the cluster"))
            }
        }
    })
}
