//! The command line.
//!
//! `arguments` defines the commands and flags, `help` presents them, and `failure` reports errors. Each command has its
//! own module. Those that need only a kubeconfig are in `shoal-client`.

#[allow(clippy::macro_use_imports, reason = "its macros must replace `println!` and the like in every module")]
#[macro_use]
extern crate shoal_client;

pub mod actors;
mod admission;
pub mod arguments;
mod authority;
mod backup;
mod bench;
pub mod client;
mod config;
mod control;
mod demo;
mod doctor;
mod down;
mod drain;
mod edge;
mod help;
mod image;
mod import;
mod ingress;
mod install;
mod kubeconfig;
mod leave;
mod lock;
mod logging;
mod net;
mod out;
mod plan;
mod preflight;
mod ranges;
mod recover;
pub mod sandbox;
pub mod settings;
mod sim;
mod started;
mod status;
mod support_bundle;
mod uninstall;
mod up;
mod upgrade;
mod user;
mod volume;
mod volume_snapshots;

use std::ffi::OsString;
use std::process::ExitCode;

use arguments::bench::BenchCommand;
use arguments::chaos::ChaosFlags;
use arguments::{Arguments, Command};
use failure::Failure;
pub use shoal_client::{
    apply, confirm, delete, diagnosis, failure, get, logs, members, reader, terminal, token, version,
};

/// What carries out `shoal chaos`: it is made of this layer's parts.
pub type RunChaos = fn(&ChaosFlags) -> Result<ExitCode, Failure>;

/// Runs the command line and says how the process should end: 0 done, 1 failed, 2 mistyped.
pub fn run(chaos: RunChaos) -> ExitCode {
    let typed: Vec<_> = std::env::args_os().collect();
    if let Some(code) = before_clap(&typed) {
        return code;
    }
    upgrade::launcher::hand_over(&typed);
    let arguments = match help::parse(typed) {
        Ok(arguments) => arguments,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    prepare_process(&arguments.command);
    match dispatch(arguments, chaos) {
        Ok(code) => code,
        Err(failure) => failure.report(),
    }
}

/// What must find no other thread and nothing of a node set up: programs of the toolbox, by the name of the process or
/// as `shoal toolbox`, and the commands that this binary gives itself.
fn before_clap(typed: &[OsString]) -> Option<ExitCode> {
    let (called, rest) = typed.split_first()?;
    shoal_toolbox::by_name(called, rest).or_else(|| match rest {
        [word, rest @ ..] if word == "toolbox" => Some(shoal_toolbox::run(rest)),
        [word, run] if word == "edge" => Some(edge::run(run.as_ref())),
        [word, directory] if word == shoal_transfer::SENDER_COMMAND => {
            Some(shoal_transfer::run_sender(directory.as_ref()))
        }
        [word, rest @ ..] if word == install::boot::COMMAND => Some(install::boot::run(rest)),
        [word, rest @ ..] if word == upgrade::check::COMMAND => Some(upgrade::check::run(rest)),
        [word, data, line @ ..] if word == upgrade::guard::COMMAND => {
            Some(upgrade::guard::run(data.as_ref(), line, install::tell_ready))
        }
        _ => shoal_runtime::hidden_command(rest),
    })
}

fn prepare_process(command: &Command) {
    // Both providers of cryptography may be linked; the first call decides, later ones change nothing.
    let _ = rustls::crypto::CryptoProvider::clone(&shoal_tls::provider()).install_default();
    let _ = client::FIND_NODE_DATA.set(|| started::settings(None, None).ok().map(|settings| settings.data));
    // Whoever has things to remove at the end must come to it.
    if !matches!(
        command,
        Command::Up(_)
            | Command::Down(_)
            | Command::Uninstall(_)
            | Command::Chaos(_)
            | Command::Bench(_)
            | Command::Sandbox(_)
            | Command::Import(_)
    ) {
        reader::end_quietly_without();
    }
}

fn dispatch(arguments: Arguments, chaos: RunChaos) -> Result<ExitCode, Failure> {
    match arguments.command {
        Command::Up(flags) => up::run(flags, out::run),
        Command::Down(flags) => down::run(&flags),
        Command::Doctor(flags) => doctor::run(&flags),
        Command::Config(flags) => config::run(&flags),
        Command::Install(flags) => install::run(&flags),
        Command::Uninstall(flags) => uninstall::run(&flags),
        Command::SupportBundle(flags) => support_bundle::run(&flags),
        Command::Demo(flags) => demo::run(&flags),
        Command::Sandbox(flags) => sandbox::run(&flags),
        Command::Client(command) => command.run(&plan::LocalPlanners, help::command),
        Command::Image(flags) => image::run(&flags),
        Command::Sim(flags) => sim::run(&flags),
        Command::Chaos(flags) => chaos(&flags),
        Command::Bench(BenchCommand::Scale(flags)) => bench::scale(&flags),
        Command::Bench(BenchCommand::Report(flags)) => bench::report(&flags),
        Command::Man(flags) => help::write_man_pages(&flags),
        Command::Status(flags) => status::run(&flags),
        Command::Kubeconfig(flags) => kubeconfig::run(&flags),
        Command::User(flags) => user::run(&flags),
        Command::Authority(flags) => authority::run(&flags),
        Command::Admission(flags) => admission::run(&flags),
        Command::Control(flags) => actors::run(&flags),
        Command::Ingress(flags) => ingress::run(&flags),
        Command::Backup(flags) => backup::run(&flags),
        Command::Restore(flags) => backup::restore(&flags),
        Command::Import(flags) => import::run(&flags),
        Command::Upgrade(flags) => upgrade::command::run(&flags),
        Command::Recover(flags) => recover::run(&flags),
        Command::Drain(flags) => drain::run(&flags),
        Command::Volume(flags) => volume::run(&flags),
        Command::Leave(flags) => leave::run(&flags),
        // Caught before: the toolbox reads its own arguments.
        Command::Toolbox => Ok(ExitCode::SUCCESS),
    }
}
